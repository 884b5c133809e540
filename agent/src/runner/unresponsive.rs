//! Handles a shim that is running but unreachable: it was suspended, it speaks another release's protocol, or its sockets were removed.
//! A *shim* is the process that owns one runner's terminal and outlives the agent. The runner keeps running and is reported as running.
//! A stop request ends it through signals.

use std::io;
use std::path::Path;

use rustix::process::Signal;
use stratavore_proto::v1;

use super::launch::Launcher;
use super::sweep::signal_process;
use crate::shim::identity::Identity;

/// A shim numbers its reports about a runner: revision 1 is `starting`, and this one is `running`.
const REV_RUNNING: u64 = 2;

/// Builds a `running` report from the shim's identity file, which describes the shim and its runner.
pub(super) fn observation(identity: &Identity) -> v1::Observation {
    v1::Observation {
        runner: identity.runner.clone(),
        epoch: Some(v1::Epoch { incarnation: identity.incarnation, index: identity.index }),
        rev: REV_RUNNING,
        state: v1::RunnerState::Running.into(),
        pid: u32::try_from(identity.child).unwrap_or(0),
        // The mechanism that contains the runner's processes, such as a cgroup.
        fence: identity.fence.clone(),
        started_at_unix_ms: identity.started_at_unix_ms,
        ..Default::default()
    }
}

impl Launcher {
    /// Ends the runner in `dir` without using its shim's socket. SIGTERM makes the shim stop the runner gracefully; with `force` the
    /// shim is killed, and the runner's processes with it. Returns false when no shim is running. A later [`Launcher::adopt`]
    /// finds out how the runner ended.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn signal_shim(&self, dir: &Path, force: bool) -> io::Result<bool> {
        let identity = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id());
        let signal = if force { Signal::KILL } else { Signal::TERM };
        // The start time keeps the signal from reaching another process that has reused the shim's pid.
        Ok(identity.is_some_and(|identity| signal_process(identity.pid, identity.start_ticks, signal)))
    }
}
