//! Handles a shim that is running but unreachable.
//!
//! A shim is unreachable if it was suspended, if it speaks another release's protocol, or if its sockets were removed. The
//! runner then keeps running and is reported as running. To stop such a runner, the host agent sends a signal to the shim.

use std::io;
use std::path::Path;

use rustix::process::Signal;
use stratavore_proto::v1;

use super::launch::Launcher;
use super::sweep::signal_process;
use crate::shim::identity::Identity;

/// The revision of a `running` report. A shim numbers its reports about a runner: revision 1 says `starting`, and revision 2
/// says `running`.
const RUNNING_REVISION: u64 = 2;

/// Builds a report that the runner is running. `identity` is what the shim has recorded on disk about itself and its runner.
pub(super) fn build_running_report(identity: &Identity) -> v1::Observation {
    v1::Observation {
        runner: identity.runner.clone(),
        epoch: Some(v1::Epoch { incarnation: identity.incarnation, index: identity.index }),
        rev: RUNNING_REVISION,
        state: v1::RunnerState::Running.into(),
        pid: u32::try_from(identity.child).unwrap_or(0),
        // `fence` names the mechanism, such as a cgroup, that keeps the runner's processes together so that all can be killed.
        fence: identity.fence.clone(),
        started_at_unix_ms: identity.started_at_unix_ms,
        ..Default::default()
    }
}

impl Launcher {
    /// Ends the runner whose directory is `dir`, without using its shim's socket. Normally this sends SIGTERM, which makes the
    /// shim stop the runner gracefully. With `force` it sends SIGKILL, and the runner's processes die with the shim. Returns
    /// false if no shim is running. To find out afterwards how the runner ended, call [`Launcher::adopt`], which inspects the
    /// directory.
    pub fn signal_shim(&self, dir: &Path, force: bool) -> io::Result<bool> {
        // A shim that was started before the last reboot cannot be running.
        let identity = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id());
        let signal = if force { Signal::KILL } else { Signal::TERM };
        // `start_ticks` is the shim's start time. Checking it keeps the signal from reaching another process that has reused
        // the pid.
        Ok(identity.is_some_and(|identity| signal_process(identity.pid, identity.start_ticks, signal)))
    }
}
