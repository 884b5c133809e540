//! A simulated host machine: power, clock, disk, and which parts of an agent and its shims survive which failures.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_agent::epoch::{Epoch, RunnerKey};
use stratavore_model::{HostId, RunnerId, SpkiHash};
use stratavore_proto::v1;

use super::agent::Agent;
use super::clock::{Clock, MS, Ns, SECOND, STANDS_STILL};
use super::ill::Ill;
use super::mutant::Mutant;
use super::plan::HostPlan;
use super::power::Power;
use super::shim::Shim;
use super::world::{Scheduled, SimEvent, World};

/// A runner's directory that is younger than this has not been synced, and a power cut may lose it.
const UNSYNCED: Ns = 5 * SECOND;

/// A runner's directory.
#[derive(Debug, Clone)]
pub(super) struct Dir {
    made_at: Ns,
    /// Written by the shim: the boot id, and the wall-clock time at which the command started.
    pub(super) identity: Option<(String, i64)>,
    /// How the runner ended, as recorded by the shim or by the agent that found the shim dead.
    pub(super) record: Option<v1::Observation>,
    pub(super) acknowledged: bool,
    /// The last deadline written to disk, in ns on that boot's clock; 0 = none.
    pub(super) deadline_ns: u64,
}

impl Dir {
    pub(super) const fn blank(made_at: Ns) -> Self {
        Self { made_at, identity: None, record: None, acknowledged: false, deadline_ns: 0 }
    }
}

/// What is still there after a power cut.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    /// The host's key.
    pub(super) spki: SpkiHash,
    pub(super) dirs: BTreeMap<RunnerKey, Dir>,
    pub(super) seen: Epoch,
    pub(super) connection: u64,
    /// The incarnation of the cluster that the host follows, which each restore raises; 0 before the first
    /// connection (rule P1 in docs/internals/protocol.md).
    pub(super) followed: u64,
    pub(super) full: u32,
    /// Ended epochs whose directories retention has removed.
    pub(super) forgotten: BTreeSet<RunnerKey>,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) host: HostId,
    pub(super) name: String,
    pub(super) plan: HostPlan,
    pub(super) powered: bool,
    /// Counts boots and power cuts.
    pub(super) boot: u32,
    pub(super) suspended: u32,
    pub(super) backlog: Vec<Scheduled>,
    pub(super) clock: Clock,
    pub(super) ahead_ms: i64,
    pub(super) agent: Option<Agent>,
    pub(super) agent_life: u32,
    pub(super) agent_paused: u32,
    /// The agent has exited permanently, because the cluster removed this host.
    pub(super) retired: bool,
    /// Whether the machine is a clone or has been cloned.
    pub(super) cloned: bool,
    /// The original machine, if this is a clone that will be switched off later.
    pub(super) copy_of: Option<usize>,
    /// Whether it has been switched off permanently.
    pub(super) scrapped: bool,
    pub(super) power: Power,
    /// After a restore, the last time at which its agent could not reach any serving node.
    pub(super) unheard_at: Ns,
    pub(super) disk: Disk,
    /// A backup of the disk, which a fault restores later.
    pub(super) backup: Option<Disk>,
    pub(super) shims: BTreeMap<RunnerKey, Shim>,
}

impl Machine {
    pub(super) fn boot_id(&self, number: usize) -> String {
        format!("boot-{number}-{}", self.boot)
    }

    pub(super) fn boottime_ns(&self, now: Ns) -> u64 {
        self.clock.at(now)
    }

    /// Whether a process of this epoch is running. On a suspended machine, one whose deadline has passed is not: the kernel's timer
    /// fires before anything else resumes.
    pub(super) fn runs(&self, key: &RunnerKey, now: Ns) -> bool {
        let Some(shim) = self.shims.get(key).filter(|shim| self.powered && shim.tree_lives()) else {
            return false;
        };
        let passed = shim.timer_ns().is_some_and(|timer_ns| timer_ns <= self.boottime_ns(now));
        let is_killed_first = self.suspended > 0 && passed && shim.is_strong();
        !is_killed_first && !shim.is_frozen_at_deadline()
    }
}

impl World {
    /// Adds a machine with this host id, and switches it on a moment later.
    pub(super) fn add_machine(&mut self, host: HostId, name: String, plan: HostPlan, disk: Disk) -> usize {
        let after = self.random.between(MS, SECOND);
        self.add_machine_after(host, name, plan, disk, after)
    }

    fn add_machine_after(
        &mut self,
        host: HostId,
        name: String,
        plan: HostPlan,
        disk: Disk,
        after: Ns,
    ) -> usize {
        self.machines.push(Machine {
            host,
            name,
            plan,
            powered: false,
            boot: 0,
            suspended: 0,
            backlog: Vec::new(),
            clock: Clock::new(0, 0, plan.ppm),
            ahead_ms: 0,
            agent: None,
            agent_life: 0,
            agent_paused: 0,
            retired: false,
            cloned: false,
            copy_of: None,
            scrapped: false,
            power: Power::default(),
            unheard_at: 0,
            disk,
            backup: None,
            shims: BTreeMap::new(),
        });
        let machine = self.machines.len() - 1;
        self.at(self.now + after, SimEvent::PowerOn { machine, boot: 0 });
        machine
    }

    pub(super) fn power_on(&mut self, machine: usize, boot: u32) {
        let uptime = self.random.between(SECOND, 60 * SECOND);
        let after = self.random.between(100 * MS, 2 * SECOND);
        let now = self.now;
        let subject = &mut self.machines[machine];
        if subject.boot != boot || subject.powered || subject.scrapped || subject.power.ill == Some(Ill::Off)
        {
            return;
        }
        subject.powered = true;
        subject.clock = Clock::new(uptime, now, subject.plan.ppm);
        let name = subject.name.clone();
        self.note(|| format!("{name} is switched on"));
        self.at_machine(machine, after, SimEvent::AgentStart);
        self.stay_up(machine);
    }

    /// Power cut: no process survives, and unsynced data may be lost.
    pub(super) fn power_off(&mut self, machine: usize, lasts: Ns) {
        if !self.machines[machine].powered {
            return;
        }
        let name = self.machines[machine].name.clone();
        self.note(|| format!("{name} loses power"));
        self.agent_dies(machine);
        let now = self.now;
        let subject = &mut self.machines[machine];
        subject.powered = false;
        subject.power.going_down = None;
        subject.boot += 1;
        subject.suspended = 0;
        subject.agent_paused = 0;
        subject.backlog.clear();
        let running = subject.shims.iter().filter(|(_, shim)| shim.tree_lives());
        running.for_each(|(key, _)| self.taken.note(key, now));
        subject.shims.clear();
        let young = |dir: &Dir| dir.record.is_none() && now - dir.made_at < UNSYNCED;
        let young: Vec<RunnerKey> =
            subject.disk.dirs.iter().filter(|(_, dir)| young(dir)).map(|(key, _)| key.clone()).collect();
        for key in young {
            if self.random.chance(500) {
                self.machines[machine].disk.dirs.remove(&key);
            }
        }
        let (boot, after) = (self.machines[machine].boot, self.down_for(lasts));
        self.at(now + after, SimEvent::PowerOn { machine, boot });
    }

    /// Switches the machine off for good.
    pub(super) fn scrap(&mut self, machine: usize) {
        self.machines[machine].scrapped = true;
        self.machines[machine].retired = true;
        self.power_off(machine, SECOND);
        let name = self.machines[machine].name.clone();
        self.note(|| format!("{name} is switched off for good"));
    }

    pub(super) fn machine_turn(&mut self, machine: usize, what: SimEvent) {
        match what {
            SimEvent::AgentStart => self.start_agent(machine),
            SimEvent::Armed(key) => self.armed(machine, &key),
            SimEvent::Exec(key) => self.exec(machine, &key),
            SimEvent::ShimWake(key) => self.wake_shim(machine, &key),
            SimEvent::PowerGoes => self.power_goes(machine),
            _ => {}
        }
    }

    pub(super) fn suspend(&mut self, machine: usize, on: bool) {
        if self.is(Mutant::MonotonicClock) {
            let (now, subject) = (self.now, &mut self.machines[machine]);
            let ppm = if on || subject.suspended > 1 { STANDS_STILL } else { subject.plan.ppm };
            subject.clock = Clock::new(subject.clock.at(now), now, ppm);
        }
        let subject = &mut self.machines[machine];
        if on && subject.powered {
            subject.suspended += 1;
            let name = subject.name.clone();
            self.note(|| format!("{name} falls asleep"));
        } else if !on && subject.suspended > 0 {
            subject.suspended -= 1;
            if subject.suspended == 0 {
                let backlog = std::mem::take(&mut subject.backlog);
                let (name, keys) = (subject.name.clone(), subject.shims.keys().cloned().collect::<Vec<_>>());
                self.note(|| format!("{name} wakes up"));
                // Kernel timers fire before any process resumes.
                for key in keys {
                    self.wake_shim(machine, &key);
                }
                self.resume(backlog);
            }
        }
    }

    pub(super) fn pause_agent(&mut self, machine: usize, on: bool) {
        let subject = &mut self.machines[machine];
        if on {
            subject.agent_paused += 1;
        } else if subject.agent_paused > 0 {
            subject.agent_paused -= 1;
            if subject.agent_paused == 0 && subject.suspended == 0 {
                let backlog = std::mem::take(&mut subject.backlog);
                self.resume(backlog);
            }
        }
    }

    pub(super) fn crash_agent(&mut self, machine: usize, lasts: Ns) {
        if self.machines[machine].agent.is_none() {
            return;
        }
        let name = self.machines[machine].name.clone();
        self.note(|| format!("the agent of {name} is killed"));
        self.agent_dies(machine);
        let after = self.down_for(lasts);
        self.at_machine(machine, after, SimEvent::AgentStart);
    }

    pub(super) fn agent_dies(&mut self, machine: usize) {
        self.agent_links_die(machine);
        let subject = &mut self.machines[machine];
        subject.agent = None;
        subject.agent_life += 1;
        subject.agent_paused = 0;
        // Drops the paused agent's pending events; those of the machine itself stay.
        subject.backlog.retain(|scheduled| matches!(scheduled.whom, super::world::Recipient::Machine { .. }));
    }

    pub(super) fn fill_disk(&mut self, machine: usize, on: bool) {
        let full = &mut self.machines[machine].disk.full;
        *full = if on { *full + 1 } else { full.saturating_sub(1) };
    }

    /// Copies the machine's disk now, and boots a second machine from the copy after `later` (rule P8).
    pub(super) fn clone_machine(&mut self, machine: usize, later: Ns) {
        let original = &mut self.machines[machine];
        if original.retired {
            return;
        }
        original.cloned = true;
        let (host, plan, disk) = (original.host, original.plan, original.disk.clone());
        let name = format!("{}-copy", original.name);
        self.note(|| format!("the disk of {name} is copied"));
        let copy = self.add_machine_after(host, name, plan, disk, later);
        self.machines[copy].cloned = true;
    }

    /// Ends every fault on the machine.
    pub(super) fn heal_machine(&mut self, machine: usize) {
        self.scrap_copies(machine);
        if self.machines[machine].scrapped {
            return;
        }
        let power = &mut self.machines[machine].power;
        power.looping = power.looping.filter(|_| power.ill.is_some());
        self.machines[machine].ahead_ms = 0;
        self.machines[machine].disk.full = 0;
        while self.machines[machine].suspended > 0 {
            self.suspend(machine, false);
        }
        while self.machines[machine].agent_paused > 0 {
            self.pause_agent(machine, false);
        }
        self.heal_shims(machine);
        if !self.machines[machine].powered {
            let boot = self.machines[machine].boot;
            self.at(self.now + 100 * MS, SimEvent::PowerOn { machine, boot });
        } else if self.machines[machine].agent.is_none() {
            self.at_machine(machine, 100 * MS, SimEvent::AgentStart);
        }
    }

    /// Whether the runner has processes anywhere that run, or that a thaw might let run again.
    pub(super) fn has_processes(&self, runner: RunnerId) -> bool {
        let mut shims = self.machines.iter().flat_map(|machine| &machine.shims);
        !self.running_epochs(runner).is_empty()
            || shims.any(|(key, shim)| {
                key.runner_id() == runner.as_str() && shim.tree_lives() && shim.is_frozen_at_deadline()
            })
    }

    /// Epochs of a runner whose processes run somewhere.
    pub(super) fn running_epochs(&self, runner: RunnerId) -> Vec<(usize, RunnerKey)> {
        let mut found = Vec::new();
        for (number, machine) in self.machines.iter().enumerate() {
            let of_runner = machine.shims.keys().filter(|key| key.runner_id() == runner.as_str());
            let running = of_runner.filter(|key| machine.runs(key, self.now));
            found.extend(running.map(|key| (number, key.clone())));
        }
        found
    }
}
