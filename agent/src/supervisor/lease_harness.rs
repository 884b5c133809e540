//! Test harness for leases. It simulates the Raft leader, a host with its own clock, and the messages in flight between them.
//!
//! The host agent renews the host's lease periodically, and the leader answers each renewal with a *grant*. From each grant the
//! host agent's *supervisor* ([`Core`], the code under test) derives a deadline for every runner. A shim kills its runner at that
//! deadline.
//!
//! A runner's [`DisconnectPolicy`] says what happens without contact with the leader: a `keep` runner keeps running, and any
//! other runner is stopped after its hold. After the hold the leader is allowed to fence the runner.
//!
//! There are two special kinds of grant. The only host of a cluster gets *unbounded* grants, which set no deadlines. During
//! maintenance, hosts get *extended* grants, which extend every hold. When grants return to normal, a shim might still lack a
//! deadline, or still have an extended one. The leader then announces a numbered *bounding phase*, which lasts until the host
//! confirms that every shim has a deadline of the normal length.
//!
//! The cluster's incarnation is always 1 here. A `RunnerKey` is a runner's id and the `Epoch` at which the runner was placed on
//! the host.

use std::collections::BTreeMap;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToLeader;
use stratavore_proto::v1::node_message::Message as ToHost;

use super::deadline::{Deadline, DeadlineAndPolicy, DisconnectPolicy};
use super::world::{identity, runner_key};
use super::{
    Core, Effect, Effects, Inventory, LinkEvent, RunnerEvent, blank_report, on_link, on_message, on_runner,
};
use crate::epoch::{Epoch, RunnerKey};

pub(super) const NS_PER_MS: u64 = 1_000_000;
pub(super) const LEASE_MS: u64 = 15_000;
/// How much an extended grant adds to every hold.
pub(super) const EXTENSION_MS: u64 = 60_000;

/// The leader's side, on its own clock in ms.
#[derive(Debug, Default)]
pub(super) struct Leader {
    pub(super) now_ms: u64,
    /// When the last renewal was received.
    pub(super) received_ms: Option<u64>,
    pub(super) unbounded: bool,
    pub(super) is_extended: bool,
    /// The number of the bounding phase that the host has yet to confirm. Until the host confirms, its shims might have extended
    /// deadlines or none. The leader picks the number in advance, while grants are still unbounded or extended. It sends the number
    /// to the host only in normal grants.
    pub(super) bounding_phase: Option<u64>,
    /// The runners that the host has reported as running, each with that report's sequence number (`rev`).
    pub(super) running: BTreeMap<RunnerKey, u64>,
}

impl Leader {
    pub(super) fn on_renewal(&mut self, renewal: &v1::Renewal) -> v1::Grant {
        self.received_ms = Some(self.now_ms);
        let is_normal = !self.unbounded && !self.is_extended;
        // The host confirms a bounding phase by sending its number in `bounded_phase`.
        if is_normal && self.bounding_phase == Some(renewal.bounded_phase) {
            self.bounding_phase = None;
        }
        let phase = self.bounding_phase.filter(|_| is_normal);
        v1::Grant {
            renewal: Some(renewal.clone()),
            unbounded: self.unbounded,
            bounding: phase.is_some(),
            widen_ms: if self.is_extended { EXTENSION_MS } else { 0 },
            phase: phase.unwrap_or(0),
            // How long a host without runners may wait before its next renewal.
            idle_renew_ms: 10_000,
        }
    }

    /// Whether the leader is allowed to fence this runner now (rules P7, P9, P13 in docs/internals/protocol.md).
    pub(super) fn may_fence(&self, key: &RunnerKey, policy: DisconnectPolicy) -> bool {
        let is_known_running = self.running.contains_key(key);
        let Some(received_ms) = self.received_ms.filter(|_| !self.unbounded && self.bounding_phase.is_none())
        else {
            return false;
        };
        if policy.keep && is_known_running {
            return false;
        }
        // A runner's own policy applies only once the leader knows that the runner is running. Until then, its hold is the length
        // of one lease.
        let hold_ms = if is_known_running { policy.hold_ms } else { LEASE_MS };
        let widen_ms = if self.is_extended { EXTENSION_MS } else { 0 };
        // The leader waits 1 % longer, because the host's clock might be slower.
        self.now_ms > received_ms + (hold_ms + widen_ms) * 101 / 100
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Shim {
    pub(super) deadline: Deadline,
    pub(super) policy: DisconnectPolicy,
}

#[derive(Debug)]
pub(super) struct Harness {
    pub(super) core: Core,
    pub(super) leader: Leader,
    pub(super) host_now_ns: u64,
    /// The speed of the host's clock, in thousandths of the speed of the leader's clock.
    pub(super) clock_rate: u64,
    pub(super) to_leader: Vec<ToLeader>,
    pub(super) to_host: Vec<ToHost>,
    /// Shims that the supervisor has asked for and that have not started yet.
    pub(super) pending_starts: Vec<(RunnerKey, v1::RunnerStart, Deadline)>,
    /// Deadlines on their way to the shims. The flag says whether the deadline is allowed to be earlier than the shim's current
    /// deadline.
    pub(super) pending_deadlines: BTreeMap<RunnerKey, (Deadline, bool)>,
    pub(super) shims: BTreeMap<RunnerKey, Shim>,
    /// Every runner that was launched, with its disconnect policy.
    pub(super) placed: BTreeMap<RunnerKey, DisconnectPolicy>,
    /// The index of the newest entry in the Raft log. Each launch adds one.
    pub(super) last_log_index: u64,
    /// How many shims have reached their deadline and were killed.
    pub(super) expired_shims: usize,
    /// The highest number given to a bounding phase so far. It starts at 1 in every test, because 1 is reserved for the phase
    /// that follows unbounded grants.
    pub(super) bounding_phase_count: u64,
}

impl Harness {
    pub(super) fn new(clock_rate: u64, unbounded: bool) -> Self {
        let leader = Leader { unbounded, bounding_phase: unbounded.then_some(1), ..Leader::default() };
        let mut harness = Self {
            core: Core::new(identity(), Inventory::default()),
            leader,
            host_now_ns: 1_000_000 * NS_PER_MS,
            clock_rate,
            to_leader: vec![],
            to_host: vec![],
            pending_starts: vec![],
            pending_deadlines: BTreeMap::new(),
            shims: BTreeMap::new(),
            placed: BTreeMap::new(),
            last_log_index: 10,
            expired_shims: 0,
            bounding_phase_count: 1,
        };
        harness.connect();
        harness
    }

    /// Tells the supervisor that its connection to the cluster is up.
    pub(super) fn connect(&mut self) {
        let welcome = v1::Welcome {
            protocol: 1,
            incarnation: 1,
            // The log position at which the cluster admitted this host.
            host_epoch: Some(v1::Epoch { incarnation: 1, index: 1 }),
            lease_ms: LEASE_MS,
            ..Default::default()
        };
        let now_ns = self.host_now_ns;
        self.drive_supervisor(|core, out| on_link(core, LinkEvent::Up(Box::new(welcome)), now_ns, out));
    }

    /// Calls `feed`, which passes an event to the supervisor, and then executes the resulting effects.
    pub(super) fn drive_supervisor(&mut self, feed: impl FnOnce(&mut Core, &mut Effects)) {
        let mut out = Effects::new();
        feed(&mut self.core, &mut out);
        self.execute(out);
    }

    pub(super) fn execute(&mut self, effects: Effects) {
        for effect in effects {
            match effect {
                Effect::Send(message) => self.to_leader.push(*message),
                Effect::Spawn { key, start, deadline } => self.pending_starts.push((key, *start, deadline)),
                Effect::SetDeadline { key, deadline, lower: may_shorten } => {
                    let may_shorten =
                        may_shorten || self.pending_deadlines.get(&key).is_some_and(|queued| queued.1);
                    self.pending_deadlines.insert(key, (deadline, may_shorten));
                }
                // The real host agent writes its intent to start a runner to disk first. Here that succeeds at once.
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
        self.last_log_index += 1;
        let key = runner_key(self.last_log_index, Epoch::new(1, self.last_log_index));
        self.placed.insert(key.clone(), DisconnectPolicy { keep, hold_ms });
        let host_epoch = Some(v1::Epoch { incarnation: 1, index: 1 });
        let desired_runner = v1::DesiredRunner {
            runner: key.runner_id().into(),
            epoch: Some(key.epoch().into()),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart { keep, hold_ms, host_epoch, ..Default::default() }),
            ..Default::default()
        };
        let index = Some(v1::Epoch { incarnation: 1, index: self.last_log_index });
        // `Desired` lists the runners that the host should run. With `full: false`, it lists only changes.
        let desired = v1::Desired { index, full: false, runners: vec![desired_runner], more: false };
        self.deliver(ToHost::Desired(desired));
    }

    /// Delivers a message from the leader to the supervisor.
    pub(super) fn deliver(&mut self, message: ToHost) {
        let now_ns = self.host_now_ns;
        self.drive_supervisor(|core, out| on_message(core, message, now_ns, out));
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.leader.now_ms += ms;
        self.host_now_ns += ms * NS_PER_MS / 1000 * self.clock_rate;
        // Each shim has a kernel timer that kills the shim and its runner at the deadline.
        let (now_ns, before) = (self.host_now_ns, self.shims.len());
        self.shims.retain(|_, shim| shim.deadline.ns() > now_ns);
        self.expired_shims += before - self.shims.len();
    }

    /// Starts the shim at position `n` of the pending starts, unless its deadline has passed. `n` wraps around.
    pub(super) fn start_shim(&mut self, n: usize) {
        if self.pending_starts.is_empty() {
            return;
        }
        let (key, start, deadline) = self.pending_starts.remove(n % self.pending_starts.len());
        if deadline.ns() <= self.host_now_ns {
            return;
        }
        let policy = DisconnectPolicy::from_start_request(&start);
        self.shims.insert(key.clone(), Shim { deadline, policy });
        self.report_shim(&key);
    }

    /// Reports the shim's state and deadline to the supervisor. On a real host this happens after the host agent has connected to
    /// the shim or sent it a deadline.
    pub(super) fn report_shim(&mut self, key: &RunnerKey) {
        let Some(shim) = self.shims.get(key).copied() else { return };
        let report = v1::Observation { rev: 2, pid: 7, ..blank_report(key, v1::RunnerState::Running) };
        let lease = DeadlineAndPolicy { deadline: shim.deadline, policy: shim.policy };
        self.drive_supervisor(|core, out| on_runner(core, key, RunnerEvent::Observed(report), out));
        self.drive_supervisor(|core, out| {
            on_runner(core, key, RunnerEvent::DeadlineReported(Some(lease)), out)
        });
    }

    /// Delivers the pending deadline at position `n` to its shim. `n` wraps around.
    pub(super) fn deliver_deadline(&mut self, n: usize) {
        let keys: Vec<RunnerKey> = self.pending_deadlines.keys().cloned().collect();
        let Some(key) = (!keys.is_empty()).then(|| keys[n % keys.len()].clone()) else { return };
        let Some((deadline, may_shorten)) = self.pending_deadlines.remove(&key) else { return };
        if let Some(shim) = self.shims.get_mut(&key) {
            shim.deadline = if may_shorten { deadline } else { shim.deadline.max(deadline) };
        }
        self.report_shim(&key);
    }

    /// Moves the supervisor's unsent reports about its runners into `to_leader`.
    pub(super) fn queue_reports(&mut self) {
        while let Some(observed) = self.core.take_queued_reports() {
            self.to_leader.push(ToLeader::Observed(observed));
        }
    }

    pub(super) fn deliver_to_leader(&mut self, message: &ToLeader) {
        match message {
            ToLeader::Renewal(renewal) => {
                let grant = self.leader.on_renewal(renewal);
                self.to_host.push(ToHost::Grant(grant));
            }
            ToLeader::Observed(observed) => {
                let mut runners = vec![];
                for report in
                    observed.runners.iter().filter(|report| report.state() == v1::RunnerState::Running)
                {
                    let key = RunnerKey::from_wire(&report.runner, report.epoch.as_ref()).unwrap();
                    let Epoch { incarnation, index } = key.epoch();
                    runners.push(v1::ObservedKey {
                        runner: key.runner_id().into(),
                        epoch: Some(v1::Epoch { incarnation, index }),
                        rev: report.rev,
                    });
                    self.leader.running.insert(key, report.rev);
                }
                self.to_host.push(ToHost::ObservedAck(v1::ObservedAck { runners }));
            }
            _ => {}
        }
    }

    /// Simulates a crash and restart of the host agent. The shims survive it.
    pub(super) fn crash(&mut self) {
        self.pending_deadlines.clear();
        self.pending_starts.clear();
        let observed = self
            .shims
            .keys()
            .map(|key| v1::Observation { rev: 2, pid: 7, ..blank_report(key, v1::RunnerState::Running) })
            .collect();
        // The `Inventory` is what a new host agent finds on disk. `seen` is the newest log position that the old agent saw.
        let seen = Epoch::new(1, self.last_log_index);
        self.core = Core::new(identity(), Inventory { seen, reports: observed, ..Inventory::default() });
        // Messages on their way to the crashed process are lost. Messages on their way to the leader still arrive.
        self.to_host.clear();
        for key in self.shims.keys().cloned().collect::<Vec<_>>() {
            self.report_shim(&key);
        }
        self.connect();
    }

    /// Asserts that every runner that the leader is allowed to fence is dead (rule I1).
    pub(super) fn assert_fenceable_runners_are_dead(&self) {
        for (key, shim) in &self.shims {
            let policy = self.placed[key];
            assert!(
                !self.leader.may_fence(key, policy),
                "the leader could fence {key}, which is alive: its deadline is {}, the host's time is {}, the leader is {:?}",
                shim.deadline,
                Deadline::at(self.host_now_ns),
                self.leader
            );
        }
    }
}
