//! Detects whether the node at the other end of the agent's connection is still running. A running node's QUIC stack acknowledges every
//! write within milliseconds, with or without a leader. A node that stays silent is dead, frozen or cut off. This module notices that
//! long before QUIC's own idle timeout. A leader election does not count as unresponsiveness (rule P17 in docs/protocol.md).

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The node counts as unresponsive when no datagram arrives for this long after a frame was written. QUIC retransmits lost packets
/// several times in this period, and a node that is merely busy acknowledges far sooner.
const SILENCE: Duration = Duration::from_millis(1500);

/// The interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What has been written to a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Written {
    /// The number of frames written so far.
    pub(super) frames: u64,
    /// The number of datagrams received before the newest frame was written. The writing task records it, because a nearby node
    /// would already have answered by the next check.
    pub(super) received: u64,
}

/// Watches one connection.
#[derive(Debug)]
pub(super) struct LivenessProbe {
    connection: quinn::Connection,
    written: watch::Receiver<Written>,
    timer: SilenceTimer,
}

/// Measures how long the node has been silent. It takes the time as an argument, for tests.
#[derive(Debug, Default)]
struct SilenceTimer {
    /// The number of written frames at the last check.
    frames: u64,
    /// Set while a frame is unacknowledged. It holds the number of datagrams that had been received when the oldest such frame was
    /// written, and the time at which a check first saw that frame.
    since: Option<(u64, Instant)>,
    /// Whether the current outage has been reported.
    reported: bool,
}

impl LivenessProbe {
    pub(super) fn new(connection: quinn::Connection, written: watch::Receiver<Written>) -> Self {
        Self { connection, written, timer: SilenceTimer::default() }
    }

    /// Returns when the node has become unresponsive, once per outage. Cancel-safe.
    pub(super) async fn unresponsive(&mut self) {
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
    /// Returns true, once per outage, when the node has been silent for [`SILENCE`]. `received` is the number of datagrams so far.
    fn check(&mut self, written: Written, received: u64, now: Instant) -> bool {
        if self.since.is_some_and(|(before, _)| received != before) {
            self.since = None;
            self.reported = false;
        }
        if written.frames != self.frames {
            self.frames = written.frames;
            if written.received == received {
                self.since.get_or_insert((received, now));
            }
        }
        let silent = self.since.is_some_and(|(_, since)| now.duration_since(since) >= SILENCE);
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
        // A state after `frames` writes, the last of which followed `received` datagrams.
        let after = |frames, received| Written { frames, received };
        let mut timer = SilenceTimer::default();
        assert!(!timer.check(after(0, 0), 5, at(0)));
        assert!(!timer.check(after(0, 0), 5, at(9_000)), "nothing was written, so no answer is expected");
        assert!(!timer.check(after(1, 5), 5, at(9_100)));
        assert!(!timer.check(after(1, 5), 6, at(9_200)), "acknowledged, whatever the answer");
        assert!(!timer.check(after(1, 5), 6, at(20_000)));
        assert!(!timer.check(after(2, 6), 6, at(20_100)));
        assert!(!timer.check(after(3, 6), 6, at(21_500)));
        assert!(timer.check(after(3, 6), 6, at(21_600)));
        assert!(!timer.check(after(4, 6), 6, at(29_000)), "reported only once");
        assert!(!timer.check(after(4, 6), 7, at(29_100)), "it is back");
        assert!(!timer.check(after(5, 7), 8, at(29_200)));
        assert!(!timer.check(after(5, 7), 8, at(40_000)), "answered before the first check");
        assert!(!timer.check(after(6, 8), 8, at(40_100)));
        assert!(timer.check(after(6, 8), 8, at(41_700)));
    }
}
