//! The *core* of the agent: decides which runners to start and stop, without any I/O. Inputs go in, and [`Effect`]s come out.
//!
//! The *shell* (`crate::shell`) does the I/O. It calls [`on_message`], [`on_runner`], [`on_link`], [`on_tick`], [`on_disk`] and
//! [`on_halt`], and executes the effects that they return. It pulls reports with [`Core::take_observed`] whenever the *link*, the
//! connection to a node, has capacity. Only the latest report about each runner is kept, so reports never queue up.
//!
//! An *epoch* is one start of a runner. It is named by the index of the Raft entry that placed the runner, so the type `Epoch` also
//! serves for any Raft index. Every request and report names a runner and an epoch, and may be repeated safely.
//!
//! A *shim* is the process that owns a runner's terminal. The agent records a *start intent* on disk before it spawns the shim. An epoch
//! that has ended is never started again (rule P2 in docs/protocol.md). Its end is reported until the cluster acknowledges it; then the
//! epoch is *settled*.
//!
//! Nodes send lists of the runners that should run here, the *desired* runners. A runner that is missing from such a list is stopped
//! only if the node can have known about that runner (rule P14).

mod deadline;
mod desired;
mod effect;
mod entry;
mod halt;
mod lease;
mod link;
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

pub use deadline::{AcceptedGrant, Deadline, DisconnectPolicy, ShimLease};
pub use effect::{Effect, FailoverCause, FailoverRequest, HaltCause, RunnerEvent};
pub use entry::blank_report;
pub use halt::on_halt;
pub use link::{LinkEvent, on_link, on_message};
pub use runner::on_runner;

use crate::epoch::{Epoch, RunnerKey};
use entry::{Phase, RunnerEntry};
use lease::Lease;

/// The most starts that run at once. More would only wait for the CPU: a start takes about 2 ms of CPU time in three processes.
pub const STARTS_MAX: usize = 16;

/// The most reports in one frame. Each takes at most about 400 bytes, far below the frame's limit; the next frame follows at once.
pub const REPORTS_PER_FRAME: usize = 1000;

/// How often a *postponed* start, one that lacked disk space or processes, is tried again: 2 s, in ns.
const START_RETRY_NS: u64 = 2_000_000_000;

/// The most leftover processes that one report names. A leftover is a process that could not be killed.
const LEFTOVERS_MAX: usize = 8;
/// The most characters of any text in a report.
const TEXT_CHARS_MAX: usize = 200;

/// The largest encoded list of reports that is sent in full. The rest of the frame is left for the other fields of the message.
const LIST_BYTES_MAX: usize = FRAME_BYTES_MAX * 3 / 4;

/// The most characters of a text in a shortened list. The reason code at the start of the text is shorter than this.
const CODE_CHARS_MAX: usize = 32;

/// Effects collected by one call.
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

/// The contents of the data directory at startup.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// The highest Raft index that the agent had seen and synced to disk.
    pub seen: Epoch,
    /// Reports about the epochs that have a shim, or whose end is not acknowledged.
    pub observed: Vec<v1::Observation>,
    /// Start intents whose shim never started.
    pub intended: Vec<RunnerKey>,
    /// Directories whose state is still undecided: a shim may be starting. The shell keeps checking.
    pub undetermined: Vec<RunnerKey>,
    /// Settled epochs whose output is still on disk.
    pub settled: Vec<RunnerKey>,
}

/// All state of the agent's decisions.
#[derive(Debug)]
pub struct Core {
    identity: Identity,
    /// The highest Raft index seen in a node's list of desired runners. It includes the cluster's incarnation, a number that each
    /// restore raises; lists of a lower incarnation are refused (rule P1).
    seen: Epoch,
    /// An unknown epoch up to this index is never started: it has been here before, and its directory was removed.
    forgotten_up_to: Epoch,
    /// The epochs that are not settled.
    runners: BTreeMap<RunnerKey, RunnerEntry>,
    /// The settled epochs whose directory is still on disk.
    settled: BTreeSet<RunnerKey>,
    /// The runners whose report has changed since it was last sent.
    dirty: BTreeSet<RunnerKey>,
    /// The runners whose intent is on disk, in the order in which they will start.
    waiting: VecDeque<RunnerKey>,
    /// The number of shims that are being started.
    starting: usize,
    /// The part received so far of a list of desired runners that spans several frames.
    partial: Option<desired::PartialSet>,
    /// The state of the link, and of the lease renewals that tell the cluster that this host is alive.
    lease: Lease,
    disk_full: bool,
    /// When postponed starts are next tried, in ns of CLOCK_BOOTTIME.
    next_retry_ns: u64,
    /// Set once the agent has been told to stop all runners and exit.
    halt: Option<halt::Halt>,
}

impl Core {
    /// Builds a core from the contents of the data directory. Invalid names are skipped with a warning.
    #[must_use]
    pub fn new(identity: Identity, inventory: Inventory) -> Self {
        let mut runners = BTreeMap::new();
        for mut report in inventory.observed {
            match RunnerKey::from_wire(&report.runner, report.epoch.as_ref()) {
                Ok(key) => {
                    truncate_texts(&mut report);
                    runners.insert(key, RunnerEntry::observed(report));
                }
                Err(error) => {
                    warn!(%error, "a runner directory has an invalid runner id or epoch and is skipped")
                }
            }
        }
        for key in inventory.intended {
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
            waiting: VecDeque::new(),
            starting,
            partial: None,
            lease: Lease::default(),
            disk_full: false,
            next_retry_ns: 0,
            halt: None,
        }
    }

    /// The highest Raft index seen in a node's list of desired runners.
    #[must_use]
    pub const fn seen(&self) -> Epoch {
        self.seen
    }

    /// The number of runners that have, or may have, a running shim.
    #[must_use]
    pub fn live(&self) -> u32 {
        u32::try_from(self.runners.values().filter(|entry| entry.may_run()).count()).unwrap_or(u32::MAX)
    }

    /// Latest report about `key`.
    #[must_use]
    pub fn report(&self, key: &RunnerKey) -> Option<&v1::Observation> {
        self.runners.get(key).map(|entry| &entry.report)
    }

    /// The round-trip time of the last answered lease renewal, in microseconds; 0 before the first.
    #[must_use]
    pub fn last_rtt_us(&self) -> u64 {
        self.lease.last_rtt_us
    }

    /// True when [`Core::take_observed`] has reports to return.
    #[must_use]
    pub fn has_reports(&self) -> bool {
        !self.dirty.is_empty() && self.lease.is_up()
    }

    /// Takes up to [`REPORTS_PER_FRAME`] changed reports for one frame.
    pub fn take_observed(&mut self) -> Option<v1::Observed> {
        if !self.has_reports() {
            return None;
        }
        let mut runners = Vec::new();
        while runners.len() < REPORTS_PER_FRAME {
            let Some(key) = self.dirty.pop_first() else { break };
            runners.extend(self.runners.get(&key).map(|entry| entry.report.clone()));
        }
        Some(v1::Observed { runners, full: false, seen: Some(self.seen.into()) })
    }

    /// Forgets a settled epoch whose directory was removed, while making sure that it is never started again.
    pub fn forget_settled(&mut self, key: &RunnerKey) {
        if self.settled.remove(key) {
            self.forgotten_up_to = self.forgotten_up_to.max(key.epoch());
        }
    }

    /// When [`on_tick`] next has something to do, in ns of CLOCK_BOOTTIME.
    #[must_use]
    pub fn next_tick_ns(&self) -> u64 {
        let postponed = self.runners.values().any(|entry| entry.phase == Phase::Postponed);
        let retry_ns = if postponed { self.next_retry_ns } else { u64::MAX };
        let has_runners = !self.runners.is_empty();
        self.lease.next_ns(has_runners).min(retry_ns)
    }

    /// The reports about all epochs that are not settled. The list must fit in one frame, so if it is too large, all reports are
    /// shortened.
    fn list(&self) -> Vec<v1::Observation> {
        let mut list: Vec<v1::Observation> =
            self.runners.values().map(|entry| entry.report.clone()).collect();
        if list.iter().map(Message::encoded_len).sum::<usize>() > LIST_BYTES_MAX {
            list.iter_mut().for_each(shorten);
        }
        list
    }

    fn mark_dirty(&mut self, key: &RunnerKey) {
        self.dirty.insert(key.clone());
    }

    /// The Raft index that may be synced to disk as seen. It stays below every postponed start, so that a restarted agent accepts that
    /// start again.
    fn durable_seen(&self) -> Epoch {
        let postponed = self.runners.iter().filter(|(_, entry)| entry.phase == Phase::Postponed);
        let lowest = postponed.map(|(key, _)| key.epoch().before()).min();
        lowest.map_or(self.seen, |lowest| lowest.min(self.seen))
    }
}

/// Does the periodic work that is due at `now_ns` of CLOCK_BOOTTIME: renews the lease, reports the load and the full list of runners,
/// and retries postponed starts.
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
pub fn on_disk(core: &mut Core, full: bool, out: &mut Effects) {
    let freed = core.disk_full && !full;
    core.disk_full = full;
    if freed {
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

/// Keeps only what the cluster's decisions need: the state, the reason codes, and one leftover process, since any leftover keeps the
/// cluster from starting a replacement (rule P15).
fn shorten(report: &mut v1::Observation) {
    truncate_chars(&mut report.reason, CODE_CHARS_MAX);
    if let Some(exit) = &mut report.exit {
        truncate_chars(&mut exit.reason, CODE_CHARS_MAX);
        exit.detail.clear();
        exit.leftovers.truncate(1);
        exit.leftovers.iter_mut().for_each(|name| truncate_chars(name, CODE_CHARS_MAX));
    }
}

fn truncate_chars(text: &mut String, chars: usize) {
    if let Some((at, _)) = text.char_indices().nth(chars) {
        text.truncate(at);
    }
}
