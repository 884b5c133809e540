//! Detects whether the node at the other end of the host agent's connection is still running. A running node's QUIC stack
//! acknowledges every write within milliseconds. A node that stays silent is therefore dead, frozen or cut off. This module
//! notices that long before QUIC's own idle timeout.
//!
//! QUIC acknowledges writes even while the cluster has no leader, so an election does not make a node look unresponsive (rule P17
//! in docs/internals/protocol.md).

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The node counts as unresponsive when no datagram arrives for this long after a frame was written. QUIC retransmits lost
/// packets several times in this period, and a node that is merely busy acknowledges far sooner.
const SILENCE_LIMIT: Duration = Duration::from_millis(1500);

/// The interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Counters that the writing task updates each time it writes a frame (a protocol message) to the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WriteCounters {
    /// The number of frames written so far.
    pub(super) frames: u64,
    /// The number of datagrams that had been received when the newest frame was written. A check cannot read this number from
    /// the connection, because by then the connection's count might already include the node's acknowledgement.
    pub(super) datagrams_before_write: u64,
}

/// Watches one connection.
#[derive(Debug)]
pub(super) struct LivenessProbe {
    connection: quinn::Connection,
    written: watch::Receiver<WriteCounters>,
    timer: SilenceTimer,
}

/// Measures how long the node has been silent. The current time is passed in, so that tests can control it.
#[derive(Debug, Default)]
struct SilenceTimer {
    /// The number of written frames at the last check.
    frames_at_last_check: u64,
    /// Set while a frame is unacknowledged. It holds the number of datagrams that had been received when the oldest such frame
    /// was written, and the time at which a check first saw that frame.
    unacknowledged: Option<(u64, Instant)>,
    /// Whether the current outage has been reported.
    reported: bool,
}

impl LivenessProbe {
    pub(super) fn new(connection: quinn::Connection, written: watch::Receiver<WriteCounters>) -> Self {
        Self { connection, written, timer: SilenceTimer::default() }
    }

    /// Waits until the node has become unresponsive. Returns at most once per outage. Cancel-safe.
    pub(super) async fn wait_until_unresponsive(&mut self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let received = self.connection.stats().udp_rx.datagrams;
            let written = *self.written.borrow();
            if self.timer.check(written, received, Instant::now()) {
                return;
            }
        }
    }
}

impl SilenceTimer {
    /// Returns true, once per outage, when the node has been silent for [`SILENCE_LIMIT`]. `received` is the number of datagrams
    /// so far.
    fn check(&mut self, written: WriteCounters, received: u64, now: Instant) -> bool {
        if self.unacknowledged.is_some_and(|(before, _)| received != before) {
            self.unacknowledged = None;
            self.reported = false;
        }
        if written.frames != self.frames_at_last_check {
            self.frames_at_last_check = written.frames;
            if written.datagrams_before_write == received {
                self.unacknowledged.get_or_insert((received, now));
            }
        }
        let silent = self.unacknowledged.is_some_and(|(_, since)| now.duration_since(since) >= SILENCE_LIMIT);
        silent && !std::mem::replace(&mut self.reported, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p17_a_node_is_unresponsive_only_if_no_datagram_follows_a_write() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        // The counters after `frames` writes, with `received` datagrams received before the last write.
        let written = |frames, received| WriteCounters { frames, datagrams_before_write: received };
        let mut timer = SilenceTimer::default();
        assert!(!timer.check(written(0, 0), 5, at(0)));
        assert!(!timer.check(written(0, 0), 5, at(9_000)), "nothing was written, so no datagram is expected");
        assert!(!timer.check(written(1, 5), 5, at(9_100)));
        assert!(!timer.check(written(1, 5), 6, at(9_200)), "any datagram counts as an acknowledgement");
        assert!(!timer.check(written(1, 5), 6, at(20_000)));
        assert!(!timer.check(written(2, 6), 6, at(20_100)));
        assert!(!timer.check(written(3, 6), 6, at(21_500)));
        assert!(timer.check(written(3, 6), 6, at(21_600)));
        assert!(!timer.check(written(4, 6), 6, at(29_000)), "reported only once");
        assert!(!timer.check(written(4, 6), 7, at(29_100)), "the node responds again");
        assert!(!timer.check(written(5, 7), 8, at(29_200)));
        assert!(
            !timer.check(written(5, 7), 8, at(40_000)),
            "the write was acknowledged before any check saw it"
        );
        assert!(!timer.check(written(6, 8), 8, at(40_100)));
        assert!(timer.check(written(6, 8), 8, at(41_700)));
    }
}
