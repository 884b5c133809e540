//! The replicated command `AnswerQuestion`, behind `stratavore inbox answer` and every other way of answering except the session's own
//! terminal. A question is an agent program's request for a permission, a choice or the approval of a plan.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::inbox::{
    ALLOW, ALWAYS, Answer, DENY, OPTIONS, QUESTION_BYTES_MAX, QuestionContent, TERMINAL, not_found,
    truncate_to,
};
use crate::reply::{Code, Rejected, Reply};
use crate::tx::Tx;

const ANSWER_SOURCES: [&str; 6] = ["api", "cli", "web", "message", "mcp", "acp"];

/// Answers a question. Only the first answer counts (rule S7 in docs/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AnswerQuestion {
    pub id: String,
    /// One of the question's choices in any letter case, or that choice's number, counted from 1. It may be empty if `text` is not.
    pub choice: String,
    /// A free-text answer, or the explanation that goes with a denial.
    pub text: String,
    /// How the answer arrived: one of [`ANSWER_SOURCES`].
    pub through: String,
}

impl CommandHandler for AnswerQuestion {
    const NAME: &'static str = "answer_question";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    /// Users with the lowest role can read the audit log, so the labels of options and free text are left out.
    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("question", [&self.id]);
        let choice = self.choice.to_lowercase();
        let reveals_nothing =
            [ALLOW, DENY, ALWAYS].contains(&choice.as_str()) || choice.parse::<u8>().is_ok();
        audit.add_quoted("choice", reveals_nothing.then_some(&choice));
        audit.add_quoted("through", [&self.through]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut question = tx.state().question(&self.id).ok_or_else(|| not_found(&self.id))?.clone();
        if !question.is_open() {
            let code =
                if question.state() == "closed" { Code::QuestionClosed } else { Code::QuestionAnswered };
            let message =
                format!("this answer does not count, since question {} {}", self.id, question.outcome());
            return Err(Rejected::new(code, message, "`stratavore inbox` lists the open ones"));
        }
        if question.asked.kind == TERMINAL {
            let message = "the program takes this answer only in its own terminal";
            let next = format!("stratavore attach {}", question.session_name);
            return Err(Rejected::bad_argument("question", message, next));
        }
        if !ANSWER_SOURCES.contains(&self.through.as_str()) {
            let next = format!("use one of {}", ANSWER_SOURCES.join(", "));
            return Err(Rejected::bad_argument("through", "that is not a known answer source", next));
        }
        let choice = self.choice_among(&question.asked)?;
        tx.question_event(EventKind::QuestionAnswered, &question, &format!("through {}", self.through));
        question.answer = Some(Answer {
            choice,
            text: self.text.clone(),
            by: Some(tx.actor.clone()),
            through: self.through.clone(),
            at: tx.now(),
        });
        tx.put(question.into());
        Ok(Success::done(Reply::Done))
    }
}

impl AnswerQuestion {
    /// Validates the answer and returns the label of the choice. A text without a choice is a free-text answer if the question offers
    /// options, and otherwise a denial.
    fn choice_among(&self, asked: &QuestionContent) -> Result<String, Rejected> {
        if self.text.len() > QUESTION_BYTES_MAX || self.text.contains('\0') {
            let message = format!("the text exceeds {QUESTION_BYTES_MAX} bytes or contains a zero byte");
            return Err(Rejected::bad_argument(
                "text",
                message,
                "answer briefly, and send the rest as a message",
            ));
        }
        let (choices, has_text) = (&asked.choices, !self.text.trim().is_empty());
        if self.choice.is_empty() && has_text {
            return Ok(if asked.kind == OPTIONS { String::new() } else { DENY.into() });
        }
        let wanted = self.choice.to_lowercase();
        let found = (choices.iter().find(|label| **label == self.choice))
            .or_else(|| choices.iter().find(|label| label.to_lowercase() == wanted))
            .or_else(|| choices.get(wanted.parse::<usize>().ok()?.checked_sub(1)?))
            .filter(|_| !wanted.is_empty());
        let Some(choice) = found else {
            let message = format!("{:?} does not answer question {}", truncate_to(&self.choice, 80), self.id);
            let next = format!("give a text, or one of: {}", choices.join(", "));
            return Err(Rejected::bad_argument("choice", message, next));
        };
        if has_text && (asked.kind == OPTIONS || choice != DENY) {
            let message = "the agent would not get the text: a text can only be sent alone or with deny";
            return Err(Rejected::bad_argument("text", message, "leave out the text or the choice"));
        }
        Ok(choice.clone())
    }
}
