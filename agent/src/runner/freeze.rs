//! Freezes a runner: none of its processes runs until it is thawed, or until its shim ends it.

use std::io;
use std::path::Path;

use rustix::process::Signal;

use super::launch::Launcher;
use super::sweep::signal_exactly;
use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, descendants};
use crate::shim::identity::Identity;

impl Launcher {
    /// Freezes all processes of the runner in `dir` except its shim, or thaws them.
    ///
    /// # Errors
    /// When its directory cannot be read.
    pub fn set_frozen(&self, dir: &Path, still: bool) -> io::Result<()> {
        let Some(identity) = Identity::read(dir)?.filter(|identity| identity.boot_id == self.boot_id())
        else {
            return Ok(());
        };
        let frozen = Leaf::open(&identity.cgroup).is_ok_and(|leaf| leaf.freeze(still).is_ok());
        if !frozen {
            let signal = if still { Signal::STOP } else { Signal::CONT };
            for pid in descendants(identity.pid) {
                let Some(stat) = Stat::read(pid) else { continue };
                signal_exactly(pid, stat.start_ticks, signal);
            }
        }
        Ok(())
    }
}
