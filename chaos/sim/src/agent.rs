//! Simulates the agent process around the product's decision logic (`Core`), like `agent/src/event_loop` does in
//! the product: it executes the core's effects and feeds their results back, and makes no decisions. The agent
//! keeps a directory on disk for each runner, and after a restart it uses these to reconnect to (adopt) the
//! shims. A mutant is a bug that the simulation injects on purpose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use stratavore_agent::epoch::RunnerKey;
use stratavore_agent::sans_io::{DeadShim, Deadlines, MissingIntents, QueuedDeadline};
use stratavore_agent::supervisor::{
    Core, Deadline, Effect, Effects, Identity, Inventory, LinkEvent, RunnerEvent, on_link, on_message,
    on_runner, on_tick,
};
use stratavore_proto::v1;
use stratavore_proto::v1::{agent_message, node_message};

use super::clock::{MS, Ns, SECOND};
use super::decisions::lab::HOST_FEATURES;
use super::dial::Search;
use super::ledger::{DISK_PERIOD, Op};
use super::link::LinkMessage;
use super::machine::Dir;
use super::mutant::Mutant;
use super::world::{SimEvent, World};

/// As in the real agent: the delay before another attempt to adopt a shim that does not answer.
const READOPT_PAUSE: Ns = SECOND;
/// As in the real agent: a shim that does not answer a stop request for this long is killed.
const UNRESPONSIVE_MAX: Ns = 16 * SECOND;

/// The in-memory state of an agent process; a crash loses all of it.
#[derive(Debug)]
pub(super) struct Agent {
    pub(super) core: Core,
    deadlines: Deadlines,
    pub(super) missing_intents: MissingIntents,
    pub(super) ops: VecDeque<Op>,
    pub(super) batch_due: bool,
    pub(super) disk_full: bool,
    /// The shims whose reports the agent receives.
    pub(super) attached: BTreeSet<RunnerKey>,
    pub(super) last_event_at: BTreeMap<RunnerKey, Ns>,
    pub(super) link: Option<usize>,
    pub(super) search: Option<Search>,
    pub(super) tries: u64,
    pub(super) failures: u32,
    /// The failed attempts since a node of its own incarnation last answered, if only with a refusal.
    pub(super) unanswered: usize,
    /// When a node of the host's own cluster last answered, plus any pause in renewals that the node allowed.
    /// The agent tries a restored cluster only after a long silence (rule P1 in docs/internals/protocol.md).
    pub(super) answered_at: Ns,
    /// The highest connection number that a node has reported as already used.
    pub(super) used: u64,
    tick_at: Ns,
}

impl World {
    /// Starts the agent process, which rebuilds its state from its data directory.
    pub(super) fn start_agent(&mut self, machine: usize) {
        let subject = &self.machines[machine];
        if subject.agent.is_some()
            || subject.retired
            || !subject.powered
            || subject.power.going_down.is_some()
        {
            return;
        }
        let name = subject.name.clone();
        self.note(|| format!("the agent of {name} starts"));
        self.recover_shims(machine);
        let mut inventory = Inventory { seen: self.machines[machine].disk.seen, ..Inventory::default() };
        let keys: Vec<RunnerKey> = self.machines[machine].disk.dirs.keys().cloned().collect();
        let mut attached = BTreeSet::new();
        for key in keys {
            self.adopt(machine, &key, &mut inventory, &mut attached);
        }
        if self.is(Mutant::RestartRenewsLease) {
            attached.iter().for_each(|key| self.refresh_deadline(machine, key));
        }
        let (observed, undetermined) = (attached.clone(), inventory.undetermined.clone());
        let identity = self.identity(machine);
        let subject = &mut self.machines[machine];
        subject.agent_life += 1;
        subject.agent = Some(Agent {
            core: Core::new(identity, inventory),
            deadlines: Deadlines::default(),
            missing_intents: MissingIntents::default(),
            ops: VecDeque::new(),
            batch_due: false,
            disk_full: false,
            attached,
            last_event_at: BTreeMap::new(),
            link: None,
            search: None,
            tries: 0,
            failures: 0,
            unanswered: 0,
            answered_at: self.now,
            used: 0,
            tick_at: Ns::MAX,
        });
        for key in observed {
            self.follow(machine, &key, false);
        }
        for key in undetermined {
            self.at_agent(machine, MS, SimEvent::Readopt(key));
        }
        self.at_agent(machine, DISK_PERIOD, SimEvent::CheckDisk);
        self.dial(machine, None);
    }

    fn identity(&self, machine: usize) -> Identity {
        let subject = &self.machines[machine];
        let fence = if subject.plan.weak { "weak" } else { "pidns" };
        let facts = v1::HostFacts {
            slots: subject.plan.slots,
            fence: fence.into(),
            features: HOST_FEATURES.iter().map(ToString::to_string).collect(),
            ..v1::HostFacts::default()
        };
        let instance = format!("{machine}-{}", subject.agent_life);
        Identity {
            host_id: subject.host.to_string(),
            cluster_id: self.log.mirror.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
            boot_id: subject.boot_id(machine),
            instance: instance.into_bytes().into(),
            facts,
            version: stratavore_proto::release::CURRENT.into(),
        }
    }

    fn adopt(
        &mut self,
        machine: usize,
        key: &RunnerKey,
        inventory: &mut Inventory,
        attached: &mut BTreeSet<RunnerKey>,
    ) {
        let subject = &self.machines[machine];
        let Some(dir) = subject.disk.dirs.get(key) else { return };
        let shim = subject.shims.get(key).filter(|shim| shim.alive);
        if dir.acknowledged {
            inventory.settled.push(key.clone());
        } else if let Some(shim) = shim.filter(|shim| shim.answers()) {
            attached.insert(key.clone());
            inventory.reports.push(shim.report());
        } else if shim.is_some() {
            inventory.undetermined.push(key.clone());
        } else if let Some(record) = &dir.record {
            inventory.reports.push(record.clone());
        } else if dir.identity.is_some() {
            let report = self.without_shim(machine, key);
            inventory.reports.push(report);
        } else {
            inventory.not_started.push(key.clone());
        }
    }

    /// Passes a shim's report to the core, and every later change to it.
    fn follow(&mut self, machine: usize, key: &RunnerKey, reconnected: bool) {
        let Some(shim) = self.machines[machine].shims.get(key) else { return };
        let (report, lease) = (shim.report(), shim.held());
        if let Some(agent) = &mut self.machines[machine].agent {
            agent.attached.insert(key.clone());
        }
        if reconnected {
            self.notify_agent(machine, key, RunnerEvent::Reconnected(report.clone()));
        }
        self.notify_agent(machine, key, RunnerEvent::Observed(report));
        self.notify_agent(machine, key, RunnerEvent::DeadlineReported(Some(lease)));
    }

    /// A shim died without reporting: kills its remaining processes and writes the exit record for it.
    pub(super) fn without_shim(&mut self, machine: usize, key: &RunnerKey) -> v1::Observation {
        let wall = self.wall(self.machines[machine].ahead_ms);
        let (now, subject) = (self.now, &mut self.machines[machine]);
        let now_ns = subject.boottime_ns(now);
        let (boot, weak) = (subject.boot_id(machine), subject.plan.weak);
        let Some(dir) = subject.disk.dirs.get(key) else { return v1::Observation::default() };
        let (shim_boot, started) = dir.identity.clone().unwrap_or_else(|| (boot.clone(), 0));
        let rebooted = shim_boot != boot;
        let mut leftovers = Vec::new();
        if let Some(shim) = subject.shims.get_mut(key).filter(|_| !rebooted) {
            shim.kill_tree();
            if shim.tree_lives() {
                leftovers.push("7 stuck".to_owned());
            }
        }
        let dead_shim = DeadShim {
            rebooted,
            deadline_passed: dir.deadline_ns != 0 && dir.deadline_ns <= now_ns,
            leftovers,
            kill_mechanism: if weak { "weak" } else { "pidns" }.into(),
            started_at_unix_ms: started,
        };
        let ended = i64::try_from(wall).unwrap_or(i64::MAX);
        let report = dead_shim.into_exit_record(key.runner_id(), key.epoch().into(), 0, ended);
        self.record(machine, key, &report);
        report
    }

    pub(super) fn agent_turn(&mut self, machine: usize, sim_event: SimEvent) {
        match sim_event {
            SimEvent::Dialled { node, life, try_number } => self.dialled(machine, node, life, try_number),
            SimEvent::Redial => self.redial(machine),
            SimEvent::TrialTimeout(link) => self.trial_timeout(machine, link),
            SimEvent::Down { link, payload } => self.receive_from_node(machine, link, *payload),
            SimEvent::AgentLinkGone(link) => self.link_gone(machine, link),
            SimEvent::Tick => self.tick(machine),
            SimEvent::Batch => self.batch(machine),
            SimEvent::FromShim(key, event) => {
                self.core(machine, |core, out| on_runner(core, &key, *event, out))
            }
            SimEvent::DeliverDeadline(key) => self.deliver_deadline(machine, &key),
            SimEvent::Stop { key, force, reason } => self.order_stop(machine, &key, force, &reason),
            SimEvent::SetPaused { key, paused } => self.set_paused(machine, &key, paused),
            SimEvent::Readopt(key) => self.readopt(machine, &key),
            SimEvent::Reap(key) => self.reap(machine, &key),
            SimEvent::CheckDisk => self.check_disk(machine),
            SimEvent::Halt => self.halt(machine),
            _ => {}
        }
    }

    /// Gives the core one input and executes the effects that it returns.
    pub(super) fn core(&mut self, machine: usize, input: impl FnOnce(&mut Core, &mut Effects)) {
        let mut out = Effects::new();
        let Some(agent) = &mut self.machines[machine].agent else { return };
        input(&mut agent.core, &mut out);
        for effect in out {
            self.execute(machine, effect);
        }
        self.report(machine);
        self.schedule_tick(machine);
    }

    fn report(&mut self, machine: usize) {
        while let Some(agent) = &mut self.machines[machine].agent {
            let Some(link) = agent.link else { return };
            let Some(observed) = agent.core.take_queued_reports() else { return };
            self.send_to_node(link, agent_message::Message::Observed(observed));
        }
    }

    fn schedule_tick(&mut self, machine: usize) {
        let (now, clock) = (self.now, self.machines[machine].clock);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        let next_ns = agent.core.next_tick_ns();
        if next_ns == u64::MAX {
            return;
        }
        let at = clock.when(next_ns).max(now + 1);
        if at < agent.tick_at {
            agent.tick_at = at;
            self.at_agent(machine, at - now, SimEvent::Tick);
        }
    }

    fn tick(&mut self, machine: usize) {
        let now_ns = self.machines[machine].boottime_ns(self.now);
        if let Some(agent) = &mut self.machines[machine].agent {
            agent.tick_at = Ns::MAX;
        }
        self.core(machine, |core, out| on_tick(core, now_ns, out));
    }

    fn execute(&mut self, machine: usize, mut effect: Effect) {
        if self.is(Mutant::LeaseFromReceipt)
            && let Effect::SetDeadline { deadline, .. } | Effect::Spawn { deadline, .. } = &mut effect
            && let Some(agent) = self.machines[machine].agent.as_ref().filter(|_| deadline.is_finite())
        {
            *deadline = Deadline::at(deadline.ns() + 1000 * agent.core.last_rtt_us());
        }
        match effect {
            Effect::RecordIntents { keys, seen } => self.write(machine, Op::Intend { keys, seen }),
            Effect::EndUnstarted { key, state, reason } => {
                self.write(machine, Op::Conclude { key, state, reason });
            }
            Effect::DiscardIntent { key } => self.write(machine, Op::Discard(key)),
            Effect::Spawn { key, start, deadline } => self.spawn(machine, &key, &start, deadline),
            Effect::SetDeadline { key, deadline, lower } => {
                let Some(agent) = &self.machines[machine].agent else { return };
                let may_thaw = agent.core.may_thaw(&key) || self.is(Mutant::AnyGrantThaws);
                if agent.deadlines.enqueue(&key, QueuedDeadline { deadline, allow_earlier: lower, may_thaw })
                {
                    self.at_agent(machine, MS, SimEvent::DeliverDeadline(key));
                }
            }
            Effect::Stop { key, force, reason } => {
                self.at_agent(machine, MS, SimEvent::Stop { key, force, reason });
            }
            Effect::DismissShim { key } => self.at_agent(machine, 2 * MS, SimEvent::Reap(key)),
            Effect::RereadExit { key } => self.recall(machine, &key),
            Effect::Send(message) => {
                if let Some(link) = self.machines[machine].agent.as_ref().and_then(|agent| agent.link) {
                    self.send_to_node(link, *message);
                }
            }
            Effect::SetPaused { key, paused } => {
                self.at_agent(machine, MS, SimEvent::SetPaused { key, paused })
            }
            Effect::ReportLoad => {}
            Effect::Failover(request) => self.seek_other_node(machine, request.cause),
            Effect::Exit(finish) => self.finished(machine, finish),
        }
    }

    /// Starts a shim. If the directory has had a shim before, adopts that one instead, so that a command is
    /// never executed twice (rule P2).
    fn spawn(&mut self, machine: usize, key: &RunnerKey, start: &v1::RunnerStart, deadline: Deadline) {
        let subject = &self.machines[machine];
        let used = |dir: &Dir| dir.identity.is_some() || dir.record.is_some();
        let taken = subject.shims.get(key).is_some_and(|shim| shim.alive)
            || subject.disk.dirs.get(key).is_none_or(used);
        if taken {
            return self.at_agent(machine, MS, SimEvent::Readopt(key.clone()));
        }
        self.fork_shim(machine, key, start, deadline);
    }

    fn deliver_deadline(&mut self, machine: usize, key: &RunnerKey) {
        let Some(agent) = &self.machines[machine].agent else { return };
        let Some(request) = agent.deadlines.take_next(key) else { return };
        let is_attached = agent.attached.contains(key);
        if let Some(shim) = self.machines[machine].shims.get(key).filter(|shim| shim.alive && is_attached) {
            let answers = shim.answers();
            if answers {
                self.set_lease(machine, key, request.to_wire());
            }
            let subject = &mut self.machines[machine];
            let reported = answers.then(|| subject.shims[key].held());
            if let (Some(lease), Some(dir)) = (reported, subject.disk.dirs.get_mut(key)) {
                dir.deadline_ns = lease.deadline.to_wire();
            }
            self.notify_agent(machine, key, RunnerEvent::DeadlineReported(reported));
            self.schedule_wake(machine, key);
        }
        self.at_agent(machine, MS, SimEvent::DeliverDeadline(key.clone()));
    }

    fn order_stop(&mut self, machine: usize, key: &RunnerKey, force: bool, reason: &str) {
        let Some(agent) = &self.machines[machine].agent else { return };
        let (is_attached, now) = (agent.attached.contains(key), self.now);
        let Some(shim) = self.machines[machine].shims.get_mut(key).filter(|shim| shim.alive) else { return };
        if shim.answers() {
            shim.unresponsive_since = None;
            if is_attached {
                self.stop_shim(machine, key, force, reason);
            }
            return;
        }
        if now - *shim.unresponsive_since.get_or_insert(now) >= UNRESPONSIVE_MAX {
            return self.shim_dies(machine, key, "it takes no order to stop");
        }
        let (key, reason) = (key.clone(), reason.to_owned());
        self.at_agent(machine, SECOND, SimEvent::Stop { key, force, reason });
    }

    fn readopt(&mut self, machine: usize, key: &RunnerKey) {
        let subject = &mut self.machines[machine];
        if let Some(agent) = &mut subject.agent {
            agent.attached.remove(key);
        }
        let retry = |world: &mut Self, after| world.at_agent(machine, after, SimEvent::Readopt(key.clone()));
        if let Some(shim) = subject.shims.get(key).filter(|shim| shim.alive) {
            if shim.answers() {
                return self.follow(machine, key, true);
            }
            return retry(self, READOPT_PAUSE);
        }
        let event = match subject.disk.dirs.get(key) {
            Some(dir) if dir.record.is_some() => dir.record.clone().map(RunnerEvent::Observed),
            Some(dir) if dir.identity.is_some() => {
                Some(RunnerEvent::Observed(self.without_shim(machine, key)))
            }
            _ => Some(RunnerEvent::ShimStartFailed { cause: "the shim left no trace".to_owned() }),
        };
        if let Some(event) = event {
            self.at_agent(machine, MS, SimEvent::FromShim(key.clone(), Box::new(event)));
        }
    }

    fn reap(&mut self, machine: usize, key: &RunnerKey) {
        let subject = &mut self.machines[machine];
        if let Some(agent) = &mut subject.agent {
            agent.attached.remove(key);
        }
        if let Some(shim) = subject.shims.get_mut(key) {
            if shim.alive && !shim.answers() {
                return;
            }
            shim.alive = false;
            if !shim.tree_lives() {
                subject.shims.remove(key);
            }
        }
        self.write(machine, Op::Acknowledge(key.clone()));
    }

    /// Handles a message from the current link.
    pub(super) fn take_message(&mut self, machine: usize, mut message: node_message::Message) {
        let now_ns = self.machines[machine].boottime_ns(self.now);
        if let node_message::Message::Desired(desired) = &mut message {
            self.hide_what_ran(desired);
        }
        self.core(machine, |core, out| on_message(core, message, now_ns, out));
    }

    pub(super) fn take_link(&mut self, machine: usize, mut event: LinkEvent) {
        let now_ns = self.machines[machine].boottime_ns(self.now);
        if let LinkEvent::Up(welcome) = &mut event
            && let Some(desired) = &mut welcome.desired
        {
            self.hide_what_ran(desired);
        }
        self.core(machine, |core, out| on_link(core, event, now_ns, out));
    }

    /// For two mutants: hides from the agent which runners the cluster has already seen running.
    fn hide_what_ran(&self, desired: &mut v1::Desired) {
        if self.is(Mutant::StartsWhatRan) {
            desired.runners.iter_mut().for_each(|order| order.ran = false);
        }
        if self.is(Mutant::OrdersOnlyTheNew) {
            desired.runners.retain(|order| !order.ran || order.want() != v1::Want::Run);
        }
    }

    fn receive_from_node(&mut self, machine: usize, link: usize, payload: LinkMessage) {
        let Some(payload) = self.arrives(link, payload, false) else { return };
        self.on_link_message(machine, link, payload);
    }
}
