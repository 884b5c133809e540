//! The logic of a runner's deadline (P5, P10, P11, P13), without clock or timer: which deadlines are accepted, when the stop sequence
//! begins, when KILL is sent.

use super::wire;

/// KILL is sent this long before the deadline, so that the killed processes are reaped and recorded in time.
const KILL_AHEAD_MS: u64 = 1000;

const NS_PER_MS: u64 = 1_000_000;

/// The deadline of one runner, as its shim counts down to it.
#[derive(Debug, Clone, Copy)]
pub struct Countdown {
    lease: wire::Lease,
    grace_ms: u64,
    /// The tree is gone: nothing is left to be killed.
    over: bool,
    began: bool,
    forced: bool,
}

impl Countdown {
    /// `grace_ms`: the time between the start of the stop sequence and the deadline.
    #[must_use]
    pub const fn new(lease: wire::Lease, grace_ms: u64) -> Self {
        Self { lease, grace_ms, over: false, began: false, forced: false }
    }

    /// What it holds.
    #[must_use]
    pub const fn lease(&self) -> wire::Lease {
        self.lease
    }

    /// Accepts a later deadline, an earlier one only with `lower` (P13). True when it changed: the kernel's timer has to be set to
    /// [`Self::timer_ns`].
    pub fn set(&mut self, to: wire::SetLease) -> bool {
        let earlier = earlier(to.deadline_ns, self.lease.deadline_ns);
        if self.over || (earlier && !to.lower) || to.deadline_ns == self.lease.deadline_ns {
            return false;
        }
        self.lease.deadline_ns = to.deadline_ns;
        true
    }

    /// When the kernel kills the shim, in ns of CLOCK_BOOTTIME (P11).
    #[must_use]
    pub const fn timer_ns(&self) -> Option<u64> {
        if self.lease.deadline_ns == 0 || self.over { None } else { Some(self.lease.deadline_ns) }
    }

    /// Whether less time is left than any stop needs.
    #[must_use]
    pub fn is_over(&self, now_ns: u64) -> bool {
        self.kill_ms().is_some_and(|kill_ms| now_ns / NS_PER_MS >= kill_ms)
    }

    /// The tree has exited; the shim keeps running to report how.
    pub const fn disarm(&mut self) {
        self.over = true;
    }

    fn kill_ms(&self) -> Option<u64> {
        self.timer_ns().map(|deadline_ns| (deadline_ns / NS_PER_MS).saturating_sub(KILL_AHEAD_MS))
    }

    /// When the stop sequence begins: one grace period before the deadline, and no later than the KILL.
    fn begin_ms(&self) -> Option<u64> {
        let begin = (self.lease.deadline_ns / NS_PER_MS).saturating_sub(self.grace_ms);
        self.kill_ms().map(|kill_ms| kill_ms.min(begin))
    }

    /// When it next needs to be polled, in ms of CLOCK_BOOTTIME.
    #[must_use]
    pub fn wake_ms(&self) -> Option<u64> {
        match (self.began, self.forced) {
            (false, _) => self.begin_ms(),
            (true, false) => self.kill_ms(),
            (true, true) => None,
        }
    }

    /// `Some(force)` when the stop sequence must begin or be cut short; each once.
    pub fn due(&mut self, now_ns: u64) -> Option<bool> {
        if now_ns / NS_PER_MS < self.begin_ms()? {
            return None;
        }
        let force = self.is_over(now_ns);
        let news = !self.began || (force && !self.forced);
        self.began = true;
        self.forced |= force;
        news.then_some(force)
    }
}

/// 0 is never.
const fn earlier(than: u64, present: u64) -> bool {
    than != 0 && (present == 0 || than < present)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_NS: u64 = 3_600_000_000_000;

    fn countdown(deadline_ns: u64) -> Countdown {
        Countdown::new(wire::Lease { deadline_ns, ..Default::default() }, 3000)
    }

    #[test]
    fn p13_only_a_bounding_grant_lowers_a_deadline() {
        let mut held = countdown(HOUR_NS);
        let mut set = |deadline_ns, lower| {
            held.set(wire::SetLease { deadline_ns, lower });
            held.lease().deadline_ns
        };
        assert_eq!(set(HOUR_NS - 1, false), HOUR_NS);
        assert_eq!(set(HOUR_NS + 1, false), HOUR_NS + 1);
        assert_eq!(set(HOUR_NS - 1, true), HOUR_NS - 1);
        assert_eq!(set(0, false), 0, "none is later than any");
        assert_eq!(set(HOUR_NS, false), 0);
        assert_eq!(set(HOUR_NS, true), HOUR_NS);
    }

    #[test]
    fn p11_the_ladder_begins_a_grace_before_and_kills_a_second_before() {
        let mut held = countdown(HOUR_NS);
        let hour_ms = HOUR_NS / NS_PER_MS;
        assert_eq!((held.begin_ms(), held.kill_ms()), (Some(hour_ms - 3000), Some(hour_ms - 1000)));
        let at = |before_ms: u64| (hour_ms - before_ms) * NS_PER_MS;
        assert_eq!(held.due(at(3001)), None);
        assert!(!held.is_over(at(1001)));
        assert_eq!((held.due(at(3000)), held.due(at(2000))), (Some(false), None), "begun once");
        assert_eq!((held.due(at(1000)), held.due(at(900))), (Some(true), None));
        assert!(held.is_over(at(900)));
        held.disarm();
        assert_eq!((held.due(at(1)), held.wake_ms(), held.timer_ns()), (None, None, None));
    }
}
