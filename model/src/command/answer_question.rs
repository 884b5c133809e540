//! The replicated command `AnswerQuestion`. `stratavore inbox answer` and all other clients answer with this command. An answer
//! that is typed into the session's own terminal does not use it.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::identity::account::check_may_drive;
use crate::inbox::concern::STOP;
use crate::inbox::{
    ALLOW, ALWAYS, Answer, DENY, EPOCH_OVER, NETWORK, OPTIONS, QUESTION_BYTES_MAX, QuestionContent, TERMINAL,
    question_not_found_error, truncate_to,
};
use crate::session::mailbox;
use crate::state::canonical::Format;

const ANSWER_SOURCES: [&str; 6] = ["api", "cli", "web", "message", "mcp", "acp"];

/// Answers a question. Only the first answer counts (rule S7 in docs/internals/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AnswerQuestion {
    /// The question's id.
    pub id: String,
    /// The label of one of the question's choices (case is ignored), or that choice's number, counted from 1. It can be empty if
    /// `text` is given.
    pub choice: String,
    /// A free-text answer, or the explanation that goes with a denial.
    pub text: String,
    /// How the answer arrived: one of [`ANSWER_SOURCES`].
    pub through: String,
}

impl CommandHandler for AnswerQuestion {
    const NAME: &'static str = "answer_question";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    /// Every user can read the audit log, so this leaves out what might be confidential: the answer's text, and a choice whose
    /// label was written by the coding agent.
    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("question", [&self.id]);
        let choice = self.choice.to_lowercase();
        let reveals_nothing =
            [ALLOW, DENY, ALWAYS].contains(&choice.as_str()) || choice.parse::<u8>().is_ok();
        audit.add_quoted("choice", reveals_nothing.then_some(&choice));
        audit.add_quoted("through", [&self.through]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut question =
            tx.state().question(&self.id).ok_or_else(|| question_not_found_error(&self.id))?.clone();
        let is_late = question.answer.is_none()
            && question.closed.as_ref().is_some_and(|closed| closed.because == EPOCH_OVER)
            && (question.asked.kind == NETWORK || mailbox::can_pass_on_answer(tx.state(), &question));
        if !question.is_open() && !is_late {
            // The state "closed" means that the question ended without any answer taking effect.
            let code =
                if question.state() == "closed" { Code::QuestionClosed } else { Code::QuestionAnswered };
            let message = format!(
                "this answer does not count, since question {} {}",
                self.id,
                question.describe_state()
            );
            return Err(Rejected::new(code, message, "`stratavore inbox` lists the open ones"));
        }
        // `asked` is the question's content. The kind `TERMINAL` means that the coding agent offers no way to answer remotely.
        // The error below calls the coding agent "the program".
        if question.asked.kind == TERMINAL {
            let message = "the program takes this answer only in its own terminal";
            let advice = format!("stratavore attach {}", question.session_name);
            return Err(Rejected::bad_argument("question", message, advice));
        }
        if !ANSWER_SOURCES.contains(&self.through.as_str()) {
            let advice = format!("use one of {}", ANSWER_SOURCES.join(", "));
            return Err(Rejected::bad_argument("through", "that is not a known answer source", advice));
        }
        let choice = self.resolve_choice(&question.asked)?;
        // Even a denial makes the coding agent go on, and its text is a prompt.
        if question.concern.is_none() || choice != STOP {
            let state = tx.state();
            check_may_drive(state, state.session(question.session).and_then(|row| row.owning_runner(state)))?;
        }
        if question.asked.kind == NETWORK {
            crate::runner::sandbox::record_answer(tx, &question, &choice)?;
        }
        tx.emit_question_event(EventKind::QuestionAnswered, &question, &format!("through {}", self.through));
        question.answer = Some(Answer {
            choice,
            text: self.text.clone(),
            by: Some(tx.actor.clone()),
            through: self.through.clone(),
            at: tx.now(),
        });
        if is_late {
            mailbox::add_late_answer(tx, &question);
        }
        match question.concern {
            Some(concern) => concern.settle(tx, question)?,
            None => tx.put(question.into()),
        }
        Ok(Success::done(Reply::Done))
    }
}

impl AnswerQuestion {
    /// Validates the answer and returns the label of the choice.
    ///
    /// The answer can have a text and no choice. If the question is of the kind `OPTIONS` (multiple choice), the text is then the
    /// answer, and the returned label is empty. For a permission or a plan, the text counts as a denial with an explanation.
    fn resolve_choice(&self, asked: &QuestionContent) -> Result<String, Rejected> {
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
        let lowercase_choice = self.choice.to_lowercase();
        let matching_choice = (choices.iter().find(|label| **label == self.choice))
            .or_else(|| choices.iter().find(|label| label.to_lowercase() == lowercase_choice))
            .or_else(|| choices.get(lowercase_choice.parse::<usize>().ok()?.checked_sub(1)?))
            .filter(|_| !lowercase_choice.is_empty());
        let Some(choice) = matching_choice else {
            let message = format!("{:?} does not answer question {}", truncate_to(&self.choice, 80), self.id);
            let advice = format!("give a text, or one of: {}", choices.join(", "));
            return Err(Rejected::bad_argument("choice", message, advice));
        };
        if has_text && (asked.kind == OPTIONS || choice != DENY) {
            let message = "the agent would not get the text: a text can only be sent alone or with deny";
            return Err(Rejected::bad_argument("text", message, "leave out the text or the choice"));
        }
        Ok(choice.clone())
    }
}
