//! The replicated command `SettleQuestion`, with which a host reports the outcome of a question.
//!
//! A question can be answered in two ways: through the cluster, which passes the answer on to the host, or directly at the coding
//! agent's terminal. The coding agent accepts the first answer that reaches it, so only the coding agent's host can report which
//! answer was accepted (rule S7 in docs/internals/protocol.md).

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::HostId;
use crate::identity::Actor;
use crate::inbox::{
    Answer, Closed, EPOCH_OVER, QUESTION_BYTES_MAX, TERMINAL, WITHDRAWN, close_question, truncate_to,
};

/// Records the outcome and closes the question. The command changes nothing if the question is unknown or its outcome was already
/// reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettleQuestion {
    pub host: HostId,
    /// The question's id.
    pub id: String,
    /// Which answer the coding agent accepted: `taken` for the answer that was sent through the cluster, or `terminal` for an
    /// answer that was typed at the terminal. Any other value means that no answer was accepted.
    pub outcome: String,
    /// The choice that was made at the terminal, if known.
    pub choice: String,
    /// The text that was typed at the terminal, if known.
    pub text: String,
}

impl CommandHandler for SettleQuestion {
    const NAME: &'static str = "settle_question";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.record_outcome(tx);
        Ok(Success::done(Reply::Done))
    }
}

impl SettleQuestion {
    fn record_outcome(&self, tx: &mut Tx<'_>) {
        let question = tx.state().question(&self.id).filter(|question| question.host == self.host);
        // The outcome is still missing if the question is open. It is also missing if the reason for closing is `EPOCH_OVER`: the
        // question was then closed only because the coding agent exited or was moved to another host.
        let awaiting_outcome = question
            .filter(|question| question.closed.as_ref().is_none_or(|closed| closed.because == EPOCH_OVER));
        let Some(mut question) = awaiting_outcome.cloned() else { return };
        let is_answer_accepted = match self.outcome.as_str() {
            // The cluster stored the answer in the question when it passed that answer on.
            "taken" => question.answer.is_some(),
            TERMINAL => {
                if question.is_open() {
                    tx.emit_question_event(EventKind::QuestionAnswered, &question, "through terminal");
                }
                let choice = question.asked.choices.iter().find(|label| **label == self.choice);
                question.answer = Some(Answer {
                    choice: choice.cloned().unwrap_or_default(),
                    text: truncate_to(&self.text, QUESTION_BYTES_MAX),
                    by: None,
                    through: TERMINAL.into(),
                    at: tx.now(),
                });
                true
            }
            _ => false,
        };
        match question.closed.as_ref().map(|closed| closed.at) {
            // The last argument is the reason for closing. An empty reason means that an answer was accepted.
            None => close_question(tx, question, if is_answer_accepted { "" } else { WITHDRAWN }),
            // The question is already closed, because the coding agent's exit was reported before this outcome. That happens
            // when the coding agent runs only briefly. Clear the reason, to record that the answer was accepted.
            Some(closed_at) if is_answer_accepted => {
                crate::session::mailbox::remove(tx, question.session, &question.id);
                question.closed = Some(Closed { because: String::new(), at: closed_at });
                tx.put(question.into());
            }
            Some(_) => {}
        }
    }
}
