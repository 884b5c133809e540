//! Handles a shim that is running but unreachable: it is stopped, speaks another release's protocol, or its sockets were removed. Its
//! runner keeps running, is shown as running, and on a stop request is ended without the shim's help.

use std::io;
use std::path::Path;

use rustix::process::Signal;
use stratavore_proto::v1;

use super::launch::Launcher;
use super::sweep::signal_exactly;
use crate::shim::identity::Identity;

/// A shim's revision when its command runs: starting, then this.
const REV_RUNNING: u64 = 2;

/// The observation derived from its directory.
pub(super) fn observation(identity: &Identity) -> v1::Observation {
    v1::Observation {
        runner: identity.runner.clone(),
        epoch: Some(v1::Epoch { incarnation: identity.incarnation, index: identity.index }),
        rev: REV_RUNNING,
        state: v1::RunnerState::Running.into(),
        pid: u32::try_from(identity.child).unwrap_or(0),
        fence: identity.fence.clone(),
        started_at_unix_ms: identity.started_at_unix_ms,
        ..Default::default()
    }
}

impl Launcher {
    /// Ends the epoch of `dir` without its shim's socket: TERM makes a shim stop its runner gracefully, and with `force` the shim is
    /// killed, which ends the tree. False when no shim is running. [`Launcher::adopt`] reports the result.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn end(&self, dir: &Path, force: bool) -> io::Result<bool> {
        let identity = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id());
        let signal = if force { Signal::KILL } else { Signal::TERM };
        Ok(identity.is_some_and(|identity| signal_exactly(identity.pid, identity.start_ticks, signal)))
    }
}
