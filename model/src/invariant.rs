//! Checks the invariants that must hold in every state, whatever entries led to it. Tests and the simulation call these checks; they read
//! the whole state, so they are slow.
//!
//! The checks use these terms:
//! - An *epoch* is one start of a runner.
//! - An ended runner is *settled* once it is proven that none of its processes is left.
//! - A project may have only so many runners at once. A runner that counts towards that limit is *admitted*, and holds a *quota place*.
//! - A *fence* is the leader's declaration that runners on a silent host are dead, so that they may start elsewhere. It *covers* them.
//! - A runner's *hold* is how long it may keep running while its host has no contact with the leader.
//! - A *host epoch* is the period from a host's admission until it reboots or is fenced.
//! - A *recovery* is a restore from a backup or a forced recovery of a lost quorum. Both can lose the newest log entries.
//! - A host has *listed* once it has sent the full list of its runners, which it does on connecting.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::command::VERSION_6;
use crate::event::{EventKind, RecordedEvent};
use crate::host::{HostRecord, HostState, LeaseBound};
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::runner::{Lost, OnDisconnect, RestartPolicy, RunnerRecord, RunnerState, Want};
use crate::state::State;
use crate::time::Millis;
use crate::token::TokenState;

/// A broken invariant, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Everything that is wrong with a state; empty for every state that entries can lead to.
#[must_use]
pub fn check(state: &State) -> Vec<Violation> {
    let mut found = Vec::new();
    derived_data_is_exact(state, &mut found);
    runner_rows_are_consistent(state, &mut found);
    live_names_are_unique(state, &mut found);
    no_runner_waits_while_quota_is_free(state, &mut found);
    keys_belong_to_someone(state, &mut found);
    tokens_admit_one_key(state, &mut found);
    events_are_counted_in_order(state, &mut found);
    host_rows_are_consistent(state, &mut found);
    covered_epochs_are_over(state, &mut found);
    nodes_support_the_cluster_version(state, &mut found);
    // An agent program's question to a person must not stay pending after the epoch that asked it.
    let outlived = state.pending_questions().filter(|question| !question.is_epoch_live(state));
    found.extend(outlived.map(|question| Violation(format!("question {} outlives its epoch", question.id))));
    found
}

/// Checks that a host is within its capacity (rule I4 in docs/protocol.md). This holds only right after a placement on it, since a host may
/// shrink later.
#[must_use]
pub fn check_placed(state: &State, host: HostId) -> Vec<Violation> {
    let mut found = Vec::new();
    let Some(record) = state.host(host) else { return found };
    let load = state.host_load(host);
    if load.slots > record.slots {
        found.push(Violation(format!("host {host} carries {} of {} slots", load.slots, record.slots)));
    }
    for runner in state.runners_on(host) {
        let (cpu, memory) = (runner.spec.cpu_milli, runner.spec.memory_bytes);
        if (cpu > 0 && load.cpu_milli > record.cpu_milli)
            || (memory > 0 && load.memory_bytes > record.memory_bytes)
        {
            found.push(Violation(format!("host {host} carries {load}, more than it has")));
        }
    }
    found
}

fn derived_data_is_exact(state: &State, found: &mut Vec<Violation>) {
    if !state.index_is_exact() {
        found.push(Violation("the indexes differ from those rebuilt from rows".into()));
    }
    if state.digest() != state.recomputed_digest() {
        found.push(Violation("the digest differs from the recomputed one".into()));
    }
}

fn runner_rows_are_consistent(state: &State, found: &mut Vec<Violation>) {
    for runner in state.runners() {
        for (holds, what) in runner_rules(state, runner) {
            if !holds {
                found.push(Violation(format!("runner {}: {what}: {runner:?}", runner.id)));
            }
        }
    }
}

/// For each rule, whether the runner obeys it, and the text that describes a violation.
fn runner_rules(state: &State, runner: &RunnerRecord) -> [(bool, &'static str); 17] {
    let (placed, ended) = (runner.state.is_placed(), runner.state.is_ended());
    let pending = runner.state == RunnerState::Pending;
    let host = runner.host.and_then(|host| state.host(host));
    let on_host = host.is_some();
    let has_delay = runner.retry.as_ref().is_some_and(|retry| retry.not_before > Millis(0));
    let is_version_6 = state.is_at(VERSION_6);
    // The runner has ended, and restarts once no process of its last start is left.
    let awaits_settling = is_version_6 && ended && !runner.settled && runner.restart_wanted;
    // A placement sets the policy for lost contact and the hold. These are their values without a placement.
    let unplaced = runner.on_disconnect == OnDisconnect::Keep && runner.hold_ms == 0;
    [
        (state.project(&runner.project).is_some(), "has no project"),
        (!placed || (on_host && runner.epoch.is_some()), "is placed without host or epoch"),
        (!pending || (runner.host.is_none() && runner.epoch.is_none()), "is pending with a host or epoch"),
        (runner.epoch.is_some() == runner.host.is_some(), "has an epoch without host or the reverse"),
        (runner.lost.is_none() || placed, "is lost without being placed"),
        (!pending || runner.want == Want::Run, "is pending and wanted to stop"),
        (!placed || runner.admitted, "is placed without a quota place"),
        (!ended || (!runner.admitted && runner.ended_at.is_some()), "has ended and holds a quota place"),
        (ended || (runner.settled && runner.exit.is_none()), "lives and has an end"),
        (!placed || runner.hold_ms > 0, "is placed without a hold"),
        (!pending || unplaced, "is pending under a policy of its last placement"),
        (
            runner.lost != Some(Lost::HostRebooted) || host.is_some_and(|host| host.rebooted.is_some()),
            "waits for a reboot that nobody confirms",
        ),
        (
            runner.lost != Some(Lost::HostRemoved) || host.is_some_and(|h| h.state == HostState::Removed),
            "is lost with a host that is there",
        ),
        (
            // From version 6 on, every runner that restarted automatically remembers how often.
            (runner.spec.restart != RestartPolicy::Never) == runner.retry.is_some()
                || (is_version_6 && runner.retry.is_some()),
            "has half a restart policy",
        ),
        (pending || !has_delay || awaits_settling, "waits for a restart and is not pending"),
        (
            !runner.restart_wanted || (placed && runner.want != Want::Run) || awaits_settling,
            "waits for a restart unasked",
        ),
        (
            runner.marks.boot.is_none() || host.is_some_and(|host| host.rebooted.is_some()),
            "waits for an earlier boot that nobody looks at",
        ),
    ]
}

fn host_rows_are_consistent(state: &State, found: &mut Vec<Violation>) {
    for host in state.hosts() {
        for (holds, what) in host_rules(state, host) {
            if !holds {
                found.push(Violation(format!("host {}: {what}: {host:?}", host.id)));
            }
        }
    }
}

/// For each rule, whether the host obeys it, and the text that describes a violation.
fn host_rules(state: &State, host: &HostRecord) -> [(bool, &'static str); 6] {
    let has_epoch = host.host_epoch.is_some();
    let removed = host.state == HostState::Removed;
    // Only a cluster's only host may have an unbounded lease, under which its runners have no deadline.
    let alone = state.hosts_present() == 1;
    [
        (host.fenced.is_none() || !has_epoch, "holds a host epoch beside one that has ended"),
        (host.covered.is_empty() || !has_epoch, "holds a host epoch, and what was covered is not shown dead"),
        (!removed || !has_epoch, "is removed and holds a host epoch"),
        (!host.unlisted || !has_epoch, "holds a host epoch and has not listed"),
        (!host.draining || host.cordoned, "is emptied and takes new runners"),
        (removed || alone || host.lease.bound != LeaseBound::Unbounded, "is unbounded beside others"),
    ]
}

/// Checks that no epoch that a fence has covered is live; its runner may only continue in a higher epoch (rules P7, P8).
fn covered_epochs_are_over(state: &State, found: &mut Vec<Violation>) {
    for host in state.hosts() {
        for (id, epoch) in &host.covered {
            let runner = state.runner(*id).filter(|runner| runner.is_live());
            if runner.is_some_and(|runner| runner.epoch.is_some_and(|current| current <= *epoch)) {
                found.push(Violation(format!("runner {id} lives under {epoch}, which a fence covered")));
            }
        }
    }
}

fn nodes_support_the_cluster_version(state: &State, found: &mut Vec<Violation>) {
    let version = state.cluster().map_or(0, |cluster| cluster.version);
    for node in state.nodes().filter(|node| !node.removed && node.max_version < version) {
        found.push(Violation(format!("node {} cannot apply cluster version {version}", node.id)));
    }
}

/// Checks one transition between states. A runner may leave an epoch only if an event records the epoch's end, or if its host lists a
/// higher epoch after a recovery. It never leaves an epoch whose end is not proven (rules P8, P15).
#[must_use]
pub fn check_step(before: &State, after: &State, events: &[Arc<RecordedEvent>]) -> Vec<Violation> {
    let has_event = |kinds: &[EventKind], runner: RunnerId, epoch: Option<Epoch>| {
        events.iter().any(|e| kinds.contains(&e.kind) && e.runner == Some(runner) && e.epoch == epoch)
    };
    let mut found = Vec::new();
    let recovered = events.iter().any(|event| event.kind == EventKind::ClusterRecovered);
    for old in before.runners().filter(|runner| runner.occupies().is_some()) {
        let Some(new) = after.runner(old.id) else {
            found.push(Violation(format!("runner {} is gone while it took room", old.id)));
            continue;
        };
        // A host's list can replace the runner's epoch by a later one, and end that one in the same step.
        let listed =
            |e: &&Arc<RecordedEvent>| e.kind == EventKind::RunnerRecovered && e.runner == Some(old.id);
        let adopted = events.iter().filter(listed).filter_map(|event| event.epoch).max();
        let latest = old.epoch.max(adopted);
        if new.epoch == latest {
            continue;
        }
        // A recovery queues a starting runner again, as if its start request had never been sent (rule P30).
        if recovered && old.state == RunnerState::Starting && new.state == RunnerState::Pending {
            continue;
        }
        // The host rebooted before it received the start request, so the runner got a new epoch on the same host (rule P8).
        let unsent = old.state == RunnerState::Starting && new.state == old.state && new.host == old.host;
        if unsent && new.epoch > old.epoch && has_event(&[EventKind::RunnerPlaced], old.id, new.epoch) {
            continue;
        }
        let ended = has_event(&[EventKind::RunnerStopped, EventKind::RunnerFailed], old.id, latest);
        // An epoch may end with processes left. Once the host reports them gone, the runner may restart without a second end event.
        let proven = !old.settled && new.restarts > old.restarts && old.retry.is_some();
        if !((old.is_live() && ended) || (!old.is_live() && proven)) || new.epoch.is_some() {
            found.push(Violation(format!("runner {} left {:?} without its end: {new:?}", old.id, old.epoch)));
        }
        let fenced = has_event(&[EventKind::RunnerFenced], old.id, old.epoch);
        // A runner with the policy `Keep` runs on without contact, so it must never be fenced.
        let kept = crate::query::effective_policy(before, old) == OnDisconnect::Keep;
        if fenced && kept {
            found.push(Violation(format!("runner {} was fenced and is to be kept", old.id)));
        }
    }
    found
}

fn live_names_are_unique(state: &State, found: &mut Vec<Violation>) {
    let mut names: BTreeSet<&RunnerName> = BTreeSet::new();
    for runner in state.runners().filter(|runner| runner.is_live()) {
        if !names.insert(&runner.name) {
            found.push(Violation(format!("two live runners are called {}", runner.name)));
        }
    }
    let mut hosts = BTreeSet::new();
    for host in state.hosts().filter(|host| host.state != HostState::Removed) {
        if !hosts.insert(&host.name) {
            found.push(Violation(format!("two hosts are called {}", host.name)));
        }
    }
}

fn no_runner_waits_while_quota_is_free(state: &State, found: &mut Vec<Violation>) {
    let mut uses: BTreeMap<&ProjectName, (u32, bool)> = BTreeMap::new();
    for runner in state.runners().filter(|runner| runner.is_live()) {
        let (admitted, waits) = uses.entry(&runner.project).or_default();
        *admitted += u32::from(runner.admitted);
        *waits |= !runner.admitted;
    }
    for (name, (admitted, waits)) in uses {
        let max = state.project(name).map_or(0, |project| project.max_runners);
        if waits && admitted < max {
            found.push(Violation(format!("project {name} uses {admitted} of {max} and someone waits")));
        }
    }
}

fn keys_belong_to_someone(state: &State, found: &mut Vec<Violation>) {
    for key in state.keys() {
        // A removed host's row may be trimmed; its key is not.
        let known = match &key.identity {
            Actor::System => false,
            // A reserved node has no row yet.
            Actor::Node(id) => state.cluster().is_some_and(|cluster| *id < cluster.next_node),
            Actor::Host(id) => key.removed || state.host(*id).is_some(),
            Actor::User(name) => state.user(name).is_some(),
        };
        if !known {
            found.push(Violation(format!("a key belongs to {}, who is not there", key.identity)));
        }
    }
    for host in state.hosts() {
        let removed = host.state == HostState::Removed;
        let mut keys = state.keys_of(&Actor::Host(host.id));
        if removed && keys.any(|key| !key.removed) {
            found.push(Violation(format!("host {} is removed and has a valid key", host.id)));
        }
        if host.state == HostState::Ready && host.host_epoch.is_none() {
            found.push(Violation(format!("host {} is ready without host epoch", host.id)));
        }
    }
}

/// Checks that each used join token has admitted exactly one key, and every other token none.
fn tokens_admit_one_key(state: &State, found: &mut Vec<Violation>) {
    let mut admitted = BTreeSet::new();
    for key in state.keys() {
        if let Some(token) = key.token
            && !admitted.insert(token)
        {
            found.push(Violation(format!("token {token} admitted two keys")));
        }
    }
    for token in state.tokens() {
        let used = matches!(token.state, TokenState::Used { .. });
        if used != admitted.contains(&token.id) {
            found.push(Violation(format!("token {} and the keys it admitted disagree", token.id)));
        }
    }
}

/// Checks the segments (consecutive parts) of the event log: none is empty, they are in order, and each continues the audit chain,
/// in which every event is hashed together with the one before.
fn events_are_counted_in_order(state: &State, found: &mut Vec<Violation>) {
    let mut last = None;
    for segment in state.segments() {
        if segment.first > segment.last || last >= Some(segment.first) || segment.count == 0 {
            found.push(Violation(format!("segment {segment:?} is empty or out of order")));
        }
        last = Some(segment.last);
    }
    for (old, new) in state.segments().zip(state.segments().skip(1)) {
        let follows = match (old.chain, new.chain) {
            (Some(old), Some(new)) => new.before == old.head,
            (None, Some(new)) => new.before == crate::CHAIN_START,
            (old, None) => old.is_none(),
        };
        if !follows {
            found.push(Violation(format!("the audit chain is broken before event {}", new.first)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RowKey;
    use crate::lab::Lab;
    use crate::row::Row;

    #[test]
    fn an_invalid_runner_row_is_found() {
        let mut lab = Lab::new();
        lab.create_project("web", 1).unwrap();
        let runners = lab.launch("web", 2);
        assert_eq!(check(&lab.state), []);
        let waiting = lab.state.runner(runners[1]).unwrap().clone();
        let invalid = RunnerRecord { admitted: true, lost: Some(Lost::NotListed), ..waiting };
        let rows = lab.state.rows().filter(|row| row.key() != RowKey::Runner(invalid.id));
        let state = State::from_rows(rows.chain([Row::from(invalid.clone())]).collect::<Vec<_>>());
        assert_eq!(check(&state).len(), 1);
        let mut stale = lab.state.clone();
        stale.put(invalid.into());
        assert!(check(&stale).iter().any(|v| v.0.contains("digest")), "{:?}", check(&stale));
    }

    fn violations_text(rows: Vec<Row>) -> String {
        let violations: Vec<_> =
            check(&State::from_rows(rows)).into_iter().map(|violation| violation.0).collect();
        violations.join("\n")
    }

    /// The rows of a state, after `change` was applied to each of them.
    fn rows_changed_by(state: &State, change: impl Fn(&mut Row)) -> Vec<Row> {
        let mut rows: Vec<_> = state.rows().collect();
        rows.iter_mut().for_each(change);
        rows
    }

    #[test]
    fn p3_p7_a_covered_epoch_that_lives_is_found() {
        let mut lab = Lab::new();
        lab.create_project("web", 3).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (runner, epoch) = lab.placed(a, OnDisconnect::Stop, true);
        assert_eq!(violations_text(lab.state.rows().collect()), "");
        let rows = rows_changed_by(&lab.state, |row| {
            if let Row::Host(host) = row
                && host.id == a
            {
                Arc::make_mut(host).covered.insert(runner, epoch);
            }
        });
        let violations = violations_text(rows);
        assert!(violations.contains("which a fence covered"), "{violations}");
        assert!(violations.contains("what was covered is not shown dead"), "{violations}");
    }

    #[test]
    fn invalid_host_and_node_rows_are_found() {
        let mut lab = Lab::new();
        lab.two_hosts(4);
        type Change = fn(&mut HostRecord);
        let cases: [(Change, &str); 5] = [
            (|host| host.fenced = host.host_epoch, "beside one that has ended"),
            (|host| host.state = HostState::Removed, "is removed and holds a host epoch"),
            (|host| host.unlisted = true, "has not listed"),
            (|host| host.draining = true, "is emptied and takes new runners"),
            (|host| host.lease.bound = LeaseBound::Unbounded, "is unbounded beside others"),
        ];
        for (change, expected) in cases {
            let violations = violations_text(rows_changed_by(&lab.state, |row| {
                if let Row::Host(host) = row {
                    change(Arc::make_mut(host))
                }
            }));
            assert!(violations.contains(expected), "{expected}: {violations}");
        }
        let violations = violations_text(rows_changed_by(&lab.state, |row| {
            if let Row::Node(node) = row {
                Arc::make_mut(node).max_version = 1
            }
        }));
        let expected = format!("cannot apply cluster version {}", crate::NEWEST_CLUSTER_VERSION);
        assert!(violations.contains(&expected), "{violations}");
    }

    #[test]
    fn p8_leaving_an_epoch_without_its_end_is_found() {
        let mut lab = Lab::new();
        lab.create_project("web", 3).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (runner, _) = lab.placed(a, OnDisconnect::Keep, true);
        let before = lab.state.clone();
        let raise_epoch = |row: &mut Row| {
            if let Row::Runner(record) = row {
                let record = Arc::make_mut(record);
                record.epoch = record.epoch.map(|epoch| Epoch { index: epoch.index + 1, ..epoch });
            }
        };
        let after = State::from_rows(rows_changed_by(&before, raise_epoch));
        let violations = check_step(&before, &after, &[]);
        assert!(violations.len() == 1 && violations[0].0.contains("without its end"), "{violations:?}");
        let gone = State::from_rows(before.rows().filter(|row| !matches!(row, Row::Runner(_))));
        assert!(check_step(&before, &gone, &[])[0].0.contains("is gone while it took room"));
        lab.remove_host("a").unwrap();
        let mut event =
            lab.changes.events().iter().find(|e| e.kind == EventKind::RunnerFailed).cloned().unwrap();
        let mut requeued = lab.state.runner(runner).unwrap().clone();
        requeued.epoch = None;
        let rows = rows_changed_by(&before, |row| {
            if let Row::Runner(record) = row {
                *record = Arc::new(requeued.clone())
            }
        });
        let after = State::from_rows(rows);
        assert_eq!(check_step(&before, &after, std::slice::from_ref(&event)), []);
        // One list from a host brings a later epoch and reports that it has ended (rule P30).
        let mut later = event.clone();
        Arc::make_mut(&mut later).epoch = event.epoch.map(|epoch| Epoch { index: epoch.index + 1, ..epoch });
        let mut adopted = later.clone();
        Arc::make_mut(&mut adopted).kind = EventKind::RunnerRecovered;
        assert_eq!(check_step(&before, &after, &[adopted, later.clone()]), []);
        assert!(check_step(&before, &after, &[later])[0].0.contains("without its end"));
        let failed = event.clone();
        Arc::make_mut(&mut event).kind = EventKind::RunnerFenced;
        assert!(check_step(&before, &after, &[failed, event])[0].0.contains("is to be kept"));
    }
}
