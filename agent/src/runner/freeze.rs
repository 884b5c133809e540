//! Holds a runner still: nothing of it runs until it is let go, or until its shim ends it.

use std::io;
use std::path::Path;

use rustix::process::Signal;

use super::launch::Launcher;
use super::sweep::signal_exactly;
use crate::shim::fence::cgroup::Leaf;
use crate::shim::fence::descendants::{Stat, descendants};
use crate::shim::identity::Identity;

impl Launcher {
    /// Stops everything of the runner in `dir` but its shim, or lets it go on.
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
