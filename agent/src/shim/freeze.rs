//! Freezes a task at its deadline instead of stopping it, so that it can go on after an outage (rule P31 in docs/internals/protocol.md).
//!
//! Only a cgroup's freezer will do. A process that is suspended with SIGSTOP can be woken by a timer that it has set itself.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use super::countdown::{DeadlineChange, DueStep};
use super::deadline::REASON;
use super::fence::descendants::{Stat, descendants};
use super::serve::Shim;
use super::wire;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Shim {
    pub(super) fn enforce_deadline(&mut self) {
        let Some(step) = self.deadline.take_due_step() else { return };
        if step == DueStep::Freeze && self.freeze() {
            return;
        }
        self.stop(step == DueStep::Kill, REASON);
    }

    /// Returns false if the runner must be stopped instead. The stop sequence undoes a freeze that was not confirmed.
    fn freeze(&mut self) -> bool {
        let is_ending = self.stop_sequence.deadline().is_some();
        let Some(leaf) = self.fence.leaf.as_ref().filter(|_| !is_ending) else { return false };
        if !leaf.try_lock() || leaf.set_frozen(true).is_err() {
            return false;
        }
        // A process in uninterruptible sleep freezes only when it wakes.
        while !leaf.is_frozen() {
            if self.deadline.is_kill_due() {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let frozen = BTreeSet::from_iter(leaf.process_ids_of_subtree());
        let has_escaped =
            |pid: i32| !frozen.contains(&pid) && Stat::read(pid).is_some_and(|stat| stat.is_alive());
        if descendants(rustix::process::getpid().as_raw_pid()).into_iter().any(has_escaped) {
            return false;
        }
        self.deadline.mark_frozen().is_ok()
    }

    pub(super) fn move_deadline(&mut self, request: wire::SetLease) -> io::Result<()> {
        match self.deadline.set(request)? {
            DeadlineChange::Ignored | DeadlineChange::Moved => {}
            DeadlineChange::Doomed => {
                let force = true;
                self.stop(force, REASON);
            }
            DeadlineChange::Thawed => {
                if !self.state.is_paused() {
                    self.continue_processes();
                }
                if let Some(leaf) = &self.fence.leaf {
                    leaf.unlock();
                }
            }
        }
        Ok(())
    }
}
