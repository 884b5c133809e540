//! Previews launches for `--dry-run`: they are applied to a copy of the state and planned like real ones.

use stratavore_model::command::{Assign, Placement};
use stratavore_model::{
    Actor, Changes, Command, Entry, LogPosition, Millis, Rejected, Reply, RunnerId, RunnerState, State, apply,
};

use crate::plan::{ENTRIES_MAX, plan_entries};
use crate::view::View;

/// A copy of the state on which commands and placements are tried out.
#[derive(Debug)]
pub struct Preview {
    pub state: State,
    index: u64,
    now: Millis,
}

impl Preview {
    /// `index` is the log index after which the preview's entries are numbered. It must not be below the last index applied to `state`.
    #[must_use]
    pub fn new(state: State, index: u64, now: Millis) -> Self {
        Self { now: now.max(state.now()), state, index }
    }

    /// Applies a command on behalf of `person`, and returns the runners that it launches.
    ///
    /// # Errors
    /// The refusal that the real command would get.
    pub fn apply_as(&mut self, person: &Actor, command: Command) -> Result<Vec<RunnerId>, Rejected> {
        match self.apply(person, command).into_result()? {
            Reply::Launched { runners, .. } => Ok(runners),
            _ => Ok(Vec::new()),
        }
    }

    /// Places runners as the leader would, until all of `runners` are placed or no more can be.
    pub fn place_runners(&mut self, runners: &[RunnerId]) {
        let waits = |state: &State, id: &RunnerId| {
            state.runner(*id).is_some_and(|runner| runner.state == RunnerState::Pending)
        };
        let mut made_progress = true;
        while made_progress && runners.iter().any(|id| waits(&self.state, id)) {
            made_progress = false;
            for entry in plan_entries(&View::of(&self.state), self.now, ENTRIES_MAX).entries() {
                let placements = entry.iter().map(|&(runner, host)| Placement { runner, host }).collect();
                let reply =
                    self.apply(&Actor::System, Command::Assign(Assign { placements, task_hold_ms: None }));
                made_progress |= matches!(reply, Reply::Assigned { placed, .. } if !placed.is_empty());
            }
        }
    }

    fn apply(&mut self, actor: &Actor, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry { actor: actor.clone(), request_id: None, at: self.now, term: None, command };
        apply(&mut self.state, &mut Changes::new(), LogPosition { index: self.index, term: 0 }, &entry).reply
    }
}
