//! The ancestry of a session that another runner has started. Such a session also spends the budgets of its ancestors, and its ancestors
//! may control it.

use serde::Serialize;
use uuid::Uuid;

use crate::id::RunnerId;
use crate::reply::{Code, Rejected};
use crate::runner::{RunnerRecord, RunnerSpec};

/// The most ancestors that a session may have. Each of its model requests counts against the budgets of all of them.
const DEPTH_MAX: usize = 8;

/// The runner that has started a session. The parent stays the same when the session is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Parent {
    pub runner: RunnerId,
    /// That runner's session, if it has one, followed by that session's ancestors, nearest first.
    pub sessions: Vec<Uuid>,
}

impl Parent {
    /// The `Parent` of the sessions that `runner` starts.
    ///
    /// # Errors
    /// Fails if those sessions would be nested too deeply.
    pub fn of(runner: &RunnerRecord) -> Result<Self, Rejected> {
        let own = runner.spec.session.as_ref().map(|session| session.id);
        let sessions: Vec<_> = own.into_iter().chain(runner.spec.ancestors().iter().copied()).collect();
        if sessions.len() > DEPTH_MAX {
            let message = format!("sessions that agents start can be nested at most {DEPTH_MAX} deep");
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

    /// The budget scopes (`session:ID`) of the session's ancestors.
    pub fn inherited_scopes(&self) -> impl Iterator<Item = String> {
        self.ancestors().iter().map(|session| format!("session:{session}"))
    }

    /// Whether `runner` or its session has started the runner with this spec, directly or through other sessions.
    #[must_use]
    pub fn descends_from(&self, runner: &RunnerRecord) -> bool {
        self.parent.as_ref().is_some_and(|parent| parent.runner == runner.id)
            || runner.spec.session.as_ref().is_some_and(|session| self.ancestors().contains(&session.id))
    }
}
