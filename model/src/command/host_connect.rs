//! An agent connected: the host's facts and the full list of its runners.

mod before;
mod boots;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::host_reachable::widened;
use super::report::{ObserveResult, check_count, known_host, observe};
use crate::command::{Body, CommandResult, Observation, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::host::{HostFacts, HostLease, HostRecord, HostState, LeaseBound, Reboot};
use crate::id::{Epoch, HostId, NodeId, ProjectName};
use crate::identity::Actor;
use crate::lease::{placed_hold, placed_policy, reboot_waiting};
use crate::lifecycle::lose;
use crate::limits::{SLOTS_MAX, TEXT_BYTES_MAX};
use crate::project::{MAX_RUNNERS_LIMIT, ProjectRecord};
use crate::reply::{Code, ObservedKey, Rejected, Reply};
use crate::row::Row;
use crate::runner::{Lost, Marks, OnDisconnect, RunnerRecord, RunnerSpec, RunnerState, Want};
use crate::tx::Tx;

/// The hello of an agent, as its gateway proposes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostConnect {
    pub host: HostId,
    pub boot_id: String,
    pub facts: HostFacts,
    pub agent_version: String,
    pub gateway: NodeId,
    /// Incremented by the agent, and stored on its disk.
    pub connection: u64,
    /// Highest state index the agent has seen (P14); none = nothing yet.
    pub seen: Option<Epoch>,
    /// All runners on the host: live ones, and ended ones that were not acknowledged yet.
    pub observations: Vec<Observation>,
}

impl Body for HostConnect {
    const NAME: &'static str = "host_connect";
    const WHO: Who = Who::ByContent;

    fn may(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let revised = tx.state().is_at(REVISED_SINCE);
        self.check_length(revised)?;
        self.check_texts()?;
        let host = known_host(tx, self.host)?;
        let same_boot = host.boot_id == self.boot_id;
        let rebooted = !same_boot && !host.boot_id.is_empty();
        let returns = rebooted && host.previous_boot_id == self.boot_id;
        // A late hello from the previous boot does not prove a second machine. A running machine retries with a higher number.
        if (same_boot || (revised && returns)) && self.connection < host.connection {
            // Agents continue from the number at the end of this message.
            let message = format!("connection {} is not the newest, {}", self.connection, host.connection);
            return Err(Rejected::new(Code::StaleConnection, message, "close it"));
        }
        // Of two machines, the connected one keeps the identity until it becomes unresponsive.
        if returns && (!revised || host.state == HostState::Ready) {
            return Ok(Success::done(refuse_clone(tx, host)));
        }
        self.check_covered(&host)?;
        let host = if returns { cloned(tx, host) } else { host };
        let first_or_back = host.state != HostState::Ready || rebooted;
        let before = host.clone();
        let host = HostRecord { unlisted: host.unlisted || (revised && self.brings_runners(&host)), ..host };
        let host = match host.host_epoch {
            Some(_) if same_boot => host,
            _ => new_host_epoch(tx, host, rebooted),
        };
        let host_epoch = host.host_epoch.unwrap_or_else(|| tx.epoch());
        let host = self.updated(tx, host, rebooted, revised);
        if first_or_back {
            tx.host_event(EventKind::HostReady, &host, if rebooted { "host_rebooted" } else { "" });
        }
        tx.put_host(host);
        if revised && rebooted {
            boots::mark_earlier(tx, &before);
        }
        let acknowledged = self.take_list(tx);
        if revised {
            self.judge(tx)
        } else {
            self.judge_absent(tx, rebooted)
        }
        forget_settled_reboot(tx, self.host);
        Ok(Success::done(Reply::Connected { host_epoch, acknowledged }))
    }
}

impl HostConnect {
    /// For a host that has rejoined (P30): the cluster does not know whether these runners have a deadline (P13).
    fn brings_runners(&self, host: &HostRecord) -> bool {
        host.boot_id.is_empty() && self.observations.iter().any(|observation| !observation.state.is_ended())
    }

    /// A list must fit one entry, so the entry size limits it too.
    fn check_length(&self, revised: bool) -> Result<(), Rejected> {
        if !revised {
            return check_count(self.observations.len());
        }
        if self.observations.len() <= LISTED_MAX {
            return Ok(());
        }
        let message = format!("{} runners are more than {LISTED_MAX}", self.observations.len());
        Err(Rejected::new(Code::TooMany, message, "report those that have ended behind the hello"))
    }

    /// P3: after a fence, no covered runner may be left. The host must end them first; its own deadlines have done so, or are broken.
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

    fn check_texts(&self) -> Result<(), Rejected> {
        let texts = [&self.boot_id, &self.agent_version];
        let long = |text: &&String| text.len() > TEXT_BYTES_MAX;
        let facts = self.facts.features.iter().collect::<Vec<_>>();
        if texts.iter().chain(&facts).any(long) || facts.len() > FEATURES_MAX || self.boot_id.is_empty() {
            let message = "a hello needs a boot id, and short facts";
            return Err(Rejected::bad_argument("facts", message, "update the agent"));
        }
        if self.facts.slots > SLOTS_MAX {
            let message = format!("{} slots are more than {SLOTS_MAX}", self.facts.slots);
            return Err(Rejected::bad_argument("facts.slots", message, "configure fewer slots"));
        }
        Ok(())
    }

    fn updated(&self, tx: &Tx<'_>, host: HostRecord, rebooted: bool, revised: bool) -> HostRecord {
        // A hello from an ended boot can arrive after that of the next boot, which must then not be taken for a returning earlier boot.
        let late = revised && self.connection < host.connection;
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
            lease: widened(tx, host.lease),
            ..host
        }
    }

    fn take_list(&self, tx: &mut Tx<'_>) -> Vec<ObservedKey> {
        let mut acknowledged = Vec::with_capacity(self.observations.len());
        let mut strangers = tx.state().host(self.host).map_or(0, |host| host.strangers);
        for observation in &self.observations {
            adopt_newer(tx, self.host, observation);
            if observe(tx, self.host, observation) == ObserveResult::Stranger && strangers < STRANGERS_MAX {
                strangers += u32::from(quarantine(tx, self.host, observation));
            }
            acknowledged.push(observation.key());
        }
        if let Some(host) = tx.state().host(self.host).filter(|host| host.strangers != strangers).cloned() {
            tx.put_host(HostRecord { strangers, ..host });
        }
        acknowledged
    }
}

/// P14: only a report about the runner itself brings it back, not the host becoming reachable again.
fn miss(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let lost = runner.lost.filter(|lost| *lost != Lost::HostUnreachable);
    lose(tx, RunnerRecord { lost, ..runner }, Lost::NotListed);
}

/// Maximum runners in one hello: more than a host can run, and about as many as fit in an entry.
pub const LISTED_MAX: usize = 65_536;

/// Limit, per incarnation, on runners that a host reports and the cluster does not know (P14): as many as it may have been given after
/// the restored state. Further ones are not shown, and keep running.
const STRANGERS_MAX: u32 = 8192;

/// Maximum features per host.
const FEATURES_MAX: usize = 64;

/// Project in which runners show up that a host has and the cluster does not know.
pub(super) const ORPHANED: &str = "orphaned";

/// P3: the host is ready from this entry on. P13 sets the initial lease: the only host's is unbounded; a host that returns after a fence
/// kept its deadlines; nothing is known about a host forgotten in a recovery; a fresh boot has no runner that could lack a deadline.
fn new_host_epoch(tx: &Tx<'_>, host: HostRecord, rebooted: bool) -> HostRecord {
    let cluster = tx.state().cluster();
    let fresh = rebooted || host.boot_id.is_empty();
    let bound = match () {
        () if tx.state().hosts_present() == 1 => LeaseBound::Unbounded,
        () if host.unlisted => LeaseBound::Bounding,
        () if fresh => LeaseBound::Bounded,
        () => host.lease.bound,
    };
    let kept = if fresh && !host.unlisted { 0 } else { host.lease.widened_ms };
    let widened_ms = kept.max(cluster.map_or(0, |cluster| cluster.widening(tx.now())));
    let ttl_ms = cluster.map_or(host.lease.ttl_ms, |cluster| cluster.lease.ttl_ms);
    let at = tx.epoch();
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

/// A reboot that ended nothing needs no confirming.
fn forget_settled_reboot(tx: &mut Tx<'_>, host: HostId) {
    let host = tx.state().host(host).filter(|host| host.rebooted.is_some()).cloned();
    if let Some(host) = host.filter(|host| reboot_waiting(tx.state(), host.id).is_empty()) {
        tx.put_host(HostRecord { rebooted: None, ..host });
    }
}

/// P8: two machines alternate under one identity; neither may get any more runners.
fn cloned(tx: &mut Tx<'_>, host: HostRecord) -> HostRecord {
    tx.host_event(EventKind::SystemAlert, &host, &clone_message(&host));
    if !host.cordoned {
        tx.host_event(EventKind::HostCordoned, &host, "duplicate_host");
    }
    HostRecord { cordoned: true, cloned: true, ..host }
}

fn refuse_clone(tx: &mut Tx<'_>, host: HostRecord) -> Reply {
    let host = cloned(tx, host);
    let message = clone_message(&host);
    tx.put_host(host);
    let next = "give the copy an empty data directory and let it join with a new token";
    Reply::Rejected(Rejected::new(Code::DuplicateHost, message, next))
}

fn clone_message(host: &HostRecord) -> String {
    format!("host {} has come back to an earlier boot: two machines share its identity", host.name)
}

/// P30: after a recovery hosts may have placements that are newer than what was saved.
fn adopt_newer(tx: &mut Tx<'_>, host: HostId, observation: &Observation) {
    let state = tx.state();
    let (Some(runner), Some(host)) = (state.runner(observation.runner), state.host(host)) else { return };
    let newer = Some(observation.epoch) > runner.epoch;
    // A runner that has ended here was restarted after the restored state.
    let over = !runner.is_live() && observation.state.is_ended();
    // A repeated report about a runner that has been placed since.
    let told = Some(observation.epoch.incarnation) < runner.launched_in;
    if !newer || observation.epoch.incarnation >= tx.epoch().incarnation || over || told {
        return;
    }
    let revised = state.is_at(REVISED_SINCE);
    // A host that has listed the runner since shows that it is alive: another host's report does not take it away from that host.
    let elsewhere = runner.host != Some(host.id) && runner.state.is_placed() && runner.lost.is_none();
    if revised && elsewhere {
        return;
    }
    let killed = revised && runner.marks.killed_in == Some(tx.epoch().incarnation);
    let free = state.live_runner_named(&runner.name).is_none_or(|other| other.id == runner.id);
    let name = format!("{ORPHANED}-{}", runner.id).parse().ok().filter(|_| !free);
    let runner = RunnerRecord {
        name: name.unwrap_or_else(|| runner.name.clone()),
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
        // Another host may list a start that is newer still.
        marks: Marks { killed_in: runner.marks.killed_in, ..Marks::default() },
        ..runner.clone()
    };
    tx.runner_event(EventKind::RunnerRecovered, &runner, "listed by its host");
    tx.put_runner(runner);
}

/// P14: a live runner unknown to the cluster is shown, kept, and can be killed by an operator. Returns whether a runner was added.
fn quarantine(tx: &mut Tx<'_>, host: HostId, observation: &Observation) -> bool {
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
    // Earlier versions did not count them (P22).
    tx.state().is_at(REVISED_SINCE)
}

#[cfg(test)]
mod tests;
