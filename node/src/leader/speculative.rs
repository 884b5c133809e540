//! Proposes a launch and the placement of its runners in one Raft append, so that the runners start after one disk sync instead
//! of two.
//!
//! The placements are speculative: they are planned before the launch is applied. The state machine checks each of them again. If
//! it refuses one, the leader's normal placement loop finds a host for that runner.

use std::sync::Arc;
use std::time::Duration;

use stratavore_model::command::{Assign, Launch, Placement};
use stratavore_model::state::query;
use stratavore_model::{Actor, Command, Entry, Millis, Need, State};
use stratavore_raft::{Applied, Handle, ProposeError};
use stratavore_scheduler::View;
use tokio::sync::Semaphore;

use crate::config::TaskHold;
use crate::leader::placement::{PlacementCounters, offered_task_hold};
use crate::propose::{is_transient, propose_until_committed};

/// Only one speculative proposal is allowed at a time, because a second would not know which hosts the first has chosen. Launches
/// that arrive in the meantime are left to the placement loop. That loop works in batches, which is efficient in a busy cluster.
const IN_FLIGHT_MAX: usize = 1;

/// Proposes launches together with their placements.
#[derive(Clone)]
pub(crate) struct SpeculativePlacer {
    raft: Handle,
    counters: PlacementCounters,
    permits: Arc<Semaphore>,
    task_hold: TaskHold,
}

impl SpeculativePlacer {
    pub(crate) fn new(raft: Handle, counters: PlacementCounters, task_hold: TaskHold) -> Self {
        Self { raft, counters, task_hold, permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)) }
    }

    /// Proposes the entry, and retries until its outcome is known. If the entry is a launch and its placements can be predicted,
    /// proposes the placements too. The entry must be idempotent, because a retry might commit it twice (see
    /// [`propose_until_committed`]).
    ///
    /// # Errors
    /// Fails in the same cases as [`propose_until_committed`].
    pub(crate) async fn propose(&self, entry: Entry, max_wait: Duration) -> Result<Applied, ProposeError> {
        if let Some(outcome) = self.try_speculative(&entry).await {
            match outcome {
                Err(error) if is_transient(&error) => {}
                final_outcome => return final_outcome,
            }
        }
        propose_until_committed(&self.raft, entry, max_wait).await
    }

    /// Makes one attempt to propose a launch together with its placements. Returns `None`, having proposed
    /// nothing, if the entry is not a launch or cannot be placed speculatively now.
    async fn try_speculative(&self, entry: &Entry) -> Option<Result<Applied, ProposeError>> {
        let Command::Launch(launch) = &entry.command else { return None };
        let _permit = self.permits.try_acquire().ok()?;
        // The launch and its placements become two Raft entries with the same timestamp, which comes from the leader's clock
        // (rule P4 in docs/internals/protocol.md). Plan with that timestamp.
        let entry = &Entry { at: self.raft.leader_time_or(entry.at), ..entry.clone() };
        let assign_entry = self.build_assign_entry(launch, entry)?;
        let outcome = self.raft.propose_speculative(entry.clone(), assign_entry).await;
        Some(outcome.map(|(launch_result, assign_result)| {
            if let Some(assign_result) = assign_result {
                self.counters.count_reply(&assign_result.reply);
            }
            launch_result
        }))
    }

    /// Builds the `Assign` entry, which holds the placements and follows the launch in the Raft log. `Assign` is valid only in
    /// this leader's current term (rule P7). Returns `None` if this node is not the leader, or if no placements can be predicted.
    fn build_assign_entry(&self, launch: &Launch, entry: &Entry) -> Option<Entry> {
        let leadership = *self.raft.leadership().borrow();
        let placements = leadership
            .is_leader
            .then(|| self.raft.read(|state| predict_placements(state, launch, entry.at)))?;
        if placements.is_empty() {
            return None;
        }
        let task_hold_ms = offered_task_hold(&self.raft, self.task_hold);
        let command = Command::Assign(Assign { placements, task_hold_ms });
        let term = Some(leadership.term);
        Some(Entry { actor: Actor::System, request_id: None, at: entry.at, term, command })
    }
}

/// Predicts a host for each runner of the launch. The result is empty if any runner would have to wait, if the launch will be
/// refused, or if the hosts cannot be chosen in advance.
pub fn predict_placements(state: &State, launch: &Launch, at: Millis) -> Vec<Placement> {
    let Some(project) = state.project(&launch.project) else { return Vec::new() };
    let free_runner_quota =
        project.max_runners.saturating_sub(state.admitted_runner_count(&launch.project)) as usize;
    if free_runner_quota < launch.ids.len() {
        return Vec::new();
    }
    // The only host that the launch allows, if it names one.
    let pinned_host = match launch.spec.host.as_str() {
        "" => None,
        host => match query::resolve_host(state, host) {
            Ok(host) => Some(host.id),
            Err(_) => return Vec::new(),
        },
    };
    // If the launch resumes a coding agent's session, leave it to the placement loop, which knows the host that has the session's
    // files.
    if launch.spec.session.as_ref().is_some_and(|session| session.resumes) {
        return Vec::new();
    }
    // Placement constraints get their final form only when the state machine applies the launch (it fills in a default group, for
    // example). Hosts cannot be chosen by them before that.
    if launch.spec.constraints.is_some() {
        return Vec::new();
    }
    // The same holds for a session's repository, for the environments that a copied tree can use, and for Docker.
    let has_origin = launch.spec.session.as_ref().is_some_and(|session| session.origin.is_some());
    if project.repository_for(&launch.spec).is_some()
        || project.has_docker_at(launch.spec.isolation.max(project.isolation))
        || (has_origin && launch.spec.isolation.max(project.isolation).is_sandboxed())
    {
        return Vec::new();
    }
    // The launch must also fit the quotas other than `max_runners`.
    if stratavore_model::quota::Usage::from_state(state)
        .exceeded_quota(&launch.project, &launch.spec, launch.ids.len())
        .is_some()
    {
        return Vec::new();
    }
    // What each runner requires of its host.
    let need = Need::of_spec(&launch.spec, pinned_host);
    let now = at.max(state.now());
    let hosts = stratavore_scheduler::plan_speculatively(&View::of(state), &need, launch.ids.len(), now);
    if hosts.len() < launch.ids.len() {
        return Vec::new();
    }
    launch.ids.iter().zip(hosts).map(|(runner, host)| Placement { runner: *runner, host }).collect()
}
