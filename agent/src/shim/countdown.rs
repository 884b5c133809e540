//! The logic of a runner's deadline (rules P5, P10, P11 in docs/internals/protocol.md). This module reads no clock and sets no timer; the
//! caller does both.
//!
//! No process of a runner may run after its deadline, because the cluster might then start the runner on another host. The host agent
//! keeps postponing the deadline while it is in contact with the cluster.
//!
//! The runner's shim asks this module which deadlines to accept, when to begin the *stop sequence* (SIGINT, then SIGTERM), and
//! when to send SIGKILL. A task is frozen instead, and a later deadline can thaw it (rule P31).

use super::wire;

/// SIGKILL is sent this long before the deadline. This leaves time to reap the killed processes and to record their exit.
const KILL_AHEAD_MS: u64 = 1000;

/// Freezing begins at least this long before the deadline, so that SIGKILL is still in time if the freeze fails.
const FREEZE_AHEAD_MS: u64 = 2 * KILL_AHEAD_MS;

const NS_PER_MS: u64 = 1_000_000;

/// How long after its deadline a frozen runner is killed. Its connections stay open until then, and so do the locks that other systems
/// tie to them, for which its replacement might be waiting.
const FROZEN_MAX_NS: u64 = 10 * 60_000 * NS_PER_MS;

/// What the shim must do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueStep {
    /// Freeze the runner and call [`Countdown::mark_frozen`], or else begin the stop sequence.
    Freeze,
    /// Begin the stop sequence.
    Stop,
    /// Send SIGKILL.
    Kill,
}

/// What a request for a new deadline has done. Unless it is ignored, the shim must set its kernel timer again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadlineChange {
    Ignored,
    Moved,
    /// The shim must let the frozen runner continue.
    Thawed,
    /// The shim must kill the frozen runner, because it might have been replaced.
    Doomed,
}

/// The last step that the shim was told to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Counting,
    Stopping,
    Killing,
    /// All of the runner's processes have exited.
    Disarmed,
}

/// The deadline of one runner, as its shim counts down to it.
#[derive(Debug, Clone, Copy)]
pub struct Countdown {
    /// The host agent's message that contains the deadline. Its `deadline_ns` is in ns of CLOCK_BOOTTIME, and 0 means no deadline.
    lease: wire::Lease,
    /// The time between the first step and the deadline.
    grace_ms: u64,
    stage: Stage,
    /// While the runner is frozen, the time by which it must be dead.
    frozen_until_ns: Option<u64>,
}

impl Countdown {
    /// Starts a countdown. `grace_ms` is the time between the start of the stop sequence and the deadline.
    #[must_use]
    pub fn new(lease: wire::Lease, grace_ms: u64) -> Self {
        let grace_ms = grace_ms.max(if lease.freezes { FREEZE_AHEAD_MS } else { KILL_AHEAD_MS });
        Self { lease, grace_ms, stage: Stage::Counting, frozen_until_ns: None }
    }

    /// Returns the message that contains the current deadline.
    #[must_use]
    pub const fn lease(&self) -> wire::Lease {
        self.lease
    }

    /// Changes the deadline as requested. An earlier deadline is accepted only if the host agent explicitly allows that with
    /// `request.lower` (rule P13).
    pub fn set_deadline(&mut self, request: wire::SetLease, now_ns: u64) -> DeadlineChange {
        let is_refused = is_earlier(request.deadline_ns, self.lease.deadline_ns) && !request.lower;
        if self.stage == Stage::Disarmed || is_refused || request.deadline_ns == self.lease.deadline_ns {
            return DeadlineChange::Ignored;
        }
        self.lease.deadline_ns = request.deadline_ns;
        let leaves_time = request.deadline_ns == 0 || now_ns / NS_PER_MS < self.first_step_at_ms();
        if self.frozen_until_ns.is_none() || self.stage == Stage::Killing || !leaves_time {
            DeadlineChange::Moved
        } else if request.may_thaw {
            (self.stage, self.frozen_until_ns) = (Stage::Counting, None);
            DeadlineChange::Thawed
        } else {
            self.stage = Stage::Killing;
            DeadlineChange::Doomed
        }
    }

    /// Records that the kernel has confirmed the freeze of all processes. The caller must then set the kernel timer again.
    pub const fn mark_frozen(&mut self) {
        self.frozen_until_ns = Some(self.lease.deadline_ns.saturating_add(FROZEN_MAX_NS));
    }

    /// While the runner is frozen, the time by which it must be dead, in ns of CLOCK_BOOTTIME.
    #[must_use]
    pub const fn frozen_until_ns(&self) -> Option<u64> {
        self.frozen_until_ns
    }

    /// When the kernel timer must fire, in ns of CLOCK_BOOTTIME, or `None` if there is no deadline. The timer is the last resort
    /// for a runner that still runs at the deadline. It kills the shim, and the shim's death kills the runner (rule P11).
    #[must_use]
    pub fn kernel_timer_ns(&self) -> Option<u64> {
        let at_ns = self.frozen_until_ns.unwrap_or(self.lease.deadline_ns);
        (at_ns != 0 && self.stage != Stage::Disarmed).then_some(at_ns)
    }

    /// Whether the time for SIGKILL has come.
    #[must_use]
    pub fn is_kill_due(&self, now_ns: u64) -> bool {
        self.kill_at_ms().is_some_and(|kill_at_ms| now_ns / NS_PER_MS >= kill_at_ms)
    }

    /// Cancels the deadline, because all of the runner's processes have exited. The shim keeps running to report how the runner
    /// ended.
    pub const fn disarm(&mut self) {
        (self.stage, self.frozen_until_ns) = (Stage::Disarmed, None);
    }

    /// When SIGKILL must be sent, in ms of CLOCK_BOOTTIME.
    fn kill_at_ms(&self) -> Option<u64> {
        self.kernel_timer_ns().map(|deadline_ns| (deadline_ns / NS_PER_MS).saturating_sub(KILL_AHEAD_MS))
    }

    /// When the freeze or the stop sequence begins, if there is a deadline.
    const fn first_step_at_ms(&self) -> u64 {
        (self.lease.deadline_ns / NS_PER_MS).saturating_sub(self.grace_ms)
    }

    /// When [`Self::take_due_step`] must next be called, in ms of CLOCK_BOOTTIME.
    #[must_use]
    pub fn next_step_at_ms(&self) -> Option<u64> {
        match self.stage {
            Stage::Counting => self.kernel_timer_ns().map(|_| self.first_step_at_ms()),
            Stage::Stopping => self.kill_at_ms(),
            Stage::Killing | Stage::Disarmed => None,
        }
    }

    /// Returns the step that is due, once.
    pub fn take_due_step(&mut self, now_ns: u64) -> Option<DueStep> {
        if now_ns / NS_PER_MS < self.next_step_at_ms()? {
            return None;
        }
        if self.is_kill_due(now_ns) {
            self.stage = Stage::Killing;
            return Some(DueStep::Kill);
        }
        self.stage = Stage::Stopping;
        Some(if self.lease.freezes { DueStep::Freeze } else { DueStep::Stop })
    }
}

/// Whether the deadline `new` is earlier than `current`, where 0 means no deadline.
const fn is_earlier(new: u64, current: u64) -> bool {
    new != 0 && (current == 0 || new < current)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_NS: u64 = 3_600_000_000_000;

    fn countdown_to(deadline_ns: u64) -> Countdown {
        Countdown::new(wire::Lease { deadline_ns, ..Default::default() }, 3000)
    }

    #[test]
    fn p13_a_deadline_moves_earlier_only_with_the_lower_flag() {
        let mut countdown = countdown_to(HOUR_NS);
        let mut deadline_after_request = |deadline_ns, lower| {
            countdown.set_deadline(wire::SetLease { deadline_ns, lower, may_thaw: false }, 0);
            countdown.lease().deadline_ns
        };
        assert_eq!(deadline_after_request(HOUR_NS - 1, false), HOUR_NS);
        assert_eq!(deadline_after_request(HOUR_NS + 1, false), HOUR_NS + 1);
        assert_eq!(deadline_after_request(HOUR_NS - 1, true), HOUR_NS - 1);
        assert_eq!(
            deadline_after_request(0, false),
            0,
            "removing the deadline (0) counts as moving it later"
        );
        assert_eq!(deadline_after_request(HOUR_NS, false), 0);
        assert_eq!(deadline_after_request(HOUR_NS, true), HOUR_NS);
    }

    #[test]
    fn p11_stopping_begins_one_grace_period_before_the_deadline_and_sigkill_is_due_one_second_before_it() {
        let mut countdown = countdown_to(HOUR_NS);
        let hour_ms = HOUR_NS / NS_PER_MS;
        assert_eq!(
            (countdown.next_step_at_ms(), countdown.kill_at_ms()),
            (Some(hour_ms - 3000), Some(hour_ms - 1000))
        );
        let before_deadline = |ms: u64| (hour_ms - ms) * NS_PER_MS;
        assert_eq!(countdown.take_due_step(before_deadline(3001)), None);
        assert!(!countdown.is_kill_due(before_deadline(1001)));
        assert_eq!(
            (countdown.take_due_step(before_deadline(3000)), countdown.take_due_step(before_deadline(2000))),
            (Some(DueStep::Stop), None),
            "the stop sequence begins only once"
        );
        assert_eq!(
            (countdown.take_due_step(before_deadline(1000)), countdown.take_due_step(before_deadline(900))),
            (Some(DueStep::Kill), None)
        );
        assert!(countdown.is_kill_due(before_deadline(900)));
        countdown.disarm();
        assert_eq!(
            (
                countdown.take_due_step(before_deadline(1)),
                countdown.next_step_at_ms(),
                countdown.kernel_timer_ns()
            ),
            (None, None, None)
        );
    }

    const SECOND_NS: u64 = 1000 * NS_PER_MS;

    fn task() -> Countdown {
        Countdown::new(wire::Lease { deadline_ns: HOUR_NS, freezes: true, ..Default::default() }, 500)
    }

    fn frozen() -> Countdown {
        let mut countdown = task();
        assert_eq!(countdown.take_due_step(HOUR_NS - 2 * SECOND_NS), Some(DueStep::Freeze));
        countdown.mark_frozen();
        countdown
    }

    #[test]
    fn p31_only_a_confirmed_freeze_outlives_the_deadline_and_only_for_a_while() {
        let mut unconfirmed = task();
        assert_eq!(unconfirmed.take_due_step(HOUR_NS - 2 * SECOND_NS), Some(DueStep::Freeze));
        assert_eq!(unconfirmed.kernel_timer_ns(), Some(HOUR_NS));
        assert_eq!(unconfirmed.take_due_step(HOUR_NS - SECOND_NS), Some(DueStep::Kill));
        assert_eq!(task().take_due_step(HOUR_NS - SECOND_NS), Some(DueStep::Kill), "too late to freeze");

        let (mut countdown, limit_ns) = (frozen(), HOUR_NS + FROZEN_MAX_NS);
        assert_eq!(countdown.kernel_timer_ns(), Some(limit_ns));
        assert_eq!(countdown.take_due_step(limit_ns - 2 * SECOND_NS), None);
        assert_eq!(countdown.take_due_step(limit_ns - SECOND_NS), Some(DueStep::Kill));
        let too_late = wire::SetLease { deadline_ns: 2 * HOUR_NS, lower: false, may_thaw: true };
        assert_eq!(countdown.set_deadline(too_late, limit_ns - SECOND_NS), DeadlineChange::Moved);
    }

    #[test]
    fn p31_a_thaw_takes_a_permission_and_a_deadline_that_leaves_time() {
        let (now_ns, limit_ns) = (HOUR_NS + 60 * SECOND_NS, HOUR_NS + FROZEN_MAX_NS);
        let (soon, later) = (now_ns + 2 * SECOND_NS, now_ns + 45 * SECOND_NS);
        for (deadline_ns, may_thaw, change, timer_ns) in [
            (HOUR_NS, true, DeadlineChange::Ignored, Some(limit_ns)),
            (soon, true, DeadlineChange::Moved, Some(limit_ns)),
            (soon, false, DeadlineChange::Moved, Some(limit_ns)),
            (later, true, DeadlineChange::Thawed, Some(later)),
            (0, true, DeadlineChange::Thawed, None),
            (later, false, DeadlineChange::Doomed, Some(limit_ns)),
            (0, false, DeadlineChange::Doomed, Some(limit_ns)),
        ] {
            let (mut countdown, request) = (frozen(), wire::SetLease { deadline_ns, lower: false, may_thaw });
            assert_eq!(countdown.set_deadline(request, now_ns), change, "{request:?}");
            assert_eq!(countdown.kernel_timer_ns(), timer_ns, "{request:?}");
        }

        let mut countdown = frozen();
        countdown.set_deadline(wire::SetLease { deadline_ns: later, lower: false, may_thaw: true }, now_ns);
        assert_eq!(
            countdown.take_due_step(later - 2 * SECOND_NS),
            Some(DueStep::Freeze),
            "it can freeze again"
        );
    }
}
