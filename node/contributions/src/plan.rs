//! Shows a session's plan on the forge, and takes its approval.

use serde::{Deserialize, Serialize};

use crate::contribution::{Cause, Contribution};
use crate::facts::{Session, Turn};
use crate::messages::{self, for_forge, paragraphs};

/// Leaves room for escaping in a comment.
const PIECE_BYTES_MAX: usize = 24_000;
/// The comments wait in the contribution's row. The last one says so if it is cut.
const PIECES_MAX: usize = 4;

/// What a person has asked of the next run that has messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanStep {
    Propose,
    /// With the plan's id.
    Approve(String),
}

/// The key of the comment that ends the plan with this id, and the id of the message that follows its approval.
pub(crate) fn key_of(plan: &str) -> String {
    format!("plan-{plan}")
}

impl Contribution {
    pub(crate) fn show_plan(&mut self, session: &Session, turn: &Turn, footer: String) {
        let Some(id) = session.plan.as_ref().filter(|_| session.plan != self.notes.shown_plan) else {
            return;
        };
        let thread =
            self.notes.answering.take().map_or_else(|| self.thread(), |message| self.thread_of(&message));
        let key = key_of(id);
        let whole = paragraphs(turn.parts().map(String::from));
        let mut rest = whole.as_str();
        for number in 1..PIECES_MAX {
            if rest.len() <= PIECE_BYTES_MAX {
                break;
            }
            let limit = rest.floor_char_boundary(PIECE_BYTES_MAX);
            let end = rest[..limit].rfind("\n\n").filter(|end| *end > limit / 2).unwrap_or(limit);
            self.say(thread, format!("{key}-{number}"), for_forge::prose(&rest[..end]));
            rest = &rest[end..];
        }
        let footer = match session.proposed_steps {
            _ if self.has_person_waiting() => messages::PLAN_IS_REVISED.into(),
            0 => footer,
            count => format!("{footer} Approval starts a stack of {count} pull requests."),
        };
        let text = paragraphs([for_forge::prose(rest), self.new_notes(thread, turn), footer]);
        self.say(thread, key.clone(), text);
        self.notes.closing_questions.insert(key);
        self.notes.shown_plan = Some(id.clone());
    }

    pub(crate) fn approve_plan(&mut self, id: String, cause: Cause) {
        self.go_on(key_of(&id), cause);
        self.notes.plan_step = Some(PlanStep::Approve(id));
    }

    /// People also approve and correct plans on the command line and in the web UI.
    pub(crate) fn forget_outdated_plan(&mut self, session: &Session) {
        let Some(id) = self.notes.shown_plan.take_if(|id| session.plan.as_ref() != Some(&*id)) else {
            return;
        };
        let key = key_of(&id);
        self.notes.closing_questions.remove(&key);
        if self.notes.plan_step.take_if(|step| matches!(step, PlanStep::Approve(_))).is_some() {
            self.notes.waiting.retain(|message| message.id != key);
            self.say(self.thread(), format!("late-{key}"), messages::APPROVAL_TOO_LATE.into());
        }
    }
}
