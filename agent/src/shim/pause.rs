//! Suspends a runner's processes for `stratavore pause`. The shim does this itself, so that the pause and its report outlive the host
//! agent, and so that every stop can undo it. The shim keeps running, and with it the runner's deadline.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::fence::descendants::{Stat, descendants, signal_all};
use super::serve::Shim;

/// How long the shim waits, in all, for signalled processes to stop. One in uninterruptible sleep stops when it wakes.
const STOP_WAIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// A process can fork between being listed and being stopped, so the search is repeated.
const SEARCHES_MAX: usize = 16;

fn is_active(pid: i32) -> bool {
    Stat::read(pid).is_some_and(|stat| stat.is_alive() && !matches!(stat.state, 'T' | 't'))
}

impl Shim {
    pub(super) fn set_paused(&mut self, index: usize, paused: bool) {
        // A runner that is being stopped must be able to react to its signals.
        let is_ending = self.has_runner_ended || self.state.is_stop_requested();
        if !is_ending && paused != self.state.is_paused() {
            if paused {
                self.suspend_processes();
            } else {
                self.continue_processes();
            }
            self.state.mark_paused(paused);
            self.notify_watchers();
        }
        self.reply_done(index);
    }

    /// Freezes the runner's cgroup, which its processes cannot notice. Those outside of it get SIGSTOP.
    fn suspend_processes(&mut self) {
        let leaf = self.fence.leaf.as_ref().filter(|leaf| leaf.set_frozen(true).is_ok());
        let (mut seen, mut already_stopped) = (BTreeSet::new(), Vec::new());
        let give_up_at = Instant::now() + STOP_WAIT;
        for _ in 0..SEARCHES_MAX {
            let mut found = descendants(rustix::process::getpid().as_raw_pid());
            seen.extend(leaf.iter().flat_map(|leaf| leaf.process_ids()));
            found.retain(|pid| seen.insert(*pid));
            if found.is_empty() {
                break;
            }
            // Parents stop first: a shell that saw its job stop would put it into the background.
            for pid in found {
                if !is_active(pid) {
                    already_stopped.push(pid);
                    continue;
                }
                signal_all(&[pid], Signal::STOP);
                self.suspended.push(pid);
                while is_active(pid) && Instant::now() < give_up_at {
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
        }
        // A job that a person has suspended stays so. But if everything stood still, the host agent had stopped it after a jump of
        // the clock, and leaves a paused runner to this shim.
        if leaf.is_none() && self.suspended.is_empty() {
            self.suspended = already_stopped;
        }
    }

    /// Undoes [`Self::suspend_processes`], children first. A freeze at the deadline stays in force.
    pub(super) fn continue_processes(&mut self) {
        if self.deadline.is_frozen() {
            return;
        }
        let mut suspended = std::mem::take(&mut self.suspended);
        if !suspended.is_empty() {
            // One might have been killed meanwhile, and its pid reused.
            let own = BTreeSet::from_iter(descendants(rustix::process::getpid().as_raw_pid()));
            suspended.retain(|pid| own.contains(pid));
            suspended.reverse();
            signal_all(&suspended, Signal::CONT);
        }
        if let Some(leaf) = &self.fence.leaf {
            leaf.thaw();
        }
    }
}
