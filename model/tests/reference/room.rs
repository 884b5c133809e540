//! The part of the naive reference model that counts, host by host, how many more runners fit.

use stratavore_model::{HostState, RunnerState};

use super::Reference;

impl Reference {
    /// Puts each queued runner on the host with the most free slots, and returns how many runners of size `slots` still fit.
    pub(super) fn places_behind_queue(&self, open: &[usize], slots: u32) -> u32 {
        let mut free: Vec<_> = open.iter().map(|host| (self.free(*host), self.hosts[*host].id)).collect();
        let mut queue: Vec<_> =
            self.runners.iter().filter(|r| r.state == RunnerState::Pending && r.admitted).collect();
        queue.sort_by_key(|r| r.ticket);
        for runner in queue {
            if let Some(host) = free.iter_mut().filter(|(free, _)| *free >= runner.slots).max() {
                host.0 -= runner.slots;
            }
        }
        free.iter().map(|(free, _)| free / slots).sum()
    }

    /// Since version 6, a runner that fits on no host lends its quota slot to one that has none.
    pub(super) fn lender(&self, project: usize) -> Option<usize> {
        let present = self.hosts.iter().filter(|host| host.state != HostState::Removed);
        let max_slots = present.map(|host| host.slots).max().unwrap_or(0);
        let lends = |at: &usize| {
            let runner = &self.runners[*at];
            runner.project == project
                && runner.state == RunnerState::Pending
                && runner.admitted
                && runner.slots > max_slots
        };
        (0..self.runners.len()).filter(|_| self.since_v6).filter(lends).min_by_key(|at| self.runners[*at].id)
    }
}
