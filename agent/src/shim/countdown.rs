//! The logic of a runner's deadline, without clock or timer (rules P5, P10, P11 in docs/protocol.md). A runner must be dead by its
//! deadline unless the agent sends a later one, because the cluster may then start it elsewhere.
//!
//! The runner's *shim*, the process that owns its terminal, asks this module which deadlines to accept, when to begin the *stop
//! sequence* (SIGINT, then SIGTERM), and when to send SIGKILL.

use super::wire;

/// KILL is sent this long before the deadline, so that the killed processes are reaped and recorded in time.
const KILL_AHEAD_MS: u64 = 1000;

const NS_PER_MS: u64 = 1_000_000;

/// The deadline of one runner, as its shim counts down to it.
#[derive(Debug, Clone, Copy)]
pub struct Countdown {
    /// Holds the deadline, in ns of CLOCK_BOOTTIME. A deadline of 0 means never.
    lease: wire::Lease,
    /// The time between the start of the stop sequence and the deadline.
    grace_ms: u64,
    /// Whether all of the runner's processes have exited, so that nothing is left to kill.
    disarmed: bool,
    /// Whether [`Self::due`] has told the shim to begin stopping the runner.
    stop_begun: bool,
    /// Whether [`Self::due`] has told the shim to send SIGKILL.
    kill_ordered: bool,
}

impl Countdown {
    /// Starts a countdown. `grace_ms` is the time between the start of the stop sequence and the deadline.
    #[must_use]
    pub const fn new(lease: wire::Lease, grace_ms: u64) -> Self {
        Self { lease, grace_ms, disarmed: false, stop_begun: false, kill_ordered: false }
    }

    /// The current lease, with its deadline.
    #[must_use]
    pub const fn lease(&self) -> wire::Lease {
        self.lease
    }

    /// Accepts a later deadline, and an earlier one only if `to.lower` is set (rule P13). Returns true if the deadline changed; the caller must
    /// then set the kernel's timer to [`Self::timer_ns`].
    pub fn set(&mut self, to: wire::SetLease) -> bool {
        let earlier = is_earlier(to.deadline_ns, self.lease.deadline_ns);
        if self.disarmed || (earlier && !to.lower) || to.deadline_ns == self.lease.deadline_ns {
            return false;
        }
        self.lease.deadline_ns = to.deadline_ns;
        true
    }

    /// When a kernel timer kills the shim itself, in ns of CLOCK_BOOTTIME (rule P11). `None` if there is no deadline.
    #[must_use]
    pub const fn timer_ns(&self) -> Option<u64> {
        if self.lease.deadline_ns == 0 || self.disarmed { None } else { Some(self.lease.deadline_ns) }
    }

    /// Whether the time for SIGKILL has come.
    #[must_use]
    pub fn is_over(&self, now_ns: u64) -> bool {
        self.kill_ms().is_some_and(|kill_ms| now_ns / NS_PER_MS >= kill_ms)
    }

    /// Cancels the deadline, because all of the runner's processes have exited. The shim keeps running to report the end.
    pub const fn disarm(&mut self) {
        self.disarmed = true;
    }

    /// When SIGKILL must be sent, in ms of CLOCK_BOOTTIME.
    fn kill_ms(&self) -> Option<u64> {
        self.timer_ns().map(|deadline_ns| (deadline_ns / NS_PER_MS).saturating_sub(KILL_AHEAD_MS))
    }

    /// When the stop sequence begins: one grace period before the deadline, and no later than the KILL.
    fn begin_ms(&self) -> Option<u64> {
        let begin = (self.lease.deadline_ns / NS_PER_MS).saturating_sub(self.grace_ms);
        self.kill_ms().map(|kill_ms| kill_ms.min(begin))
    }

    /// When [`Self::due`] must next be called, in ms of CLOCK_BOOTTIME.
    #[must_use]
    pub fn wake_ms(&self) -> Option<u64> {
        match (self.stop_begun, self.kill_ordered) {
            (false, _) => self.begin_ms(),
            (true, false) => self.kill_ms(),
            (true, true) => None,
        }
    }

    /// Returns `Some(false)` when the stop sequence must begin, and `Some(true)` when SIGKILL must be sent; each at most once.
    pub fn due(&mut self, now_ns: u64) -> Option<bool> {
        if now_ns / NS_PER_MS < self.begin_ms()? {
            return None;
        }
        let must_kill = self.is_over(now_ns);
        let changed = !self.stop_begun || (must_kill && !self.kill_ordered);
        self.stop_begun = true;
        self.kill_ordered |= must_kill;
        changed.then_some(must_kill)
    }
}

/// Whether the deadline `new` is earlier than `current`, where 0 means never.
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
        let mut set = |deadline_ns, lower| {
            countdown.set(wire::SetLease { deadline_ns, lower });
            countdown.lease().deadline_ns
        };
        assert_eq!(set(HOUR_NS - 1, false), HOUR_NS);
        assert_eq!(set(HOUR_NS + 1, false), HOUR_NS + 1);
        assert_eq!(set(HOUR_NS - 1, true), HOUR_NS - 1);
        assert_eq!(set(0, false), 0, "none is later than any");
        assert_eq!(set(HOUR_NS, false), 0);
        assert_eq!(set(HOUR_NS, true), HOUR_NS);
    }

    #[test]
    fn p11_the_stop_begins_one_grace_period_before_the_deadline_and_kills_one_second_before() {
        let mut countdown = countdown_to(HOUR_NS);
        let hour_ms = HOUR_NS / NS_PER_MS;
        assert_eq!((countdown.begin_ms(), countdown.kill_ms()), (Some(hour_ms - 3000), Some(hour_ms - 1000)));
        let at = |before_ms: u64| (hour_ms - before_ms) * NS_PER_MS;
        assert_eq!(countdown.due(at(3001)), None);
        assert!(!countdown.is_over(at(1001)));
        assert_eq!((countdown.due(at(3000)), countdown.due(at(2000))), (Some(false), None), "begun once");
        assert_eq!((countdown.due(at(1000)), countdown.due(at(900))), (Some(true), None));
        assert!(countdown.is_over(at(900)));
        countdown.disarm();
        assert_eq!((countdown.due(at(1)), countdown.wake_ms(), countdown.timer_ns()), (None, None, None));
    }
}
