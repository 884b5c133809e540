//! Test harness for leases: a leader, a host with its own clock, the host's shims, and the messages in flight between leader and host.
//!
//! The agent renews the host's lease periodically, and the leader answers each renewal with a *grant*. From each grant the supervisor
//! ([`Core`]) derives a deadline for every runner, at which the runner's *shim* (the process that owns its terminal) kills it. A runner's
//! *terms* say what happens without contact with the leader: a `keep` runner keeps running, and any other is stopped after a time called
//! its *hold*. After the hold the leader may *fence* the runner: declare it dead and start it elsewhere.
//!
//! Grants are *unbounded* (they set no deadlines) for a cluster's only host, and *widened* (they extend every hold) during maintenance.
//! Either is followed by a numbered *bounding phase*, which lasts until the host confirms normal deadlines.

use std::collections::BTreeMap;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::deadline::{Deadline, DisconnectPolicy, ShimLease};
use super::world::{identity, key};
use super::{
    Core, Effect, Effects, Inventory, LinkEvent, RunnerEvent, blank_report, on_link, on_message, on_runner,
};
use crate::epoch::{Epoch, RunnerKey};

/// One millisecond, in nanoseconds.
pub(super) const MS: u64 = 1_000_000;
pub(super) const LEASE_MS: u64 = 15_000;
/// How much a widened grant adds to every hold.
pub(super) const WIDEN_MS: u64 = 60_000;

/// The leader's side, on its own clock in ms.
#[derive(Debug, Default)]
pub(super) struct Leader {
    pub(super) now_ms: u64,
    /// When the last renewal was received.
    pub(super) received_ms: Option<u64>,
    pub(super) unbounded: bool,
    pub(super) widened: bool,
    /// The number of the bounding phase, while the host may still have extended deadlines.
    pub(super) bounding: Option<u64>,
    /// Runners whose `running` report is committed, each with the revision number of that report.
    pub(super) running: BTreeMap<RunnerKey, u64>,
}

impl Leader {
    pub(super) fn on_renewal(&mut self, renewal: &v1::Renewal) -> v1::Grant {
        self.received_ms = Some(self.now_ms);
        let is_normal = !self.unbounded && !self.widened;
        if is_normal && self.bounding == Some(renewal.bounded_phase) {
            self.bounding = None;
        }
        let phase = self.bounding.filter(|_| is_normal);
        v1::Grant {
            renewal: Some(renewal.clone()),
            unbounded: self.unbounded,
            bounding: phase.is_some(),
            widen_ms: if self.widened { WIDEN_MS } else { 0 },
            phase: phase.unwrap_or(0),
            idle_renew_ms: 10_000,
        }
    }

    /// Whether the leader may fence this runner now (rules P7, P9, P13 in docs/protocol.md).
    pub(super) fn may_fence(&self, key: &RunnerKey, terms: DisconnectPolicy) -> bool {
        let acknowledged = self.running.contains_key(key);
        let Some(received_ms) = self.received_ms.filter(|_| !self.unbounded && self.bounding.is_none())
        else {
            return false;
        };
        if terms.keep && acknowledged {
            return false;
        }
        let hold_ms = if acknowledged { terms.hold_ms } else { LEASE_MS };
        let widen_ms = if self.widened { WIDEN_MS } else { 0 };
        // The leader waits 1 % longer, because the host's clock may be slower.
        self.now_ms > received_ms + (hold_ms + widen_ms) * 101 / 100
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Shim {
    pub(super) deadline: Deadline,
    pub(super) terms: DisconnectPolicy,
}

#[derive(Debug)]
pub(super) struct Harness {
    pub(super) core: Core,
    pub(super) leader: Leader,
    pub(super) host_now_ns: u64,
    /// The speed of the host's clock, in thousandths of the leader's.
    pub(super) rate: u64,
    pub(super) to_leader: Vec<ToNode>,
    pub(super) to_host: Vec<FromNode>,
    /// Shims that the supervisor has asked for and that have not started yet.
    pub(super) starts: Vec<(RunnerKey, v1::RunnerStart, Deadline)>,
    /// Deadlines on their way to the shims, each with whether it may lower the shim's current one.
    pub(super) pending_deadlines: BTreeMap<RunnerKey, (Deadline, bool)>,
    pub(super) shims: BTreeMap<RunnerKey, Shim>,
    /// Every runner that was launched, with its terms.
    pub(super) placed: BTreeMap<RunnerKey, DisconnectPolicy>,
    /// The index of the newest entry in the Raft log. Each launch adds one.
    pub(super) index: u64,
    /// How many shims have reached their deadline and were killed.
    pub(super) died: usize,
    /// The number of bounding phases so far. Phase 1 is the one that follows unbounded grants.
    pub(super) phases: u64,
}

impl Harness {
    pub(super) fn new(rate: u64, unbounded: bool) -> Self {
        let leader = Leader { unbounded, bounding: unbounded.then_some(1), ..Leader::default() };
        let mut harness = Self {
            core: Core::new(identity(), Inventory::default()),
            leader,
            host_now_ns: 1_000_000 * MS,
            rate,
            to_leader: vec![],
            to_host: vec![],
            starts: vec![],
            pending_deadlines: BTreeMap::new(),
            shims: BTreeMap::new(),
            placed: BTreeMap::new(),
            index: 10,
            died: 0,
            phases: 1,
        };
        harness.connect();
        harness
    }

    /// Tells the supervisor that its connection to the cluster is up.
    pub(super) fn connect(&mut self) {
        let welcome = v1::Welcome {
            protocol: 1,
            incarnation: 1,
            host_epoch: Some(v1::Epoch { incarnation: 1, index: 1 }),
            lease_ms: LEASE_MS,
            ..Default::default()
        };
        let now_ns = self.host_now_ns;
        self.input(|core, out| on_link(core, LinkEvent::Up(Box::new(welcome)), now_ns, out));
    }

    /// Lets `feed` pass an event to the supervisor, and executes the resulting effects.
    pub(super) fn input(&mut self, feed: impl FnOnce(&mut Core, &mut Effects)) {
        let mut out = Effects::new();
        feed(&mut self.core, &mut out);
        self.execute(out);
    }

    pub(super) fn execute(&mut self, effects: Effects) {
        for effect in effects {
            match effect {
                Effect::Send(message) => self.to_leader.push(*message),
                Effect::Spawn { key, start, deadline } => self.starts.push((key, *start, deadline)),
                Effect::SetDeadline { key, deadline, lower } => {
                    let lower = lower || self.pending_deadlines.get(&key).is_some_and(|queued| queued.1);
                    self.pending_deadlines.insert(key, (deadline, lower));
                }
                // The real agent writes its intent to start a runner to disk first. Here that succeeds at once.
                Effect::RecordIntents { keys, .. } => {
                    for key in keys {
                        let mut out = Effects::new();
                        on_runner(&mut self.core, &key, RunnerEvent::IntentRecorded, &mut out);
                        self.execute(out);
                    }
                }
                _ => {}
            }
        }
    }

    /// Places a new runner on the host, and delivers the start request.
    pub(super) fn launch(&mut self, keep: bool, hold_ms: u64) {
        self.index += 1;
        let key = key(self.index, Epoch::new(1, self.index));
        self.placed.insert(key.clone(), DisconnectPolicy { keep, hold_ms });
        let host_epoch = Some(v1::Epoch { incarnation: 1, index: 1 });
        let order = v1::DesiredRunner {
            runner: key.runner().into(),
            epoch: Some(key.epoch().into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart { keep, hold_ms, host_epoch, ..Default::default() }),
            ..Default::default()
        };
        let index = Some(v1::Epoch { incarnation: 1, index: self.index });
        let desired = v1::Desired { index, full: false, runners: vec![order], more: false };
        self.deliver(FromNode::Desired(desired));
    }

    /// Delivers a message from the leader to the supervisor.
    pub(super) fn deliver(&mut self, message: FromNode) {
        let now_ns = self.host_now_ns;
        self.input(|core, out| on_message(core, message, now_ns, out));
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.leader.now_ms += ms;
        self.host_now_ns += ms * MS / 1000 * self.rate;
        // Each shim has a kernel timer that kills it at its deadline.
        let (now_ns, before) = (self.host_now_ns, self.shims.len());
        self.shims.retain(|_, shim| shim.deadline.ns() > now_ns);
        self.died += before - self.shims.len();
    }

    /// Starts the `n`th requested shim (modulo their number), unless its deadline has passed.
    pub(super) fn start(&mut self, n: usize) {
        if self.starts.is_empty() {
            return;
        }
        let (key, start, deadline) = self.starts.remove(n % self.starts.len());
        if deadline.ns() <= self.host_now_ns {
            return;
        }
        let terms = DisconnectPolicy::of_start(&start);
        self.shims.insert(key.clone(), Shim { deadline, terms });
        self.report_shim(&key);
    }

    /// Delivers the shim's state and deadline to the supervisor, as after connecting to the shim or sending it a deadline.
    pub(super) fn report_shim(&mut self, key: &RunnerKey) {
        let Some(shim) = self.shims.get(key).copied() else { return };
        let report = v1::Observation { rev: 2, pid: 7, ..blank_report(key, v1::RunnerState::Running) };
        let lease = ShimLease { deadline: shim.deadline, terms: shim.terms };
        self.input(|core, out| on_runner(core, key, RunnerEvent::Observed(report), out));
        self.input(|core, out| on_runner(core, key, RunnerEvent::LeaseReported(Some(lease)), out));
    }

    /// Delivers the `n`th pending deadline (modulo their number) to its shim.
    pub(super) fn deliver_deadline(&mut self, n: usize) {
        let keys: Vec<RunnerKey> = self.pending_deadlines.keys().cloned().collect();
        let Some(key) = (!keys.is_empty()).then(|| keys[n % keys.len()].clone()) else { return };
        let Some((deadline, lower)) = self.pending_deadlines.remove(&key) else { return };
        if let Some(shim) = self.shims.get_mut(&key) {
            shim.deadline = if lower { deadline } else { shim.deadline.max(deadline) };
        }
        self.report_shim(&key);
    }

    /// Queues the supervisor's unsent reports about its runners for the leader.
    pub(super) fn report(&mut self) {
        while let Some(observed) = self.core.take_observed() {
            self.to_leader.push(ToNode::Observed(observed));
        }
    }

    pub(super) fn deliver_to_leader(&mut self, message: &ToNode) {
        match message {
            ToNode::Renewal(renewal) => {
                let grant = self.leader.on_renewal(renewal);
                self.to_host.push(FromNode::Grant(grant));
            }
            ToNode::Observed(observed) => {
                let mut runners = vec![];
                for report in
                    observed.runners.iter().filter(|report| report.state() == v1::RunnerState::Running)
                {
                    let key = RunnerKey::from_wire(&report.runner, report.epoch.as_ref()).unwrap();
                    let Epoch { incarnation, index } = key.epoch();
                    runners.push(v1::ObservedKey {
                        runner: key.runner().into(),
                        epoch: Some(v1::Epoch { incarnation, index }),
                        rev: report.rev,
                    });
                    self.leader.running.insert(key, report.rev);
                }
                self.to_host.push(FromNode::ObservedAck(v1::ObservedAck { runners }));
            }
            _ => {}
        }
    }

    /// Simulates a crash and restart of the agent. The shims survive it.
    pub(super) fn crash(&mut self) {
        self.pending_deadlines.clear();
        self.starts.clear();
        let observed = self
            .shims
            .keys()
            .map(|key| v1::Observation { rev: 2, pid: 7, ..blank_report(key, v1::RunnerState::Running) })
            .collect();
        let seen = Epoch::new(1, self.index);
        self.core = Core::new(identity(), Inventory { seen, observed, ..Inventory::default() });
        // Messages on the old process's links are dropped; those in flight to the leader arrive.
        self.to_host.clear();
        for key in self.shims.keys().cloned().collect::<Vec<_>>() {
            self.report_shim(&key);
        }
        self.connect();
    }

    /// Asserts that every runner that the leader may fence is dead (rule I1).
    pub(super) fn check(&self) {
        for (key, shim) in &self.shims {
            let terms = self.placed[key];
            assert!(
                !self.leader.may_fence(key, terms),
                "{key} lives till {} at {}: {:?}",
                shim.deadline,
                Deadline::at(self.host_now_ns),
                self.leader
            );
        }
    }
}
