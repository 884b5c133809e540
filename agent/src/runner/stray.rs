//! Finds running shims of this host that have no directory in the agent's data directory. That happens when the data directory is
//! restored from a backup. Each such shim gets a directory again, so that the agent can take it over like any other.
//!
//! A *shim* is the process that owns one runner's terminal and outlives the agent. Its *home* is the directory in which it was started
//! and still writes its files. Its *identity file* records its pid, its socket and its child process.

use std::io;
use std::path::Path;

use tracing::{info, warn};

use super::home;
use super::launch::Launcher;
use crate::epoch::RunnerKey;
use crate::shim::fence::descendants::{Stat, descendants};
use crate::shim::identity::Identity;

impl Launcher {
    /// Writes an identity file under the directory `runners` for every running shim of this host that has none. A shim for which that
    /// fails keeps running.
    pub fn recover_stray_shims(&self, runners: &Path) {
        for (pid, key, home) in home::shims() {
            let dir = runners.join(key.to_string());
            let is_in_place = home::is_same(&home, &dir) && matches!(Identity::read(&dir), Ok(Some(_)));
            if is_in_place || matches!(Identity::read(&dir), Ok(Some(identity)) if identity.pid == pid) {
                continue;
            }
            let Some(identity) = self.identify(pid, &key, &home, runners) else { continue };
            match write_identity(&dir, &identity) {
                Ok(()) => info!(runner = %key, pid, "the shim is running, but its directory was missing"),
                Err(error) => {
                    warn!(runner = %key, pid, %error, "the shim is running, but cannot be recorded")
                }
            }
        }
    }

    /// The shim's identity, if it belongs to this agent. The same user may run other agents with shims of their own.
    fn identify(&self, pid: i32, key: &RunnerKey, home: &Path, runners: &Path) -> Option<Identity> {
        let socket = self.socket(&key.to_string());
        if let Ok(Some(identity)) = Identity::read(home) {
            return (identity.pid == pid && identity.socket == socket).then_some(identity);
        }
        // The home has no readable identity file, so the identity is rebuilt from /proc.
        let is_ours = home.parent() == Some(runners);
        let start_ticks = |pid| Stat::read(pid).map_or(0, |stat| stat.start_ticks);
        let child = descendants(pid).first().copied().unwrap_or(0);
        is_ours.then(|| Identity {
            pid,
            start_ticks: start_ticks(pid),
            child,
            child_ticks: start_ticks(child),
            socket,
            // The leaf is the runner's own cgroup directory.
            cgroup: self.host().leaf(&key.to_string()).unwrap_or_default(),
            ..Identity::unknown(key, self.boot_id())
        })
    }
}

fn write_identity(dir: &Path, identity: &Identity) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    identity.write(dir)
}
