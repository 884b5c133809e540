//! One host that does not recover when everything else does: it stays off, or reboots repeatedly. Its restartable runners must resume
//! elsewhere within the stated time: 1.01 holds after its machine's last message (P7, P8).

use std::collections::BTreeMap;

use stratavore_model::{
    HostId, HostRecord, HostState, LeaseBound, Millis, OnDisconnect, RunnerRecord, RunnerState, VERSION_6,
    Want,
};

use super::clock::{MS, Ns, SECOND};
use super::liveness::{LEADER_WITHIN, WIDENED_MAX};
use super::random::Random;
use super::world::World;

/// Allowance beyond the stated time, for the leader's checks, a commit and a plan.
const TIMEOUT: Ns = 8 * SECOND;

/// What is wrong with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ill {
    Off,
    Loops,
}

impl World {
    /// In one world of three some host stays ill, if others could do its work.
    pub(super) fn fall_ill(&mut self) {
        let mut random = Random::new(self.plan.seed, "ill");
        let ill = match random.below(6) {
            0 => Ill::Off,
            1 => Ill::Loops,
            _ => return,
        };
        let state = &self.log.mirror;
        let replaceable = |host: &HostRecord| {
            let known = host.state != HostState::Removed && !host.unlisted;
            known && host.lease.bound == LeaseBound::Bounded && host.fence.is_strong()
        };
        let able = self.machines.iter().enumerate().filter(|(_, machine)| {
            !machine.retired && !machine.cloned && state.host(machine.host).is_some_and(replaceable)
        });
        let able: Vec<usize> = able.map(|(number, _)| number).collect();
        let Some(machine) = random.pick(&able).copied() else { return };
        if able.len() < 2 || !state.is_at(VERSION_6) {
            return;
        }
        self.machines[machine].power.ill = Some(ill);
        match ill {
            Ill::Off => self.power_off(machine, 0),
            Ill::Loops => self.boot_again(machine, Ns::MAX),
        }
    }

    /// Finds work that was lost with a machine and not restarted in time.
    pub(super) fn find_stranded(&self, found: &mut BTreeMap<String, String>) {
        if !self.log.mirror.is_at(VERSION_6) {
            return;
        }
        for runner in self.log.mirror.runners().filter(|runner| runner.occupies().is_some()) {
            if let Some(since) = self.stranded_since(runner) {
                let seconds = (self.now - since) / SECOND;
                let what = format!(
                    "runner {}: its machine took it away {seconds} s ago, and it does not go on",
                    runner.id
                );
                found.insert(format!("stranded {}", runner.id), what);
            }
        }
    }

    fn stranded_since(&self, runner: &RunnerRecord) -> Option<Ns> {
        let since = self.taken.since(runner.id, runner.epoch)?;
        let host = self.log.mirror.host(runner.host?)?;
        let goes_on = runner.restart_wanted || (runner.is_live() && runner.want == Want::Run);
        // P11, P13: a runner that may run forever is never replaced.
        let ends = runner.on_disconnect == OnDisconnect::Stop && host.lease.bound == LeaseBound::Bounded;
        let hold = runner.hold_ms.max(host.lease.ttl_ms) * MS + WIDENED_MAX;
        let due = since.max(self.plan.heals_at + LEADER_WITHIN) + hold / 100 * 101 + TIMEOUT;
        // On a machine that stays off, only a person can know the fate of processes that no signal could end.
        let named = runner.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty());
        let ends = ends && !(named && self.is_off(host.id));
        (goes_on && ends && !host.unlisted && self.now > due).then_some(since)
    }

    /// Runners that wait although a host that was asked for, or any, shows free room: what a person would see, whatever the
    /// planner thinks.
    pub(super) fn find_waiting(
        &self,
        working: &std::collections::BTreeSet<HostId>,
        found: &mut BTreeMap<String, String>,
    ) {
        let state = &self.log.mirror;
        if state.unlisted_hosts().len() > 0 {
            return;
        }
        let now = state.now().max(Millis(self.wall(0)));
        let has_room = |host: &&HostRecord| {
            let open = host.state == HostState::Ready && !host.cordoned && working.contains(&host.id);
            open && state.host_load(host.id).slots < host.slots
        };
        let free: Vec<&HostRecord> = state.hosts().filter(has_room).collect();
        let waits = |runner: &&RunnerRecord| {
            // Before version 6 a name meant the one host that had it at the launch, be it gone by now.
            let may = runner.spec.host.is_empty() || state.is_at(VERSION_6);
            may && runner.state == RunnerState::Pending
                && runner.admitted
                && runner.backoff_until(now).is_none()
        };
        for runner in state.runners().filter(waits) {
            let asked_for = |host: &&&HostRecord| {
                let called = self
                    .machines
                    .iter()
                    .any(|machine| machine.host == host.id && machine.name == runner.spec.host);
                // A runner that a host listed and the cluster did not know is pinned to that host.
                let own = runner.pinned.is_none_or(|pinned| pinned == host.id);
                (runner.spec.host.is_empty() && own) || called
            };
            if let Some(host) = free.iter().find(asked_for) {
                let what = format!("runner {} waits, and {} has room for it", runner.id, host.name);
                found.insert(format!("waits {}", runner.id), what);
            }
        }
    }
}
