//! Detects that this host, a virtual machine, was paused. The pause becomes visible only afterwards, when the wall clock is
//! corrected: the wall clock then jumps forward, while the time since boot does not.
//!
//! The host regularly renews a lease with a node. If the renewals stop, the host kills its runners at a deadline, so that the
//! cluster can start replacements on other hosts. But the clock that measures the deadline stops during a pause. After a pause,
//! a runner can therefore still be alive although it has been replaced (rule P12 in docs/internals/protocol.md).
//!
//! When the wall clock jumps forward, this module freezes the runners that might have been replaced. They stay frozen until a
//! node answers a new lease renewal, or until they are killed at their deadline. They are not killed at once, because the jump
//! does not prove a pause: someone might just have set the clock.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::io::Errno;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use stratavore_proto::v1::RunnerState;
use stratavore_settings::clock::signed_unix_ms;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tracing::{info, warn};

use crate::event_loop::registry::Registry;
use crate::machine::clock;
use crate::runner::Launcher;

/// The smallest jump that counts as a pause. Ordinary clock corrections are smaller. A shorter pause does not matter, because
/// every lease lasts longer than this.
const JUMP_MS_MIN: i64 = 5000;

/// The name of a file in the data directory that exists while runners are frozen. After a restart, the host agent learns from
/// the file that there are runners to thaw.
const MARKER_FILE: &str = "held-still";

/// Whether runners are frozen, and since when.
#[derive(Debug, Default, PartialEq, Eq)]
struct FreezeState {
    /// The wall clock minus the time since boot, as last measured. It changes when the wall clock is set.
    offset_ms: i64,
    /// When the runners were frozen, in ns of CLOCK_BOOTTIME. `None` if they are not frozen.
    /// They are thawed when a node answers a renewal that was sent after this time.
    frozen_at_ns: Option<u64>,
}

impl FreezeState {
    /// Records that the wall clock was set, and that its offset is now `offset_ms`. Returns true if runners must be frozen now.
    fn record_clock_set(&mut self, offset_ms: i64, now_ns: u64) -> bool {
        let jump_ms = offset_ms - std::mem::replace(&mut self.offset_ms, offset_ms);
        if jump_ms < JUMP_MS_MIN {
            return false;
        }
        self.frozen_at_ns = Some(now_ns);
        true
    }

    /// Records that a node has answered the renewal sent at `sent_ns`; returns true if runners must be thawed now.
    fn record_renewal_answer(&mut self, sent_ns: u64) -> bool {
        let thaw = self.frozen_at_ns.is_some_and(|frozen_at_ns| sent_ns >= frozen_at_ns);
        if thaw {
            self.frozen_at_ns = None;
        }
        thaw
    }
}

/// Watches the wall clock of this machine.
#[derive(Debug)]
pub(super) struct PauseDetector {
    state: FreezeState,
    /// Becomes readable when the wall clock is set. `None` if the timer could not be created.
    timer: Option<AsyncFd<OwnedFd>>,
    /// The path of [`MARKER_FILE`].
    marker: PathBuf,
}

impl PauseDetector {
    pub(super) fn new(registry: &Registry) -> Self {
        let marker = registry.data_dir().root().join(MARKER_FILE);
        // If runners were left frozen before the host agent restarted, the answer to any renewal thaws them.
        let frozen_at_ns = marker.exists().then_some(0);
        let timer = create_clock_set_timer()
            .map_err(
                |error| warn!(%error, "cannot watch the clock; a pause of this machine will not be detected"),
            )
            .ok();
        Self { state: FreezeState { offset_ms: wall_clock_offset_ms(), frozen_at_ns }, timer, marker }
    }

    /// Waits until the wall clock is set.
    pub(super) async fn wait_for_clock_set(&self) {
        let Some(timer) = &self.timer else { return std::future::pending().await };
        loop {
            let Ok(mut ready) = timer.readable().await else { return std::future::pending().await };
            // The read fails with `CANCELED` when the clock was set, and only then.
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

    /// Freezes the runners if the clock has jumped ahead. Call this after [`Self::wait_for_clock_set`] has returned.
    pub(super) fn on_clock_set(&mut self, launcher: &Launcher, registry: &Registry) {
        if self.state.record_clock_set(wall_clock_offset_ms(), clock::boottime_ns()) {
            warn!(
                "the clock jumped ahead: if this machine was paused, its runners might have been replaced; \
                 they are frozen until a node answers"
            );
            if let Err(error) = std::fs::write(&self.marker, "") {
                warn!(%error, "cannot record that runners are frozen");
            }
            set_all_frozen(launcher, registry, true);
        }
    }

    /// Call this when a node has answered the lease renewal that was sent at `sent_ns`. Thaws the runners if that renewal was
    /// sent after the clock jumped.
    pub(super) fn on_renewal_answered(&mut self, sent_ns: u64, launcher: &Launcher, registry: &Registry) {
        if self.state.record_renewal_answer(sent_ns) {
            info!("a node has answered; the frozen runners continue");
            set_all_frozen(launcher, registry, false);
            std::fs::remove_file(&self.marker).ok();
        }
    }
}

/// Freezes or thaws the runners. Runners with the disconnect policy `keep` are skipped: they are allowed to continue without
/// contact with the cluster, and are never replaced. So are runners that a person has paused, which must stay frozen.
fn set_all_frozen(launcher: &Launcher, registry: &Registry, frozen: bool) {
    // `shim.lease()` holds the runner's deadline and disconnect policy. It is `None` if the shim does not support deadlines.
    for (key, shim) in registry.shim_clients() {
        if shim.lease().is_none_or(|lease| lease.keep) || shim.observation().state() == RunnerState::Paused {
            continue;
        }
        // `epoch_dir` is the directory with the files of this start of the runner.
        if let Err(error) = launcher.set_frozen(&registry.data_dir().epoch_dir(&key), frozen) {
            warn!(runner = %key, %error, frozen, "the runner cannot be frozen or thawed");
        }
    }
}

/// Returns the wall clock minus the time since boot.
fn wall_clock_offset_ms() -> i64 {
    signed_unix_ms() - i64::try_from(clock::boottime_ns() / 1_000_000).unwrap_or(i64::MAX)
}

/// Creates a timer that never fires. When the wall clock is set, the kernel cancels the timer, and the timer's file descriptor
/// becomes readable.
fn create_clock_set_timer() -> io::Result<AsyncFd<OwnedFd>> {
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    let timer = rustix::time::timerfd_create(TimerfdClockId::Realtime, flags)?;
    let far_future = Timespec { tv_sec: i64::MAX, tv_nsec: 0 };
    let never = Itimerspec { it_interval: Timespec::default(), it_value: far_future };
    rustix::time::timerfd_settime(
        &timer,
        TimerfdTimerFlags::ABSTIME | TimerfdTimerFlags::CANCEL_ON_SET,
        &never,
    )?;
    #[expect(
        deprecated,
        reason = "its successor `register_with_interest` is an `unsafe fn`, and this call is sound with an `OwnedFd`"
    )]
    AsyncFd::with_interest(timer, Interest::READABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p12_a_jump_ahead_freezes_runners_until_a_later_renewal_is_answered() {
        let mut state = FreezeState::default();
        assert!(!state.record_clock_set(JUMP_MS_MIN - 1, 10), "a small correction is not a pause");
        assert!(!state.record_clock_set(-60_000, 20), "a jump backwards is not a pause");
        assert!(!state.record_renewal_answer(30), "there is nothing to thaw");
        assert!(state.record_clock_set(60_000, 40));
        assert!(
            !state.record_renewal_answer(39),
            "a renewal that was sent before the jump must not thaw the runners"
        );
        assert!(state.record_renewal_answer(41) && !state.record_renewal_answer(42));
    }
}
