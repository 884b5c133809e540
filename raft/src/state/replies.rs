//! Keeps the replies that result from applying Raft log entries. When a caller on this node forwards a proposal to the leader,
//! the leader returns only the index of the new entry. The caller then gets the reply from here. Applying is deterministic, so
//! the reply that this node computes equals the leader's.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use stratavore_model::Reply;
use tokio::sync::oneshot;

/// The most replies that are kept. A reply to a batch of N commands counts as N + 1 replies. Even at the cluster's highest
/// throughput, a reply is kept for about a second. That is enough, because a caller normally learns its entry's index within
/// milliseconds. A caller whose reply was already evicted is told that the outcome is unknown.
const KEPT_MAX: usize = 65_536;

/// Shared between the code that applies entries and the callers that wait for replies.
#[derive(Debug, Default, Clone)]
pub(crate) struct Replies {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// How many [`ReplyWatcher`] values exist. A caller holds one for as long as it needs a reply.
    watchers: AtomicUsize,
    kept: Mutex<KeptReplies>,
}

#[derive(Debug, Default)]
struct KeptReplies {
    /// The index of the last applied entry.
    last_applied: u64,
    /// The replies with their entries' indexes, oldest first.
    replies: VecDeque<(u64, Reply)>,
    /// The sum of [`weight`] over `replies`.
    total_weight: usize,
    /// The callers that wait for an entry to be applied, keyed by the entry's index.
    waiting: BTreeMap<u64, oneshot::Sender<Option<Reply>>>,
}

/// How much a reply counts toward [`KEPT_MAX`].
fn weight(reply: &Reply) -> usize {
    match reply {
        Reply::Batch(parts) => 1 + parts.len(),
        _ => 1,
    }
}

impl Replies {
    fn lock(&self) -> MutexGuard<'_, KeptReplies> {
        self.inner.kept.lock()
    }

    /// Starts keeping replies, until the returned value is dropped. Call this before forwarding the proposal.
    pub(crate) fn watch(&self) -> ReplyWatcher {
        // Dropping the last `ReplyWatcher` clears the replies. Take the lock so that adding a watcher cannot race with that.
        let kept = self.lock();
        self.inner.watchers.fetch_add(1, Ordering::SeqCst);
        drop(kept);
        ReplyWatcher { replies: self.clone() }
    }

    /// Whether any caller is watching, so that replies must be kept.
    pub(crate) fn has_watchers(&self) -> bool {
        self.inner.watchers.load(Ordering::SeqCst) > 0
    }

    /// Records that the entries up to `last_applied` are applied, and wakes the callers that wait for them. An entry has no reply
    /// if it is one of Raft's own blank or membership entries, or if this node installed a snapshot instead of applying the
    /// entry.
    pub(crate) fn record_applied(
        &self,
        last_applied: u64,
        new_replies: impl IntoIterator<Item = (u64, Reply)>,
    ) {
        let mut kept = self.lock();
        kept.last_applied = last_applied;
        if !self.has_watchers() {
            return;
        }
        for (index, reply) in new_replies {
            kept.total_weight += weight(&reply);
            kept.replies.push_back((index, reply));
        }
        let not_due = kept.waiting.split_off(&(last_applied + 1));
        let due = std::mem::replace(&mut kept.waiting, not_due);
        for (index, waiter) in due {
            // Sending fails only if the caller has stopped waiting.
            drop(waiter.send(kept.find(index)));
        }
        while kept.total_weight > KEPT_MAX
            && let Some((_, oldest)) = kept.replies.pop_front()
        {
            kept.total_weight -= weight(&oldest);
        }
    }
}

impl KeptReplies {
    fn find(&self, index: u64) -> Option<Reply> {
        let position = self.replies.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        self.replies.get(position).map(|(_, reply)| reply.clone())
    }
}

/// Replies are kept while this exists.
pub(crate) struct ReplyWatcher {
    replies: Replies,
}

impl ReplyWatcher {
    /// The index of the last entry whose reply a caller on this node can have got.
    pub(crate) fn last_applied(&self) -> u64 {
        self.replies.lock().last_applied
    }

    /// Waits until this node has applied `index`, and returns that entry's reply. Returns `None` if the reply is not known.
    pub(crate) async fn reply_at(&self, index: u64) -> Option<Reply> {
        let receiver = {
            let mut kept = self.replies.lock();
            if kept.last_applied >= index {
                return kept.find(index);
            }
            let (sender, receiver) = oneshot::channel();
            kept.waiting.insert(index, sender);
            receiver
        };
        // The sender is dropped without sending only when this node's state machine is dropped.
        receiver.await.ok().flatten()
    }
}

impl Drop for ReplyWatcher {
    fn drop(&mut self) {
        let mut kept = self.replies.lock();
        if self.replies.inner.watchers.fetch_sub(1, Ordering::SeqCst) == 1 {
            kept.replies.clear();
            kept.waiting.clear();
            kept.total_weight = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indexed_reply(index: u64) -> (u64, Reply) {
        (index, Reply::Node(stratavore_model::NodeId(index)))
    }

    #[tokio::test]
    async fn a_reply_is_returned_whether_it_is_requested_before_or_after_its_entry_is_applied() {
        let replies = Replies::default();
        replies.record_applied(4, [indexed_reply(4)]);
        let watch = replies.watch();
        replies.record_applied(6, [indexed_reply(5), indexed_reply(6)]);
        assert_eq!(watch.reply_at(5).await, Some(indexed_reply(5).1));
        assert_eq!(watch.reply_at(4).await, None, "applied before anybody watched");
        let waiting = tokio::spawn(async move { (watch.reply_at(9).await, watch.reply_at(8).await) });
        tokio::task::yield_now().await;
        replies.record_applied(8, [indexed_reply(8)]);
        replies.record_applied(9, [indexed_reply(9)]);
        assert_eq!(waiting.await.unwrap(), (Some(indexed_reply(9).1), Some(indexed_reply(8).1)));
        assert!(!replies.has_watchers());
        assert!(replies.lock().replies.is_empty());
    }

    #[tokio::test]
    async fn an_index_skipped_by_a_snapshot_has_no_reply() {
        let replies = Replies::default();
        let watch = replies.watch();
        let waiting = tokio::spawn(async move { watch.reply_at(7).await });
        tokio::task::yield_now().await;
        replies.record_applied(20, []);
        assert_eq!(waiting.await.unwrap(), None);
    }

    #[test]
    fn the_number_of_kept_replies_is_bounded() {
        let replies = Replies::default();
        let _watch = replies.watch();
        for index in 0..(KEPT_MAX as u64 + 100) {
            replies.record_applied(index, [indexed_reply(index)]);
        }
        assert_eq!(replies.lock().replies.len(), KEPT_MAX);
    }
}
