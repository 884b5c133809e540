//! Keeps the replies of applied entries for callers on this node that forwarded a proposal to the leader. The leader answers only with
//! the entry's index. Applying is deterministic, so the reply that this node computes equals the leader's.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stratavore_model::Reply;
use tokio::sync::oneshot;

/// Maximum replies kept, counting each part of a batch. This covers a second at full speed, and the leader's answer normally arrives
/// within milliseconds. A caller whose reply was already evicted is told that the outcome is unknown.
const KEPT_MAX: usize = 65_536;

/// Shared between the code that applies entries and the callers that wait for replies.
#[derive(Debug, Default, Clone)]
pub(crate) struct Replies {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// How many [`Watch`] values exist.
    watchers: AtomicUsize,
    kept: Mutex<KeptReplies>,
}

#[derive(Debug, Default)]
struct KeptReplies {
    /// The index of the last applied entry.
    applied: u64,
    /// The replies with their entries' indexes, oldest first.
    answers: VecDeque<(u64, Reply)>,
    /// The sum of [`weight`] over `answers`.
    weight: usize,
    /// The callers that wait for an entry to be applied, by its index.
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
        self.inner.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps replies until the returned value is dropped. Call this before forwarding the proposal.
    pub(crate) fn watch(&self) -> Watch {
        // Take the lock, because the last `Watch` clears the replies when it is dropped, and this must not race with that.
        let kept = self.lock();
        self.inner.watchers.fetch_add(1, Ordering::SeqCst);
        drop(kept);
        Watch { replies: self.clone() }
    }

    /// Whether any caller is watching, so that replies must be kept.
    pub(crate) fn wanted(&self) -> bool {
        self.inner.watchers.load(Ordering::SeqCst) > 0
    }

    /// Records that the entries up to `applied` are applied, and wakes the callers that wait for them. An index has no reply if it was a
    /// blank or membership entry, or was skipped by a snapshot.
    pub(crate) fn applied(&self, applied: u64, answers: impl IntoIterator<Item = (u64, Reply)>) {
        let mut kept = self.lock();
        kept.applied = applied;
        if !self.wanted() {
            return;
        }
        for (index, reply) in answers {
            kept.weight += weight(&reply);
            kept.answers.push_back((index, reply));
        }
        let not_due = kept.waiting.split_off(&(applied + 1));
        let due = std::mem::replace(&mut kept.waiting, not_due);
        for (index, waiter) in due {
            // A caller that gave up waiting does not need it.
            drop(waiter.send(kept.find(index)));
        }
        while kept.weight > KEPT_MAX
            && let Some((_, oldest)) = kept.answers.pop_front()
        {
            kept.weight -= weight(&oldest);
        }
    }
}

impl KeptReplies {
    fn find(&self, index: u64) -> Option<Reply> {
        let at = self.answers.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        self.answers.get(at).map(|(_, reply)| reply.clone())
    }
}

/// Replies are kept while this exists.
pub(crate) struct Watch {
    replies: Replies,
}

impl Watch {
    /// Waits until this node has applied `index`, and returns that entry's reply. Returns `None` if the reply is not known.
    pub(crate) async fn reply_at(&self, index: u64) -> Option<Reply> {
        let waiter = {
            let mut kept = self.replies.lock();
            if kept.applied >= index {
                return kept.find(index);
            }
            let (sender, waiter) = oneshot::channel();
            kept.waiting.insert(index, sender);
            waiter
        };
        // The sender is only dropped unused when the state store itself is dropped.
        waiter.await.ok().flatten()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut kept = self.replies.lock();
        if self.replies.inner.watchers.fetch_sub(1, Ordering::SeqCst) == 1 {
            kept.answers.clear();
            kept.waiting.clear();
            kept.weight = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(index: u64) -> (u64, Reply) {
        (index, Reply::Node(stratavore_model::NodeId(index)))
    }

    #[tokio::test]
    async fn an_answer_is_found_before_and_after_it_is_applied() {
        let replies = Replies::default();
        replies.applied(4, [answer(4)]);
        let watch = replies.watch();
        replies.applied(6, [answer(5), answer(6)]);
        assert_eq!(watch.reply_at(5).await, Some(answer(5).1));
        assert_eq!(watch.reply_at(4).await, None, "applied before anybody watched");
        let waiting = tokio::spawn(async move { (watch.reply_at(9).await, watch.reply_at(8).await) });
        tokio::task::yield_now().await;
        replies.applied(8, [answer(8)]);
        replies.applied(9, [answer(9)]);
        assert_eq!(waiting.await.unwrap(), (Some(answer(9).1), Some(answer(8).1)));
        assert!(!replies.wanted());
        assert!(replies.lock().answers.is_empty());
    }

    #[tokio::test]
    async fn an_index_skipped_by_a_snapshot_has_no_reply() {
        let replies = Replies::default();
        let watch = replies.watch();
        let waiting = tokio::spawn(async move { watch.reply_at(7).await });
        tokio::task::yield_now().await;
        replies.applied(20, []);
        assert_eq!(waiting.await.unwrap(), None);
    }

    #[test]
    fn the_number_of_kept_replies_is_bounded() {
        let replies = Replies::default();
        let _watch = replies.watch();
        for index in 0..(KEPT_MAX as u64 + 100) {
            replies.applied(index, [answer(index)]);
        }
        assert_eq!(replies.lock().answers.len(), KEPT_MAX);
    }
}
