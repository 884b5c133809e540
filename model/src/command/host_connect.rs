//! The replicated command `HostConnect` admits a host whose agent has connected. It carries the agent's hello: facts about the machine and
//! the full list of its runners, which this command reconciles with the state.
//!
//! - An *epoch* is one start of a runner. A *host epoch* is the period from a host's admission until it reboots or is fenced. Each is
//!   identified by the log position at which it began. `tx.epoch()` is the position of the entry that is being applied.
//! - A *fence* is the leader's declaration that runners on a silent host are dead, so that they may start elsewhere. It *covers* them.
//! - A runner is *lost* while the cluster cannot tell whether it runs.
//! - A *recovery* is a restore from a backup, or a forced recovery of a lost quorum. Both can lose the newest log entries, and both raise
//!   the cluster's *incarnation*. A host is then *unlisted* until it has sent the list of its runners.
//! - A host's *lease* is *bounded* if its runners have a deadline at which they stop without contact, and *unbounded* if they have none.
//!   It is *bounding* until the host confirms that they have one.
//!
//! Cluster version 6 fixed bugs of the first release. The old behaviour stays until an operator raises a cluster to that version, so that
//! old and new nodes apply entries identically.

mod boots;
mod version_5;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::host_reachable::with_maintenance_extension;
use super::report::{ObserveResult, check_count, known_host, observe};
use crate::command::{CommandHandler, CommandResult, Observation, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::host::{HostFacts, HostLease, HostRecord, HostState, LeaseBound, Reboot};
use crate::id::{Epoch, HostId, NodeId, ProjectName};
use crate::identity::Actor;
use crate::lease::{placed_hold, placed_policy, reboot_waiting};
use crate::lifecycle::mark_lost;
use crate::limits::{SLOTS_MAX, TEXT_BYTES_MAX};
use crate::project::{MAX_RUNNERS_LIMIT, ProjectRecord};
use crate::reply::{Code, ObservedKey, Rejected, Reply};
use crate::row::Row;
use crate::runner::{Lost, Marks, OnDisconnect, RunnerRecord, RunnerSpec, RunnerState, Want};
use crate::tx::Tx;

/// The agent's hello. The `gateway` proposes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostConnect {
    pub host: HostId,
    /// The kernel's id of the machine's current boot.
    pub boot_id: String,
    pub facts: HostFacts,
    pub agent_version: String,
    /// The node that the agent connected to.
    pub gateway: NodeId,
    /// The number of this connection. The agent increments it and stores it on its disk.
    pub connection: u64,
    /// The newest log position whose placements the agent has received, if any (rule P14 in docs/protocol.md).
    pub seen: Option<Epoch>,
    /// All runners on the host: live ones, and ended ones whose end the cluster has not acknowledged yet.
    pub observations: Vec<Observation>,
}

impl CommandHandler for HostConnect {
    const NAME: &'static str = "host_connect";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let is_version_6 = tx.state().is_at(VERSION_6);
        self.check_length(is_version_6)?;
        self.check_texts()?;
        let host = known_host(tx, self.host)?;
        let same_boot = host.boot_id == self.boot_id;
        let rebooted = !same_boot && !host.boot_id.is_empty();
        let previous_boot_is_back = rebooted && host.previous_boot_id == self.boot_id;
        // A delayed hello from the previous boot does not prove that a second machine exists. If that machine does run, it retries with a
        // higher number.
        if (same_boot || (is_version_6 && previous_boot_is_back)) && self.connection < host.connection {
            // The agent parses the number at the end of this message and continues from it, so keep the format.
            let message = format!("connection {} is not the newest, {}", self.connection, host.connection);
            return Err(Rejected::new(Code::StaleConnection, message, "close it"));
        }
        // The previous boot id is back, so two machines share this identity. The connected one keeps it until it becomes unresponsive.
        if previous_boot_is_back && (!is_version_6 || host.state == HostState::Ready) {
            return Ok(Success::done(refuse_clone(tx, host)));
        }
        self.check_covered(&host)?;
        let host = if previous_boot_is_back { mark_cloned(tx, host) } else { host };
        let becomes_ready = host.state != HostState::Ready || rebooted;
        let old_record = host.clone();
        let host =
            HostRecord { unlisted: host.unlisted || (is_version_6 && self.brings_runners(&host)), ..host };
        let host = match host.host_epoch {
            Some(_) if same_boot => host,
            _ => new_host_epoch(tx, host, rebooted),
        };
        let host_epoch = host.host_epoch.unwrap_or_else(|| tx.epoch());
        let host = self.updated(tx, host, rebooted, is_version_6);
        if becomes_ready {
            tx.host_event(EventKind::HostReady, &host, if rebooted { "host_rebooted" } else { "" });
        }
        tx.put_host(host);
        if is_version_6 && rebooted {
            boots::mark_earlier_boot(tx, &old_record);
        }
        let acknowledged = self.apply_list(tx);
        if is_version_6 {
            self.reconcile_list(tx)
        } else {
            self.reconcile_absent_version_5(tx, rebooted)
        }
        forget_settled_reboot(tx, self.host);
        Ok(Success::done(Reply::Connected { host_epoch, acknowledged }))
    }
}

impl HostConnect {
    /// Whether a host that connects for the first time already has live runners. It then joined in entries that a recovery has lost
    /// (rule P30), and the cluster does not know whether these runners have a deadline (rule P13).
    fn brings_runners(&self, host: &HostRecord) -> bool {
        host.boot_id.is_empty() && self.observations.iter().any(|observation| !observation.state.is_ended())
    }

    /// Checks the length of the list of runners.
    fn check_length(&self, is_version_6: bool) -> Result<(), Rejected> {
        if !is_version_6 {
            return check_count(self.observations.len());
        }
        if self.observations.len() <= LISTED_MAX {
            return Ok(());
        }
        let message = format!("{} runners exceed the limit of {LISTED_MAX}", self.observations.len());
        Err(Rejected::new(Code::TooMany, message, "report the ended runners after the hello"))
    }

    /// Refuses a host that still runs an epoch that a fence has covered (rule P3). The runner's deadline should have ended it; the host
    /// must end it before it is admitted.
    fn check_covered(&self, host: &HostRecord) -> Result<(), Rejected> {
        let alive = |o: &&Observation| !o.state.is_ended() && host.covered.get(&o.runner) == Some(&o.epoch);
        let alive: Vec<_> = self.observations.iter().filter(alive).collect();
        let Some(first) = alive.first() else { return Ok(()) };
        let message = format!(
            "host {} still lists {} runners that were fenced, the first is {} {}",
            host.name,
            alive.len(),
            first.runner,
            first.epoch
        );
        Err(Rejected::new(Code::CoveredAlive, message, "end them, then connect again"))
    }

    /// Checks that there is a boot id, and the limits on the texts, features and slots.
    fn check_texts(&self) -> Result<(), Rejected> {
        let texts = [&self.boot_id, &self.agent_version];
        let is_too_long = |text: &&String| text.len() > TEXT_BYTES_MAX;
        let features = self.facts.features.iter().collect::<Vec<_>>();
        let has_long_text = texts.iter().chain(&features).any(is_too_long);
        if has_long_text || features.len() > FEATURES_MAX || self.boot_id.is_empty() {
            let message = "a hello needs a boot id, and short facts";
            return Err(Rejected::bad_argument("facts", message, "update the agent"));
        }
        if self.facts.slots > SLOTS_MAX {
            let message = format!("{} slots exceed the limit of {SLOTS_MAX}", self.facts.slots);
            return Err(Rejected::bad_argument("facts.slots", message, "configure fewer slots"));
        }
        Ok(())
    }

    /// Returns the host's record in the state `Ready`, with the facts of this hello.
    fn updated(&self, tx: &Tx<'_>, host: HostRecord, rebooted: bool, is_version_6: bool) -> HostRecord {
        // A hello from an ended boot can arrive after the hello of the next boot. The newer boot must then not be recorded as the
        // previous one, or its next hello would look like that of a second machine.
        let late = is_version_6 && self.connection < host.connection;
        let since = if host.state == HostState::Ready { host.since } else { tx.now() };
        HostRecord {
            state: HostState::Ready,
            slots: if self.facts.slots == 0 { host.slots } else { self.facts.slots },
            cpu_milli: self.facts.cpu_milli,
            memory_bytes: self.facts.memory_bytes,
            features: self.facts.features.clone(),
            fence: self.facts.fence,
            memory_pressure: false,
            previous_boot_id: if rebooted && !late { host.boot_id } else { host.previous_boot_id },
            boot_id: self.boot_id.clone(),
            connection: self.connection,
            gateway: Some(self.gateway),
            since,
            agent_version: self.agent_version.clone(),
            lease: with_maintenance_extension(tx, host.lease),
            ..host
        }
    }

    /// Applies the report of each listed runner, and returns the keys with which the reports are acknowledged.
    fn apply_list(&self, tx: &mut Tx<'_>) -> Vec<ObservedKey> {
        let mut acknowledged = Vec::with_capacity(self.observations.len());
        let mut unknown = tx.state().host(self.host).map_or(0, |host| host.unknown_runners);
        for observation in &self.observations {
            adopt_newer(tx, self.host, observation);
            if observe(tx, self.host, observation) == ObserveResult::UnknownRunner
                && unknown < UNKNOWN_RUNNERS_MAX
            {
                unknown += u32::from(record_orphan(tx, self.host, observation));
            }
            acknowledged.push(observation.key());
        }
        if let Some(host) = tx.state().host(self.host).filter(|host| host.unknown_runners != unknown).cloned()
        {
            tx.put_host(HostRecord { unknown_runners: unknown, ..host });
        }
        acknowledged
    }
}

/// Marks a runner as lost because the host's list lacks it. The mark replaces an earlier `Lost::HostUnreachable`, which a lease renewal
/// would clear. Only a report about the runner clears this one (rule P14).
fn mark_not_listed(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let lost = runner.lost.filter(|lost| *lost != Lost::HostUnreachable);
    mark_lost(tx, RunnerRecord { lost, ..runner }, Lost::NotListed);
}

/// Maximum runners in one hello: more than a host can run, and about as many as fit in an entry.
pub const LISTED_MAX: usize = 65_536;

/// The most unknown runners that are recorded for one host between recoveries (rule P14). That is as many as the log entries that
/// a recovery has lost may have placed on it. Further ones keep running, but are not shown.
const UNKNOWN_RUNNERS_MAX: u32 = 8192;

/// Maximum features per host.
const FEATURES_MAX: usize = 64;

/// The project that holds runners that a host reports but the cluster does not know.
pub(super) const ORPHANED: &str = "orphaned";

/// Gives the host a new host epoch, which begins with this entry (rule P3), and sets its lease (rule P13). The cluster's only host gets an
/// unbounded lease. After a recovery the host must first confirm that its runners have deadlines. A fresh boot has no runner that could
/// lack one. A host that returns after a fence keeps the kind of lease that it had.
fn new_host_epoch(tx: &Tx<'_>, host: HostRecord, rebooted: bool) -> HostRecord {
    let cluster = tx.state().cluster();
    let is_fresh_boot = rebooted || host.boot_id.is_empty();
    let bound = match () {
        () if tx.state().hosts_present() == 1 => LeaseBound::Unbounded,
        () if host.unlisted => LeaseBound::Bounding,
        () if is_fresh_boot => LeaseBound::Bounded,
        () => host.lease.bound,
    };
    // `widened_ms` is the longest extension of the lease that the host may have received during cluster maintenance.
    let kept = if is_fresh_boot && !host.unlisted { 0 } else { host.lease.widened_ms };
    let widened_ms = kept.max(cluster.map_or(0, |cluster| cluster.maintenance_extension_ms(tx.now())));
    let ttl_ms = cluster.map_or(host.lease.ttl_ms, |cluster| cluster.lease.ttl_ms);
    let at = tx.epoch();
    // `fenced` holds the host epoch that ended last.
    let old = host.host_epoch.or(host.fenced);
    HostRecord {
        host_epoch: Some(at),
        fenced: None,
        covered: BTreeMap::new(),
        rebooted: old.filter(|_| rebooted).map(|old| Reboot { old, at }).or(host.rebooted),
        lease: HostLease { ttl_ms, bound, widened_ms },
        unlisted: false,
        ..host
    }
}

/// Clears the host's record of a reboot if no runner of the earlier boot still waits for proof that the boot has ended.
fn forget_settled_reboot(tx: &mut Tx<'_>, host: HostId) {
    let host = tx.state().host(host).filter(|host| host.rebooted.is_some()).cloned();
    if let Some(host) = host.filter(|host| reboot_waiting(tx.state(), host.id).is_empty()) {
        tx.put_host(HostRecord { rebooted: None, ..host });
    }
}

/// Cordons a host whose identity two machines share, so that it gets no new runners, and emits an alert (rule P8).
fn mark_cloned(tx: &mut Tx<'_>, host: HostRecord) -> HostRecord {
    tx.host_event(EventKind::SystemAlert, &host, &clone_message(&host));
    if !host.cordoned {
        tx.host_event(EventKind::HostCordoned, &host, "duplicate_host");
    }
    HostRecord { cordoned: true, cloned: true, ..host }
}

fn refuse_clone(tx: &mut Tx<'_>, host: HostRecord) -> Reply {
    let host = mark_cloned(tx, host);
    let message = clone_message(&host);
    tx.put_host(host);
    let next = "give the copy an empty data directory and let it join with a new token";
    Reply::Rejected(Rejected::new(Code::DuplicateHost, message, next))
}

fn clone_message(host: &HostRecord) -> String {
    format!("host {} has come back to an earlier boot: two machines share its identity", host.name)
}

/// Takes over a start of a known runner that is newer than the one in the state. The host got that start in log entries that a
/// recovery has lost (rule P30).
fn adopt_newer(tx: &mut Tx<'_>, host: HostId, observation: &Observation) {
    let state = tx.state();
    let (Some(runner), Some(host)) = (state.runner(observation.runner), state.host(host)) else { return };
    let newer = Some(observation.epoch) > runner.epoch;
    // If the runner has ended both in the state and on the host, there is nothing to adopt. If it has ended only in the state, the lost
    // entries restarted it.
    let ended_on_both = !runner.is_live() && observation.state.is_ended();
    // The runner has been placed again since the recovery, so this report is outdated.
    let outdated = Some(observation.epoch.incarnation) < runner.launched_in;
    if !newer || observation.epoch.incarnation >= tx.epoch().incarnation || ended_on_both || outdated {
        return;
    }
    let is_version_6 = state.is_at(VERSION_6);
    // Another host has listed this runner since the recovery, so it is alive there and stays there.
    let elsewhere = runner.host != Some(host.id) && runner.state.is_placed() && runner.lost.is_none();
    if is_version_6 && elsewhere {
        return;
    }
    // A user has killed the runner since the recovery, so the adopted start must be stopped too.
    let killed = is_version_6 && runner.marks.killed_in == Some(tx.epoch().incarnation);
    let name_is_free = state.live_runner_named(&runner.name).is_none_or(|other| other.id == runner.id);
    let new_name = format!("{ORPHANED}-{}", runner.id).parse().ok().filter(|_| !name_is_free);
    let runner = RunnerRecord {
        name: new_name.unwrap_or_else(|| runner.name.clone()),
        state: RunnerState::Starting,
        lost: None,
        want: if runner.is_live() || killed { runner.want } else { Want::Run },
        admitted: true,
        epoch: Some(observation.epoch),
        host: Some(host.id),
        on_disconnect: placed_policy(&runner.spec, host),
        hold_ms: placed_hold(state, &runner.spec),
        rev: 0,
        exit: None,
        ended_at: None,
        settled: true,
        reason: String::new(),
        retry: runner.retry.clone().map(|retry| retry.placed(tx.now())),
        // Keep `killed_in`, because another host may list an even newer start that must be stopped too.
        marks: Marks { killed_in: runner.marks.killed_in, ..Marks::default() },
        ..runner.clone()
    };
    tx.runner_event(EventKind::RunnerRecovered, &runner, "listed by its host");
    tx.put_runner(runner);
}

/// Records a live runner that the cluster does not know. It goes into the project `orphaned`, where an operator can see and kill it
/// (rule P14). Returns whether it counts towards [`UNKNOWN_RUNNERS_MAX`].
fn record_orphan(tx: &mut Tx<'_>, host: HostId, observation: &Observation) -> bool {
    let (Ok(project), Ok(name)) =
        (ORPHANED.parse::<ProjectName>(), format!("{ORPHANED}-{}", observation.runner).parse())
    else {
        return false;
    };
    if tx.state().live_runner_named(&name).is_some() || observation.state == RunnerState::Pending {
        return false;
    }
    let created_at = tx.now();
    let spec = RunnerSpec { slots: 1, workdir: "/".into(), ..RunnerSpec::default() };
    let hold_ms = placed_hold(tx.state(), &spec);
    if tx.state().project(&project).is_none() {
        tx.put(Row::from(ProjectRecord {
            name: project.clone(),
            path: "/".into(),
            command: Vec::new(),
            max_runners: MAX_RUNNERS_LIMIT,
            created_at,
            names_given: 0,
            agent: String::new(),
            served_at: crate::Millis(0),
            weight: 0,
            max_cpu_milli: 0,
            max_memory_bytes: 0,
            time_zone: String::new(),
            file: None,
            isolation: crate::Isolation::Process,
        }));
    }
    let runner = RunnerRecord {
        id: observation.runner,
        name,
        project,
        spec: Arc::new(spec),
        state: observation.state,
        lost: None,
        want: Want::Run,
        restart_wanted: false,
        admitted: true,
        queued: tx.next_place(),
        epoch: Some(observation.epoch),
        host: Some(host),
        on_disconnect: OnDisconnect::Keep,
        hold_ms,
        pinned: Some(host),
        rev: observation.rev,
        pid: observation.pid,
        fence: observation.fence,
        exit: None,
        reason: ORPHANED.into(),
        created_at,
        started_at: observation.started_at,
        ended_at: None,
        created_by: Actor::System,
        request_id: None,
        ordinal: 0,
        stop_request_id: None,
        restarts: 0,
        settled: true,
        retry: None,
        launched_in: None,
        earlier: Vec::new(),
        marks: Marks::default(),
    };
    tx.runner_event(EventKind::SystemAlert, &runner, "a host has a runner that the cluster does not know");
    tx.put_runner(runner);
    // Clusters before version 6 do not count unknown runners (rule P22).
    tx.state().is_at(VERSION_6)
}

#[cfg(test)]
mod tests;
