//! A shim that lives and cannot be talked to: stopped by somebody, of a release that speaks otherwise, or with its sockets
//! removed. Its runner runs on, is shown as running, and is ended without its help when that is ordered.

use std::io;
use std::path::Path;

use rustix::process::Signal;
use stratavore_proto::v1;

use super::launch::Launcher;
use super::sweep::signal_exactly;
use crate::shim::identity::Identity;

/// What a shim counts to when its command runs: starting, then this.
const REV_RUNNING: u64 = 2;

/// What its directory says of it.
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
    /// Ends the epoch of `dir` without its shim's socket: TERM makes a shim stop its runner in order, and with `force` it is
    /// killed, which ends the tree. False when no shim lives. [`Launcher::adopt`] says what came of it.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn end(&self, dir: &Path, force: bool) -> io::Result<bool> {
        let identity = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id());
        let signal = if force { Signal::KILL } else { Signal::TERM };
        Ok(identity.is_some_and(|identity| signal_exactly(identity.pid, identity.start_ticks, signal)))
    }
}
