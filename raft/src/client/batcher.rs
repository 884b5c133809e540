//! Proposals that wait together travel as one entry: log, replication, apply and answers are paid once for all of them.
//! Nothing waits for company while nothing is on its way. A second entry leaves beside the first when it carries its
//! share of the callers: many small ones would cost more than they hasten.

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

/// Entries of callers on their way: one is being synced while the one before it is being applied.
const IN_FLIGHT_MAX: usize = 2;

/// Proposals of one entry, well below the model's own bound: the answer to the first waits for the last.
const BATCH_PROPOSALS_MAX: usize = 256;

/// Their bytes: a quarter of an entry's bound (P23), so that one more of any size that fits still does.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Proposals above this go alone: they would gain nothing and hold up others.
const ALONE_BYTES_MIN: usize = 32 << 10;

type ProposeResult = Result<Applied, ProposeError>;

/// The proposals of this node while it leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Batcher {
    core: Core,
    runtime: runtime::Handle,
    open_batch: Arc<Mutex<OpenBatch>>,
}

#[derive(Default)]
struct OpenBatch {
    underway: usize,
    waiting: VecDeque<Proposal>,
    /// Of proposals that wait or are on their way.
    concurrency: Concurrency,
}

impl OpenBatch {
    /// One caller more; whether it may leave at once, by itself.
    fn arrived(&mut self) -> bool {
        self.concurrency.arrived();
        let alone = self.underway == 0;
        self.underway += usize::from(alone);
        alone
    }

    /// The proposals of an entry that is to leave now; none when it is not worth one yet. Whoever waits then is taken
    /// along when an entry has ended.
    fn leave(&mut self) -> Vec<Proposal> {
        let share = self.concurrency.share(IN_FLIGHT_MAX).min(BATCH_PROPOSALS_MAX);
        let due = self.underway == 0 || (self.underway < IN_FLIGHT_MAX && self.waiting.len() >= share);
        let leaving = if due { take(&mut self.waiting) } else { Vec::new() };
        self.underway += usize::from(!leaving.is_empty());
        leaving
    }

    fn ended(&mut self, carried: usize) {
        self.underway -= 1;
        self.concurrency.left(carried);
    }
}

struct Proposal {
    entry: Entry,
    bytes: Bytes,
    answer: oneshot::Sender<ProposeResult>,
}

/// One of the [`IN_FLIGHT_MAX`] places, and how many proposals are in it; who waits may leave when it is dropped.
struct InFlightSlot {
    batcher: Batcher,
    carried: usize,
}

impl Drop for InFlightSlot {
    fn drop(&mut self) {
        let leaving = {
            let mut open_batch = self.batcher.lock();
            open_batch.ended(self.carried);
            open_batch.leave()
        };
        self.batcher.send(leaving);
    }
}

/// The next entry's proposals.
fn take(waiting: &mut VecDeque<Proposal>) -> Vec<Proposal> {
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

    /// Replicates an entry, on the leader only; alone when it must be (P7: what names a term is judged by itself).
    pub(crate) async fn write(&self, entry: Entry, bytes: Bytes) -> ProposeResult {
        let apart = entry.term.is_some() || matches!(entry.command, ModelCommand::Batch(_));
        if apart || bytes.len() >= ALONE_BYTES_MIN {
            return self.alone(entry, bytes).await;
        }
        match self.enter(entry, bytes) {
            Ok((_place, entry, bytes)) => self.alone(entry, bytes).await,
            // The sender goes unused only with the runtime.
            Err(answer) => {
                answer.await.unwrap_or_else(|_| Err(ProposeError::Stopped("shutting down".into())))
            }
        }
    }

    /// A place for the proposal, or where its answer will be: it goes with others.
    fn enter(
        &self,
        entry: Entry,
        bytes: Bytes,
    ) -> Result<(InFlightSlot, Entry, Bytes), oneshot::Receiver<ProposeResult>> {
        let (answer, waiter) = oneshot::channel();
        let leaving = {
            let mut open_batch = self.lock();
            if open_batch.arrived() {
                return Ok((InFlightSlot { batcher: self.clone(), carried: 1 }, entry, bytes));
            }
            open_batch.waiting.push_back(Proposal { entry, bytes, answer });
            open_batch.leave()
        };
        self.send(leaving);
        Err(waiter)
    }

    fn send(&self, leaving: Vec<Proposal>) {
        if !leaving.is_empty() {
            let place = InFlightSlot { batcher: self.clone(), carried: leaving.len() };
            self.runtime.spawn(self.clone().carry(place, leaving));
        }
    }

    async fn alone(&self, entry: Entry, bytes: Bytes) -> ProposeResult {
        let Written { id, reply } =
            self.core.write(Command { bytes, decoded: Some(Arc::new(entry)) }).await?;
        applied_reply(&id, reply)
    }

    async fn carry(self, place: InFlightSlot, mut proposals: Vec<Proposal>) {
        // Whoever gave up before it was written need not be heard.
        proposals.retain(|proposal| !proposal.answer.is_closed());
        if proposals.len() > 1 {
            return self.carry_many(place, proposals).await;
        }
        for Proposal { entry, bytes, answer } in proposals {
            drop(answer.send(self.alone(entry, bytes).await));
        }
    }

    async fn carry_many(self, place: InFlightSlot, proposals: Vec<Proposal>) {
        let newest = proposals.iter().map(|proposal| proposal.entry.at).max().unwrap_or_default();
        let at = self.core.stamp().unwrap_or(newest);
        let bytes = encode_batch(at, proposals.iter().map(|proposal| &proposal.bytes));
        let (entries, waiters): (Vec<_>, Vec<_>) =
            proposals.into_iter().map(|proposal| (proposal.entry, proposal.answer)).unzip();
        let entry = Entry { command: ModelCommand::Batch(entries), ..batch_of(at) };
        let written = self.core.write(Command { bytes, decoded: Some(Arc::new(entry)) }).await;
        // The next entry need not wait until all these have their answers.
        drop(place);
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

    /// How many leave when `callers` more arrive.
    fn arrive(open_batch: &mut OpenBatch, callers: usize) -> Vec<usize> {
        let mut leaving = Vec::new();
        for _ in 0..callers {
            if open_batch.arrived() {
                leaving.push(1);
                continue;
            }
            let (entry, answer) = (batch_of(model::Millis(0)), oneshot::channel().0);
            open_batch.waiting.push_back(Proposal { entry, bytes: Bytes::new(), answer });
            leaving.push(open_batch.leave().len());
        }
        leaving.retain(|count| *count > 0);
        leaving
    }

    fn end(open_batch: &mut OpenBatch, carried: usize) -> usize {
        open_batch.ended(carried);
        open_batch.leave().len()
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
            let Some(carried) = underway.pop_front() else { panic!("{left} wait and nothing is on its way") };
            let mut leaving = vec![end(&mut open_batch, carried)];
            leaving.extend(arrive(&mut open_batch, carried));
            underway.extend(leaving.into_iter().filter(|count| *count > 0));
            left = open_batch.waiting.len();
            entries += 1;
        }
        assert_eq!(underway.iter().sum::<usize>() + left, 64);
        assert!(underway.iter().all(|carried| *carried >= 20), "{underway:?}");
    }

    /// A leader with an entry on its way, which is over when the place is dropped. Nothing else leaves before: there were
    /// many callers of late.
    async fn busy() -> (Node, Batcher, InFlightSlot) {
        let node = Node::start(1).await;
        let batcher = Batcher::new(node.handle().core().clone());
        batcher.lock().concurrency.most = IN_FLIGHT_MAX * BATCH_PROPOSALS_MAX;
        let entered = batcher.enter(project(0), Bytes::new()).ok();
        let (place, ..) = entered.expect("nothing is on its way");
        (node, batcher, place)
    }

    async fn write(batcher: &Batcher, entry: Entry) -> ProposeResult {
        let bytes = encode_entry(&entry);
        batcher.write(entry, bytes).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p7_what_names_a_term_and_what_is_a_batch_wait_for_no_company() {
        let (node, batcher, _place) = busy().await;
        let pinned = Entry { term: Some(node.handle().metrics().term), ..project(1) };
        let batch = Entry { command: ModelCommand::Batch(vec![project(2)]), ..batch_of(model::Millis(1000)) };
        for entry in [pinned, batch] {
            let answer = timeout(TIMEOUT, write(&batcher, entry)).await.expect("it leaves by itself");
            assert!(answer.unwrap().reply.rejected().is_none());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_a_caller_gave_up_before_it_left_is_not_written() {
        let (node, batcher, place) = busy().await;
        let [mut given_up, mut kept] = [1, 2].map(|n| Box::pin(write(&batcher, project(n))));
        assert!((&mut given_up).now_or_never().is_none() && (&mut kept).now_or_never().is_none());
        drop((given_up, place));
        timeout(TIMEOUT, kept).await.expect("it leaves now").unwrap();
        let written =
            |name: &str| node.handle().read(|state| state.project(&name.parse().unwrap()).is_some());
        assert!(written("p2") && !written("p1"));
    }
}
