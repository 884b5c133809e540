//! Checks that the cluster recovers when all faults have ended (rule I16 in docs/internals/protocol.md). It has a
//! leader within 5 s and ready hosts within 25 s (after many failed attempts, an agent waits up to 8 s before
//! it reconnects). Once every wait that the protocol requires is over, exactly the wanted runners are
//! running.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::{
    HostId, HostRecord, HostState, Millis, RunnerRecord, RunnerState, Want, might_run_on_clone,
};
use stratavore_node::sans_io::{ClusterClock, FORGOTTEN_HOSTS_WAIT, plan_queue};

use super::clock::{MS, Ns, SECOND};
use super::world::World;

pub(super) const LEADER_WITHIN: Ns = 5 * SECOND;
const HOSTS_WITHIN: Ns = 25 * SECOND;
/// The extra time that hosts wait before they follow a restored cluster (rule P1), including their agents'
/// longest pause.
const FOLLOWED_WITHIN: Ns = 25 * SECOND;
/// The time allowed for recovery in addition to the waits that the protocol requires.
const ALL_WITHIN: Ns = 40 * SECOND;

/// A discrepancy must persist over this many checks, since commands exit on their own all the time.
const CHECKS: u32 = 4;
const CHECK_PAUSE: Ns = 6 * SECOND;

/// The most by which a simulated maintenance window can lengthen a hold.
pub(super) const WIDENED_MAX: Ns = 45 * SECOND;

impl World {
    /// Ends all faults and checks that the cluster recovers.
    pub(super) fn play_healing(&mut self) {
        self.keep_host_broken();
        self.heal();
        let healed = self.now;
        // A host that joins meanwhile, or that is still shutting down, has its own deadline.
        let mut present: BTreeSet<HostId> = self.log.mirror.hosts().map(|host| host.id).collect();
        for machine in self.machines.iter().filter(|machine| machine.power.going_down.is_some()) {
            present.remove(&machine.host);
        }
        if !self.finds_leader(healed) && !self.is_over() {
            return self.broken("I16", "nobody leads 5 s after everything is healed".into());
        }
        self.undo_operator_changes();
        // Everything waits for hosts that still have to switch to a restored cluster.
        let healed = healed + if self.any_follows_old_incarnation() { FOLLOWED_WITHIN } else { 0 };
        self.play(healed + HOSTS_WITHIN);
        let late = self
            .unready_hosts()
            .into_iter()
            .find(|host| present.contains(&host.id) && !self.was_copied(host.id));
        if let Some(name) = late.map(|host| host.name.clone()).filter(|_| !self.is_over()) {
            return self.broken("I16", format!("host {name} is not ready 25 s after everything is healed"));
        }
        self.end_leftovers();
        let hold = self.plan.lease.hold_max_ms.max(self.plan.lease.hold_ms) * MS;
        let waits = (hold + WIDENED_MAX + self.plan.lease.ttl_ms * MS) / 100 * 105;
        self.reset_wrong_clock();
        self.play(healed + ALL_WITHIN);
        self.ask_once_more();
        self.play(healed + ALL_WITHIN + waits);
        self.check_convergence();
        if !self.is_over() {
            self.check_promises();
            self.count_forgotten_machines();
        }
    }

    /// A person's request that has waited for the healing may remove the new leader, whose successor gets as long again.
    fn finds_leader(&mut self, healed: Ns) -> bool {
        let removed = |world: &Self| world.log.mirror.nodes().filter(|node| node.removed).count();
        let is_led =
            |world: &Self| world.log.leader.is_some_and(|leader| world.log.began && world.can_serve(leader));
        let removed_before = removed(self);
        self.play(healed + LEADER_WITHIN);
        if !is_led(self) && removed(self) > removed_before {
            self.play(healed + 2 * LEADER_WITHIN);
        }
        is_led(self)
    }

    fn check_convergence(&mut self) {
        let mut wrong: Option<BTreeMap<String, String>> = None;
        for _ in 0..CHECKS {
            if self.is_over() {
                return;
            }
            let mut now = self.discrepancies();
            if let Some(before) = &wrong {
                now.retain(|key, _| before.contains_key(key));
            }
            if now.is_empty() {
                return;
            }
            wrong = Some(now);
            self.play(self.now + CHECK_PAUSE);
        }
        if let Some((_, what)) = wrong.into_iter().flatten().next().filter(|_| !self.is_over()) {
            self.broken("I16", what);
        }
    }

    /// Whether a host still follows the cluster as it was before a restore (rule P1).
    fn any_follows_old_incarnation(&self) -> bool {
        let earlier = 1..self.log.mirror.incarnation();
        self.machines.iter().any(|machine| !machine.retired && earlier.contains(&machine.disk.followed))
    }

    /// Whether the host was cloned. Its original is admitted again only after the clone has gone silent (rule
    /// P8).
    fn was_copied(&self, host: HostId) -> bool {
        self.machines.iter().any(|machine| machine.host == host && machine.scrapped)
    }

    /// Reboots the machines that have leftover processes which no signal can kill.
    fn end_leftovers(&mut self) {
        let has_leftovers =
            |runner: &&RunnerRecord| runner.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty());
        let hosts = self.log.mirror.runners().filter(|runner| !runner.settled).filter(has_leftovers);
        let hosts: BTreeSet<HostId> = hosts.filter_map(|runner| runner.host).collect();
        for machine in 0..self.machines.len() {
            if hosts.contains(&self.machines[machine].host) && self.machines[machine].power.ill.is_none() {
                self.power_off(machine, SECOND);
            }
        }
    }

    /// Hosts that have a working machine. Nothing is expected of two machines with one identity.
    fn working_hosts(&self) -> BTreeSet<HostId> {
        let state = &self.log.mirror;
        let works = |host: HostId| {
            let mut machines =
                self.machines.iter().filter(|machine| machine.host == host && !machine.scrapped);
            let works =
                machines.next().is_some_and(|machine| !machine.retired && machine.power.ill.is_none());
            works && machines.next().is_none()
        };
        let present = state.hosts().filter(|host| host.state != HostState::Removed);
        present.map(|host| host.id).filter(|host| works(*host)).collect()
    }

    /// Working hosts that are not ready.
    fn unready_hosts(&self) -> Vec<&HostRecord> {
        let working = self.working_hosts();
        let expected = |host: &&HostRecord| working.contains(&host.id);
        self.log.mirror.hosts().filter(expected).filter(|host| host.state != HostState::Ready).collect()
    }

    /// Differences between the desired and the actual state, each under a name.
    fn discrepancies(&self) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        for HostRecord { name, .. } in self.unready_hosts() {
            found.insert(format!("host {name}"), format!("host {name} is not ready"));
        }
        for (number, node) in self.nodes.iter().enumerate() {
            if !node.retired && node.applied + 50 < self.log.committed() {
                found.insert(format!("node {number}"), format!("node {} lags behind", number + 1));
            }
        }
        self.find_members(&mut found);
        let working = self.working_hosts();
        for runner in self.log.mirror.runners() {
            if let Some(what) = self.runner_discrepancy(runner, &working) {
                found.insert(runner.id.to_string(), format!("runner {}: {what}", runner.id));
            }
        }
        self.find_stranded(&mut found);
        self.find_waiting(&working, &mut found);
        self.find_orphans(&mut found);
        self.find_placeable(&mut found);
        self.find_pool_discrepancies(&mut found);
        found
    }

    fn runner_discrepancy(&self, runner: &RunnerRecord, working: &BTreeSet<HostId>) -> Option<String> {
        let host = runner.host.filter(|host| working.contains(host))?;
        let record @ HostRecord { name, .. } = self.log.mirror.host(host)?;
        // The runner may be running on the other machine, until a person declares that there is none (rule P8).
        if might_run_on_clone(record, runner) && runner.run_details.boot.is_some() {
            return None;
        }
        if !runner.is_live() {
            // This includes leftover processes, since a reboot has ended them.
            return (!runner.settled).then(|| format!("nobody has shown it dead: {}", runner.reason));
        }
        if let Some(lost) = runner.lost {
            return Some(format!("it is lost ({}), and {name} is ready", lost.as_str()));
        }
        if runner.state.is_placed() && runner.want != Want::Run {
            return Some("it was asked to stop, and has not".into());
        }
        match runner.state {
            RunnerState::Starting => Some(format!("it is starting on {name} for ever")),
            RunnerState::Running | RunnerState::Paused => {
                let runs = self.running_epochs(runner.id);
                let exact = runs.len() == 1
                    && runs.iter().all(|(machine, key)| {
                        let epoch = runner.epoch.map(|epoch| (epoch.incarnation, epoch.index));
                        self.machines[*machine].host == host
                            && Some((key.epoch().incarnation, key.epoch().index)) == epoch
                    });
                (!exact)
                    .then(|| format!("it is running, and what runs is {runs:?}"))
                    .or_else(|| self.pause_discrepancy(runner))
            }
            _ => None,
        }
    }

    /// Checks that every registered node is a member, and that the number of voters is odd (rule P21).
    fn find_members(&self, found: &mut BTreeMap<String, String>) {
        let state = &self.log.mirror;
        let registered = state.nodes().filter(|node| !node.removed).count();
        let (members, voters) = (self.log.members.len(), self.voters().count());
        if members != registered || voters.is_multiple_of(2) {
            let what = format!("{registered} nodes are registered, {members} are members, {voters} vote");
            found.insert("members".into(), what);
        }
    }

    /// Finds processes on working hosts that should not be running according to the cluster's state.
    fn find_orphans(&self, found: &mut BTreeMap<String, String>) {
        let working = self.working_hosts();
        for machine in self.machines.iter().filter(|machine| working.contains(&machine.host)) {
            for key in machine.shims.keys().filter(|key| machine.runs(key, self.now)) {
                let record = key.runner_id().parse().ok().and_then(|id| self.log.mirror.runner(id));
                let wanted = record.is_some_and(|record| {
                    let epoch = record.epoch.map(|epoch| (epoch.incarnation, epoch.index));
                    record.occupied_host().is_some()
                        && epoch == Some((key.epoch().incarnation, key.epoch().index))
                });
                if !wanted {
                    let what = format!("{key} runs on {}, and nobody wants it", machine.name);
                    found.insert(format!("orphan {key}"), what);
                }
            }
        }
    }

    /// Finds runners that are still queued although the planner could place them.
    fn find_placeable(&self, found: &mut BTreeMap<String, String>) {
        let wall = Millis(self.wall(0));
        let mut clock = ClusterClock::default();
        let planned = plan_queue(&mut clock, &self.log.mirror, wall, FORGOTTEN_HOSTS_WAIT);
        for (runner, _) in planned.into_iter().flat_map(|planned| planned.plan.assign) {
            found.insert(format!("placeable {runner}"), format!("runner {runner} waits beside free room"));
        }
    }
}
