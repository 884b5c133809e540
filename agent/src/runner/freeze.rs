//! Freezes a runner: none of its processes runs until it is thawed or stopped. This uses the runner's cgroup if it has one, and SIGSTOP
//! otherwise. The runner's *shim*, the process that owns its terminal, keeps running.

use std::io;
use std::path::Path;

use rustix::process::Signal;

use super::launch::Launcher;
use super::sweep::signal_process;
use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, descendants};
use crate::shim::identity::Identity;

impl Launcher {
    /// Freezes all processes of the runner in `dir` except its shim, or thaws them.
    ///
    /// # Errors
    /// When its directory cannot be read.
    pub fn set_frozen(&self, dir: &Path, freeze: bool) -> io::Result<()> {
        // The identity file names the shim's process. One from an earlier boot is stale, and there is nothing to freeze.
        let Some(identity) = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id())
        else {
            return Ok(());
        };
        // A `Leaf` is the runner's own cgroup.
        let used_cgroup = Leaf::open(&identity.cgroup).is_ok_and(|leaf| leaf.freeze(freeze).is_ok());
        if !used_cgroup {
            let signal = if freeze { Signal::STOP } else { Signal::CONT };
            for pid in descendants(identity.pid) {
                let Some(stat) = Stat::read(pid) else { continue };
                // The start time guards against a reused pid.
                signal_process(pid, stat.start_ticks, signal);
            }
        }
        Ok(())
    }
}
