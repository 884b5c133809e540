//! Records who has started a session.
//!
//! A runner can start sessions, and their runners can start further sessions, so a session can have a chain of ancestor sessions.
//! What a session spends also counts against the budgets of its ancestors, and the ancestors are allowed to control it.

use serde::Serialize;
use uuid::Uuid;

use crate::apply::reply::{Code, Rejected};
use crate::id::RunnerId;
use crate::runner::{RunnerRecord, RunnerSpec};

/// The maximum number of ancestors of a session. It bounds the work for each request to the AI model, which is charged to the
/// budgets of all ancestors.
const DEPTH_MAX: usize = 8;

/// The runner that has started a session. Resuming the session later does not change its parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Parent {
    pub runner: RunnerId,
    /// The ancestors of the started session, nearest first: the session of `runner`, if `runner` has one, and then that session's
    /// ancestors.
    pub sessions: Vec<Uuid>,
}

impl Parent {
    /// Returns the `Parent` to record in the sessions that `runner` starts.
    ///
    /// # Errors
    /// Fails if those sessions would be nested too deeply.
    pub fn for_children_of(runner: &RunnerRecord) -> Result<Self, Rejected> {
        let runner_session = runner.spec.session.as_ref().map(|session| session.id);
        let sessions: Vec<_> =
            runner_session.into_iter().chain(runner.spec.ancestors().iter().copied()).collect();
        if sessions.len() > DEPTH_MAX {
            let message = format!("sessions that coding agents start can be nested at most {DEPTH_MAX} deep");
            return Err(Rejected::new(Code::NotAllowed, message, "do the work in this session"));
        }
        Ok(Self { runner: runner.id, sessions })
    }
}

impl RunnerSpec {
    /// The ancestors of this runner's session, nearest first.
    #[must_use]
    pub fn ancestors(&self) -> &[Uuid] {
        self.parent.as_ref().map_or(&[], |parent| &parent.sessions)
    }

    /// The budget scopes of the session's ancestors, each of the form `session:ID`.
    pub fn inherited_scopes(&self) -> impl Iterator<Item = String> {
        self.ancestors().iter().map(|session| format!("session:{session}"))
    }

    /// Whether `runner` is the parent recorded in this spec, or the session of `runner` is one of the ancestors.
    #[must_use]
    pub fn descends_from(&self, runner: &RunnerRecord) -> bool {
        self.parent.as_ref().is_some_and(|parent| parent.runner == runner.id)
            || runner.spec.session.as_ref().is_some_and(|session| self.ancestors().contains(&session.id))
    }
}
