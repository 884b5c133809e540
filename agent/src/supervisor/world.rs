//! An in-memory host and cluster for the tests of the supervisor ([`Core`]). The supervisor is the part of the host agent that
//! decides which runners to start and stop. This file simulates the runners' directories, a node of the cluster, crashes of the
//! host agent and power cuts.
//!
//! A *Raft position* is a pair: the cluster's incarnation and an index in the Raft log. An epoch is identified by the Raft
//! position at which the runner was placed on the host.
//!
//! An *intent* is an epoch's empty directory, which the agent creates before it starts the runner. A *report*
//! (`v1::Observation`) gives an epoch's state; a report with a higher `rev` is newer.
//!
//! A *desired set* is a node's list of the runners that should run or stop on this host; each item is an *order*. The host's
//! *seen index* is the highest Raft position among the desired sets that it has applied.
//!
//! The agent opens each connection with a *hello* message, and the node accepts the connection with a *welcome*. The agent then
//! sends periodic *renewals* to keep its lease. Each is answered with a *grant*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::entry::is_end_report;
use super::{
    Core, Effect, Effects, HaltCause, Identity, Inventory, LinkEvent, RunnerEvent, blank_report,
    on_disk_status, on_halt, on_link, on_message, on_runner, on_tick,
};
use crate::epoch::{Epoch, RunnerKey, StatePosition};

/// The contents of a runner's directory.
#[derive(Debug, Clone)]
pub(super) enum Dir {
    /// An intent: nothing has been started yet.
    Empty,
    Live(v1::Observation),
    /// `acknowledged` says that the cluster has confirmed the report of the runner's end.
    Ended {
        report: v1::Observation,
        acknowledged: bool,
    },
}

/// What the cluster knows of one epoch.
#[derive(Debug, Clone)]
pub(super) struct Placement {
    /// Whether the epoch should run, stop, or be gone (stopped and then forgotten by the host).
    pub(super) want: v1::Want,
    /// Whether a stop skips the grace period.
    pub(super) force: bool,
    /// The first report of the epoch's end.
    pub(super) ended: Option<v1::Observation>,
    /// True if the host has lost the epoch. The cluster concludes this when the epoch is missing from the list in the host's
    /// hello, although the seen index shows that the host has received the epoch's order (rule P14 in docs/internals/protocol.md).
    pub(super) absent: bool,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) core: Core,
    /// What the supervisor has asked for and [`Self::step`] has not yet carried out.
    pub(super) effects: VecDeque<Effect>,
    pub(super) dirs: BTreeMap<RunnerKey, Dir>,
    /// The seen index that was last synced to disk.
    pub(super) durable_seen: StatePosition,
    /// The epochs whose intent could not be recorded: either the directory could not be created, or the seen index on disk could
    /// not be raised to the epoch.
    failed_intents: BTreeSet<RunnerKey>,
    pub(super) disk_full: bool,
    /// While this is set, starts fail with this text as their cause.
    pub(super) start_failure: Option<String>,
    /// How often the command of each epoch was executed.
    pub(super) execution_counts: BTreeMap<RunnerKey, u32>,
    /// The epochs that the cluster has placed on this host.
    pub(super) placements: BTreeMap<RunnerKey, Placement>,
    /// The cluster's newest Raft index.
    pub(super) index: u64,
    /// A number that rises whenever the cluster is restored from a backup.
    pub(super) incarnation: u64,
    /// Whether the agent is connected to the node.
    pub(super) is_connected: bool,
    /// The number of the newest connection.
    pub(super) connection_number: u64,
    /// Why the agent has exited, if it has.
    pub(super) exit_cause: Option<HaltCause>,
    pub(super) now_ns: u64,
    /// An older desired set that a lagging node might still send.
    pub(super) saved_set: Option<v1::Desired>,
    pub(super) power_was_cut: bool,
}

pub(super) fn runner_key(runner_number: u64, epoch: Epoch) -> RunnerKey {
    RunnerKey::new(&format!("{runner_number:010}"), epoch).unwrap()
}

pub(super) fn identity() -> Identity {
    Identity {
        host_id: "h".into(),
        cluster_id: "c".into(),
        boot_id: "boot".into(),
        instance: bytes::Bytes::from_static(b"i"),
        facts: v1::HostFacts::default(),
        version: "test".into(),
    }
}

impl World {
    pub(super) fn new() -> Self {
        Self {
            core: Core::new(identity(), Inventory::default()),
            effects: VecDeque::new(),
            dirs: BTreeMap::new(),
            durable_seen: StatePosition::default(),
            failed_intents: BTreeSet::new(),
            disk_full: false,
            start_failure: None,
            execution_counts: BTreeMap::new(),
            placements: BTreeMap::new(),
            index: 0,
            incarnation: 1,
            is_connected: false,
            connection_number: 0,
            exit_cause: None,
            now_ns: 1,
            saved_set: None,
            power_was_cut: false,
        }
    }

    /// Gives the supervisor one input, queues the resulting effects, and checks the supervisor's invariants.
    fn feed_supervisor(&mut self, handle: impl FnOnce(&mut Core, &mut Effects)) {
        let mut out = Effects::new();
        handle(&mut self.core, &mut out);
        self.effects.extend(out);
        self.core.assert_invariants();
    }

    // Actions of users and of the cluster.

    pub(super) fn launch(&mut self) -> RunnerKey {
        self.index += 1;
        let key = runner_key(self.index, Epoch::new(self.incarnation, self.index));
        let placed = Placement { want: v1::Want::Run, force: false, ended: None, absent: false };
        self.placements.insert(key.clone(), placed);
        key
    }

    /// Changes what the cluster wants of an epoch. The value only moves forward, from run to stop to gone.
    pub(super) fn set_want(&mut self, key: &RunnerKey, want: v1::Want, force: bool) {
        self.index += 1;
        if let Some(placed) = self.placements.get_mut(key).filter(|placed| placed.ended.is_none()) {
            placed.want = v1::Want::try_from((want as i32).max(placed.want as i32)).unwrap();
            placed.force |= force;
        }
    }

    /// The desired set with every epoch that has not ended. `full` only sets the flag that marks the set as complete, as opposed
    /// to a list of changes.
    pub(super) fn desired_set(&self, full: bool) -> v1::Desired {
        let unended = self.placements.iter().filter(|(_, placed)| placed.ended.is_none());
        let runners = unended.map(|(key, placed)| build_order(key, placed)).collect();
        v1::Desired { index: Some(self.position().into()), full, runners, more: false }
    }

    /// The cluster's current Raft position.
    pub(super) fn position(&self) -> StatePosition {
        Epoch::new(self.incarnation, self.index)
    }

    /// Connects: the agent sends its hello, and the node answers with a welcome that holds the full desired set.
    pub(super) fn connect(&mut self) {
        self.connection_number += 1;
        let hello = self.core.hello(self.connection_number);
        self.mark_absent(&hello);
        self.record_ends(&hello.runners);
        let welcome = v1::Welcome {
            protocol: 1,
            incarnation: self.incarnation,
            // The Raft position at which the cluster admitted this host.
            host_epoch: Some(v1::Epoch { incarnation: self.incarnation, index: 1 }),
            desired: Some(self.desired_set(true)),
            ..Default::default()
        };
        self.is_connected = true;
        let now_ns = self.now_ns;
        self.feed_supervisor(|core, out| on_link(core, LinkEvent::Up(Box::new(welcome)), now_ns, out));
        self.acknowledge_ends();
        self.renew_lease();
    }

    pub(super) fn disconnect(&mut self) {
        self.is_connected = false;
        self.feed_supervisor(|core, out| on_link(core, LinkEvent::Down, 0, out));
    }

    /// Marks an epoch as absent if it is at or below the host's seen index and the hello does not list it. The real leader does
    /// the same (rule P14).
    fn mark_absent(&mut self, hello: &v1::Hello) {
        let seen = Epoch::from(hello.seen.as_ref().unwrap());
        let listed: BTreeSet<RunnerKey> = hello
            .runners
            .iter()
            .map(|report| RunnerKey::from_wire(&report.runner, report.epoch.as_ref()).unwrap())
            .collect();
        for (key, placed) in &mut self.placements {
            if placed.ended.is_none() && key.epoch() <= seen && !listed.contains(key) {
                placed.absent = true;
            }
        }
    }

    fn record_ends(&mut self, reports: &[v1::Observation]) {
        for report in reports.iter().filter(|report| is_end_report(report)) {
            let key = RunnerKey::from_wire(&report.runner, report.epoch.as_ref()).unwrap();
            if let Some(placed) = self.placements.get_mut(&key) {
                let first_end = placed.ended.get_or_insert_with(|| report.clone());
                assert_eq!(
                    (first_end.state, &first_end.reason),
                    (report.state, &report.reason),
                    "{key} reported two different ends"
                );
            }
        }
    }

    /// Acknowledges every end that the cluster has recorded, as a real node does once the report is committed.
    fn acknowledge_ends(&mut self) {
        let ended =
            self.placements.iter().filter_map(|(key, placed)| placed.ended.as_ref().map(|end| (key, end)));
        let runners = ended
            .map(|(key, end)| v1::ObservedKey {
                runner: key.runner_id().into(),
                epoch: Some(key.epoch().into()),
                rev: end.rev,
            })
            .collect();
        self.deliver(FromNode::ObservedAck(v1::ObservedAck { runners }));
    }

    /// Makes the agent send a renewal, and grants it.
    pub(super) fn renew_lease(&mut self) {
        let now_ns = self.now_ns;
        let renewal = self.core.begin_renewal(now_ns).filter(|_| self.is_connected);
        if let Some(renewal) = renewal {
            self.deliver(FromNode::Grant(v1::Grant { renewal: Some(renewal), ..Default::default() }));
        }
    }

    pub(super) fn deliver(&mut self, message: FromNode) {
        if self.is_connected {
            let now_ns = self.now_ns;
            self.feed_supervisor(|core, out| on_message(core, message, now_ns, out));
        }
    }

    /// Takes everything the agent has to report, and acknowledges it.
    pub(super) fn exchange_reports(&mut self) {
        if !self.is_connected {
            return;
        }
        while let Some(observed) = self.core.take_queued_reports() {
            self.record_ends(&observed.runners);
        }
        self.acknowledge_ends();
    }

    // Events on the host.

    pub(super) fn tick(&mut self, ns: u64) {
        self.now_ns += ns;
        let now_ns = self.now_ns;
        self.feed_supervisor(|core, out| on_tick(core, now_ns, out));
    }

    pub(super) fn set_disk_full(&mut self, full: bool) {
        self.disk_full = full;
        self.feed_supervisor(|core, out| on_disk_status(core, full, out));
    }

    /// Tells the supervisor to stop all runners and then make the agent exit.
    pub(super) fn halt(&mut self, cause: HaltCause) {
        self.feed_supervisor(|core, out| on_halt(core, cause, "host_stopped", out));
    }

    /// Ends the runner's command, if it is running.
    pub(super) fn end_runner(&mut self, key: &RunnerKey, reason: &str) {
        let Some(Dir::Live(report)) = self.dirs.get(key) else { return };
        let mut report = report.clone();
        report.rev += 1;
        report.set_state(v1::RunnerState::Terminated);
        report.reason = reason.into();
        self.dirs.insert(key.clone(), Dir::Ended { report: report.clone(), acknowledged: false });
        self.feed_supervisor(|core, out| on_runner(core, key, RunnerEvent::Observed(report), out));
    }

    /// Simulates `kill -9` and a restart of the agent: only the state on disk survives.
    pub(super) fn crash(&mut self) {
        self.effects.clear();
        self.failed_intents.clear();
        self.is_connected = false;
        self.start_failure = None;
        let mut inventory = Inventory { seen: self.durable_seen, ..Inventory::default() };
        for (key, dir) in &self.dirs {
            match dir {
                Dir::Empty => inventory.not_started.push(key.clone()),
                Dir::Live(report) => inventory.reports.push(report.clone()),
                // An epoch is settled once the cluster has acknowledged its end.
                Dir::Ended { acknowledged: true, .. } => inventory.settled.push(key.clone()),
                Dir::Ended { report, .. } => inventory.reports.push(report.clone()),
            }
        }
        self.core = Core::new(identity(), inventory);
        self.core.assert_invariants();
    }

    /// Simulates a power cut, which no process survives. With `directories_lost`, a directory is lost unless the cluster has
    /// acknowledged the end of its epoch.
    pub(super) fn cut_power(&mut self, directories_lost: bool) {
        self.power_was_cut = true;
        for dir in self.dirs.values_mut() {
            if let Dir::Live(report) = dir {
                let mut report = report.clone();
                report.rev += 1;
                report.set_state(v1::RunnerState::Failed);
                report.reason = "host_rebooted".into();
                *dir = Dir::Ended { report, acknowledged: false };
            }
        }
        if directories_lost {
            self.dirs.retain(|_, dir| matches!(dir, Dir::Ended { acknowledged: true, .. }));
        }
        self.crash();
    }

    /// Carries out one effect. Returns false if there is none.
    pub(super) fn step(&mut self) -> bool {
        let Some(effect) = self.effects.pop_front() else { return false };
        match effect {
            Effect::RecordIntents { keys, seen } => self.record_intents(keys, seen, true),
            Effect::Spawn { key, .. } => self.spawn(&key),
            Effect::Stop { key, reason, .. } => self.end_runner(&key, &reason),
            Effect::EndUnstarted { key, state, reason } => {
                let report = v1::Observation { rev: 1, reason, ..blank_report(&key, state) };
                self.failed_intents.remove(&key);
                let previous_dir =
                    self.dirs.insert(key.clone(), Dir::Ended { report: report.clone(), acknowledged: false });
                assert!(
                    matches!(previous_dir, None | Some(Dir::Empty)),
                    "{key} had already started: {previous_dir:?}"
                );
                self.feed_supervisor(|core, out| {
                    on_runner(core, &key, RunnerEvent::EndedUnstarted(report), out)
                });
            }
            // The shim is dismissed once the cluster has acknowledged the end.
            Effect::DismissShim { key } => {
                if let Some(Dir::Ended { acknowledged, .. }) = self.dirs.get_mut(&key) {
                    *acknowledged = true;
                }
            }
            Effect::DiscardIntent { key } => {
                self.failed_intents.remove(&key);
                let removed = self.dirs.remove(&key);
                assert!(matches!(removed, None | Some(Dir::Empty)), "{key} had already started: {removed:?}");
            }
            Effect::RereadExit { key } => {
                if let Some(Dir::Ended { report, .. }) = self.dirs.get(&key).cloned() {
                    self.feed_supervisor(|core, out| {
                        on_runner(core, &key, RunnerEvent::ExitReread(report), out)
                    });
                }
            }
            Effect::Send(message) => match *message {
                ToNode::Observed(observed) => {
                    self.record_ends(&observed.runners);
                    self.acknowledge_ends();
                }
                ToNode::Renewal(renewal) => {
                    let grant = v1::Grant { renewal: Some(renewal), ..Default::default() };
                    self.deliver(FromNode::Grant(grant));
                }
                _ => {}
            },
            Effect::Exit(cause) => self.exit_cause = Some(cause),
            Effect::SetDeadline { .. }
            | Effect::SetPaused { .. }
            | Effect::ReportLoad
            | Effect::Failover(_) => {}
        }
        true
    }

    /// Creates the runners' directories and then syncs the seen index, as `crate::data_dir::ledger` does. If `should_sync` is false, it
    /// stops between the two steps, as in a crash.
    pub(super) fn record_intents(&mut self, keys: Vec<RunnerKey>, seen: StatePosition, should_sync: bool) {
        for key in &keys {
            if self.disk_full {
                self.failed_intents.insert(key.clone());
            } else {
                self.failed_intents.remove(key);
                self.dirs.entry(key.clone()).or_insert(Dir::Empty);
            }
        }
        if !should_sync {
            return;
        }
        // The seen index must stay below every epoch that has no directory. Otherwise, after a crash, the cluster would take such
        // an epoch for lost (see `mark_absent`).
        let seen_limit = self.failed_intents.iter().map(|key| key.epoch().previous()).min();
        self.durable_seen = self.durable_seen.max(seen_limit.map_or(seen, |limit| limit.min(seen)));
        for key in keys {
            let event = if self.failed_intents.contains(&key) || key.epoch() > self.durable_seen {
                self.failed_intents.insert(key.clone());
                RunnerEvent::IntentFailed { cause: "disk_full".into() }
            } else {
                RunnerEvent::IntentRecorded
            };
            self.feed_supervisor(|core, out| on_runner(core, &key, event, out));
        }
    }

    fn spawn(&mut self, key: &RunnerKey) {
        if let Some(cause) = self.start_failure.clone() {
            return self.feed_supervisor(|core, out| {
                on_runner(core, key, RunnerEvent::ShimStartFailed { cause }, out)
            });
        }
        assert!(
            matches!(self.dirs.get(key), Some(Dir::Empty)),
            "{key} is started, but its directory is not an intent: {:?}",
            self.dirs.get(key)
        );
        assert!(
            self.durable_seen >= key.epoch(),
            "{key} is started before the seen index on disk includes it"
        );
        *self.execution_counts.entry(key.clone()).or_default() += 1;
        let report = v1::Observation { rev: 1, pid: 7, ..blank_report(key, v1::RunnerState::Running) };
        self.dirs.insert(key.clone(), Dir::Live(report.clone()));
        self.feed_supervisor(|core, out| on_runner(core, key, RunnerEvent::Observed(report), out));
    }

    /// Removes all faults, and runs enough rounds for the host to catch up with the cluster.
    pub(super) fn converge(&mut self) {
        self.set_disk_full(false);
        self.start_failure = None;
        if !self.is_connected {
            self.connect();
        }
        for _ in 0..3 {
            self.tick(60_000_000_000);
            while self.step() {}
            self.exchange_reports();
            let full = self.desired_set(true);
            self.deliver(FromNode::Desired(full));
            while self.step() {}
            self.exchange_reports();
            while self.step() {}
        }
    }

    /// The epochs whose command is running.
    pub(super) fn running_epochs(&self) -> BTreeSet<RunnerKey> {
        self.dirs.iter().filter(|(_, dir)| matches!(dir, Dir::Live(_))).map(|(key, _)| key.clone()).collect()
    }
}

fn build_order(key: &RunnerKey, placed: &Placement) -> v1::DesiredRunner {
    v1::DesiredRunner {
        is_drained: false,
        runner: key.runner_id().into(),
        epoch: Some(key.epoch().into()),
        want: placed.want.into(),
        start: (placed.want == v1::Want::Run).then(v1::RunnerStart::default),
        force: placed.force,
        stop_reason: "stopped".into(),
        ran: false,
        paused: false,
    }
}

impl Core {
    /// Asserts the invariants that must hold between any two inputs.
    pub(super) fn assert_invariants(&self) {
        use super::entry::Phase;
        let starting = self.runners.values().filter(|entry| entry.phase == Phase::Starting).count();
        assert_eq!(self.starting_count, starting, "the count of starting runners is wrong");
        for (key, entry) in &self.runners {
            assert!(!self.settled.contains(key), "{key} is settled but still has an entry");
            assert_eq!(is_end_report(&entry.report), entry.phase == Phase::Ended, "{key}: {entry:?}");
        }
    }
}
