//! What a resume can change besides its command: the cost limit, and whether the conversation goes on.

use super::SessionSpec;
use crate::apply::reply::Rejected;
use crate::spending::{cost_limit, format_dollars};
use crate::state::State;

impl SessionSpec {
    /// For a spec that is used again for another runner.
    pub const fn forget_resume_choices(&mut self) {
        self.is_fresh = false;
        self.replaces_cost_limit = false;
    }

    pub(super) fn check_resume_choices(&self, state: &State) -> Result<(), Rejected> {
        let refuse = |message: String, next: &str| Err(Rejected::bad_argument("resume", message, next));
        if self.is_fresh && !(self.resumes && self.has_conversation() && !self.message.trim().is_empty()) {
            return refuse(
                "only a coding agent that is resumed with a message can begin afresh".into(),
                "add a message",
            );
        }
        let Some(limit) = self.cost_limit.filter(|_| self.replaces_cost_limit) else { return Ok(()) };
        let spent = cost_limit::spent(state, self.id);
        match cost_limit::budget(state, self.id) {
            Some(budget) if budget.increment.is_none() => refuse(
                format!(
                    "an operator or the forge has given this session a budget of {}",
                    format_dollars(budget.amount)
                ),
                "an operator can change it with `stratavore budget set`",
            ),
            _ if limit <= spent => refuse(
                format!(
                    "the session has already spent {}, and its limit includes that",
                    format_dollars(spent.next_multiple_of(10_000))
                ),
                "choose a higher limit",
            ),
            _ => Ok(()),
        }
    }
}
