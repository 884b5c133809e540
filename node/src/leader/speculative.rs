//! Places the runners of a launch in the same append and sync as the launch itself, so that a request needs one commit to reach its
//! start instead of two. The placement speculates on the state right after the launch; apply checks every predicate again, and refused
//! placements are left to the placement loop.

use std::sync::Arc;
use std::time::Duration;

use stratavore_model::command::{Assign, Launch, Placement};
use stratavore_model::{Actor, Command, Entry, Millis, Need, State, query};
use stratavore_raft::{Applied, Handle, ProposeError};
use stratavore_scheduler::View;
use tokio::sync::Semaphore;

use crate::leader::placement::PlacementCounters;
use crate::propose::{may_pass, until_committed};

/// Maximum speculative placements in flight: a second would not know the first one's hosts. Launches that arrive meanwhile are planned
/// by the loop, many at a time, which suits a busy cluster.
const GUESSES_MAX: usize = 1;

/// Proposes launches together with their placements.
#[derive(Clone)]
pub(crate) struct SpeculativePlacer {
    raft: Handle,
    counters: PlacementCounters,
    turn: Arc<Semaphore>,
}

impl SpeculativePlacer {
    pub(crate) fn new(raft: Handle, counters: PlacementCounters) -> Self {
        Self { raft, counters, turn: Arc::new(Semaphore::new(GUESSES_MAX)) }
    }

    /// Proposes the entry until its outcome is known; a launch goes with its placements, if they can be predicted. Only for entries that
    /// may be applied twice ([`until_committed`]).
    ///
    /// # Errors
    /// As [`until_committed`].
    pub(crate) async fn propose(&self, entry: Entry, max_wait: Duration) -> Result<Applied, ProposeError> {
        if let Some(outcome) = self.guess(&entry).await {
            match outcome {
                Err(error) if may_pass(&error) => {}
                settled => return settled,
            }
        }
        until_committed(&self.raft, entry, max_wait).await
    }

    /// One attempt with the placements right after the launch; `None` = there is nothing to predict.
    async fn guess(&self, entry: &Entry) -> Option<Result<Applied, ProposeError>> {
        let Command::Launch(launch) = &entry.command else { return None };
        let _turn = self.turn.try_acquire().ok()?;
        // P4: both entries are evaluated at the time that they will carry.
        let entry = &Entry { at: self.raft.stamped(entry.at), ..entry.clone() };
        let assign = self.assign(launch, entry)?;
        let pair = self.raft.propose_speculative(entry.clone(), assign).await;
        Some(pair.map(|(launched, assigned)| {
            if let Some(assigned) = assigned {
                self.counters.assigned(&assigned.reply);
            }
            launched
        }))
    }

    /// The entry that follows the launch: valid only in this node's own term (P7).
    fn assign(&self, launch: &Launch, entry: &Entry) -> Option<Entry> {
        let leadership = *self.raft.leadership().borrow();
        let placements =
            leadership.me.then(|| self.raft.read(|state| placements(state, launch, entry.at)))?;
        if placements.is_empty() {
            return None;
        }
        let command = Command::Assign(Assign { placements });
        let term = Some(leadership.term);
        Some(Entry { actor: Actor::System, request_id: None, at: entry.at, term, command })
    }
}

/// Where its runners would go; empty when some of them would have to wait, or the launch will be refused.
pub fn placements(state: &State, launch: &Launch, at: Millis) -> Vec<Placement> {
    let Some(project) = state.project(&launch.project) else { return Vec::new() };
    let places = project.max_runners.saturating_sub(state.admitted(&launch.project)) as usize;
    let pinned = match launch.spec.host.as_str() {
        "" => None,
        host => match query::resolve_host(state, host) {
            Ok(host) => Some(host.id),
            Err(_) => return Vec::new(),
        },
    };
    // The planner knows where the files of a session are.
    if places < launch.ids.len() || launch.spec.session.as_ref().is_some_and(|session| session.resumes) {
        return Vec::new();
    }
    // Only apply completes them.
    if launch.spec.constraints.is_some() {
        return Vec::new();
    }
    if stratavore_model::quota::Usage::of(state)
        .excess(&launch.project, &launch.spec, launch.ids.len())
        .is_some()
    {
        return Vec::new();
    }
    let need = Need::of_spec(&launch.spec, pinned);
    let now = at.max(state.now());
    let hosts = stratavore_scheduler::plan_speculatively(&View::of(state), &need, launch.ids.len(), now);
    if hosts.len() < launch.ids.len() {
        return Vec::new();
    }
    launch.ids.iter().zip(hosts).map(|(runner, host)| Placement { runner: *runner, host }).collect()
}
