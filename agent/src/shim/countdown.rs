//! The logic of a runner's deadline (rules P5, P10, P11 in docs/internals/protocol.md). This module reads no clock and sets no timer; the
//! caller does both.
//!
//! A runner must be dead by its deadline, because after that the cluster might start it on another host. The host agent keeps
//! postponing the deadline while it is in contact with the cluster.
//!
//! The runner's shim asks this module which deadlines to accept, when to begin the *stop sequence* (SIGINT, then SIGTERM), and
//! when to send SIGKILL.

use super::wire;

/// SIGKILL is sent this long before the deadline. This leaves time to reap the killed processes and to record their exit.
const KILL_AHEAD_MS: u64 = 1000;

const NS_PER_MS: u64 = 1_000_000;

/// The deadline of one runner, as its shim counts down to it.
#[derive(Debug, Clone, Copy)]
pub struct Countdown {
    /// The host agent's message that contains the deadline. Its `deadline_ns` is in ns of CLOCK_BOOTTIME, and 0 means no deadline.
    lease: wire::Lease,
    /// The time between the start of the stop sequence and the deadline.
    grace_ms: u64,
    /// Whether all of the runner's processes have exited, so that nothing is left to kill.
    disarmed: bool,
    /// Whether [`Self::take_due_step`] has told the shim to begin stopping the runner.
    stop_begun: bool,
    /// Whether [`Self::take_due_step`] has told the shim to send SIGKILL.
    kill_ordered: bool,
}

impl Countdown {
    /// Starts a countdown. `grace_ms` is the time between the start of the stop sequence and the deadline.
    #[must_use]
    pub const fn new(lease: wire::Lease, grace_ms: u64) -> Self {
        Self { lease, grace_ms, disarmed: false, stop_begun: false, kill_ordered: false }
    }

    /// Returns the message that contains the current deadline.
    #[must_use]
    pub const fn lease(&self) -> wire::Lease {
        self.lease
    }

    /// Changes the deadline as requested. An earlier deadline is accepted only if the host agent explicitly allows that with
    /// `request.lower` (rule P13). Returns true if the deadline changed; the caller must then set the kernel timer to
    /// [`Self::kernel_timer_ns`].
    pub fn set_deadline(&mut self, request: wire::SetLease) -> bool {
        let moves_earlier = is_earlier(request.deadline_ns, self.lease.deadline_ns);
        if self.disarmed || (moves_earlier && !request.lower) || request.deadline_ns == self.lease.deadline_ns
        {
            return false;
        }
        self.lease.deadline_ns = request.deadline_ns;
        true
    }

    /// When the kernel timer must fire, in ns of CLOCK_BOOTTIME, or `None` if there is no deadline. The timer is the last resort
    /// for a runner that is still alive at the deadline. It kills the shim, and the shim's death kills the runner (rule P11).
    #[must_use]
    pub const fn kernel_timer_ns(&self) -> Option<u64> {
        if self.lease.deadline_ns == 0 || self.disarmed { None } else { Some(self.lease.deadline_ns) }
    }

    /// Whether the time for SIGKILL has come.
    #[must_use]
    pub fn is_kill_due(&self, now_ns: u64) -> bool {
        self.kill_at_ms().is_some_and(|kill_at_ms| now_ns / NS_PER_MS >= kill_at_ms)
    }

    /// Cancels the deadline, because all of the runner's processes have exited. The shim keeps running to report how the runner
    /// ended.
    pub const fn disarm(&mut self) {
        self.disarmed = true;
    }

    /// When SIGKILL must be sent, in ms of CLOCK_BOOTTIME.
    fn kill_at_ms(&self) -> Option<u64> {
        self.kernel_timer_ns().map(|deadline_ns| (deadline_ns / NS_PER_MS).saturating_sub(KILL_AHEAD_MS))
    }

    /// When the stop sequence begins: one grace period before the deadline, and no later than SIGKILL.
    fn stop_at_ms(&self) -> Option<u64> {
        let grace_start_ms = (self.lease.deadline_ns / NS_PER_MS).saturating_sub(self.grace_ms);
        self.kill_at_ms().map(|kill_at_ms| kill_at_ms.min(grace_start_ms))
    }

    /// When [`Self::take_due_step`] must next be called, in ms of CLOCK_BOOTTIME.
    #[must_use]
    pub fn next_step_at_ms(&self) -> Option<u64> {
        match (self.stop_begun, self.kill_ordered) {
            (false, _) => self.stop_at_ms(),
            (true, false) => self.kill_at_ms(),
            (true, true) => None,
        }
    }

    /// Returns `Some(false)` when the stop sequence must begin, and `Some(true)` when SIGKILL must be sent. Each of these is
    /// returned at most once.
    pub fn take_due_step(&mut self, now_ns: u64) -> Option<bool> {
        if now_ns / NS_PER_MS < self.stop_at_ms()? {
            return None;
        }
        let must_kill = self.is_kill_due(now_ns);
        let is_new_step = !self.stop_begun || (must_kill && !self.kill_ordered);
        self.stop_begun = true;
        self.kill_ordered |= must_kill;
        is_new_step.then_some(must_kill)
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
            countdown.set_deadline(wire::SetLease { deadline_ns, lower });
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
            (countdown.stop_at_ms(), countdown.kill_at_ms()),
            (Some(hour_ms - 3000), Some(hour_ms - 1000))
        );
        let before_deadline = |ms: u64| (hour_ms - ms) * NS_PER_MS;
        assert_eq!(countdown.take_due_step(before_deadline(3001)), None);
        assert!(!countdown.is_kill_due(before_deadline(1001)));
        assert_eq!(
            (countdown.take_due_step(before_deadline(3000)), countdown.take_due_step(before_deadline(2000))),
            (Some(false), None),
            "the stop sequence begins only once"
        );
        assert_eq!(
            (countdown.take_due_step(before_deadline(1000)), countdown.take_due_step(before_deadline(900))),
            (Some(true), None)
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
}
