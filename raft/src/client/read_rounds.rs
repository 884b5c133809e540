//! Lets concurrent reads on the Raft leader share one leadership check. Before the leader serves a read, it must ask a quorum
//! whether it is still the leader. One such exchange is a *round*. A round proves nothing for a reader that arrived after the
//! round began, so that reader waits for the next round.
//!
//! A round costs about as much work as serving a dozen reads, so sharing rounds pays off under load. The next round therefore
//! begins only when enough readers are waiting, or after a short timeout. "Enough" is half of the highest number of concurrent
//! readers seen recently.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime;
use tokio::sync::oneshot;

use crate::client::concurrency::Concurrency;
use crate::client::core::Core;
use crate::error::ReadError;

/// How long readers wait for more readers to join their round. One millisecond is the shortest time that tokio can sleep.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(1);

/// Under load, the readers form this many groups of similar size: one group's round is in flight while the other group gathers
/// for the next round.
const READER_GROUPS: usize = 2;

/// The result of a round. On success it holds a Raft log index that this node has applied. Every entry that was committed before
/// the round began is at or below that index.
type ReadIndexResult = Result<u64, ReadError>;

/// Runs the confirmation rounds of this node while it leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadRounds {
    /// This node's Raft instance, which performs the rounds.
    core: Core,
    runtime: runtime::Handle,
    queue: Arc<Mutex<RoundQueue>>,
}

#[derive(Default)]
struct RoundQueue {
    /// Whether a round is in flight.
    round_in_flight: bool,
    /// Whether a timer is running that will start the next round, however few readers are waiting.
    timer_running: bool,
    /// The readers that wait for the next round.
    waiting: Vec<oneshot::Sender<ReadIndexResult>>,
    /// Counts the waiting readers plus the readers of the current round, and remembers the recent peak of that count.
    concurrency: Concurrency,
}

impl RoundQueue {
    /// Counts a new reader. If the load is so low that waiting for other readers is pointless, marks a round as in flight and
    /// returns true; the reader must then run that round itself.
    fn add_reader(&mut self) -> bool {
        self.concurrency.add_caller();
        let starts_own_round = !self.round_in_flight
            && self.waiting.is_empty()
            && self.concurrency.callers_per_batch(READER_GROUPS) == 1;
        self.round_in_flight |= starts_own_round;
        starts_own_round
    }

    /// If the next round should begin now, marks it as in flight, and removes and returns the waiting readers. Otherwise returns
    /// an empty list. If `timed_out` is true, any number of readers is enough to begin.
    fn take_readers_if_due(&mut self, timed_out: bool) -> Vec<oneshot::Sender<ReadIndexResult>> {
        let is_due = timed_out || self.waiting.len() >= self.concurrency.callers_per_batch(READER_GROUPS);
        if self.round_in_flight || !is_due {
            return Vec::new();
        }
        self.round_in_flight = !self.waiting.is_empty();
        std::mem::take(&mut self.waiting)
    }

    /// If readers are waiting and neither a round nor a timer is running, marks the timer as running and returns true. The caller
    /// must then start the timer.
    fn claim_timer(&mut self) -> bool {
        let needs_timer = !self.round_in_flight && !self.timer_running && !self.waiting.is_empty();
        self.timer_running |= needs_timer;
        needs_timer
    }

    fn end_round(&mut self, reader_count: usize) {
        self.round_in_flight = false;
        self.concurrency.remove_callers(reader_count);
    }
}

/// The round in flight. Dropping it, after success or failure, allows the next round to begin.
struct Round {
    rounds: ReadRounds,
    reader_count: usize,
}

impl Drop for Round {
    fn drop(&mut self) {
        let mut queue = self.rounds.lock();
        queue.end_round(self.reader_count);
        let timed_out = false;
        self.rounds.start_round_or_timer(queue, timed_out);
    }
}

impl Round {
    async fn run(self, waiting: Vec<oneshot::Sender<ReadIndexResult>>) {
        let result = self.rounds.core.confirm_leadership_and_wait().await;
        // Let the next round begin before waking the readers.
        drop(self);
        for waiter in waiting {
            // A reader that gave up does not need the result.
            drop(waiter.send(result.clone()));
        }
    }
}

impl ReadRounds {
    pub(crate) fn new(core: Core) -> Self {
        Self { core, runtime: runtime::Handle::current(), queue: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, RoundQueue> {
        self.queue.lock()
    }

    /// Confirms that this node is the leader, and waits until it has applied everything that was committed before this call.
    /// Other callers can share the round, but it never begins before this call.
    pub(crate) async fn confirm_leadership_and_wait(&self) -> ReadIndexResult {
        match self.start_or_enqueue() {
            // `_round` is held until the confirmation is complete.
            Ok(_round) => self.core.confirm_leadership_and_wait().await,
            // The sender is dropped without sending only when the runtime shuts down.
            Err(receiver) => {
                receiver.await.unwrap_or_else(|_| Err(ReadError::Stopped("shutting down".into())))
            }
        }
    }

    /// Returns `Ok` with a round that the caller runs itself, or `Err` with a receiver for the result of a shared round. `Err` is
    /// not a failure.
    fn start_or_enqueue(&self) -> Result<Round, oneshot::Receiver<ReadIndexResult>> {
        let (sender, receiver) = oneshot::channel();
        let mut queue = self.lock();
        if queue.add_reader() {
            return Ok(Round { rounds: self.clone(), reader_count: 1 });
        }
        queue.waiting.push(sender);
        let timed_out = false;
        self.start_round_or_timer(queue, timed_out);
        Err(receiver)
    }

    /// Starts the next round if enough readers are waiting. Otherwise starts the timer that limits their wait.
    fn start_round_or_timer(&self, mut queue: MutexGuard<'_, RoundQueue>, timed_out: bool) {
        let (readers, needs_timer) = (queue.take_readers_if_due(timed_out), queue.claim_timer());
        drop(queue);
        if !readers.is_empty() {
            let round = Round { rounds: self.clone(), reader_count: readers.len() };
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

    /// Adds `reader_count` readers. Returns the number of readers in each round that began as a result.
    fn add_readers(queue: &mut RoundQueue, reader_count: usize) -> Vec<usize> {
        let mut round_sizes = Vec::new();
        for _ in 0..reader_count {
            if queue.add_reader() {
                round_sizes.push(1);
                continue;
            }
            queue.waiting.push(oneshot::channel().0);
            round_sizes.push(queue.take_readers_if_due(false).len());
        }
        round_sizes.retain(|size| *size > 0);
        round_sizes
    }

    #[test]
    fn many_readers_share_rounds_and_a_single_reader_soon_stops_waiting() {
        let mut queue = RoundQueue::default();
        let mut in_flight = VecDeque::from(add_readers(&mut queue, 64));
        let mut finished_sizes = Vec::new();
        while finished_sizes.len() < 50 {
            let readers = in_flight.pop_front().unwrap_or_else(|| queue.take_readers_if_due(true).len());
            assert!(readers > 0, "no round could begin, with {} readers waiting", queue.waiting.len());
            finished_sizes.push(readers);
            queue.end_round(readers);
            in_flight.extend(Some(queue.take_readers_if_due(false).len()).filter(|size| *size > 0));
            // Each of these readers makes a new read, possibly while the next round is in flight.
            in_flight.extend(add_readers(&mut queue, readers));
        }
        // After the first round, which has a single reader, every round serves at least 28 of the 64 readers: nearly half.
        assert!(finished_sizes[1..].iter().all(|readers| *readers >= 28), "{finished_sizes:?}");

        // Let all rounds finish, and continue with a single reader. At first it waits for the timer on every read. Once the
        // remembered peak has decayed, it starts its rounds immediately.
        let mut timer_waits = 0;
        while queue.concurrency.current > 0 {
            let readers = in_flight.pop_front().unwrap_or_else(|| queue.take_readers_if_due(true).len());
            queue.end_round(readers);
        }
        while add_readers(&mut queue, 1).is_empty() {
            assert!(queue.claim_timer() && !queue.claim_timer(), "one timer is enough");
            queue.timer_running = false;
            assert_eq!(queue.take_readers_if_due(true).len(), 1);
            queue.end_round(1);
            timer_waits += 1;
        }
        assert!(timer_waits < 40, "the single reader waited {timer_waits} times");
    }

    /// Checks rule P5 in docs/internals/protocol.md. The runtime is single-threaded, so spawned tasks run only while the test awaits.
    #[tokio::test]
    async fn p5_a_round_answers_only_readers_that_arrived_before_it_began() {
        let node = Node::start(1).await;
        let rounds = ReadRounds::new(node.handle().core().clone());
        let first_round =
            rounds.start_or_enqueue().expect("no round is in flight, so the first reader starts one");
        let mut late_readers =
            [(); 2].map(|()| rounds.start_or_enqueue().err().expect("the first round is in flight"));
        drop(first_round);
        assert!(
            late_readers.iter_mut().all(|receiver| receiver.try_recv().is_err()),
            "the first round answered a late reader"
        );
        let last_reader =
            rounds.start_or_enqueue().err().expect("the round for the two late readers is in flight");
        for receiver in late_readers.into_iter().chain([last_reader]) {
            timeout(TIMEOUT, receiver).await.expect("a later round answers the reader").unwrap().unwrap();
        }
        assert!(
            rounds.start_or_enqueue().is_ok(),
            "all rounds have ended, so a new reader starts one immediately"
        );
    }
}
