//! Lets concurrent reads on the leader share one round, in which a quorum confirms that this node still leads. A round is not valid for a
//! reader that arrived after it began, so that reader waits for the next round.
//!
//! A round costs the nodes as much as a dozen reads. So under load, the next round begins only when half of the recent peak number of
//! readers are waiting, or after a short timeout.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::oneshot;

use crate::client::concurrency::Concurrency;
use crate::client::core::Core;
use crate::error::ReadError;

/// How long readers wait for more readers to join their round. One millisecond is the timer's resolution.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(1);

/// The readers are split between this many rounds: one in flight, and one that collects readers.
const ROUNDS: usize = 2;

/// The log index up to which the state is confirmed to be current.
type ReadIndexResult = Result<u64, ReadError>;

/// Runs the confirmation rounds of this node while it leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadRounds {
    /// This node's Raft instance. Its `confirm` performs one round.
    core: Core,
    runtime: runtime::Handle,
    queue: Arc<Mutex<RoundQueue>>,
}

#[derive(Default)]
struct RoundQueue {
    /// Whether a round is in flight.
    running: bool,
    /// Whether a timer is running that will start the next round, however few readers are waiting.
    timer_running: bool,
    /// The readers that wait for the next round.
    waiting: Vec<oneshot::Sender<ReadIndexResult>>,
    /// Counts the readers that are waiting or in the round in flight, and remembers their recent peak.
    concurrency: Concurrency,
}

impl RoundQueue {
    /// Counts a new reader. Returns true if the load is so low that the reader may start a round for itself at once.
    fn add_reader(&mut self) -> bool {
        self.concurrency.add_caller();
        let alone =
            !self.running && self.waiting.is_empty() && self.concurrency.callers_per_batch(ROUNDS) == 1;
        self.running |= alone;
        alone
    }

    /// Removes and returns the readers for a round that should begin now; the result is empty if none should. With `timed_out`, any
    /// number of readers is enough.
    fn take_ready(&mut self, timed_out: bool) -> Vec<oneshot::Sender<ReadIndexResult>> {
        let due = timed_out || self.waiting.len() >= self.concurrency.callers_per_batch(ROUNDS);
        if self.running || !due {
            return Vec::new();
        }
        self.running = !self.waiting.is_empty();
        std::mem::take(&mut self.waiting)
    }

    /// Returns true if the caller must start a timer, because readers are waiting and neither a round nor a timer is running.
    fn claim_timer(&mut self) -> bool {
        let needs_timer = !self.running && !self.timer_running && !self.waiting.is_empty();
        self.timer_running |= needs_timer;
        needs_timer
    }

    fn end_round(&mut self, readers: usize) {
        self.running = false;
        self.concurrency.remove_callers(readers);
    }
}

/// The round in flight. Dropping it, after success or failure, allows the next round to begin.
struct Round {
    rounds: ReadRounds,
    readers: usize,
}

impl Drop for Round {
    fn drop(&mut self) {
        let mut queue = self.rounds.lock();
        queue.end_round(self.readers);
        let timed_out = false;
        self.rounds.start_round_or_timer(queue, timed_out);
    }
}

impl Round {
    async fn run(self, waiting: Vec<oneshot::Sender<ReadIndexResult>>) {
        let answer = self.rounds.core.confirm().await;
        drop(self);
        for waiter in waiting {
            // A reader that gave up does not need the answer.
            drop(waiter.send(answer.clone()));
        }
    }
}

impl ReadRounds {
    pub(crate) fn new(core: Core) -> Self {
        Self { core, runtime: runtime::Handle::current(), queue: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, RoundQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`Core::confirm`], but may share a round with other callers. The round always begins after this call.
    pub(crate) async fn confirm(&self) -> ReadIndexResult {
        match self.start_or_enqueue() {
            Ok(_round) => self.core.confirm().await,
            // The sender is only dropped unused when the runtime shuts down.
            Err(answer) => answer.await.unwrap_or_else(|_| Err(ReadError::Stopped("shutting down".into()))),
        }
    }

    /// Returns `Ok` with a round that the caller runs itself, or `Err` with the receiver for the result of a later, shared round.
    fn start_or_enqueue(&self) -> Result<Round, oneshot::Receiver<ReadIndexResult>> {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.lock();
        if queue.add_reader() {
            return Ok(Round { rounds: self.clone(), readers: 1 });
        }
        queue.waiting.push(sender);
        let timed_out = false;
        self.start_round_or_timer(queue, timed_out);
        Err(receiver)
    }

    /// Starts the next round if enough readers are waiting. Otherwise starts the timer that limits their wait.
    fn start_round_or_timer(&self, mut queue: MutexGuard<'_, RoundQueue>, timed_out: bool) {
        let (readers, needs_timer) = (queue.take_ready(timed_out), queue.claim_timer());
        drop(queue);
        if !readers.is_empty() {
            let round = Round { rounds: self.clone(), readers: readers.len() };
            self.runtime.spawn(round.run(readers));
        }
        if needs_timer {
            self.runtime.spawn(self.clone().start_round_after_timeout());
        }
    }

    async fn start_round_after_timeout(self) {
        tokio::time::sleep(BATCH_WAIT_MAX).await;
        let mut queue = self.lock();
        queue.timer_running = false;
        let timed_out = true;
        self.start_round_or_timer(queue, timed_out);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::timeout;

    use super::*;
    use crate::tests::three_nodes::{Node, TIMEOUT};

    /// Adds this many readers. Returns the number of readers in each round that began as a result.
    fn arrive(queue: &mut RoundQueue, readers: usize) -> Vec<usize> {
        let mut begun = Vec::new();
        for _ in 0..readers {
            if queue.add_reader() {
                begun.push(1);
                continue;
            }
            queue.waiting.push(oneshot::channel().0);
            begun.push(queue.take_ready(false).len());
        }
        begun.retain(|readers| *readers > 0);
        begun
    }

    #[test]
    fn many_readers_share_rounds_and_a_single_reader_soon_stops_waiting() {
        let mut queue = RoundQueue::default();
        let mut in_flight = VecDeque::from(arrive(&mut queue, 64));
        let mut rounds = Vec::new();
        while rounds.len() < 50 {
            let readers = in_flight.pop_front().unwrap_or_else(|| queue.take_ready(true).len());
            assert!(readers > 0, "{} wait and nothing is under way", queue.waiting.len());
            rounds.push(readers);
            queue.end_round(readers);
            in_flight.extend(Some(queue.take_ready(false).len()).filter(|begun| *begun > 0));
            // Each of these readers makes a new read, possibly while the next round is in flight.
            in_flight.extend(arrive(&mut queue, readers));
        }
        assert!(rounds[1..].iter().all(|readers| *readers >= 28), "{rounds:?}");

        // Now only one reader remains. A timer ends each of its waits, until the estimated peak has decayed and it no longer waits.
        let mut alone = 0;
        while queue.concurrency.current > 0 {
            let readers = in_flight.pop_front().unwrap_or_else(|| queue.take_ready(true).len());
            queue.end_round(readers);
        }
        while arrive(&mut queue, 1).is_empty() {
            assert!(queue.claim_timer() && !queue.claim_timer(), "one timer is enough");
            queue.timer_running = false;
            assert_eq!(queue.take_ready(true).len(), 1);
            queue.end_round(1);
            alone += 1;
        }
        assert!(alone < 40, "{alone}");
    }

    /// Single-threaded: spawned tasks run only while the test waits.
    #[tokio::test]
    async fn p5_a_round_answers_only_readers_that_arrived_before_it_began() {
        let node = Node::start(1).await;
        let rounds = ReadRounds::new(node.handle().core().clone());
        let first = rounds.start_or_enqueue().expect("nothing is under way");
        let mut behind = [(); 2].map(|()| rounds.start_or_enqueue().err().expect("a round is under way"));
        drop(first);
        assert!(behind.iter_mut().all(|answer| answer.try_recv().is_err()), "it began before them");
        let last = rounds.start_or_enqueue().err().expect("the next round, with both, is under way");
        for answer in behind.into_iter().chain([last]) {
            timeout(TIMEOUT, answer).await.expect("a round of its own").unwrap().unwrap();
        }
        assert!(rounds.start_or_enqueue().is_ok(), "nobody waits, so nothing is under way");
    }
}
