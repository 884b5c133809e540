//! Detects that the machine itself was paused, which none of its clocks can show: a paused virtual machine's clocks stop too, and its
//! runners may have been started elsewhere meanwhile (P12). The wall clock reveals it when it is set again: it jumps ahead of the time
//! since boot. Runners that may have been replaced are then frozen until a node has answered, or until their shims end them at their
//! deadline. Nothing is killed for this, since setting a clock for any other reason looks the same.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::io::Errno;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tracing::{info, warn};

use crate::clock;
use crate::registry::Registry;
use crate::runner::Launcher;

/// Corrections of a clock that runs are smaller; a pause that matters is longer, since no lease is that short.
const JUMP_MS: i64 = 5000;

/// Exists while runners are frozen, so that a new agent can thaw the runners that the previous one froze.
const MARKER: &str = "held-still";

/// Whether runners are frozen, and since when.
#[derive(Debug, Default, PartialEq, Eq)]
struct Pause {
    /// Wall clock minus time since boot.
    ahead_ms: i64,
    /// CLOCK_BOOTTIME; a grant that answers a later renewal ends it.
    since_ns: Option<u64>,
}

impl Pause {
    /// The clock was set; true when runners must be frozen from now on.
    fn clock_set(&mut self, ahead_ms: i64, now_ns: u64) -> bool {
        let jump_ms = ahead_ms - std::mem::replace(&mut self.ahead_ms, ahead_ms);
        if jump_ms < JUMP_MS {
            return false;
        }
        self.since_ns = Some(now_ns);
        true
    }

    /// A node has answered the renewal of `sent_ns`; true when runners may resume.
    fn answered(&mut self, sent_ns: u64) -> bool {
        let over = self.since_ns.is_some_and(|since_ns| sent_ns >= since_ns);
        if over {
            self.since_ns = None;
        }
        over
    }
}

/// Watches the wall clock of this machine.
#[derive(Debug)]
pub(super) struct PauseDetector {
    pause: Pause,
    timer: Option<AsyncFd<OwnedFd>>,
    marker: PathBuf,
}

impl PauseDetector {
    pub(super) fn new(registry: &Registry) -> Self {
        let marker = registry.dir().root().join(MARKER);
        let since_ns = marker.exists().then_some(0);
        let timer = watch_clock().map_err(|error| warn!(%error, "a paused machine will not be noticed")).ok();
        Self { pause: Pause { ahead_ms: ahead_ms(), since_ns }, timer, marker }
    }

    /// Returns when the wall clock has been set.
    pub(super) async fn clock_set(&self) {
        let Some(timer) = &self.timer else { return std::future::pending().await };
        loop {
            let Ok(mut ready) = timer.readable().await else { return std::future::pending().await };
            // The read fails with this error when the clock was set, and only then.
            let set = ready.try_io(|timer| match rustix::io::read(timer, &mut [0; 8]) {
                Err(Errno::CANCELED) => Ok(true),
                Ok(_) => Ok(false),
                Err(error) => Err(error.into()),
            });
            if let Ok(Ok(true)) = set {
                return;
            }
        }
    }

    /// After [`Self::clock_set`].
    pub(super) fn look(&mut self, launcher: &Launcher, registry: &Registry) {
        if self.pause.clock_set(ahead_ms(), clock::boottime_ns()) {
            warn!(
                "the clock jumped ahead: if this machine was paused, its runners may have been replaced; they are frozen until a node answers"
            );
            if let Err(error) = std::fs::write(&self.marker, "") {
                warn!(%error, "cannot record that runners are frozen");
            }
            hold(launcher, registry, true);
        }
    }

    /// A node has answered the renewal that was sent at `sent_ns`.
    pub(super) fn answered(&mut self, sent_ns: u64, launcher: &Launcher, registry: &Registry) {
        if self.pause.answered(sent_ns) {
            info!("a node has answered; runners go on");
            hold(launcher, registry, false);
            let _gone = std::fs::remove_file(&self.marker);
        }
    }
}

/// `keep` runners are never replaced, so they need not be frozen.
fn hold(launcher: &Launcher, registry: &Registry, still: bool) {
    for (key, client) in registry.all() {
        if client.lease().is_none_or(|lease| lease.keep) {
            continue;
        }
        if let Err(error) = launcher.set_frozen(&registry.dir().runner(&key), still) {
            warn!(runner = %key, %error, still, "the runner cannot be frozen or thawed");
        }
    }
}

fn ahead_ms() -> i64 {
    clock::unix_ms() - i64::try_from(clock::boottime_ns() / 1_000_000).unwrap_or(i64::MAX)
}

/// A timer that never fires, and is cancelled when the clock is set.
fn watch_clock() -> io::Result<AsyncFd<OwnedFd>> {
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    let timer = rustix::time::timerfd_create(TimerfdClockId::Realtime, flags)?;
    let far = Timespec { tv_sec: i64::MAX, tv_nsec: 0 };
    let never = Itimerspec { it_interval: Timespec::default(), it_value: far };
    rustix::time::timerfd_settime(
        &timer,
        TimerfdTimerFlags::ABSTIME | TimerfdTimerFlags::CANCEL_ON_SET,
        &never,
    )?;
    #[expect(deprecated, reason = "its unsafe successor asks for what an OwnedFd guarantees by its type")]
    AsyncFd::with_interest(timer, Interest::READABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p12_a_jump_ahead_holds_until_a_later_renewal_is_answered() {
        let mut pause = Pause::default();
        assert!(!pause.clock_set(JUMP_MS - 1, 10), "a correction");
        assert!(!pause.clock_set(-60_000, 20), "set back");
        assert!(!pause.answered(30), "nobody is held");
        assert!(pause.clock_set(60_000, 40));
        assert!(!pause.answered(39), "what was granted before the pause proves nothing");
        assert!(pause.answered(41) && !pause.answered(42));
    }
}
