//! Detects that this host is a virtual machine that was paused. The pause shows only when the wall clock is corrected afterwards
//! and jumps ahead of the time since boot.
//!
//! A host keeps a *lease* with the cluster by renewing it. Without renewals its runners are killed at a deadline, so that they can start
//! elsewhere. The monotonic clocks stop during a pause, so the runners outlive their deadlines and may have been started elsewhere
//! meanwhile (rule P12 in docs/protocol.md).
//!
//! Runners that may have been replaced are then frozen until a node answers a new lease renewal, or until they are killed at their
//! deadline. Nothing is killed for the jump alone, since setting the clock for any other reason looks the same.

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

/// The smallest jump that counts as a pause. Ordinary clock corrections are smaller, and a shorter pause does not matter, since every
/// lease is longer.
const JUMP_MS_MIN: i64 = 5000;

/// A file in the data directory that exists while runners are frozen, so that a new agent can thaw those that the previous one froze.
const MARKER: &str = "held-still";

/// Whether runners are frozen, and since when.
#[derive(Debug, Default, PartialEq, Eq)]
struct Pause {
    /// Wall clock minus time since boot, as last measured. It changes when the clock is set.
    ahead_ms: i64,
    /// When the runners were frozen, in ns of CLOCK_BOOTTIME. `None` if they are not frozen.
    /// They are thawed when a node answers a renewal that was sent after this time.
    since_ns: Option<u64>,
}

impl Pause {
    /// Records that the clock was set; returns true if runners must be frozen now.
    fn clock_set(&mut self, ahead_ms: i64, now_ns: u64) -> bool {
        let jump_ms = ahead_ms - std::mem::replace(&mut self.ahead_ms, ahead_ms);
        if jump_ms < JUMP_MS_MIN {
            return false;
        }
        self.since_ns = Some(now_ns);
        true
    }

    /// Records that a node has answered the renewal sent at `sent_ns`; returns true if runners must be thawed now.
    fn on_grant(&mut self, sent_ns: u64) -> bool {
        let thaw = self.since_ns.is_some_and(|since_ns| sent_ns >= since_ns);
        if thaw {
            self.since_ns = None;
        }
        thaw
    }
}

/// Watches the wall clock of this machine.
#[derive(Debug)]
pub(super) struct PauseDetector {
    pause: Pause,
    /// Becomes readable when the wall clock is set. `None` if it could not be created.
    timer: Option<AsyncFd<OwnedFd>>,
    /// The path of the [`MARKER`] file.
    marker: PathBuf,
}

impl PauseDetector {
    pub(super) fn new(registry: &Registry) -> Self {
        let marker = registry.dir().root().join(MARKER);
        // If the previous agent left runners frozen, the answer to any renewal thaws them.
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
            let was_set = ready.try_io(|timer| match rustix::io::read(timer, &mut [0; 8]) {
                Err(Errno::CANCELED) => Ok(true),
                Ok(_) => Ok(false),
                Err(error) => Err(error.into()),
            });
            if let Ok(Ok(true)) = was_set {
                return;
            }
        }
    }

    /// Freezes the runners if the clock has jumped ahead. Call this after [`Self::clock_set`] has returned.
    pub(super) fn on_clock_set(&mut self, launcher: &Launcher, registry: &Registry) {
        if self.pause.clock_set(ahead_ms(), clock::boottime_ns()) {
            warn!(
                "the clock jumped ahead: if this machine was paused, its runners may have been replaced; they are frozen until a node answers"
            );
            if let Err(error) = std::fs::write(&self.marker, "") {
                warn!(%error, "cannot record that runners are frozen");
            }
            set_all_frozen(launcher, registry, true);
        }
    }

    /// Thaws the runners if the answered renewal, sent at `sent_ns`, is later than the jump.
    pub(super) fn on_grant(&mut self, sent_ns: u64, launcher: &Launcher, registry: &Registry) {
        if self.pause.on_grant(sent_ns) {
            info!("a node has answered; the frozen runners continue");
            set_all_frozen(launcher, registry, false);
            let _gone = std::fs::remove_file(&self.marker);
        }
    }
}

/// Freezes or thaws the runners. Those with the policy `keep` are skipped: they run on without contact to the cluster, and
/// are never started elsewhere.
fn set_all_frozen(launcher: &Launcher, registry: &Registry, frozen: bool) {
    for (key, shim) in registry.all() {
        if shim.lease().is_none_or(|lease| lease.keep) {
            continue;
        }
        if let Err(error) = launcher.set_frozen(&registry.dir().runner(&key), frozen) {
            warn!(runner = %key, %error, frozen, "the runner cannot be frozen or thawed");
        }
    }
}

/// Wall clock minus time since boot.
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
    fn p12_a_jump_ahead_freezes_runners_until_a_later_renewal_is_answered() {
        let mut pause = Pause::default();
        assert!(!pause.clock_set(JUMP_MS_MIN - 1, 10), "a correction");
        assert!(!pause.clock_set(-60_000, 20), "set back");
        assert!(!pause.on_grant(30), "nothing is frozen");
        assert!(pause.clock_set(60_000, 40));
        assert!(!pause.on_grant(39), "what was granted before the pause proves nothing");
        assert!(pause.on_grant(41) && !pause.on_grant(42));
    }
}
