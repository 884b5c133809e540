//! Combines waiting proposals into one Raft log entry, called a *batch*, so that the cost of logging, replicating and applying an
//! entry is paid once for all of them. Only the leader uses this module. The type `Entry` represents both a single proposal and a
//! batch: a batch is an `Entry` whose command contains other `Entry` values. A *proposal* is a command that a *caller* has passed
//! to [`Batcher::write`] to be replicated.
//!
//! A log entry is *in flight* from when it is sent to Raft until its result is known. If no entry is in flight, a proposal is
//! sent at once. If one entry is in flight, a second is sent only when enough proposals are waiting, because many small entries
//! are inefficient. The batcher tracks the recent peak number of concurrent callers. The threshold is half of that peak, so that
//! the callers are spread over two entries. The threshold is never more than a full batch.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use model::{Command as ModelCommand, Entry, Reply};
use parking_lot::{Mutex, MutexGuard};
use stratavore_model as model;
use tokio::runtime;
use tokio::sync::oneshot;

use crate::client::concurrency::Concurrency;
use crate::client::core::{CommittedEntry, Core};
use crate::client::handle::Applied;
use crate::client::propose::to_applied;
use crate::error::ProposeError;
use crate::record::{empty_batch, encode_batch};
use crate::types::Command;

/// Maximum entries in flight, not counting those that bypass batching. A limit of two lets one entry be synced to disk while the
/// previous one is being applied.
const IN_FLIGHT_MAX: usize = 2;

/// Maximum proposals per batch. The `model` crate allows much larger batches, but those would delay the replies: no caller gets
/// its reply until the whole batch is applied.
const BATCH_PROPOSALS_MAX: usize = 256;

/// Maximum total size of the proposals in a batch: a quarter of the 1 MiB limit of an entry (rule P23 in docs/internals/protocol.md). It
/// must exceed [`UNBATCHED_BYTES_MIN`], so that every waiting proposal fits in a batch.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Proposals of this size or more bypass batching: they would gain nothing and delay others.
const UNBATCHED_BYTES_MIN: usize = 32 << 10;

type ProposeResult = Result<Applied, ProposeError>;

/// Batches and writes the proposals of this node while it is the leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Batcher {
    /// The running openraft instance.
    core: Core,
    runtime: runtime::Handle,
    queue: Arc<Mutex<ProposalQueue>>,
}

/// The proposals that wait for the next entry, and the counts that decide when to send it.
#[derive(Default)]
struct ProposalQueue {
    /// The number of entries in flight.
    in_flight: usize,
    waiting: VecDeque<Proposal>,
    /// Counts the callers whose proposals are waiting or in flight, and keeps the recent peak of that number.
    concurrency: Concurrency,
}

impl ProposalQueue {
    /// Counts a new caller. Returns true if no entry was in flight. In that case the caller must send its proposal at once, as a
    /// separate entry, which this method has already counted as in flight.
    fn add_caller(&mut self) -> bool {
        self.concurrency.add_caller();
        let was_idle = self.in_flight == 0;
        self.in_flight += usize::from(was_idle);
        was_idle
    }

    /// Removes and returns the proposals to send now as one entry, and counts that entry as in flight. The result is empty if too
    /// few are waiting. The batcher calls this whenever a proposal arrives or an entry completes.
    fn take_ready(&mut self) -> Vec<Proposal> {
        let batch_size_min = self.concurrency.callers_per_batch(IN_FLIGHT_MAX).min(BATCH_PROPOSALS_MAX);
        let should_send =
            self.in_flight == 0 || (self.in_flight < IN_FLIGHT_MAX && self.waiting.len() >= batch_size_min);
        let to_send = if should_send { take_batch(&mut self.waiting) } else { Vec::new() };
        self.in_flight += usize::from(!to_send.is_empty());
        to_send
    }

    /// Records that an entry with `proposal_count` proposals has completed.
    fn complete_entry(&mut self, proposal_count: usize) {
        self.in_flight -= 1;
        self.concurrency.remove_callers(proposal_count);
    }
}

/// A proposal that waits to be written.
struct Proposal {
    entry: Entry,
    /// `entry` in its encoded form.
    bytes: Bytes,
    reply_sender: oneshot::Sender<ProposeResult>,
}

/// A guard that exists while an entry is in flight. Dropping it marks the entry as complete, and sends the next entry if that is
/// ready.
struct InFlightSlot {
    batcher: Batcher,
    proposal_count: usize,
}

impl Drop for InFlightSlot {
    fn drop(&mut self) {
        let to_send = {
            let mut queue = self.batcher.lock();
            queue.complete_entry(self.proposal_count);
            queue.take_ready()
        };
        self.batcher.send(to_send);
    }
}

/// Removes and returns the oldest waiting proposals, as many as fit in one batch.
fn take_batch(waiting: &mut VecDeque<Proposal>) -> Vec<Proposal> {
    let mut total_bytes = 0;
    let fits = |proposal: &&Proposal| {
        total_bytes += proposal.bytes.len();
        total_bytes <= BATCH_BYTES_MAX
    };
    let count = waiting.iter().take(BATCH_PROPOSALS_MAX).take_while(fits).count();
    waiting.drain(..count).collect()
}

impl Batcher {
    pub(crate) fn new(core: Core) -> Self {
        Self { core, runtime: runtime::Handle::current(), queue: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, ProposalQueue> {
        self.queue.lock()
    }

    /// Replicates `entry`, whose encoded form is `bytes`. Fails unless this node is the leader.
    ///
    /// A proposal bypasses batching if it is large, is already a batch, or has `term` set. A proposal with `term` set is valid
    /// only in that Raft term. The term is checked only for a log entry as a whole, so such a proposal needs a log entry of its
    /// own (rule P7).
    pub(crate) async fn write(&self, entry: Entry, bytes: Bytes) -> ProposeResult {
        let is_unbatchable = entry.term.is_some() || matches!(entry.command, ModelCommand::Batch(_));
        if is_unbatchable || bytes.len() >= UNBATCHED_BYTES_MIN {
            return self.write_alone(entry, bytes).await;
        }
        match self.take_slot_or_enqueue(entry, bytes) {
            // `_slot` keeps the entry counted as in flight until the write has finished.
            Ok((_slot, entry, bytes)) => self.write_alone(entry, bytes).await,
            // The channel closes without a reply only when the runtime shuts down.
            Err(reply_receiver) => {
                reply_receiver.await.unwrap_or_else(|_| Err(ProposeError::Stopped("shutting down".into())))
            }
        }
    }

    /// If nothing is in flight, returns `Ok` with a slot, and the caller writes the proposal itself. Otherwise queues the
    /// proposal and returns `Err` with the receiver for its reply; that is not a failure.
    fn take_slot_or_enqueue(
        &self,
        entry: Entry,
        bytes: Bytes,
    ) -> Result<(InFlightSlot, Entry, Bytes), oneshot::Receiver<ProposeResult>> {
        let (reply_sender, reply_receiver) = oneshot::channel();
        let to_send = {
            let mut queue = self.lock();
            if queue.add_caller() {
                return Ok((InFlightSlot { batcher: self.clone(), proposal_count: 1 }, entry, bytes));
            }
            queue.waiting.push_back(Proposal { entry, bytes, reply_sender });
            queue.take_ready()
        };
        self.send(to_send);
        Err(reply_receiver)
    }

    /// Writes the proposals, if there are any, in a background task.
    fn send(&self, to_send: Vec<Proposal>) {
        if !to_send.is_empty() {
            let slot = InFlightSlot { batcher: self.clone(), proposal_count: to_send.len() };
            self.runtime.spawn(self.clone().write_queued(slot, to_send));
        }
    }

    /// Writes one proposal as a log entry of its own.
    async fn write_alone(&self, entry: Entry, bytes: Bytes) -> ProposeResult {
        let CommittedEntry { id, reply } =
            self.core.write(Command { bytes, decoded: Some(Arc::new(entry)) }).await?;
        to_applied(&id, reply)
    }

    /// Writes proposals taken from the queue, as a batch if there are several, and answers their callers.
    async fn write_queued(self, slot: InFlightSlot, mut proposals: Vec<Proposal>) {
        // Skip proposals whose callers gave up before the write.
        proposals.retain(|proposal| !proposal.reply_sender.is_closed());
        if proposals.len() > 1 {
            return self.write_batch(slot, proposals).await;
        }
        for Proposal { entry, bytes, reply_sender } in proposals {
            drop(reply_sender.send(self.write_alone(entry, bytes).await));
        }
    }

    /// Writes several proposals as one batch entry, and gives each caller its own reply or the common error.
    async fn write_batch(self, slot: InFlightSlot, proposals: Vec<Proposal>) {
        // The batch's timestamp (the field `at`) comes from the leader's clock. If `core` has not been given a clock, the
        // timestamp of the newest proposal is used.
        let newest_time = proposals.iter().map(|proposal| proposal.entry.at).max().unwrap_or_default();
        let timestamp = self.core.clock_time().unwrap_or(newest_time);
        let bytes = encode_batch(timestamp, proposals.iter().map(|proposal| &proposal.bytes));
        let (entries, waiters): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|proposal| (proposal.entry, proposal.reply_sender)).unzip();
        let entry = Entry { command: ModelCommand::Batch(entries), ..empty_batch(timestamp) };
        let write_result = self.core.write(Command { bytes, decoded: Some(Arc::new(entry)) }).await;
        // Free the slot first, so that the next entry need not wait until these callers are answered.
        drop(slot);
        match write_result {
            Ok(CommittedEntry { id, reply: Some(Reply::Batch(replies)) })
                if replies.len() == waiters.len() =>
            {
                for (waiter, reply) in waiters.into_iter().zip(replies) {
                    drop(waiter.send(to_applied(&id, Some(reply))));
                }
            }
            other => {
                let error = other.err().unwrap_or_else(|| {
                    ProposeError::Unknown("the entry was applied without a reply for every proposal".into())
                });
                waiters.into_iter().for_each(|waiter| drop(waiter.send(Err(error.clone()))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::timeout;

    use super::*;
    use crate::record::encode_entry;
    // `create_project_entry(n)` returns an entry that creates a project named `p<n>`.
    use crate::tests::three_nodes::{Node, TIMEOUT, create_project_entry};

    /// Simulates `callers` new callers with one proposal each. Returns the number of proposals in each entry that is sent as a
    /// result.
    fn add_callers(queue: &mut ProposalQueue, callers: usize) -> Vec<usize> {
        let mut sent_sizes = Vec::new();
        for _ in 0..callers {
            if queue.add_caller() {
                sent_sizes.push(1);
                continue;
            }
            let (entry, reply_sender) = (empty_batch(model::Millis(0)), oneshot::channel().0);
            queue.waiting.push_back(Proposal { entry, bytes: Bytes::new(), reply_sender });
            sent_sizes.push(queue.take_ready().len());
        }
        sent_sizes.retain(|count| *count > 0);
        sent_sizes
    }

    /// Completes an entry; returns the number of proposals that are sent as a result.
    fn complete(queue: &mut ProposalQueue, proposal_count: usize) -> usize {
        queue.complete_entry(proposal_count);
        queue.take_ready().len()
    }

    #[test]
    fn proposals_of_two_callers_are_sent_at_once() {
        let mut queue = ProposalQueue::default();
        for _ in 0..3 {
            assert_eq!(add_callers(&mut queue, 2), [1, 1]);
            assert_eq!((complete(&mut queue, 1), complete(&mut queue, 1)), (0, 0));
        }
    }

    #[test]
    fn proposals_of_many_callers_form_two_large_entries_and_none_is_lost() {
        let mut queue = ProposalQueue::default();
        add_callers(&mut queue, 64);
        // `in_flight` holds the number of proposals in each entry in flight. The first two proposals were sent at once, and the
        // other 62 are queued.
        let (mut in_flight, mut completed_entries) = (VecDeque::from([1, 1]), 0);
        let mut queued = 62;
        while completed_entries < 100 {
            // The oldest entry completes, and each of its callers makes a new proposal.
            let Some(proposal_count) = in_flight.pop_front() else {
                panic!("{queued} proposals wait and no entry is in flight")
            };
            let mut sent_sizes = vec![complete(&mut queue, proposal_count)];
            sent_sizes.extend(add_callers(&mut queue, proposal_count));
            in_flight.extend(sent_sizes.into_iter().filter(|count| *count > 0));
            queued = queue.waiting.len();
            completed_entries += 1;
        }
        assert_eq!(in_flight.iter().sum::<usize>() + queued, 64);
        assert!(in_flight.iter().all(|proposal_count| *proposal_count >= 20), "{in_flight:?}");
    }

    /// Returns a leader whose batcher has one entry in flight. That entry completes when the returned slot is dropped. Until then
    /// the batcher sends no second entry, because this function sets the recent peak of callers very high.
    async fn busy_leader() -> (Node, Batcher, InFlightSlot) {
        let node = Node::start(1).await;
        let batcher = Batcher::new(node.handle().core().clone());
        batcher.lock().concurrency.peak = IN_FLIGHT_MAX * BATCH_PROPOSALS_MAX;
        let started = batcher.take_slot_or_enqueue(create_project_entry(0), Bytes::new()).ok();
        let (slot, ..) = started.expect("no entry is in flight");
        (node, batcher, slot)
    }

    async fn write(batcher: &Batcher, entry: Entry) -> ProposeResult {
        let bytes = encode_entry(&entry);
        batcher.write(entry, bytes).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p7_term_bound_entries_and_batches_bypass_batching() {
        let (node, batcher, _slot) = busy_leader().await;
        let term_bound = Entry { term: Some(node.handle().metrics().term), ..create_project_entry(1) };
        let batch = Entry {
            command: ModelCommand::Batch(vec![create_project_entry(2)]),
            ..empty_batch(model::Millis(1000))
        };
        for entry in [term_bound, batch] {
            let result =
                timeout(TIMEOUT, write(&batcher, entry)).await.expect("the entry should bypass the queue");
            assert!(result.unwrap().reply.rejected().is_none());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_proposal_cancelled_before_it_is_sent_is_not_written() {
        let (node, batcher, slot) = busy_leader().await;
        let [mut cancelled, mut kept] = [1, 2].map(|n| Box::pin(write(&batcher, create_project_entry(n))));
        assert!((&mut cancelled).now_or_never().is_none() && (&mut kept).now_or_never().is_none());
        drop((cancelled, slot));
        timeout(TIMEOUT, kept)
            .await
            .expect("the remaining proposal should be sent once the slot is free")
            .unwrap();
        let project_exists =
            |name: &str| node.handle().read(|state| state.project(&name.parse().unwrap()).is_some());
        assert!(project_exists("p2") && !project_exists("p1"));
    }
}
