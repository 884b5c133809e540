//! The sequence of signals that stops a runner: SIGINT, SIGTERM and SIGKILL, with a grace period after each of the first two.
//! The sequence ends when no process of the runner's process tree remains, or at a timeout.
//!
//! This is a state machine without I/O: the caller sends the signals and passes in the time. Times are milliseconds on a clock
//! that keeps counting while the machine is suspended.

/// The time between SIGINT and SIGTERM, in which a program can save its work as it does on Ctrl-C.
pub(super) const INTERRUPT_GRACE_MS: u64 = 500;

/// The interval at which SIGKILL is repeated. One round can miss a process that was forked after the tree was listed.
pub(super) const KILL_REPEAT_MS: u64 = 20;

/// A process that survives SIGKILL for this long (in uninterruptible sleep) is reported as unkillable.
pub(super) const KILL_TIMEOUT_MS: u64 = 5000;

/// What the caller must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopAction {
    /// Send SIGINT to the foreground process group.
    Interrupt,
    /// Send SIGTERM to the whole process tree.
    Terminate,
    /// Send SIGKILL to the whole process tree.
    Kill,
    /// Stop trying, and report the surviving processes.
    GiveUp,
}

/// How far the sequence has come. `until` is the end of the grace period after the last signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopStage {
    NotStarted,
    Interrupted {
        until: u64,
    },
    Terminated {
        until: u64,
    },
    Killing {
        /// When the first SIGKILL was sent.
        since: u64,
        /// When the next SIGKILL is due.
        next: u64,
    },
    /// All processes have exited, or the timeout has passed.
    Done,
}

/// One runner's progress through the stop sequence.
#[derive(Debug, Clone, Copy)]
pub struct StopSequence {
    stage: StopStage,
    kill_grace_ms: u64,
}

impl StopSequence {
    /// A sequence that has not begun. `kill_grace_ms` is the time between SIGTERM and SIGKILL.
    #[must_use]
    pub const fn new(kill_grace_ms: u64) -> Self {
        Self { stage: StopStage::NotStarted, kill_grace_ms }
    }

    /// Requests a stop; `force` goes straight to SIGKILL. A repeated request changes nothing unless it adds `force`.
    pub const fn stop(&mut self, now: u64, force: bool) -> Option<StopAction> {
        match (self.stage, force) {
            (StopStage::Killing { .. } | StopStage::Done, _) => None,
            (_, true) => Some(self.kill(now)),
            (StopStage::NotStarted, false) => {
                self.stage = StopStage::Interrupted { until: now + INTERRUPT_GRACE_MS };
                Some(StopAction::Interrupt)
            }
            _ => None,
        }
    }

    /// Call this when the runner's main process has exited. Stops the remaining processes, beginning with SIGTERM (rule P15 in
    /// docs/internals/protocol.md).
    pub const fn stop_leftover_processes(&mut self, now: u64) -> Option<StopAction> {
        match self.stage {
            StopStage::NotStarted | StopStage::Interrupted { .. } => Some(self.terminate(now)),
            _ => None,
        }
    }

    /// Advances the sequence. Call this at [`StopSequence::deadline`] or later.
    pub const fn tick(&mut self, now: u64) -> Option<StopAction> {
        match self.stage {
            StopStage::Interrupted { until } if now >= until => Some(self.terminate(now)),
            StopStage::Terminated { until } if now >= until => Some(self.kill(now)),
            StopStage::Killing { since, .. } if now >= since + KILL_TIMEOUT_MS => {
                self.stage = StopStage::Done;
                Some(StopAction::GiveUp)
            }
            StopStage::Killing { since, next } if now >= next => {
                self.stage = StopStage::Killing { since, next: now + KILL_REPEAT_MS };
                Some(StopAction::Kill)
            }
            _ => None,
        }
    }

    /// Ends the sequence, because all processes have exited.
    pub const fn mark_done(&mut self) {
        self.stage = StopStage::Done;
    }

    /// When [`Self::tick`] must be called next.
    #[must_use]
    pub const fn deadline(&self) -> Option<u64> {
        match self.stage {
            StopStage::NotStarted | StopStage::Done => None,
            StopStage::Interrupted { until } | StopStage::Terminated { until } => Some(until),
            StopStage::Killing { next, .. } => Some(next),
        }
    }

    const fn terminate(&mut self, now: u64) -> StopAction {
        self.stage = StopStage::Terminated { until: now + self.kill_grace_ms };
        StopAction::Terminate
    }

    const fn kill(&mut self, now: u64) -> StopAction {
        self.stage = StopStage::Killing { since: now, next: now + KILL_REPEAT_MS };
        StopAction::Kill
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORCE: bool = true;
    const GENTLE: bool = false;

    /// Ticks at every deadline until the sequence ends, and returns each action with its time.
    fn run_to_end(stop_sequence: &mut StopSequence, mut now: u64) -> Vec<(u64, StopAction)> {
        let mut actions = Vec::new();
        while let Some(deadline) = stop_sequence.deadline() {
            now = now.max(deadline);
            actions.extend(stop_sequence.tick(now).map(|action| (now, action)));
        }
        actions
    }

    #[test]
    fn a_stop_sends_each_signal_after_its_grace_period() {
        let mut stop_sequence = StopSequence::new(3000);
        assert_eq!(stop_sequence.stop(100, GENTLE), Some(StopAction::Interrupt));
        assert_eq!(stop_sequence.stop(101, GENTLE), None, "a second request changes nothing");
        let actions = run_to_end(&mut stop_sequence, 100);
        assert_eq!(actions[0], (600, StopAction::Terminate));
        assert_eq!(actions[1], (3600, StopAction::Kill));
        assert_eq!(actions.last(), Some(&(3600 + KILL_TIMEOUT_MS, StopAction::GiveUp)));
        assert!(actions[1..actions.len() - 1].iter().all(|(_, action)| *action == StopAction::Kill));
    }

    #[test]
    fn force_kills_at_once_from_any_stage() {
        for now in [0, 100, 700] {
            let mut stop_sequence = StopSequence::new(3000);
            stop_sequence.stop(0, GENTLE);
            stop_sequence.tick(now);
            assert_eq!(stop_sequence.stop(now, FORCE), Some(StopAction::Kill));
            assert_eq!(stop_sequence.stop(now, FORCE), None);
        }
        assert_eq!(StopSequence::new(3000).stop(5, FORCE), Some(StopAction::Kill));
    }

    #[test]
    fn nothing_happens_after_the_end() {
        let mut stop_sequence = StopSequence::new(50);
        stop_sequence.stop(0, GENTLE);
        stop_sequence.tick(600);
        stop_sequence.mark_done();
        assert_eq!(
            (stop_sequence.deadline(), stop_sequence.tick(99_999), stop_sequence.stop(99_999, FORCE)),
            (None, None, None)
        );
    }

    #[test]
    fn leftover_processes_get_sigterm_first() {
        let mut stop_sequence = StopSequence::new(50);
        assert_eq!(stop_sequence.stop_leftover_processes(10), Some(StopAction::Terminate));
        assert_eq!(stop_sequence.stop_leftover_processes(11), None);
        assert_eq!(run_to_end(&mut stop_sequence, 10)[0], (60, StopAction::Kill));
    }
}
