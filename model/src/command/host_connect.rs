//! The replicated command `HostConnect` admits a host whose agent has connected. It carries the agent's *hello*: facts about the
//! machine and the full list of its runners. The command reconciles that list with the replicated state.
//!
//! `tx.epoch()` is the position of the entry that is being applied.
//! After a recovery, each host's runner list counts as missing until the host sends it.

mod boots;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::host_reachable::with_maintenance_extension;
use super::report::{ObserveResult, apply_observation, check_observation_count, require_member_host};
use crate::apply::reply::{Code, ObservedKey, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Observation, Senders, Success};
use crate::event::EventKind;
use crate::host::lease::{hold_at_placement, policy_at_placement, runners_of_earlier_boots};
use crate::host::{HostFacts, HostLease, HostRecord, HostState, LeaseBound, Reboot};
use crate::id::{HostId, NodeId, ProjectName, StatePosition};
use crate::identity::Actor;
use crate::limits::{SLOTS_MAX, TEXT_BYTES_MAX};
use crate::migration::{self, OldRule};
use crate::project::{MAX_RUNNERS_LIMIT, ProjectRecord};
use crate::runner::lifecycle::mark_lost;
use crate::runner::{LostReason, OnDisconnect, RunDetails, RunnerRecord, RunnerSpec, RunnerState, Want};
use crate::state::row::Row;

/// The agent's hello. The node that received it proposes it to Raft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostConnect {
    pub host: HostId,
    /// The kernel's id of the machine's current boot.
    pub boot_id: String,
    pub facts: HostFacts,
    pub agent_version: String,
    /// The node that the agent connected to.
    pub gateway: NodeId,
    /// The sequence number of this connection. The agent keeps the counter on its disk, and increments it for each connection.
    pub connection: u64,
    /// The agent has received every request to start a runner up to this log position (rule P14 in docs/internals/protocol.md).
    pub seen: Option<StatePosition>,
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
        let is_old = tx.state().has_old_rule(OldRule::FirstHellos);
        self.check_runner_count(tx)?;
        self.check_facts()?;
        let host = require_member_host(tx, self.host)?;
        let same_boot = host.boot_id == self.boot_id;
        let rebooted = !same_boot && !host.boot_id.is_empty();
        let previous_boot_is_back = rebooted && host.previous_boot_id == self.boot_id;
        if self.is_stale(tx, &host) {
            // The agent parses the number at the end of this message and continues counting from there, so keep the format.
            let message = format!("connection {} is not the newest, {}", self.connection, host.connection);
            return Err(Rejected::new(Code::StaleConnection, message, "close it"));
        }
        // The previous boot id is back, so two machines share this host's identity: one is a *clone*. The machine that is already
        // connected keeps the identity for as long as it responds.
        if previous_boot_is_back && (is_old || host.state == HostState::Ready) {
            return Ok(Success::done(refuse_clone(tx, host)));
        }
        self.check_no_covered_runner_is_alive(&host)?;
        let host = if previous_boot_is_back { mark_cloned(tx, host) } else { host };
        let becomes_ready = host.state != HostState::Ready || rebooted;
        let old_record = host.clone();
        let host = HostRecord {
            is_runner_list_missing: host.is_runner_list_missing || self.has_unknown_deadlines(tx, &host),
            ..host
        };
        let host = match host.host_epoch {
            Some(_) if same_boot => host,
            _ => begin_host_epoch(tx, host, rebooted),
        };
        let host_epoch = host.host_epoch.unwrap_or_else(|| tx.epoch());
        let host = self.ready_host_record(tx, host, rebooted);
        if becomes_ready {
            tx.emit_host_event(EventKind::HostReady, &host, if rebooted { "host_rebooted" } else { "" });
        }
        tx.put_host(host);
        if rebooted && !is_old {
            // Note on each of the host's runners that it was started before this reboot.
            boots::mark_earlier_boot(tx, &old_record);
        }
        let acknowledged = self.apply_observations(tx);
        if is_old {
            self.reconcile_first_list(tx, rebooted)
        } else {
            self.reconcile_list(tx)
        }
        if same_boot && old_record.host_epoch.is_none() {
            crate::session::losses::withdraw_fences_of(tx, &old_record);
        }
        clear_reboot_if_resolved(tx, self.host);
        Ok(Success::done(Reply::Connected { host_epoch, acknowledged }))
    }
}

impl HostConnect {
    /// Whether the hello is refused for being older than the host's newest connection. One from another boot might merely have been
    /// delayed. If that boot is alive, as a copy or with a restored disk, it retries with a higher connection number.
    fn is_stale(&self, tx: &Tx<'_>, host: &HostRecord) -> bool {
        let is_old = |rule| tx.state().has_old_rule(rule);
        let is_previous_boot = !is_old(OldRule::FirstHellos) && host.previous_boot_id == self.boot_id;
        // Taking it for a reboot would start again what the connected boot is starting (rule P8).
        let is_connected = !is_old(OldRule::TrustedBoots) && host.state == HostState::Ready;
        // A silent boot might be starting something too.
        let can_catch_up = !is_old(OldRule::TrustedBootsOfSilentHosts)
            && migration::hosts::catches_up_with_connections(&self.agent_version);
        let is_comparable = host.boot_id == self.boot_id || is_previous_boot || is_connected || can_catch_up;
        !host.boot_id.is_empty() && is_comparable && self.connection < host.connection
    }

    /// Whether a boot that the host's record does not describe has live runners, whose deadlines are then unknown (rule P13).
    /// Either a recovery has lost its earlier connections (rule P30), or it is an original that returns after its clone (rule P8).
    fn has_unknown_deadlines(&self, tx: &Tx<'_>, host: &HostRecord) -> bool {
        let mut live = self.observations.iter().filter(|observation| !observation.state.is_ended());
        if host.boot_id.is_empty() {
            return !tx.state().has_old_rule(OldRule::FirstHellos) && live.next().is_some();
        }
        // An order that was never started, whose `rev` is 0, also outlives a true reboot.
        host.boot_id != self.boot_id
            && !tx.state().has_old_rule(OldRule::TrustedBoots)
            && live.any(|observation| observation.rev > 0)
    }

    fn check_runner_count(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        if tx.state().has_old_rule(OldRule::FirstLimits) {
            return check_observation_count(self.observations.len());
        }
        if self.observations.len() <= LISTED_MAX {
            return Ok(());
        }
        let message = format!("{} runners exceed the limit of {LISTED_MAX}", self.observations.len());
        Err(Rejected::new(Code::TooMany, message, "report the ended runners after the hello"))
    }

    /// Refuses a host that still runs an epoch that a fence has covered (rule P3). Such a runner should have stopped at its
    /// deadline. The host is admitted only after it has stopped the runner.
    fn check_no_covered_runner_is_alive(&self, host: &HostRecord) -> Result<(), Rejected> {
        let is_covered_and_alive = |observation: &&Observation| {
            !observation.state.is_ended() && host.covered.get(&observation.runner) == Some(&observation.epoch)
        };
        let alive: Vec<_> = self.observations.iter().filter(is_covered_and_alive).collect();
        let Some(first) = alive.first() else { return Ok(()) };
        let message = format!(
            "host {} still lists {} runners that were fenced, the first is {} {}",
            host.name,
            alive.len(),
            first.runner,
            first.epoch
        );
        Err(Rejected::new(Code::FencedRunnerAlive, message, "end them, then connect again"))
    }

    /// Checks that the hello has a boot id, and that its texts, features and slots are within limits.
    fn check_facts(&self) -> Result<(), Rejected> {
        let texts = [&self.boot_id, &self.agent_version];
        let is_too_long = |text: &&String| text.len() > TEXT_BYTES_MAX;
        let features = self.facts.features.iter().collect::<Vec<_>>();
        let has_long_text = texts.iter().chain(&features).any(is_too_long);
        if has_long_text || features.len() > FEATURES_MAX || self.boot_id.is_empty() {
            let message = "the hello has no boot id, or has too many features or a text that is too long";
            return Err(Rejected::bad_argument("facts", message, "update the agent"));
        }
        if self.facts.slots > SLOTS_MAX {
            let message = format!("{} slots exceed the limit of {SLOTS_MAX}", self.facts.slots);
            return Err(Rejected::bad_argument("facts.slots", message, "configure fewer slots"));
        }
        Ok(())
    }

    /// Returns the host's record in the state `Ready`, with the facts of this hello.
    fn ready_host_record(&self, tx: &Tx<'_>, host: HostRecord, rebooted: bool) -> HostRecord {
        // A delayed hello that `is_stale` lets through looks like a reboot. But the boot in `host.boot_id` is still running, so its
        // id must not be moved to `previous_boot_id`. Otherwise its next hello would seem to come from a clone.
        let is_delayed = !tx.state().has_old_rule(OldRule::FirstHellos) && self.connection < host.connection;
        let since = if host.state == HostState::Ready { host.since } else { tx.now() };
        HostRecord {
            state: HostState::Ready,
            slots: if self.facts.slots == 0 { host.slots } else { self.facts.slots },
            cpu_milli: self.facts.cpu_milli,
            memory_bytes: self.facts.memory_bytes,
            features: self.facts.features.clone(),
            kill_mechanism: self.facts.kill_mechanism,
            memory_pressure: false,
            quiet_tasks: Vec::new(),
            previous_boot_id: if rebooted && !is_delayed { host.boot_id } else { host.previous_boot_id },
            boot_id: self.boot_id.clone(),
            connection: self.connection,
            gateway: Some(self.gateway),
            since,
            agent_version: self.agent_version.clone(),
            lease: with_maintenance_extension(tx, host.lease),
            ..host
        }
    }

    /// Applies the observation (the host's report) of each listed runner. Returns the keys that identify the observations, so
    /// that the reply can acknowledge them.
    fn apply_observations(&self, tx: &mut Tx<'_>) -> Vec<ObservedKey> {
        let mut acknowledged = Vec::with_capacity(self.observations.len());
        let mut unknown_count = tx.state().host(self.host).map_or(0, |host| host.unknown_runners);
        for observation in &self.observations {
            adopt_newer_epoch(tx, self.host, observation);
            if apply_observation(tx, self.host, observation) == ObserveResult::UnknownRunner
                && unknown_count < UNKNOWN_RUNNERS_MAX
                && !is_obsolete_order(tx, observation)
            {
                unknown_count += u32::from(record_orphan(tx, self.host, observation));
            }
            acknowledged.push(observation.key());
        }
        if let Some(host) =
            tx.state().host(self.host).filter(|host| host.unknown_runners != unknown_count).cloned()
        {
            tx.put_host(HostRecord { unknown_runners: unknown_count, ..host });
        }
        acknowledged
    }
}

/// Marks a runner as lost because the host's list lacks it. The runner must stay lost until the host reports on it (rule P14). If
/// the runner is already lost with the reason `HostUnreachable`, the host's next lease renewal would end that state. That reason
/// is therefore replaced with `NotListed`.
pub(crate) fn mark_not_listed(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let lost = runner.lost.filter(|lost| *lost != LostReason::HostUnreachable);
    mark_lost(tx, RunnerRecord { lost, ..runner }, LostReason::NotListed);
}

/// The most runners in one hello. This is more than a host can run, and about as many as fit in one Raft log entry.
pub const LISTED_MAX: usize = 65_536;

/// The most orphans (see [`ORPHANED`]) that are recorded for one host between two recoveries (rule P14). The limit leaves room
/// for all runners that the lost log entries could have started on the host. Further orphans keep running, but are not shown.
const UNKNOWN_RUNNERS_MAX: u32 = 8192;

/// Maximum features per host.
const FEATURES_MAX: usize = 64;

/// The name of the project for *orphans*: runners that a host reports but the cluster does not know.
pub(super) const ORPHANED: &str = "orphaned";

/// Gives the host a new host epoch, which begins with this entry (rule P3), and sets its lease (rule P13). The first case that
/// applies decides the kind of lease:
///
/// - If the cluster has no other host, the lease is unbounded.
/// - After a recovery or a clone it is bounding, because the host must first confirm that its runners have deadlines.
/// - After a fresh boot it is bounded, because no runner exists yet that could lack a deadline.
/// - Otherwise the host returns after a fence, and keeps the kind of lease that it had.
fn begin_host_epoch(tx: &Tx<'_>, host: HostRecord, rebooted: bool) -> HostRecord {
    let cluster = tx.state().cluster();
    let is_fresh_boot = rebooted || host.boot_id.is_empty();
    let bound = match () {
        () if crate::host::lease::is_irreplaceable(tx.state(), host.id) => LeaseBound::Unbounded,
        () if host.is_runner_list_missing => LeaseBound::Bounding,
        () if is_fresh_boot => LeaseBound::Bounded,
        () => host.lease.bound,
    };
    // During maintenance, hosts extend their runners' deadlines.
    let earlier_extension_ms =
        if is_fresh_boot && !host.is_runner_list_missing { 0 } else { host.lease.max_extension_ms };
    let max_extension_ms =
        earlier_extension_ms.max(cluster.map_or(0, |cluster| cluster.maintenance_extension_ms(tx.now())));
    let ttl_ms = cluster.map_or(host.lease.ttl_ms, |cluster| cluster.lease.ttl_ms);
    let new_epoch = tx.epoch();
    // If a fence has ended the previous host epoch, it has moved that epoch from `host_epoch` to `ended_host_epoch`.
    let previous_epoch = host.host_epoch.or(host.ended_host_epoch);
    HostRecord {
        host_epoch: Some(new_epoch),
        ended_host_epoch: None,
        covered: BTreeMap::new(),
        rebooted: previous_epoch
            .filter(|_| rebooted)
            .map(|old| Reboot { old, at: new_epoch })
            .or(host.rebooted),
        lease: HostLease { ttl_ms, bound, max_extension_ms },
        is_runner_list_missing: false,
        ..host
    }
}

/// Clears the host's record of a reboot, unless runners from before the reboot are still waiting to be declared dead.
fn clear_reboot_if_resolved(tx: &mut Tx<'_>, host: HostId) {
    let host = tx.state().host(host).filter(|host| host.rebooted.is_some()).cloned();
    if let Some(host) = host.filter(|host| runners_of_earlier_boots(tx.state(), host.id).is_empty()) {
        tx.put_host(HostRecord { rebooted: None, ..host });
    }
}

/// Cordons a host whose identity two machines share, so that it gets no new runners, and emits an alert (rule P8).
fn mark_cloned(tx: &mut Tx<'_>, host: HostRecord) -> HostRecord {
    // The two machines take turns for as long as both run. Uncordoning the host clears the mark.
    if !host.cloned || tx.state().has_old_rule(OldRule::TrustedBoots) {
        tx.emit_host_event(EventKind::SystemAlert, &host, &clone_message(&host));
    }
    if !host.cordoned {
        tx.emit_host_event(EventKind::HostCordoned, &host, "duplicate_host");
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

/// Updates a known runner whose host reports a newer epoch than the replicated state has. This happens if a recovery has lost the
/// log entries that started that epoch (rule P30).
fn adopt_newer_epoch(tx: &mut Tx<'_>, host: HostId, observation: &Observation) {
    let state = tx.state();
    let (Some(runner), Some(host)) = (state.runner(observation.runner), state.host(host)) else { return };
    // A runner that waits for its next start has no epoch, so its last start says how far it had come.
    let is_superseded = !state.has_old_rule(OldRule::FirstRecoveries)
        && runner.earlier.last().is_some_and(|start| start.epoch > observation.epoch);
    // The end of that last start is known. An old disk may report it again, and differently.
    let has_process = observation.rev > 0 && !observation.state.is_ended();
    let is_known_end = !state.has_old_rule(OldRule::RepeatedEnds)
        && !has_process
        && runner.earlier.last().is_some_and(|start| start.epoch == observation.epoch);
    let is_newer = Some(observation.epoch) > runner.epoch && !is_superseded && !is_known_end;
    // If the runner has ended both in the state and on the host, there is nothing to adopt. If it has ended only in the
    // state, then the lost log entries restarted it, and the new epoch is adopted.
    let ended_on_both = !runner.is_live() && observation.state.is_ended();
    // `placed_in_incarnation` is the incarnation in which the runner was last assigned to a host, or else in which it was created.
    // A report about an epoch from an earlier incarnation is outdated.
    let is_outdated = Some(observation.epoch.incarnation) < runner.placed_in_incarnation;
    // Only an epoch from before the last recovery can have been lost.
    let began_after_recovery = observation.epoch.incarnation >= tx.epoch().incarnation;
    if !is_newer || began_after_recovery || ended_on_both || is_outdated {
        return;
    }
    let is_old = state.has_old_rule(OldRule::FirstHellos);
    // If another host has listed this runner since the recovery, the runner is alive there and stays there.
    let is_on_other_host = runner.host != Some(host.id) && runner.state.is_placed() && runner.lost.is_none();
    if is_on_other_host && !is_old {
        return;
    }
    // If a user has killed the runner since the recovery, the adopted epoch must be stopped too.
    let was_killed = !is_old && runner.run_details.killed_in_incarnation == Some(tx.epoch().incarnation);
    // If another runner has taken this runner's name in the meantime, this runner gets a new name.
    let name_is_free = state.live_runner_named(&runner.name).is_none_or(|other| other.id == runner.id);
    let new_name = format!("{ORPHANED}-{}", runner.id).parse().ok().filter(|_| !name_is_free);
    let runner = RunnerRecord {
        name: new_name.unwrap_or_else(|| runner.name.clone()),
        state: RunnerState::Starting,
        lost: None,
        // `want` says whether the cluster wants the runner to run or to stop.
        want: if runner.is_live() || was_killed { runner.want } else { Want::Run },
        admitted: true,
        epoch: Some(observation.epoch),
        host: Some(host.id),
        // These two fields say whether the runner stops when its host loses contact with the leader, and after how long.
        on_disconnect: policy_at_placement(tx.state(), runner, host),
        hold_ms: hold_at_placement(state, &runner.spec),
        // The sequence number of the last applied report. None has been applied in this epoch yet.
        rev: 0,
        exit: None,
        ended_at: None,
        settled: true,
        reason: String::new(),
        retry: runner.retry.clone().map(|retry| retry.after_placement(tx.now())),
        // `run_details` are notes about the previous epoch, so they are reset. Only `killed_in_incarnation` is kept: another host might
        // list an even newer epoch of a killed runner, and that epoch must be stopped too.
        run_details: RunDetails {
            killed_in_incarnation: runner.run_details.killed_in_incarnation,
            ..RunDetails::default()
        },
        ..runner.clone()
    };
    tx.emit_runner_event(EventKind::RunnerRecovered, &runner, "listed by its host");
    tx.put_runner(runner);
}

/// Whether an unknown runner is sure to have a deadline by the time its host can be fenced. That needs a host epoch that begins with
/// this hello and is not bounded yet, so that the host has still to confirm its deadlines (rule P13). An orphan stays `keep` all the
/// same, since nobody knows how to start it again. Its spec remembers the hold for `AdoptSession`.
fn will_have_deadline(tx: &Tx<'_>, host: HostId, observation: &Observation) -> bool {
    let must_confirm =
        |host: &HostRecord| host.host_epoch == Some(tx.epoch()) && host.lease.bound != LeaseBound::Bounded;
    !tx.state().has_old_rule(OldRule::FirstRecoveries)
        && observation.stops_after_ms > 0
        && tx.state().host(host).is_some_and(must_confirm)
}

/// Whether an unknown runner is an order that was never started, of a runner that has since ended and been deleted. No recovery
/// can have lost an epoch of this incarnation. Without a record, the host discards the order (rule P14).
fn is_obsolete_order(tx: &Tx<'_>, observation: &Observation) -> bool {
    !tx.state().has_old_rule(OldRule::FirstRecoveries)
        && observation.rev == 0
        && observation.epoch.incarnation == tx.epoch().incarnation
}

fn project_for_orphans(name: ProjectName, created_at: crate::Millis) -> ProjectRecord {
    ProjectRecord {
        name,
        path: "/".into(),
        command: Vec::new(),
        max_runners: MAX_RUNNERS_LIMIT,
        created_at,
        names_given: 0,
        tells_overlaps: false,
        gathers_evidence: false,
        unsandboxed_tasks: false,
        setup: None,
        needs_test_reports: false,
        needs_check_port: false,
        needs_services: false,
        reviewer: None,
        agent: String::new(),
        served_at: crate::Millis(0),
        weight: 0,
        max_cpu_milli: 0,
        max_memory_bytes: 0,
        time_zone: String::new(),
        file: None,
        isolation: crate::Isolation::Process,
        sandbox: None,
        repository: None,
    }
}

/// Records a live runner that the cluster does not know. It goes into the project `orphaned`, where an operator can see and kill
/// it (rule P14). Returns whether the runner was recorded and counts towards [`UNKNOWN_RUNNERS_MAX`].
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
    let mut spec = RunnerSpec { slots: 1, workdir: "/".into(), ..RunnerSpec::default() };
    let mut hold_ms = hold_at_placement(tx.state(), &spec);
    if will_have_deadline(tx, host, observation) {
        spec.hold_ms = observation.stops_after_ms;
        hold_ms = hold_at_placement(tx.state(), &spec).max(spec.hold_ms);
    }
    if tx.state().project(&project).is_none() {
        tx.put(Row::from(project_for_orphans(project.clone(), created_at)));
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
        queued: tx.next_queue_place(),
        epoch: Some(observation.epoch),
        host: Some(host),
        on_disconnect: OnDisconnect::Keep,
        hold_ms,
        pinned: Some(host),
        rev: observation.rev,
        pid: observation.pid,
        kill_mechanism: observation.kill_mechanism,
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
        placed_in_incarnation: None,
        earlier: Vec::new(),
        run_details: RunDetails::default(),
    };
    let alert = "a host has a runner that the cluster does not know";
    tx.emit_runner_event(EventKind::SystemAlert, &runner, alert);
    tx.put_runner(runner);
    !tx.state().has_old_rule(OldRule::FirstHellos)
}

#[cfg(test)]
mod tests;
