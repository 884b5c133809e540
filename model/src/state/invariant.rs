//! Checks the invariants that must hold in the replicated state, whatever Raft entries led to it. These checks read the whole
//! state and are slow, so they are meant for tests and the simulation. Rule numbers such as P7 refer to docs/internals/protocol.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::event::{EventKind, RecordedEvent};
use crate::host::{HostRecord, HostState, LeaseBound};
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::identity::token::TokenState;
use crate::runner::{LostReason, OnDisconnect, RestartPolicy, RunnerRecord, RunnerState, Want};
use crate::state::State;
use crate::time::Millis;

/// The description of a broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Builds a [`Violation`] from the arguments of `format!`.
macro_rules! violation {
    ($($argument:tt)*) => { Violation(format!($($argument)*)) };
}

/// Returns all violations in `state`. Applying Raft entries must never produce a state that has any.
#[must_use]
pub fn check(state: &State) -> Vec<Violation> {
    let mut violations = Vec::new();
    check_indexes_and_digest(state, &mut violations);
    check_runner_rows(state, &mut violations);
    check_unique_names(state, &mut violations);
    check_no_runner_waits_while_quota_is_free(state, &mut violations);
    check_keys_and_ready_hosts(state, &mut violations);
    check_join_tokens(state, &mut violations);
    check_event_segments(state, &mut violations);
    check_host_rows(state, &mut violations);
    check_covered_epochs_are_over(state, &mut violations);
    check_nodes_support_cluster_version(state, &mut violations);
    // A coding agent's question to a person must not stay open after the epoch in which it was asked has ended.
    let stale = state
        .pending_questions()
        .filter(|question| !question.is_from_cluster() && !question.is_epoch_live(state));
    violations.extend(stale.map(|question| violation!("question {} outlives its epoch", question.id)));
    violations
}

/// Checks that a host is within its capacity (rule I4). This is guaranteed only right after a runner was placed on the host,
/// because the host's capacity can shrink later.
#[must_use]
pub fn check_host_capacity(state: &State, host: HostId) -> Vec<Violation> {
    let mut violations = Vec::new();
    let Some(record) = state.host(host) else { return violations };
    // `cpu_milli` is in thousandths of a core.
    let load = state.host_load(host);
    if load.slots > record.slots {
        violations.push(violation!("host {host} uses {} of {} slots", load.slots, record.slots));
    }
    for runner in state.runners_on(host) {
        let (cpu, memory) = (runner.spec.cpu_milli, runner.spec.memory_bytes);
        if (cpu > 0 && load.cpu_milli > record.cpu_milli)
            || (memory > 0 && load.memory_bytes > record.memory_bytes)
        {
            violations.push(violation!("host {host} is overloaded with {load}"));
        }
    }
    violations
}

fn check_indexes_and_digest(state: &State, violations: &mut Vec<Violation>) {
    if !state.indexes_match_rows() {
        violations.push(Violation("the indexes differ from those rebuilt from rows".into()));
    }
    if state.digest() != state.recomputed_digest() {
        violations.push(Violation("the state's digest differs from the recomputed digest".into()));
    }
}

fn check_runner_rows(state: &State, violations: &mut Vec<Violation>) {
    for runner in state.runners() {
        for (is_obeyed, problem) in runner_rules(state, runner) {
            if !is_obeyed {
                violations.push(violation!("runner {}: {problem}: {runner:?}", runner.id));
            }
        }
    }
}

/// For each rule, whether the runner obeys it, and the text that describes a violation.
fn runner_rules(state: &State, runner: &RunnerRecord) -> [(bool, &'static str); 18] {
    let (placed, ended) = (runner.state.is_placed(), runner.state.is_ended());
    let pending = runner.state == RunnerState::Pending;
    let host = runner.host.and_then(|host| state.host(host));
    let has_reboot = host.is_some_and(|host| host.rebooted.is_some());
    let is_host_removed = host.is_some_and(|host| host.state == HostState::Removed);
    let has_restart_delay = runner.retry.as_ref().is_some_and(|retry| retry.not_before > Millis(0));
    // The runner has ended, and will restart once it is settled.
    let awaits_settling = ended && !runner.settled && runner.restart_wanted;
    // The policy `on_disconnect` says whether the runner stops or keeps running when its host loses contact with the leader.
    // Placing a runner sets this policy and the hold. Until then they must be `Keep` and 0.
    let has_initial_policy = runner.on_disconnect == OnDisconnect::Keep && runner.hold_ms == 0;
    [
        (state.project(&runner.project).is_some(), "has no project"),
        (!placed || (host.is_some() && runner.epoch.is_some()), "is placed without host or epoch"),
        (!pending || (runner.host.is_none() && runner.epoch.is_none()), "is pending with a host or epoch"),
        (runner.epoch.is_some() == runner.host.is_some(), "has only one of host and epoch"),
        (runner.lost.is_none() || placed, "is lost without being placed"),
        (!pending || runner.want == Want::Run, "is pending but was asked to stop"),
        (!placed || runner.admitted, "is placed without a quota place"),
        (!runner.admitted || !runner.run_details.awaits_predecessors, "has a quota place before its turn"),
        (
            !ended || (!runner.admitted && runner.ended_at.is_some()),
            "has ended, but is admitted or has no end time",
        ),
        // `settled` starts out true. It becomes false only when the runner ends without proof that its processes are gone.
        (
            ended || (runner.settled && runner.exit.is_none()),
            "is live, but has an exit or `settled` is false",
        ),
        (!placed || runner.hold_ms > 0, "is placed without a hold"),
        (!pending || has_initial_policy, "is pending, but keeps the policy or hold of a placement"),
        (
            runner.lost != Some(LostReason::HostRebooted) || has_reboot,
            "is lost due to a reboot, but its host has no recorded reboot",
        ),
        (
            runner.lost != Some(LostReason::HostRemoved) || is_host_removed,
            "wrongly says its host was removed",
        ),
        (
            // `retry` counts automatic restarts, and is set if the runner has a restart policy. Other runners
            // can have `retry` too, because restarts after a host failure are also counted.
            runner.spec.restart == RestartPolicy::Never || runner.retry.is_some(),
            "has a restart policy and a `retry` field that disagree",
        ),
        (pending || !has_restart_delay || awaits_settling, "has a restart delay but is not pending"),
        (
            !runner.restart_wanted || (placed && runner.want != Want::Run) || awaits_settling,
            "is marked for restart, but is neither stopping nor waiting to settle",
        ),
        // `run_details.boot` is set if the runner was started before its host's latest reboot.
        (
            runner.run_details.boot.is_none() || has_reboot,
            "has `run_details.boot`, but its host has no recorded reboot",
        ),
    ]
}

fn check_host_rows(state: &State, violations: &mut Vec<Violation>) {
    for host in state.hosts() {
        for (is_obeyed, problem) in host_rules(state, host) {
            if !is_obeyed {
                violations.push(violation!("host {}: {problem}: {host:?}", host.id));
            }
        }
    }
}

/// For each rule, whether the host obeys it, and the text that describes a violation.
fn host_rules(state: &State, host: &HostRecord) -> [(bool, &'static str); 6] {
    let has_epoch = host.host_epoch.is_some();
    let removed = host.state == HostState::Removed;
    // An unbounded lease never expires. A host can have such a lease only if it is the cluster's only host.
    let is_alone = state.registered_host_count() == 1;
    [
        // `ended_host_epoch` and `covered` are cleared when the next host epoch begins.
        (host.ended_host_epoch.is_none() || !has_epoch, "has both a current and a fenced host epoch"),
        (host.covered.is_empty() || !has_epoch, "has a host epoch while covered runners remain"),
        (!removed || !has_epoch, "is removed but has a host epoch"),
        (!host.is_runner_list_missing || !has_epoch, "has a host epoch but has not sent its runner list"),
        (!host.draining || host.cordoned, "is draining but accepts new runners"),
        (
            removed || is_alone || host.lease.bound != LeaseBound::Unbounded,
            "is not alone but has an unbounded lease",
        ),
    ]
}

/// Checks that no runner is still live in an epoch that a fence has covered, or in an earlier one (rules P7, P8).
fn check_covered_epochs_are_over(state: &State, violations: &mut Vec<Violation>) {
    for host in state.hosts() {
        for (id, epoch) in &host.covered {
            let runner = state.runner(*id).filter(|runner| runner.is_live());
            if runner.is_some_and(|runner| runner.epoch.is_some_and(|current| current <= *epoch)) {
                violations.push(violation!("runner {id} is live in {epoch}, which a fence covered"));
            }
        }
    }
}

fn check_nodes_support_cluster_version(state: &State, violations: &mut Vec<Violation>) {
    let version = state.cluster().map_or(0, |cluster| cluster.version);
    for node in state.nodes().filter(|node| !node.removed && node.max_version < version) {
        violations.push(violation!("node {} cannot apply cluster version {version}", node.id));
    }
}

/// Checks the transition from `before` to `after`. `events` are the events that it emitted. A runner can leave an epoch only if
/// the end of that epoch is proven (rules P8, P15). Normally one of the events must record that end. The comments below give the
/// exceptions.
#[must_use]
pub fn check_step(before: &State, after: &State, events: &[Arc<RecordedEvent>]) -> Vec<Violation> {
    let has_event = |kinds: &[EventKind], runner: RunnerId, epoch: Option<Epoch>| {
        events.iter().any(|e| kinds.contains(&e.kind) && e.runner == Some(runner) && e.epoch == epoch)
    };
    let mut violations = Vec::new();
    let is_recovery = events.iter().any(|event| event.kind == EventKind::ClusterRecovered);
    for old in before.runners().filter(|runner| runner.occupied_host().is_some()) {
        let Some(new) = after.runner(old.id) else {
            violations.push(violation!("runner {} was deleted while on a host", old.id));
            continue;
        };
        // After a recovery, a runner list can reveal a newer epoch of the runner. The same list can say that this epoch has
        // ended.
        let is_from_list =
            |e: &&Arc<RecordedEvent>| e.kind == EventKind::RunnerRecovered && e.runner == Some(old.id);
        let listed_epoch = events.iter().filter(is_from_list).filter_map(|event| event.epoch).max();
        let latest = old.epoch.max(listed_epoch);
        if new.epoch == latest {
            continue;
        }
        // A recovery queues a starting runner again, as if its start request had never been sent (rule P30).
        if is_recovery && old.state == RunnerState::Starting && new.state == RunnerState::Pending {
            continue;
        }
        // The host rebooted before it received the start request, so the runner got a new epoch on the same host (rule P8).
        let still_starting =
            old.state == RunnerState::Starting && new.state == old.state && new.host == old.host;
        if still_starting && new.epoch > old.epoch && has_event(&[EventKind::RunnerPlaced], old.id, new.epoch)
        {
            continue;
        }
        let has_ended = has_event(&[EventKind::RunnerStopped, EventKind::RunnerFailed], old.id, latest);
        // A runner that ended unsettled restarts later, once its processes are gone. Its end event was in an earlier transition.
        let has_restarted = !old.settled && new.restarts > old.restarts && old.retry.is_some();
        if !((old.is_live() && has_ended) || (!old.is_live() && has_restarted)) || new.epoch.is_some() {
            violations.push(violation!(
                "runner {} left {:?} without an end event: {new:?}",
                old.id,
                old.epoch
            ));
        }
        let fenced = has_event(&[EventKind::RunnerFenced], old.id, old.epoch);
        // A runner with the policy `Keep` continues to run when its host loses contact, so it must never be fenced.
        let keeps_running = crate::state::query::effective_policy(before, old) == OnDisconnect::Keep;
        if fenced && keeps_running {
            violations.push(violation!("runner {} was fenced despite `Keep`", old.id));
        }
    }
    violations
}

fn check_unique_names(state: &State, violations: &mut Vec<Violation>) {
    let mut names: BTreeSet<&RunnerName> = BTreeSet::new();
    for runner in state.runners().filter(|runner| runner.is_live()) {
        if !names.insert(&runner.name) {
            violations.push(violation!("two live runners are called {}", runner.name));
        }
    }
    let mut hosts = BTreeSet::new();
    for host in state.hosts().filter(|host| host.state != HostState::Removed) {
        if !hosts.insert(&host.name) {
            violations.push(violation!("two hosts are called {}", host.name));
        }
    }
}

fn check_no_runner_waits_while_quota_is_free(state: &State, violations: &mut Vec<Violation>) {
    let mut projects: BTreeMap<&ProjectName, (u32, bool)> = BTreeMap::new();
    for runner in state.runners().filter(|runner| runner.is_live()) {
        let (admitted, any_waits) = projects.entry(&runner.project).or_default();
        *admitted += u32::from(runner.admitted);
        *any_waits |= !runner.admitted && !runner.run_details.awaits_predecessors;
    }
    for (name, (admitted, any_waits)) in projects {
        let max = state.project(name).map_or(0, |project| project.max_runners);
        if any_waits && admitted < max {
            violations.push(violation!(
                "a runner waits although project {name} uses {admitted} of {max} quota places"
            ));
        }
    }
}

/// Checks that public keys have owners, that removed hosts have no valid key, and that ready hosts have a host epoch.
fn check_keys_and_ready_hosts(state: &State, violations: &mut Vec<Violation>) {
    for key in state.keys() {
        let has_owner = match &key.identity {
            Actor::System => false,
            // A joining node gets its id before it has a row, so only check that the id has been issued.
            Actor::Node(id) => state.cluster().is_some_and(|cluster| *id < cluster.next_node),
            // A removed host's row is deleted eventually, but its key is kept.
            Actor::Host(id) => key.removed || state.host(*id).is_some(),
            Actor::User(name) => state.user(name).is_some(),
        };
        if !has_owner {
            violations.push(violation!("the owner {} of a key does not exist", key.identity));
        }
    }
    for host in state.hosts() {
        let removed = host.state == HostState::Removed;
        let mut keys = state.keys_of(&Actor::Host(host.id));
        if removed && keys.any(|key| !key.removed) {
            violations.push(violation!("host {} is removed and has a valid key", host.id));
        }
        if host.state == HostState::Ready && host.host_epoch.is_none() {
            violations.push(violation!("host {} is ready without a host epoch", host.id));
        }
    }
}

/// Checks that each join token has registered as many keys as it was used, and no more than it allows.
fn check_join_tokens(state: &State, violations: &mut Vec<Violation>) {
    let mut keys_of_token = BTreeMap::<_, u32>::new();
    for token in state.keys().filter_map(|key| key.token) {
        *keys_of_token.entry(token).or_default() += 1;
    }
    for token in state.tokens() {
        let used = matches!(token.state, TokenState::Used { .. });
        let keys = keys_of_token.get(&token.id).copied().unwrap_or(0);
        if keys > 1 && token.uses.is_none() {
            violations.push(violation!("token {} registered two keys", token.id));
        }
        // The keys of a fleet's removed hosts can be trimmed while its token is still valid.
        let agrees = token.uses.map_or(used == (keys > 0), |uses| {
            keys <= uses.taken && uses.taken <= uses.allowed && used == (uses.taken == uses.allowed)
        });
        if !agrees {
            violations.push(violation!("the state of token {} disagrees with the keys", token.id));
        }
    }
}

/// Checks the segments (consecutive parts) of the event log. No segment is empty, and they are in order. Each segment continues
/// the audit chain, in which every event is hashed together with the previous event.
fn check_event_segments(state: &State, violations: &mut Vec<Violation>) {
    let mut previous_last = None;
    for segment in state.segments() {
        if segment.first > segment.last || previous_last >= Some(segment.first) || segment.count == 0 {
            violations.push(violation!("segment {segment:?} is empty or out of order"));
        }
        previous_last = Some(segment.last);
    }
    for (old, new) in state.segments().zip(state.segments().skip(1)) {
        let continues_chain = match (old.chain, new.chain) {
            // `before` is the hash that a segment starts from, and `head` is the hash that it ends with.
            (Some(old), Some(new)) => new.before == old.head,
            (None, Some(new)) => new.before == crate::CHAIN_START,
            (old, None) => old.is_none(),
        };
        if !continues_chain {
            violations.push(violation!("the audit chain is broken before event {}", new.first));
        }
    }
}

#[cfg(test)]
mod tests;
