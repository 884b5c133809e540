//! Freezes and thaws a runner. The processes of a frozen runner do not run until the runner is thawed or told to terminate.
//! Freezing uses the runner's cgroup if it has one, and SIGSTOP otherwise. The runner's shim keeps running.

use std::io;
use std::path::Path;

use rustix::process::Signal;

use super::launch::Launcher;
use super::sweep::signal_process;
use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, descendants};
use crate::shim::identity::Identity;

impl Launcher {
    /// Freezes or thaws all of a runner's processes except its shim. `dir` is the runner's directory, in which the shim keeps its
    /// files.
    pub fn set_frozen(&self, dir: &Path, freeze: bool) -> io::Result<()> {
        // The identity file records the shim's pid and the runner's cgroup. If the file is missing or was written before the last
        // reboot, there is nothing to freeze.
        let Some(identity) = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id())
        else {
            return Ok(());
        };
        // A `Leaf` is the runner's own cgroup, a leaf in the tree of cgroups.
        let leaf = Leaf::open(&identity.cgroup).ok();
        // The shim holds the lock while the runner is frozen at its deadline. Only the shim may thaw it then (rule P31).
        if leaf.as_ref().is_some_and(|leaf| !leaf.try_lock()) {
            return Ok(());
        }
        let used_cgroup = leaf.is_some_and(|leaf| leaf.set_frozen(freeze).is_ok());
        if !used_cgroup {
            let signal = if freeze { Signal::STOP } else { Signal::CONT };
            for pid in descendants(identity.pid) {
                let Some(stat) = Stat::read(pid) else { continue };
                // Passing the process's start time guards against a reused pid.
                signal_process(pid, stat.start_ticks, signal);
            }
        }
        Ok(())
    }
}
