//! Previews launches: they are applied to a copy of the state and planned like any others.

use stratavore_model::command::{Assign, Placement};
use stratavore_model::{
    Actor, Changes, Command, Entry, LogPosition, Millis, Rejected, Reply, RunnerId, RunnerState, State, apply,
};

use crate::plan::{ENTRIES_MAX, plan_entries};
use crate::view::View;

/// The caller's private copy of the state.
#[derive(Debug)]
pub struct Preview {
    pub state: State,
    index: u64,
    now: Millis,
}

impl Preview {
    /// `index` comes after everything that the state has applied.
    #[must_use]
    pub fn new(state: State, index: u64, now: Millis) -> Self {
        Self { now: now.max(state.now()), state, index }
    }

    /// Applies a person's command; returns the runners that it launches.
    ///
    /// # Errors
    /// The refusal that the real command would get.
    pub fn ask(&mut self, person: &Actor, command: Command) -> Result<Vec<RunnerId>, Rejected> {
        match self.apply(person, command).into_result()? {
            Reply::Launched { runners, .. } => Ok(runners),
            _ => Ok(Vec::new()),
        }
    }

    /// Places runners as the leader would, until all of `runners` are placed or no more can be.
    pub fn settle(&mut self, runners: &[RunnerId]) {
        let waits = |state: &State, id: &RunnerId| {
            state.runner(*id).is_some_and(|runner| runner.state == RunnerState::Pending)
        };
        let mut has_moved = true;
        while has_moved && runners.iter().any(|id| waits(&self.state, id)) {
            has_moved = false;
            for entry in plan_entries(&View::of(&self.state), self.now, ENTRIES_MAX).entries() {
                let placements = entry.iter().map(|&(runner, host)| Placement { runner, host }).collect();
                let reply = self.apply(&Actor::System, Command::Assign(Assign { placements }));
                has_moved |= matches!(reply, Reply::Assigned { placed, .. } if !placed.is_empty());
            }
        }
    }

    fn apply(&mut self, actor: &Actor, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry { actor: actor.clone(), request_id: None, at: self.now, term: None, command };
        apply(&mut self.state, &mut Changes::new(), LogPosition { index: self.index, term: 0 }, &entry).reply
    }
}
