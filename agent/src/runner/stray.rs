//! Finds running shims of which the host agent has no record.
//!
//! The agent's record of a shim is the *identity file* in the runner's directory under `runners_dir`. That file holds the shim's
//! pid, socket and child process. The file can be missing after the agent's data directory was restored from a backup. This module
//! writes the file again, so that the agent can supervise the shim like any other.
//!
//! A shim's *home* is the directory in which it was started and still writes its files. Normally that is the runner's directory.
//! The two differ if the data directory has since been moved or replaced.

use std::io;
use std::path::Path;

use tracing::{info, warn};

use super::home;
use super::launch::Launcher;
use crate::epoch::RunnerKey;
use crate::shim::fence::descendants::{Stat, descendants};
use crate::shim::identity::Identity;

impl Launcher {
    /// Writes an identity file under `runners_dir` for each of this agent's running shims whose file is missing there. If a file
    /// cannot be written, the shim is left running.
    pub fn recover_stray_shims(&self, runners_dir: &Path) {
        for (pid, key, home) in home::running_shims() {
            // `key` is the name of the runner's directory.
            let dir = runners_dir.join(key.to_string());
            // The agent already has a record of the shim in two cases: `dir` is the shim's home and holds any identity file, or
            // `dir` holds an identity file with the shim's pid.
            let has_file_at_home =
                home::is_same_dir(&home, &dir) && matches!(Identity::read(&dir), Ok(Some(_)));
            if has_file_at_home || matches!(Identity::read(&dir), Ok(Some(identity)) if identity.pid == pid) {
                continue;
            }
            let Some(identity) = self.read_identity(pid, &key, &home, runners_dir) else { continue };
            match write_identity(&dir, &identity) {
                Ok(()) => info!(runner = %key, pid, "wrote the missing identity file of a running shim"),
                Err(error) => {
                    warn!(runner = %key, pid, %error, "the shim is running, but its identity file cannot be written")
                }
            }
        }
    }

    /// The shim's identity, if the shim belongs to this agent. The same Unix user might run other agents with shims of their own.
    fn read_identity(&self, pid: i32, key: &RunnerKey, home: &Path, runners_dir: &Path) -> Option<Identity> {
        let socket = self.socket_path(&key.to_string());
        if let Ok(Some(identity)) = Identity::read(home) {
            return (identity.pid == pid && identity.socket == socket).then_some(identity);
        }
        // The home has no readable identity file, so the identity is rebuilt from /proc.
        let is_in_our_data_dir = home.parent() == Some(runners_dir);
        // A process's start time, in clock ticks since boot, tells it apart from a later process with the same pid.
        let start_ticks = |pid| Stat::read(pid).map_or(0, |stat| stat.start_ticks);
        let child = descendants(pid).first().copied().unwrap_or(0);
        is_in_our_data_dir.then(|| Identity {
            pid,
            start_ticks: start_ticks(pid),
            child,
            child_ticks: start_ticks(child),
            socket,
            cgroup: self.host_capabilities().runner_cgroup(&key.to_string()).unwrap_or_default(),
            ..Identity::placeholder(key, self.boot_id())
        })
    }
}

fn write_identity(dir: &Path, identity: &Identity) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    identity.write(dir)
}
