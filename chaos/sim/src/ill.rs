//! Keeps one host broken (ill) when everything else recovers: it stays off, or reboots repeatedly. Its
//! restartable runners must resume elsewhere at most 1.01 holds after its last message (rules P7, P8 in
//! docs/internals/protocol.md). This file also finds runners that wait although a host has free slots.

use std::collections::BTreeMap;

use stratavore_model::might_run_on_clone;
use stratavore_model::{
    HostId, HostRecord, HostState, LeaseBound, Millis, OnDisconnect, RunnerRecord, RunnerState, Want,
};

use super::clock::{MS, Ns, SECOND};
use super::liveness::{LEADER_WITHIN, WIDENED_MAX};
use super::random::Random;
use super::world::World;

/// Extra time beyond 1.01 holds, for the leader's checks, a commit and a placement.
const TIMEOUT: Ns = 8 * SECOND;

/// The way in which the host stays broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ill {
    Off,
    Loops,
}

impl World {
    /// In one simulation of three, keeps a host broken, provided that another host could take its runners.
    pub(super) fn keep_host_broken(&mut self) {
        let mut random = Random::new(self.plan.seed, "ill");
        let ill = match random.below(6) {
            0 => Ill::Off,
            1 => Ill::Loops,
            _ => return,
        };
        let state = &self.log.mirror;
        let replaceable = |host: &HostRecord| {
            let known = host.state != HostState::Removed && !host.is_runner_list_missing;
            known && host.lease.bound == LeaseBound::Bounded && host.kill_mechanism.is_strong()
        };
        let candidates = self.machines.iter().enumerate().filter(|(_, machine)| {
            !machine.retired && !machine.cloned && state.host(machine.host).is_some_and(replaceable)
        });
        let candidates: Vec<usize> = candidates.map(|(number, _)| number).collect();
        let Some(machine) = random.pick(&candidates).copied() else { return };
        if candidates.len() < 2 {
            return;
        }
        self.machines[machine].power.ill = Some(ill);
        match ill {
            Ill::Off => self.power_off(machine, 0),
            Ill::Loops => self.boot_again(machine, Ns::MAX),
        }
    }

    /// Finds runners that were lost in a machine failure and not restarted in time.
    pub(super) fn find_stranded(&self, found: &mut BTreeMap<String, String>) {
        for runner in self.log.mirror.runners().filter(|runner| runner.occupied_host().is_some()) {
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
        let should_run = runner.restart_wanted || (runner.is_live() && runner.want == Want::Run);
        // A runner that may run forever is never replaced (rules P11, P13).
        let replaceable =
            runner.on_disconnect == OnDisconnect::Stop && host.lease.bound == LeaseBound::Bounded;
        let hold = runner.hold_ms.max(host.lease.ttl_ms) * MS + WIDENED_MAX;
        let due = since.max(self.plan.heals_at + LEADER_WITHIN) + hold / 100 * 101 + TIMEOUT;
        // On a machine that stays off, only an operator can confirm that unkillable processes are gone.
        let has_leftovers = runner.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty());
        let replaceable = replaceable && !(has_leftovers && self.is_off(host.id));
        (should_run
            && replaceable
            && !might_run_on_clone(host, runner)
            && !host.is_runner_list_missing
            && self.now > due)
            .then_some(since)
    }

    /// Finds runners that wait although a suitable host has a free slot. This judges as a user would, without
    /// asking the scheduler.
    pub(super) fn find_waiting(
        &self,
        working: &std::collections::BTreeSet<HostId>,
        found: &mut BTreeMap<String, String>,
    ) {
        let state = &self.log.mirror;
        if state.hosts_without_runner_list().len() > 0 {
            return;
        }
        let now = state.now().max(Millis(self.wall(0)));
        let has_capacity = |host: &&HostRecord| {
            let open = host.state == HostState::Ready && !host.cordoned && working.contains(&host.id);
            open && state.host_load(host.id).slots < host.slots
        };
        let free: Vec<&HostRecord> = state.hosts().filter(has_capacity).collect();
        let waits = |runner: &&RunnerRecord| {
            runner.state == RunnerState::Pending
                && runner.admitted
                && !runner.run_details.is_paused
                && runner.backoff_until(now).is_none()
        };
        for runner in state.runners().filter(waits) {
            let suitable = |host: &&&HostRecord| {
                let name_matches = self
                    .machines
                    .iter()
                    .any(|machine| machine.host == host.id && machine.name == runner.spec.host);
                // A runner that a host listed and the cluster did not know is pinned to that host.
                let pin_allows = runner.pinned.is_none_or(|pinned| pinned == host.id);
                let has_labels =
                    runner.spec.labels.iter().all(|(key, value)| host.labels.get(key) == Some(value));
                (runner.spec.host.is_empty() && pin_allows && has_labels) || name_matches
            };
            if let Some(host) = free.iter().find(suitable) {
                let what = format!("runner {} waits, and {} has room for it", runner.id, host.name);
                found.insert(format!("waits {}", runner.id), what);
            }
        }
    }
}
