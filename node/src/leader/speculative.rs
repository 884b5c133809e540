//! Proposes a launch and the placement of its runners in one Raft append, so that the runners start after one
//! disk sync instead of two.
//!
//! The placement is speculative: it is planned before the launch is applied. The state machine checks every
//! placement again, and the leader's normal placement loop handles the runners whose placement it refuses.

use std::sync::Arc;
use std::time::Duration;

use stratavore_model::command::{Assign, Launch, Placement};
use stratavore_model::{Actor, Command, Entry, Millis, Need, State, query};
use stratavore_raft::{Applied, Handle, ProposeError};
use stratavore_scheduler::View;
use tokio::sync::Semaphore;

use crate::leader::placement::PlacementCounters;
use crate::propose::{is_transient, until_committed};

/// Only one speculative placement may be in flight, because a second would not know which hosts the first has
/// chosen. The placement loop plans the launches that arrive meanwhile in batches, which suits a busy
/// cluster.
const IN_FLIGHT_MAX: usize = 1;

/// Proposes launches together with their placements.
#[derive(Clone)]
pub(crate) struct SpeculativePlacer {
    raft: Handle,
    counters: PlacementCounters,
    permits: Arc<Semaphore>,
}

impl SpeculativePlacer {
    pub(crate) fn new(raft: Handle, counters: PlacementCounters) -> Self {
        Self { raft, counters, permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)) }
    }

    /// Proposes the entry until its outcome is known. A launch is proposed together with its placements, if they can be predicted. A
    /// retry may commit the entry twice, so it must be idempotent (see [`until_committed`]).
    ///
    /// # Errors
    /// As [`until_committed`].
    pub(crate) async fn propose(&self, entry: Entry, max_wait: Duration) -> Result<Applied, ProposeError> {
        if let Some(outcome) = self.try_speculative(&entry).await {
            match outcome {
                Err(error) if is_transient(&error) => {}
                final_outcome => return final_outcome,
            }
        }
        until_committed(&self.raft, entry, max_wait).await
    }

    /// Makes one attempt to propose a launch together with its placements. Returns `None`, having proposed
    /// nothing, if the entry is no launch or cannot be placed speculatively now.
    async fn try_speculative(&self, entry: &Entry) -> Option<Result<Applied, ProposeError>> {
        let Command::Launch(launch) = &entry.command else { return None };
        let _permit = self.permits.try_acquire().ok()?;
        // Plan with the timestamp that both entries will carry, which comes from the leader's clock (rule P4 in docs/protocol.md).
        let entry = &Entry { at: self.raft.leader_time_or(entry.at), ..entry.clone() };
        let assign = self.assign(launch, entry)?;
        let outcome = self.raft.propose_speculative(entry.clone(), assign).await;
        Some(outcome.map(|(launched, assigned)| {
            if let Some(assigned) = assigned {
                self.counters.assigned(&assigned.reply);
            }
            launched
        }))
    }

    /// Builds the placement entry that follows the launch. It is valid only in this node's current term as
    /// leader (rule P7).
    fn assign(&self, launch: &Launch, entry: &Entry) -> Option<Entry> {
        let leadership = *self.raft.leadership().borrow();
        let placements =
            leadership.is_leader.then(|| self.raft.read(|state| placements(state, launch, entry.at)))?;
        if placements.is_empty() {
            return None;
        }
        let command = Command::Assign(Assign { placements });
        let term = Some(leadership.term);
        Some(Entry { actor: Actor::System, request_id: None, at: entry.at, term, command })
    }
}

/// Predicts a host for each runner of the launch. The result is empty if any runner would have to wait, or if
/// the launch will be refused.
pub fn placements(state: &State, launch: &Launch, at: Millis) -> Vec<Placement> {
    let Some(project) = state.project(&launch.project) else { return Vec::new() };
    // The admitted runners are those that count against the project's quota.
    let free_quota = project.max_runners.saturating_sub(state.admitted(&launch.project)) as usize;
    // The only host that the launch allows, if it names one.
    let pinned = match launch.spec.host.as_str() {
        "" => None,
        host => match query::resolve_host(state, host) {
            Ok(host) => Some(host.id),
            Err(_) => return Vec::new(),
        },
    };
    // A resumed session is left to the placement loop, which knows which host has its files.
    if free_quota < launch.ids.len() || launch.spec.session.as_ref().is_some_and(|session| session.resumes) {
        return Vec::new();
    }
    // Placement constraints are incomplete until the state machine has applied the launch.
    if launch.spec.constraints.is_some() {
        return Vec::new();
    }
    // The launch must not exceed any other quota either.
    if stratavore_model::quota::Usage::of(state)
        .excess(&launch.project, &launch.spec, launch.ids.len())
        .is_some()
    {
        return Vec::new();
    }
    // What each runner requires of its host.
    let need = Need::of_spec(&launch.spec, pinned);
    let now = at.max(state.now());
    let hosts = stratavore_scheduler::plan_speculatively(&View::of(state), &need, launch.ids.len(), now);
    if hosts.len() < launch.ids.len() {
        return Vec::new();
    }
    launch.ids.iter().zip(hosts).map(|(runner, host)| Placement { runner: *runner, host }).collect()
}
