//! Detects whether the node at the other end still runs: its QUIC stack acknowledges every write within milliseconds, with or without a
//! leader. A node that does not is dead, frozen or cut off, and is detected long before QUIC's own idle timeout. An election does not
//! count as unresponsiveness (P17).

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// No datagram at all for this long after a frame was written. QUIC retransmits lost packets several times within it, and a node that is
/// merely busy acknowledges far sooner.
const SILENCE: Duration = Duration::from_millis(1500);

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What has been written to a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) frames: u64,
    /// Datagrams received before the newest frame was written. Sampled at that time: a nearby node answers before the next check.
    pub(super) received: u64,
}

/// Watches one connection.
#[derive(Debug)]
pub(super) struct LivenessProbe {
    connection: quinn::Connection,
    written: watch::Receiver<Written>,
    wait: Wait,
}

/// The wait state: pure, so that time can be injected.
#[derive(Debug, Default)]
struct Wait {
    frames: u64,
    /// Datagrams received when the oldest unanswered frame was written, and when that was.
    since: Option<(u64, Instant)>,
    told: bool,
}

impl LivenessProbe {
    pub(super) fn new(connection: quinn::Connection, written: watch::Receiver<Written>) -> Self {
        Self { connection, written, wait: Wait::default() }
    }

    /// Returns when the node has become unresponsive, once per outage. Cancel-safe.
    pub(super) async fn lost(&mut self) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let received = self.connection.stats().udp_rx.datagrams;
            let written = *self.written.borrow();
            if self.wait.look(written, received, Instant::now()) {
                return;
            }
        }
    }
}

impl Wait {
    /// True when the silence has lasted long enough, once.
    fn look(&mut self, written: Written, received: u64, now: Instant) -> bool {
        if self.since.is_some_and(|(before, _)| received != before) {
            self.since = None;
            self.told = false;
        }
        if written.frames != self.frames {
            self.frames = written.frames;
            if written.received == received {
                self.since.get_or_insert((received, now));
            }
        }
        let silent = self.since.is_some_and(|(_, since)| now.duration_since(since) >= SILENCE);
        silent && !std::mem::replace(&mut self.told, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p17_only_what_draws_no_datagram_is_silent() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let after = |frames, received| Written { frames, received };
        let mut wait = Wait::default();
        assert!(!wait.look(after(0, 0), 5, at(0)));
        assert!(!wait.look(after(0, 0), 5, at(9_000)), "nothing was written, nothing is owed");
        assert!(!wait.look(after(1, 5), 5, at(9_100)));
        assert!(!wait.look(after(1, 5), 6, at(9_200)), "acknowledged, whatever the answer");
        assert!(!wait.look(after(1, 5), 6, at(20_000)));
        assert!(!wait.look(after(2, 6), 6, at(20_100)));
        assert!(!wait.look(after(3, 6), 6, at(21_500)));
        assert!(wait.look(after(3, 6), 6, at(21_600)));
        assert!(!wait.look(after(4, 6), 6, at(29_000)), "told once");
        assert!(!wait.look(after(4, 6), 7, at(29_100)), "it is back");
        assert!(!wait.look(after(5, 7), 8, at(29_200)));
        assert!(!wait.look(after(5, 7), 8, at(40_000)), "answered before the first look");
        assert!(!wait.look(after(6, 8), 8, at(40_100)));
        assert!(wait.look(after(6, 8), 8, at(41_700)));
    }
}
