//! The part of the naive reference model for hosts that connect or become unresponsive. A host that connects
//! lists its runners, and says up to which log index (`upto`) it has seen start orders.

use stratavore_model::{Code, HostState, LeaseBound, LostReason, RunnerState};

use super::{Reference, Reported, ended, placed};

impl Reference {
    pub(crate) fn connect(
        &mut self,
        host: usize,
        boot: u32,
        connection: u64,
        upto: u64,
        list: &[Reported],
        (index, now, weak): (u64, u64, bool),
    ) -> Result<(), Code> {
        let present_hosts = self.present();
        let widening = self.widening(now);
        let lists_started = self.since_v7 && list.iter().any(|seen| !ended(seen.state) && seen.rev > 0);
        let record = &mut self.hosts[host];
        if record.state == HostState::Removed {
            return Err(Code::IdentityRemoved);
        }
        let (current, previous) = (record.boots.last().copied(), record.boots.iter().rev().nth(1).copied());
        let previous_is_back = previous == Some(boot) && current != Some(boot);
        let is_known = current == Some(boot) || (self.since_v6 && previous_is_back);
        let is_held = self.since_v7 && current.is_some() && record.state == HostState::Ready;
        if (is_known || is_held) && connection < record.connection {
            return Err(Code::StaleConnection);
        }
        if previous_is_back && (!self.since_v6 || record.state == HostState::Ready) {
            (record.cordoned, record.cloned) = (true, true);
            return Err(Code::DuplicateHost);
        }
        if list.iter().any(|seen| !ended(seen.state) && record.covered.contains(&(seen.runner, seen.epoch))) {
            return Err(Code::FencedRunnerAlive);
        }
        if previous_is_back {
            (record.cordoned, record.cloned) = (true, true);
        }
        let rebooted = current.is_some_and(|current| current != boot);
        let new_boot = current != Some(boot);
        let old = record.epoch.or(record.fenced);
        let was_unbounded = self.since_v8 && (record.bound != LeaseBound::Bounded || record.weak);
        let earlier = (old.unwrap_or(index), record.widened);
        if rebooted {
            record.rebooted = old.map(|old| (old, index)).or(record.rebooted);
        }
        if new_boot {
            // A delayed connection request replaces the current boot without recording it as the previous one.
            if self.since_v6 && connection < record.connection {
                record.boots.pop();
            }
            record.boots.push(boot);
            record.epoch = None;
        }
        if record.epoch.is_none() {
            (record.epoch, record.fenced) = (Some(index), None);
            record.covered.clear();
            // A boot that has started runners is an original that returns, with whatever deadlines it was given.
            let returns = rebooted && lists_started;
            record.bound = match (present_hosts, new_boot) {
                (1, _) => LeaseBound::Unbounded,
                _ if returns => LeaseBound::Bounding,
                (_, true) => LeaseBound::Bounded,
                (_, false) => record.bound,
            };
            record.widened = if new_boot && !returns { widening } else { record.widened.max(widening) };
        }
        if self.since_v6 {
            record.widened = record.widened.max(widening);
        }
        (record.state, record.connection, record.weak) = (HostState::Ready, connection, weak);
        if self.since_v6 && rebooted {
            for at in self.on(host) {
                if self.runners[at].boot.is_none() {
                    self.runners[at].boot = Some(earlier);
                    self.runners[at].was_unbounded = was_unbounded;
                }
            }
        }
        for seen in list {
            self.observe(host, *seen, now);
        }
        // Sort by id, as the real command does, because after a reboot the runners are queued again in that order.
        let mut by_id: Vec<_> = (0..self.runners.len()).collect();
        by_id.sort_by_key(|at| self.runners[*at].id);
        for at in by_id {
            if self.since_v6 {
                self.reconcile(host, at, upto, list);
            } else {
                self.reconcile_v5(host, at, upto, list, rebooted);
            }
        }
        self.forget_reboot(host);
        Ok(())
    }

    /// Raises the cluster version. From version 6 on, a runner that awaits the proof of a reboot names the boot it ran under.
    pub(crate) fn finalize(&mut self, version: u32) {
        if !self.since_v6 && version >= 6 {
            for host in 0..self.hosts.len() {
                for at in self.waiting_on(host) {
                    self.runners[at].boot = self.hosts[host].rebooted.map(|(old, _)| (old, 0));
                }
            }
        }
        (self.since_v6, self.since_v7) = (version >= 6, version >= 7);
        self.since_v8 = version >= 8;
    }

    fn reconcile_v5(&mut self, host: usize, at: usize, upto: u64, list: &[Reported], rebooted: bool) {
        let runner = &mut self.runners[at];
        let Some(epoch) = runner.epoch.filter(|_| runner.host == Some(host)) else { return };
        let mut reports = list.iter().filter(|seen| seen.runner == runner.id && seen.epoch == epoch);
        let listed = reports.clone().next().is_some();
        let ran = runner.state != RunnerState::Starting && !reports.any(|seen| seen.rev > 0);
        match (ended(runner.state), epoch <= upto, rebooted) {
            (true, ..) => {}
            (.., true) if ran => self.reboot(at),
            (false, false, _) => {
                runner.lost = runner.lost.filter(|lost| *lost != LostReason::HostUnreachable);
                if rebooted && !listed && runner.lost.is_none() {
                    runner.epoch = self.hosts[host].epoch;
                }
            }
            (false, true, _) if listed => {}
            (false, true, true) => self.reboot(at),
            (false, true, false) => {
                let other = runner.lost.filter(|lost| *lost != LostReason::HostUnreachable);
                runner.lost = other.or(Some(LostReason::NotListed));
            }
        }
    }

    pub(crate) fn unreachable(&mut self, host: usize) -> Result<(), Code> {
        if self.hosts[host].state == HostState::Ready {
            self.hosts[host].state = HostState::Unreachable;
            for runner in self.runners.iter_mut().filter(|r| r.host == Some(host) && placed(r)) {
                runner.lost = runner.lost.or(Some(LostReason::HostUnreachable));
            }
        }
        Ok(())
    }

    pub(crate) fn reachable(&mut self, host: usize, now: u64) -> Result<(), Code> {
        let widening = if self.since_v6 { self.widening(now) } else { 0 };
        if self.hosts[host].state == HostState::Unreachable {
            self.hosts[host].state = HostState::Ready;
            self.hosts[host].widened = self.hosts[host].widened.max(widening);
            for runner in self.runners.iter_mut().filter(|r| r.host == Some(host)) {
                runner.lost = runner.lost.filter(|lost| *lost != LostReason::HostUnreachable);
            }
        }
        Ok(())
    }
}
