//! Combines waiting proposals into one Raft log entry, so that logging, replication, apply and replies are paid once for all of them.
//! Rule numbers (P7, P23) refer to docs/protocol.md.
//!
//! An entry is *in flight* from when it is sent until its result is known. While none is in flight, a proposal is sent at once. While
//! one is, a second is sent only when half of the recent peak number of callers are waiting, or enough to fill a batch: many small
//! entries would cost more than they gain.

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
use crate::record::{batch_of, encode_batch};
use crate::types::Command;

/// Maximum entries in flight, not counting those that bypass batching. With two, one can be synced to disk while the previous one is
/// being applied.
const IN_FLIGHT_MAX: usize = 2;

/// Maximum proposals per entry, well below the model's own limit: the reply to the first waits for the last.
const BATCH_PROPOSALS_MAX: usize = 256;

/// Maximum total size of the proposals in a batch. It is a quarter of the 1 MiB limit of an entry (P23), which leaves ample room, and
/// larger than any proposal that is batched, so the first waiting one always fits.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Proposals of this size or more bypass batching: they would gain nothing and delay others.
const ALONE_BYTES_MIN: usize = 32 << 10;

type ProposeResult = Result<Applied, ProposeError>;

/// Batches and writes the proposals of this node while it leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Batcher {
    core: Core,
    runtime: runtime::Handle,
    open_batch: Arc<Mutex<OpenBatch>>,
}

/// The proposals that wait for the next entry, and the counts that decide when to send it.
#[derive(Default)]
struct OpenBatch {
    /// The number of entries in flight.
    underway: usize,
    waiting: VecDeque<Proposal>,
    /// Counts proposals that are waiting or in flight.
    concurrency: Concurrency,
}

impl OpenBatch {
    /// Registers a caller; returns whether its proposal may be sent immediately, alone.
    fn arrived(&mut self) -> bool {
        self.concurrency.arrived();
        let alone = self.underway == 0;
        self.underway += usize::from(alone);
        alone
    }

    /// Removes and returns the proposals to send now as one entry, and counts that entry as in flight. Returns none if an entry is not
    /// worthwhile yet; this is checked again whenever a proposal arrives or an entry completes.
    fn take_ready(&mut self) -> Vec<Proposal> {
        let share = self.concurrency.share(IN_FLIGHT_MAX).min(BATCH_PROPOSALS_MAX);
        let due = self.underway == 0 || (self.underway < IN_FLIGHT_MAX && self.waiting.len() >= share);
        let to_send = if due { take_batch(&mut self.waiting) } else { Vec::new() };
        self.underway += usize::from(!to_send.is_empty());
        to_send
    }

    /// Records that an entry with `proposal_count` proposals has completed.
    fn ended(&mut self, proposal_count: usize) {
        self.underway -= 1;
        self.concurrency.left(proposal_count);
    }
}

struct Proposal {
    entry: Entry,
    bytes: Bytes,
    answer: oneshot::Sender<ProposeResult>,
}

/// One of the [`IN_FLIGHT_MAX`] slots, and how many proposals it holds; dropping it lets waiting proposals be sent.
struct InFlightSlot {
    batcher: Batcher,
    proposal_count: usize,
}

impl Drop for InFlightSlot {
    fn drop(&mut self) {
        let to_send = {
            let mut open_batch = self.batcher.lock();
            open_batch.ended(self.proposal_count);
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

    /// Replicates an entry; on the leader only. Three kinds bypass batching: a large entry, one that is already a batch, and one that
    /// is valid in one Raft term only, because that term is checked for the log entry as a whole (P7).
    pub(crate) async fn write(&self, entry: Entry, bytes: Bytes) -> ProposeResult {
        let unbatchable = entry.term.is_some() || matches!(entry.command, ModelCommand::Batch(_));
        if unbatchable || bytes.len() >= ALONE_BYTES_MIN {
            return self.write_alone(entry, bytes).await;
        }
        match self.slot_or_enqueue(entry, bytes) {
            Ok((_slot, entry, bytes)) => self.write_alone(entry, bytes).await,
            // The sender is only dropped unused when the runtime shuts down.
            Err(answer) => {
                answer.await.unwrap_or_else(|_| Err(ProposeError::Stopped("shutting down".into())))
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
        let (answer, waiter) = oneshot::channel();
        let to_send = {
            let mut open_batch = self.lock();
            if open_batch.arrived() {
                return Ok((InFlightSlot { batcher: self.clone(), proposal_count: 1 }, entry, bytes));
            }
            open_batch.waiting.push_back(Proposal { entry, bytes, answer });
            open_batch.take_ready()
        };
        self.send(to_send);
        Err(waiter)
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
        proposals.retain(|proposal| !proposal.answer.is_closed());
        if proposals.len() > 1 {
            return self.write_batch(slot, proposals).await;
        }
        for Proposal { entry, bytes, answer } in proposals {
            drop(answer.send(self.write_alone(entry, bytes).await));
        }
    }

    /// Writes several proposals as one batch entry, and gives each caller its own reply or the common error.
    async fn write_batch(self, slot: InFlightSlot, proposals: Vec<Proposal>) {
        let newest = proposals.iter().map(|proposal| proposal.entry.at).max().unwrap_or_default();
        let at = self.core.stamp().unwrap_or(newest);
        let bytes = encode_batch(at, proposals.iter().map(|proposal| &proposal.bytes));
        let (entries, waiters): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|proposal| (proposal.entry, proposal.answer)).unzip();
        let entry = Entry { command: ModelCommand::Batch(entries), ..batch_of(at) };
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
            if open_batch.arrived() {
                to_send.push(1);
                continue;
            }
            let (entry, answer) = (batch_of(model::Millis(0)), oneshot::channel().0);
            open_batch.waiting.push_back(Proposal { entry, bytes: Bytes::new(), answer });
            to_send.push(open_batch.take_ready().len());
        }
        to_send.retain(|count| *count > 0);
        to_send
    }

    /// Completes an entry; returns the number of proposals that are sent as a result.
    fn end(open_batch: &mut OpenBatch, proposal_count: usize) -> usize {
        open_batch.ended(proposal_count);
        open_batch.take_ready().len()
    }

    #[test]
    fn few_callers_leave_at_once() {
        let mut open_batch = OpenBatch::default();
        for _ in 0..3 {
            assert_eq!(arrive(&mut open_batch, 2), [1, 1]);
            assert_eq!((end(&mut open_batch, 1), end(&mut open_batch, 1)), (0, 0));
        }
    }

    #[test]
    fn many_callers_share_two_entries_and_nobody_is_left_behind() {
        let mut open_batch = OpenBatch::default();
        arrive(&mut open_batch, 64);
        let (mut underway, mut entries) = (VecDeque::from([1, 1]), 0);
        let mut left = 62;
        while entries < 100 {
            // The oldest entry ends, and its callers come back one after the other.
            let Some(proposal_count) = underway.pop_front() else {
                panic!("{left} wait and nothing is on its way")
            };
            let mut to_send = vec![end(&mut open_batch, proposal_count)];
            to_send.extend(arrive(&mut open_batch, proposal_count));
            underway.extend(to_send.into_iter().filter(|count| *count > 0));
            left = open_batch.waiting.len();
            entries += 1;
        }
        assert_eq!(underway.iter().sum::<usize>() + left, 64);
        assert!(underway.iter().all(|proposal_count| *proposal_count >= 20), "{underway:?}");
    }

    /// A leader with an entry in flight, which completes when the slot is dropped. Nothing else is sent before then, since there were
    /// many callers recently.
    async fn busy() -> (Node, Batcher, InFlightSlot) {
        let node = Node::start(1).await;
        let batcher = Batcher::new(node.handle().core().clone());
        batcher.lock().concurrency.most = IN_FLIGHT_MAX * BATCH_PROPOSALS_MAX;
        let started = batcher.slot_or_enqueue(project(0), Bytes::new()).ok();
        let (slot, ..) = started.expect("nothing is on its way");
        (node, batcher, slot)
    }

    async fn write(batcher: &Batcher, entry: Entry) -> ProposeResult {
        let bytes = encode_entry(&entry);
        batcher.write(entry, bytes).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p7_what_names_a_term_and_what_is_a_batch_wait_for_no_company() {
        let (node, batcher, _slot) = busy().await;
        let pinned = Entry { term: Some(node.handle().metrics().term), ..project(1) };
        let batch = Entry { command: ModelCommand::Batch(vec![project(2)]), ..batch_of(model::Millis(1000)) };
        for entry in [pinned, batch] {
            let answer = timeout(TIMEOUT, write(&batcher, entry)).await.expect("it leaves by itself");
            assert!(answer.unwrap().reply.rejected().is_none());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_a_caller_gave_up_before_it_left_is_not_written() {
        let (node, batcher, slot) = busy().await;
        let [mut given_up, mut kept] = [1, 2].map(|n| Box::pin(write(&batcher, project(n))));
        assert!((&mut given_up).now_or_never().is_none() && (&mut kept).now_or_never().is_none());
        drop((given_up, slot));
        timeout(TIMEOUT, kept).await.expect("it leaves now").unwrap();
        let written =
            |name: &str| node.handle().read(|state| state.project(&name.parse().unwrap()).is_some());
        assert!(written("p2") && !written("p1"));
    }
}
