//! Combines waiting proposals into one Raft log entry, so that the cost of logging, replicating and applying an entry is paid once for
//! all of them. The leader sends its own proposals through this module.
//!
//! An entry is *in flight* from when it is sent until its result is known. If no entry is in flight, a proposal is sent at once. If one
//! is in flight, a second entry is sent only when enough proposals are waiting, because many small entries would cost more than they
//! gain. Enough is a full batch, or half of the largest number of callers that have recently waited at the same time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use model::{Command as ModelCommand, Entry, Reply};
use stratavore_model as model;
use tokio::runtime;
use tokio::sync::oneshot;

use crate::client::concurrency::Concurrency;
use crate::client::core::{Core, Written};
use crate::client::handle::Applied;
use crate::client::propose::applied_reply;
use crate::error::ProposeError;
use crate::record::{empty_batch, encode_batch};
use crate::types::Command;

/// Maximum entries in flight, not counting those that bypass batching. With two, one can be synced to disk while the previous one is
/// being applied.
const IN_FLIGHT_MAX: usize = 2;

/// Maximum proposals per entry. It is well below the limit of the `model` crate, because no caller gets its reply until the whole entry
/// is applied.
const BATCH_PROPOSALS_MAX: usize = 256;

/// Maximum total size of the proposals in a batch: a quarter of the 1 MiB limit of an entry (rule P23 in docs/protocol.md). It is larger
/// than any proposal that is batched, so the first waiting proposal always fits.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Proposals of this size or more bypass batching: they would gain nothing and delay others.
const UNBATCHED_BYTES_MIN: usize = 32 << 10;

type ProposeResult = Result<Applied, ProposeError>;

/// Batches and writes the proposals of this node while it leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Batcher {
    /// The running openraft instance.
    core: Core,
    runtime: runtime::Handle,
    open_batch: Arc<Mutex<OpenBatch>>,
}

/// The proposals that wait for the next entry, and the counts that decide when to send it.
#[derive(Default)]
struct OpenBatch {
    /// The number of entries in flight.
    in_flight: usize,
    waiting: VecDeque<Proposal>,
    /// Counts proposals that are waiting or in flight.
    concurrency: Concurrency,
}

impl OpenBatch {
    /// Counts a new caller. Returns true if nothing is in flight: the caller then sends its proposal at once, as an entry of its own.
    fn add_caller(&mut self) -> bool {
        self.concurrency.add_caller();
        let alone = self.in_flight == 0;
        self.in_flight += usize::from(alone);
        alone
    }

    /// Removes and returns the proposals to send now as one entry, and counts that entry as in flight. The result is empty if too few are
    /// waiting. The batcher calls this whenever a proposal arrives or an entry completes.
    fn take_ready(&mut self) -> Vec<Proposal> {
        let batch_size_min = self.concurrency.callers_per_batch(IN_FLIGHT_MAX).min(BATCH_PROPOSALS_MAX);
        let due =
            self.in_flight == 0 || (self.in_flight < IN_FLIGHT_MAX && self.waiting.len() >= batch_size_min);
        let to_send = if due { take_batch(&mut self.waiting) } else { Vec::new() };
        self.in_flight += usize::from(!to_send.is_empty());
        to_send
    }

    /// Records that an entry with `proposal_count` proposals has completed.
    fn complete_entry(&mut self, proposal_count: usize) {
        self.in_flight -= 1;
        self.concurrency.remove_callers(proposal_count);
    }
}

/// One caller's request that waits to be written.
struct Proposal {
    entry: Entry,
    /// `entry` in its encoded form.
    bytes: Bytes,
    reply_channel: oneshot::Sender<ProposeResult>,
}

/// Stands for one of the at most [`IN_FLIGHT_MAX`] entries in flight. Dropping it marks the entry as complete, and may send the next one.
struct InFlightSlot {
    batcher: Batcher,
    proposal_count: usize,
}

impl Drop for InFlightSlot {
    fn drop(&mut self) {
        let to_send = {
            let mut open_batch = self.batcher.lock();
            open_batch.complete_entry(self.proposal_count);
            open_batch.take_ready()
        };
        self.batcher.send(to_send);
    }
}

/// Removes and returns the oldest waiting proposals, as many as fit in one batch.
fn take_batch(waiting: &mut VecDeque<Proposal>) -> Vec<Proposal> {
    let mut bytes = 0;
    let fits = |proposal: &&Proposal| {
        bytes += proposal.bytes.len();
        bytes <= BATCH_BYTES_MAX
    };
    let count = waiting.iter().take(BATCH_PROPOSALS_MAX).take_while(fits).count();
    waiting.drain(..count).collect()
}

impl Batcher {
    pub(crate) fn new(core: Core) -> Self {
        Self { core, runtime: runtime::Handle::current(), open_batch: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, OpenBatch> {
        self.open_batch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replicates an entry, and fails unless this node is the leader. Three kinds of entry bypass batching: a large entry, a batch, and
    /// an entry with `term` set. The last kind is valid only in that Raft term, and the term is checked for a log entry as a whole (rule
    /// P7).
    pub(crate) async fn write(&self, entry: Entry, bytes: Bytes) -> ProposeResult {
        let unbatchable = entry.term.is_some() || matches!(entry.command, ModelCommand::Batch(_));
        if unbatchable || bytes.len() >= UNBATCHED_BYTES_MIN {
            return self.write_alone(entry, bytes).await;
        }
        match self.slot_or_enqueue(entry, bytes) {
            Ok((_slot, entry, bytes)) => self.write_alone(entry, bytes).await,
            // The sender is only dropped unused when the runtime shuts down.
            Err(reply_receiver) => {
                reply_receiver.await.unwrap_or_else(|_| Err(ProposeError::Stopped("shutting down".into())))
            }
        }
    }

    /// If nothing is in flight, returns `Ok` with a slot, and the caller writes the proposal itself. Otherwise queues the proposal and
    /// returns `Err` with the receiver for its reply; that is not a failure.
    fn slot_or_enqueue(
        &self,
        entry: Entry,
        bytes: Bytes,
    ) -> Result<(InFlightSlot, Entry, Bytes), oneshot::Receiver<ProposeResult>> {
        let (reply_channel, reply_receiver) = oneshot::channel();
        let to_send = {
            let mut open_batch = self.lock();
            if open_batch.add_caller() {
                return Ok((InFlightSlot { batcher: self.clone(), proposal_count: 1 }, entry, bytes));
            }
            open_batch.waiting.push_back(Proposal { entry, bytes, reply_channel });
            open_batch.take_ready()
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
        let Written { id, reply } =
            self.core.write(Command { bytes, decoded: Some(Arc::new(entry)) }).await?;
        applied_reply(&id, reply)
    }

    /// Writes proposals taken from the queue, as a batch if there are several, and answers their callers.
    async fn write_queued(self, slot: InFlightSlot, mut proposals: Vec<Proposal>) {
        // Skip proposals whose callers gave up before the write.
        proposals.retain(|proposal| !proposal.reply_channel.is_closed());
        if proposals.len() > 1 {
            return self.write_batch(slot, proposals).await;
        }
        for Proposal { entry, bytes, reply_channel } in proposals {
            drop(reply_channel.send(self.write_alone(entry, bytes).await));
        }
    }

    /// Writes several proposals as one batch entry, and gives each caller its own reply or the common error.
    async fn write_batch(self, slot: InFlightSlot, proposals: Vec<Proposal>) {
        // The batch's timestamp comes from the leader's clock or, if none is set, from its newest proposal.
        let newest_time = proposals.iter().map(|proposal| proposal.entry.at).max().unwrap_or_default();
        let at = self.core.clock_time().unwrap_or(newest_time);
        let bytes = encode_batch(at, proposals.iter().map(|proposal| &proposal.bytes));
        let (entries, waiters): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|proposal| (proposal.entry, proposal.reply_channel)).unzip();
        let entry = Entry { command: ModelCommand::Batch(entries), ..empty_batch(at) };
        let written = self.core.write(Command { bytes, decoded: Some(Arc::new(entry)) }).await;
        // Free the slot first, so that the next entry need not wait until these callers are answered.
        drop(slot);
        match written {
            Ok(Written { id, reply: Some(Reply::Batch(replies)) }) if replies.len() == waiters.len() => {
                for (waiter, reply) in waiters.into_iter().zip(replies) {
                    drop(waiter.send(applied_reply(&id, Some(reply))));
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
    use crate::tests::three_nodes::{Node, TIMEOUT, project};

    /// Lets `callers` more callers arrive; returns the number of proposals in each entry that is sent as a result.
    fn arrive(open_batch: &mut OpenBatch, callers: usize) -> Vec<usize> {
        let mut to_send = Vec::new();
        for _ in 0..callers {
            if open_batch.add_caller() {
                to_send.push(1);
                continue;
            }
            let (entry, reply_channel) = (empty_batch(model::Millis(0)), oneshot::channel().0);
            open_batch.waiting.push_back(Proposal { entry, bytes: Bytes::new(), reply_channel });
            to_send.push(open_batch.take_ready().len());
        }
        to_send.retain(|count| *count > 0);
        to_send
    }

    /// Completes an entry; returns the number of proposals that are sent as a result.
    fn complete(open_batch: &mut OpenBatch, proposal_count: usize) -> usize {
        open_batch.complete_entry(proposal_count);
        open_batch.take_ready().len()
    }

    #[test]
    fn proposals_of_two_callers_are_sent_at_once() {
        let mut open_batch = OpenBatch::default();
        for _ in 0..3 {
            assert_eq!(arrive(&mut open_batch, 2), [1, 1]);
            assert_eq!((complete(&mut open_batch, 1), complete(&mut open_batch, 1)), (0, 0));
        }
    }

    #[test]
    fn proposals_of_many_callers_form_two_large_entries_and_none_is_lost() {
        let mut open_batch = OpenBatch::default();
        arrive(&mut open_batch, 64);
        let (mut in_flight, mut entries) = (VecDeque::from([1, 1]), 0);
        // The first two proposals were sent at once.
        let mut queued = 62;
        while entries < 100 {
            // The oldest entry completes, and each of its callers makes a new proposal.
            let Some(proposal_count) = in_flight.pop_front() else {
                panic!("{queued} proposals wait and no entry is in flight")
            };
            let mut to_send = vec![complete(&mut open_batch, proposal_count)];
            to_send.extend(arrive(&mut open_batch, proposal_count));
            in_flight.extend(to_send.into_iter().filter(|count| *count > 0));
            queued = open_batch.waiting.len();
            entries += 1;
        }
        assert_eq!(in_flight.iter().sum::<usize>() + queued, 64);
        assert!(in_flight.iter().all(|proposal_count| *proposal_count >= 20), "{in_flight:?}");
    }

    /// Returns a leader with one entry in flight, which completes when the slot is dropped. The recent peak of callers is set so high
    /// that the batcher sends no second entry before then.
    async fn busy_leader() -> (Node, Batcher, InFlightSlot) {
        let node = Node::start(1).await;
        let batcher = Batcher::new(node.handle().core().clone());
        batcher.lock().concurrency.peak = IN_FLIGHT_MAX * BATCH_PROPOSALS_MAX;
        let started = batcher.slot_or_enqueue(project(0), Bytes::new()).ok();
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
        // `project(n)` is an entry that creates the project `pN`.
        let term_bound = Entry { term: Some(node.handle().metrics().term), ..project(1) };
        let batch =
            Entry { command: ModelCommand::Batch(vec![project(2)]), ..empty_batch(model::Millis(1000)) };
        for entry in [term_bound, batch] {
            let result = timeout(TIMEOUT, write(&batcher, entry))
                .await
                .expect("it is sent without waiting for a batch");
            assert!(result.unwrap().reply.rejected().is_none());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_proposal_cancelled_before_it_is_sent_is_not_written() {
        let (node, batcher, slot) = busy_leader().await;
        let [mut given_up, mut kept] = [1, 2].map(|n| Box::pin(write(&batcher, project(n))));
        assert!((&mut given_up).now_or_never().is_none() && (&mut kept).now_or_never().is_none());
        drop((given_up, slot));
        timeout(TIMEOUT, kept).await.expect("it is sent now").unwrap();
        let written =
            |name: &str| node.handle().read(|state| state.project(&name.parse().unwrap()).is_some());
        assert!(written("p2") && !written("p1"));
    }
}
