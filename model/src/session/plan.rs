//! Tasks that propose a plan first. Every run of such a task ends as `needs_answer`, until a person resumes it with the id of its
//! current plan. A plan is not a question in the inbox, so no policy can answer it.

use serde::Serialize;

use super::result::Outcome;
use super::{SessionRecord, SessionSpec};
use crate::apply::reply::{Code, Rejected};
use crate::state::{State, canonical};

/// What the coding agent is told when a person approves its plan.
pub const APPROVAL_TEXT: &str = "I approve your last plan. Planning is over, and you may change files. Carry out the plan, and end \
    with your whole report on the task, including where you departed from the plan.";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Plan {
    Unapproved,
    /// Only in a request: the launch approves the plan with this id.
    Approving(String),
    /// Only apply sets this.
    Approved(String),
}

impl SessionSpec {
    #[must_use]
    pub const fn is_planning(&self) -> bool {
        matches!(self.plan, Some(Plan::Unapproved))
    }

    /// Makes this resume the approval of the plan with this id.
    pub fn approve(&mut self, id: String) {
        self.plan = Some(Plan::Approving(id));
        self.chat = false;
        self.run.message = format!("{APPROVAL_TEXT}\n\n{}", self.run.message).trim_end().into();
    }

    pub(crate) const fn approves(&self) -> Option<&String> {
        if let Some(Plan::Approving(id)) = &self.plan { Some(id) } else { None }
    }

    /// The session, if this launch only repeats its approval.
    pub(crate) fn already_approved<'a>(&self, state: &'a State) -> Option<&'a SessionRecord> {
        let approved = Plan::Approved(self.approves()?.clone());
        self.source(state)
            .filter(|session| self.resumes && !session.deleted && session.plan() == Some(&approved))
    }

    /// Checks an approval. Any other resume or fork inherits an unapproved plan, whatever its client has sent.
    pub(super) fn complete_plan(&mut self, state: &State) -> Result<(), Rejected> {
        let source = self.source(state).filter(|_| self.preview.is_none());
        self.plan = match self.plan.take() {
            Some(Plan::Approving(id)) => {
                check_approval(state, source.filter(|_| self.resumes), &id)?;
                Some(Plan::Approved(id))
            }
            Some(Plan::Unapproved) => Some(Plan::Unapproved),
            Some(Plan::Approved(_)) | None => source.and_then(SessionRecord::plan).cloned(),
        };
        Ok(())
    }
}

fn check_approval(state: &State, session: Option<&SessionRecord>, id: &str) -> Result<(), Rejected> {
    let Some(session) = session else {
        let advice = "resume the session that has proposed the plan";
        return Err(Rejected::bad_argument("spec.session", "a new session has no plan to approve", advice));
    };
    let name = &session.name;
    let message = match session.waiting_plan(state) {
        Some(current) if current == id => return Ok(()),
        Some(_) => format!("that is not the current plan of {name}"),
        None => format!("{name} has no plan that waits for approval"),
    };
    Err(Rejected::bad_argument(
        "plan",
        message,
        format!("read its last answer with `stratavore run --continue {name}`"),
    ))
}

impl SessionRecord {
    fn plan(&self) -> Option<&Plan> {
        self.spec.session.as_ref()?.plan.as_ref()
    }

    /// Whether it was asked for a plan, and none is approved yet.
    #[must_use]
    pub fn is_planning(&self) -> bool {
        self.spec.session.as_deref().is_some_and(SessionSpec::is_planning)
    }

    /// The id of the plan that waits for approval. Each run gives another one.
    #[must_use]
    pub fn waiting_plan(&self, state: &State) -> Option<String> {
        if !self.is_planning() {
            return None;
        }
        let result = self.result(state).filter(|result| result.outcome == Outcome::NeedsAnswer)?;
        let hash = canonical::hash(&(self.id, result.epoch));
        Some(format!("{:08x}", u32::from_be_bytes(std::array::from_fn(|at| hash[at]))))
    }

    pub(crate) fn check_not_planning(&self) -> Result<(), Rejected> {
        if !self.is_planning() {
            return Ok(());
        }
        let name = &self.name;
        Err(Rejected::new(
            Code::SessionOwned,
            format!("{name} has no approved plan, so its work cannot be published or handed on"),
            format!("read and approve the plan with `stratavore run --continue {name}`"),
        ))
    }

    /// The outcome of a planning run that has exited with 0.
    pub(super) fn outcome_of_planning(&self) -> (Outcome, String) {
        let report = self.summary.report.as_deref();
        match report.and_then(|report| report.problem.clone()) {
            Some(problem) => (Outcome::Failed, problem),
            None if report.is_none_or(|report| report.answer.trim().is_empty()) => {
                (Outcome::Failed, "it has proposed no plan".into())
            }
            None => (Outcome::NeedsAnswer, "its plan waits for approval".into()),
        }
    }
}
