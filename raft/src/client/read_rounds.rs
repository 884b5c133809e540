//! Lets waiting reads share one round of leadership confirmation. A round confirms nothing for readers that arrive after it began, so
//! they wait for the next one.
//!
//! A round costs the nodes as much as a dozen reads. With many readers, the next round therefore begins once half of them are waiting,
//! not with the few that arrived while the last one was in flight.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::oneshot;

use crate::client::concurrency::Concurrency;
use crate::client::core::Core;
use crate::error::ReadError;

/// How long readers wait for a batch of the recent size: the timer's granularity. It only ends a wait when the other readers do not
/// come.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(1);

/// Readers share this many rounds: one in flight, and one collecting readers.
const ROUNDS: usize = 2;

type ReadIndexResult = Result<u64, ReadError>;

/// The rounds of this node while it leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadRounds {
    core: Core,
    runtime: runtime::Handle,
    gate: Arc<Mutex<Gate>>,
}

#[derive(Default)]
struct Gate {
    running: bool,
    /// A timer is running that begins the next round with the readers waiting by then.
    timed: bool,
    waiting: Vec<oneshot::Sender<ReadIndexResult>>,
    /// Counts readers that are waiting or in the round in flight.
    concurrency: Concurrency,
}

impl Gate {
    /// Registers a reader; returns whether a round may begin immediately, for it alone.
    fn arrived(&mut self) -> bool {
        self.concurrency.arrived();
        let alone = !self.running && self.waiting.is_empty() && self.concurrency.share(ROUNDS) == 1;
        self.running |= alone;
        alone
    }

    /// The readers of a round that is to begin now. `timed_out`: however few they are.
    fn begin(&mut self, timed_out: bool) -> Vec<oneshot::Sender<ReadIndexResult>> {
        let due = timed_out || self.waiting.len() >= self.concurrency.share(ROUNDS);
        if self.running || !due {
            return Vec::new();
        }
        self.running = !self.waiting.is_empty();
        std::mem::take(&mut self.waiting)
    }

    /// Whether a reader is waiting for a batch, and no timer is running yet to end that wait.
    fn wants_timer(&mut self) -> bool {
        let wants = !self.running && !self.timed && !self.waiting.is_empty();
        self.timed |= wants;
        wants
    }

    fn ended(&mut self, readers: usize) {
        self.running = false;
        self.concurrency.left(readers);
    }
}

/// The round in flight, with its number of readers; the next round may begin when this is dropped, however it ended.
struct Round {
    rounds: ReadRounds,
    readers: usize,
}

impl Drop for Round {
    fn drop(&mut self) {
        let mut gate = self.rounds.lock();
        gate.ended(self.readers);
        self.rounds.go_on(gate, false);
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
        Self { core, runtime: runtime::Handle::current(), gate: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Gate> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Core::confirm`], by a round that begins after this call.
    pub(crate) async fn confirm(&self) -> ReadIndexResult {
        match self.enter() {
            Ok(_round) => self.core.confirm().await,
            // The sender is only dropped unused when the runtime shuts down.
            Err(answer) => answer.await.unwrap_or_else(|_| Err(ReadError::Stopped("shutting down".into()))),
        }
    }

    /// The round, or where to wait for the next one.
    fn enter(&self) -> Result<Round, oneshot::Receiver<ReadIndexResult>> {
        let (answer, waiter) = oneshot::channel();
        let mut gate = self.lock();
        if gate.arrived() {
            return Ok(Round { rounds: self.clone(), readers: 1 });
        }
        gate.waiting.push(answer);
        self.go_on(gate, false);
        Err(waiter)
    }

    /// Begins the next round if it is due, and makes sure that no reader waits long.
    fn go_on(&self, mut gate: MutexGuard<'_, Gate>, timed_out: bool) {
        let (next, timer) = (gate.begin(timed_out), gate.wants_timer());
        drop(gate);
        if !next.is_empty() {
            let round = Round { rounds: self.clone(), readers: next.len() };
            self.runtime.spawn(round.run(next));
        }
        if timer {
            self.runtime.spawn(self.clone().wait_for_company());
        }
    }

    async fn wait_for_company(self) {
        tokio::time::sleep(BATCH_WAIT_MAX).await;
        let mut gate = self.lock();
        gate.timed = false;
        self.go_on(gate, true);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::timeout;

    use super::*;
    use crate::tests::three_nodes::{Node, TIMEOUT};

    /// Adds this many readers; returns the rounds that began as a result.
    fn arrive(gate: &mut Gate, readers: usize) -> Vec<usize> {
        let mut begun = Vec::new();
        for _ in 0..readers {
            if gate.arrived() {
                begun.push(1);
                continue;
            }
            gate.waiting.push(oneshot::channel().0);
            begun.push(gate.begin(false).len());
        }
        begun.retain(|readers| *readers > 0);
        begun
    }

    #[test]
    fn many_readers_share_their_rounds_and_a_single_one_waits_for_nobody() {
        let mut gate = Gate::default();
        let mut under_way = VecDeque::from(arrive(&mut gate, 64));
        let mut rounds = Vec::new();
        while rounds.len() < 50 {
            let readers = under_way.pop_front().unwrap_or_else(|| gate.begin(true).len());
            assert!(readers > 0, "{} wait and nothing is under way", gate.waiting.len());
            rounds.push(readers);
            gate.ended(readers);
            under_way.extend(Some(gate.begin(false).len()).filter(|begun| *begun > 0));
            // They come back one after the other, while the next round may be in flight.
            under_way.extend(arrive(&mut gate, readers));
        }
        assert!(rounds[1..].iter().all(|readers| *readers >= 28), "{rounds:?}");

        // The other readers do not come back: a timer ends the wait, which gets shorter each time until there is none.
        let mut alone = 0;
        while gate.concurrency.present > 0 {
            let readers = under_way.pop_front().unwrap_or_else(|| gate.begin(true).len());
            gate.ended(readers);
        }
        while arrive(&mut gate, 1).is_empty() {
            assert!(gate.wants_timer() && !gate.wants_timer(), "one timer is enough");
            gate.timed = false;
            assert_eq!(gate.begin(true).len(), 1);
            gate.ended(1);
            alone += 1;
        }
        assert!(alone < 40, "{alone}");
    }

    /// Single-threaded: spawned tasks run only while the test waits.
    #[tokio::test]
    async fn p5_a_round_answers_only_those_that_came_before_it_began() {
        let node = Node::start(1).await;
        let rounds = ReadRounds::new(node.handle().core().clone());
        let first = rounds.enter().expect("nothing is under way");
        let mut behind = [(); 2].map(|()| rounds.enter().err().expect("a round is under way"));
        drop(first);
        assert!(behind.iter_mut().all(|answer| answer.try_recv().is_err()), "it began before them");
        let last = rounds.enter().err().expect("the next round, with both, is under way");
        for answer in behind.into_iter().chain([last]) {
            timeout(TIMEOUT, answer).await.expect("a round of its own").unwrap().unwrap();
        }
        assert!(rounds.enter().is_ok(), "nobody waits, so nothing is under way");
    }
}
