//! The *core* of the host agent. The core decides which runners to start and stop. It does no I/O, but produces [`Effect`]s that
//! describe the I/O to be done.
//!
//! The event loop (`crate::event_loop`) does the I/O. It calls [`on_message`], [`on_runner`], [`on_link`], [`on_tick`],
//! [`on_disk_status`] and [`on_halt`], and executes the effects that they append to `out`.
//!
//! A *report* (`v1::Observation`) tells the cluster the state of one runner. The event loop fetches reports with
//! [`Core::take_queued_reports`] whenever the *link*, the connection to a node, has capacity. Only the latest report about each
//! runner is kept, so reports cannot pile up.
//!
//! An epoch is identified by the position of the Raft entry that assigned the runner to this host. Every request to start or
//! stop a runner, and every report, carries a [`RunnerKey`] and is safe to repeat.
//!
//! Before the agent spawns a shim, it writes a *start intent* to disk, a record that it is about to start that epoch. An epoch
//! that has ended is never started again (rule P2 in docs/internals/protocol.md). The agent reports the end until the cluster acknowledges
//! it; from then on the epoch is *settled*.
//!
//! Nodes send lists of the runners that should run here, the *desired* runners. Each list states the position at which it was
//! made. A runner that is missing from a full list is stopped, unless the list is older than the runner's assignment (rule P14).

mod deadline;
mod desired;
mod effect;
mod entry;
mod halt;
mod lease;
mod link;
mod pause;
mod runner;

#[cfg(test)]
mod fence_properties;
#[cfg(test)]
mod idle_tests;
#[cfg(test)]
mod lease_harness;
#[cfg(test)]
mod lease_properties;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod world;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message;
use stratavore_proto::frame::FRAME_BYTES_MAX;
use stratavore_proto::v1;
use tracing::warn;

pub use deadline::{AcceptedGrant, Deadline, DeadlineAndPolicy, DisconnectPolicy};
pub use effect::{DRAINED, Effect, FailoverCause, FailoverRequest, HaltCause, RunnerEvent};
pub use entry::blank_report;
pub use halt::on_halt;
pub use link::{LinkEvent, on_link, on_message};
pub use runner::on_runner;

use crate::epoch::{RunnerKey, StatePosition};
use entry::{Phase, RunnerEntry};
use lease::Lease;

/// The maximum number of starts in progress at once. Starts are limited by the CPU (each takes about 2 ms of CPU time), so a
/// higher limit would not make them faster.
pub const STARTS_MAX: usize = 16;

/// The maximum number of reports in one frame, which is one message on the link. A report takes at most about 400 bytes, so such
/// a frame stays far below the size limit. Any remaining reports go into the next frame.
pub const REPORTS_PER_FRAME: usize = 1000;

/// The interval at which *postponed* starts are tried again. A start is postponed when the host is out of disk space or cannot
/// create more processes.
const START_RETRY_NS: u64 = 2_000_000_000;

/// The maximum number of leftovers that one report names. A leftover is a process of an ended runner that could not be killed.
const LEFTOVERS_MAX: usize = 8;
/// The maximum number of characters of each text in a report.
const TEXT_CHARS_MAX: usize = 200;

/// If a list of reports is larger than this when encoded, its reports are shortened. The limit leaves a quarter of the frame for
/// the other fields of the message.
const LIST_BYTES_MAX: usize = FRAME_BYTES_MAX * 3 / 4;

/// The maximum number of characters of each text in a shortened report. A report's `reason` begins with a code, such as
/// `disk_full`, and this length is enough to keep that code.
const SHORTENED_TEXT_CHARS_MAX: usize = 32;

/// The effects that the `on_*` functions produce.
pub type Effects = Vec<Effect>;

/// This agent's identity, and the facts about its host that it reports when it connects.
#[derive(Debug, Clone)]
pub struct Identity {
    pub host_id: String,
    pub cluster_id: String,
    pub boot_id: String,
    /// A random id of this agent process.
    pub instance: bytes::Bytes,
    pub facts: v1::HostFacts,
    pub version: String,
}

/// What the agent has found in its data directory at startup. Each epoch has its own directory there.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// The highest position that the previous agent process had seen and synced to disk.
    pub seen: StatePosition,
    /// Reports about the epochs that have a shim, or whose end is not acknowledged.
    pub reports: Vec<v1::Observation>,
    /// The epochs that have a start intent, but whose shim never started.
    pub not_started: Vec<RunnerKey>,
    /// The epochs whose state is not known yet, because a shim might be starting. The event loop keeps checking them.
    pub undetermined: Vec<RunnerKey>,
    /// The settled epochs whose directory is still on disk.
    pub settled: Vec<RunnerKey>,
}

/// The state on which the agent bases its decisions.
#[derive(Debug)]
pub struct Core {
    identity: Identity,
    /// The position of the newest list of desired runners that has arrived. A list from an earlier incarnation than this
    /// position's is refused (rule P1).
    seen: StatePosition,
    /// An epoch at or below this position might have already run here and had its directory removed. So the agent refuses to
    /// start such an epoch if it is unknown, that is, in neither `runners` nor `settled`.
    forgotten_up_to: StatePosition,
    /// The epochs that are not settled.
    runners: BTreeMap<RunnerKey, RunnerEntry>,
    /// The settled epochs whose directory is still on disk.
    settled: BTreeSet<RunnerKey>,
    /// The runners whose report has changed since it was last sent.
    dirty: BTreeSet<RunnerKey>,
    /// The epochs that wait to be started, in order. Their start intents are already on disk.
    start_queue: VecDeque<RunnerKey>,
    /// The number of shims that are being started.
    starting_count: usize,
    /// If a list of desired runners spans several frames, this holds the part that has arrived so far.
    partial_desired_list: Option<desired::PartialSet>,
    /// The state of the link and of this host's lease.
    lease: Lease,
    disk_full: bool,
    /// When postponed starts are next tried, in ns of CLOCK_BOOTTIME.
    next_retry_ns: u64,
    /// Set once the agent has been told to stop all runners and exit.
    halt: Option<halt::Halt>,
}

impl Core {
    /// Builds a core from the contents of the data directory. A report with an invalid runner id or epoch is skipped with a
    /// warning.
    #[must_use]
    pub fn new(identity: Identity, inventory: Inventory) -> Self {
        let mut runners = BTreeMap::new();
        for mut report in inventory.reports {
            match RunnerKey::from_wire(&report.runner, report.epoch.as_ref()) {
                Ok(key) => {
                    truncate_texts(&mut report);
                    runners.insert(key, RunnerEntry::from_report(report));
                }
                Err(error) => {
                    warn!(%error, "a runner directory has an invalid runner id or epoch and is skipped")
                }
            }
        }
        for key in inventory.not_started {
            let entry = RunnerEntry::new(&key, Phase::IntentRecorded, None);
            runners.entry(key).or_insert(entry);
        }
        let starting = inventory.undetermined.len();
        for key in inventory.undetermined {
            let entry = RunnerEntry::new(&key, Phase::Starting, None);
            runners.insert(key, entry);
        }
        Self {
            identity,
            seen: inventory.seen,
            forgotten_up_to: inventory.seen,
            runners,
            settled: inventory.settled.into_iter().collect(),
            dirty: BTreeSet::new(),
            start_queue: VecDeque::new(),
            starting_count: starting,
            partial_desired_list: None,
            lease: Lease::default(),
            disk_full: false,
            next_retry_ns: 0,
            halt: None,
        }
    }

    /// The position of the newest list of desired runners that has arrived.
    #[must_use]
    pub const fn seen(&self) -> StatePosition {
        self.seen
    }

    /// The number of runners that have, or may have, a running shim.
    #[must_use]
    pub fn live_runner_count(&self) -> u32 {
        u32::try_from(self.runners.values().filter(|entry| entry.might_be_running()).count())
            .unwrap_or(u32::MAX)
    }

    /// The latest report about the epoch `key`.
    #[must_use]
    pub fn report(&self, key: &RunnerKey) -> Option<&v1::Observation> {
        self.runners.get(key).map(|entry| &entry.report)
    }

    /// The round-trip time of the last answered lease renewal, in microseconds; 0 before the first.
    #[must_use]
    pub fn last_rtt_us(&self) -> u64 {
        self.lease.last_rtt_us
    }

    /// True when [`Core::take_queued_reports`] has reports to return.
    #[must_use]
    pub fn has_reports(&self) -> bool {
        !self.dirty.is_empty() && self.lease.is_link_up()
    }

    /// Takes up to [`REPORTS_PER_FRAME`] changed reports for one frame.
    pub fn take_queued_reports(&mut self) -> Option<v1::Observed> {
        if !self.has_reports() {
            return None;
        }
        let mut runners = Vec::new();
        while runners.len() < REPORTS_PER_FRAME {
            let Some(key) = self.dirty.pop_first() else { break };
            runners.extend(self.runners.get(&key).map(|entry| entry.report.clone()));
        }
        // `full: false` tells the node that these reports do not cover all runners of this host.
        Some(v1::Observed { runners, full: false, seen: Some(self.seen.into()) })
    }

    /// Forgets a settled epoch whose directory was removed. Raising `forgotten_up_to` ensures that the epoch is never started
    /// again.
    pub fn forget_ended_runner(&mut self, key: &RunnerKey) {
        if self.settled.remove(key) {
            self.forgotten_up_to = self.forgotten_up_to.max(key.epoch());
        }
    }

    /// When [`on_tick`] next has something to do, in ns of CLOCK_BOOTTIME.
    #[must_use]
    pub fn next_tick_ns(&self) -> u64 {
        let has_postponed = self.runners.values().any(|entry| entry.phase == Phase::Postponed);
        let retry_ns = if has_postponed { self.next_retry_ns } else { u64::MAX };
        let has_runners = !self.runners.is_empty();
        self.lease.next_due_ns(has_runners).min(retry_ns)
    }

    /// The reports about all epochs that are not settled. The list must fit in one frame, so if it is too large, all reports are
    /// shortened.
    fn runner_reports(&self) -> Vec<v1::Observation> {
        let listed = |entry: &RunnerEntry| v1::Observation {
            stops_after_ms: deadline::stops_after_ms(entry),
            ..entry.report.clone()
        };
        let mut list: Vec<v1::Observation> = self.runners.values().map(listed).collect();
        if list.iter().map(Message::encoded_len).sum::<usize>() > LIST_BYTES_MAX {
            list.iter_mut().for_each(shorten);
        }
        list
    }

    fn mark_dirty(&mut self, key: &RunnerKey) {
        self.dirty.insert(key.clone());
    }

    /// The value of `seen` to save on disk. After a restart the saved value becomes `forgotten_up_to`, which forbids starts at or
    /// below it. Postponed starts must remain possible, so the value is kept below all their epochs.
    fn seen_position_to_persist(&self) -> StatePosition {
        let postponed = self.runners.iter().filter(|(_, entry)| entry.phase == Phase::Postponed);
        let lowest = postponed.map(|(key, _)| key.epoch().previous()).min();
        lowest.map_or(self.seen, |lowest| lowest.min(self.seen))
    }
}

/// Does the periodic work that is due at the time `now_ns` (in ns of CLOCK_BOOTTIME): renews the lease, sends the host's load and
/// the reports on all runners, and retries postponed starts.
pub fn on_tick(core: &mut Core, now_ns: u64, out: &mut Effects) {
    lease::on_tick(core, now_ns, out);
    if now_ns >= core.next_retry_ns {
        core.next_retry_ns = now_ns.saturating_add(START_RETRY_NS);
        if !core.disk_full {
            desired::retry_postponed(core, out);
        }
    }
}

/// Records whether the disk of the data directory is full. While it is full nothing new is started.
pub fn on_disk_status(core: &mut Core, full: bool, out: &mut Effects) {
    let has_space_again = core.disk_full && !full;
    core.disk_full = full;
    if has_space_again {
        desired::retry_postponed(core, out);
    }
}

/// Truncates every text of a report.
fn truncate_texts(report: &mut v1::Observation) {
    truncate_chars(&mut report.reason, TEXT_CHARS_MAX);
    if let Some(exit) = &mut report.exit {
        truncate_chars(&mut exit.reason, TEXT_CHARS_MAX);
        exit.leftovers.truncate(LEFTOVERS_MAX);
        exit.leftovers.iter_mut().for_each(|name| truncate_chars(name, TEXT_CHARS_MAX));
    }
}

/// Reduces a report to what the cluster needs for its decisions: the runner's state, the reason codes, and one leftover (a
/// process that could not be killed). One is enough, because any leftover keeps the cluster from starting the runner again (rule
/// P15).
fn shorten(report: &mut v1::Observation) {
    truncate_chars(&mut report.reason, SHORTENED_TEXT_CHARS_MAX);
    if let Some(exit) = &mut report.exit {
        truncate_chars(&mut exit.reason, SHORTENED_TEXT_CHARS_MAX);
        exit.detail.clear();
        exit.leftovers.truncate(1);
        exit.leftovers.iter_mut().for_each(|name| truncate_chars(name, SHORTENED_TEXT_CHARS_MAX));
    }
}

fn truncate_chars(text: &mut String, max_chars: usize) {
    if let Some((at, _)) = text.char_indices().nth(max_chars) {
        text.truncate(at);
    }
}
