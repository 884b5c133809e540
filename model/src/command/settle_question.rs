//! The replicated command `SettleQuestion`, with which a host reports how a question has ended. A question is a coding agent's request for
//! a permission, a choice or the approval of a plan. It can be answered both through the cluster and at the terminal of the coding agent's
//! program. Only that program knows which answer came first and therefore counted (rule S7 in docs/protocol.md).

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::id::HostId;
use crate::identity::Actor;
use crate::inbox::{
    Answer, Closed, EPOCH_OVER, QUESTION_BYTES_MAX, TERMINAL, WITHDRAWN, close_question, truncate_to,
};
use crate::reply::Reply;
use crate::tx::Tx;

/// Closes the question. It changes nothing if the question is unknown or its outcome was already reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettleQuestion {
    pub host: HostId,
    /// The question's id.
    pub id: String,
    /// `taken`: the cluster's answer counted. `terminal`: an answer typed at the terminal counted. Anything else: no answer counted.
    pub outcome: String,
    /// The choice that was made at the terminal, if known.
    pub choice: String,
    /// The text that was typed at the terminal, if known.
    pub text: String,
}

impl CommandHandler for SettleQuestion {
    const NAME: &'static str = "settle_question";
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.settle(tx);
        Ok(Success::done(Reply::Done))
    }
}

impl SettleQuestion {
    fn settle(&self, tx: &mut Tx<'_>) {
        let row = tx.state().question(&self.id).filter(|row| row.host == self.host);
        // `EPOCH_OVER` means that the question was closed only because its session ended or moved, so the outcome is still missing.
        let pending = row.filter(|row| row.closed.as_ref().is_none_or(|closed| closed.because == EPOCH_OVER));
        let Some(mut question) = pending.cloned() else { return };
        let counted = match self.outcome.as_str() {
            "taken" => question.answer.is_some(),
            TERMINAL => {
                if question.is_open() {
                    tx.question_event(EventKind::QuestionAnswered, &question, "through terminal");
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
        // An empty reason for closing means that the answer counted.
        match question.closed.as_ref().map(|closed| closed.at) {
            None => close_question(tx, question, if counted { "" } else { WITHDRAWN }),
            // The program's end was reported first and closed the question, as happens with a short session. Record that the answer did
            // count.
            Some(at) if counted => {
                question.closed = Some(Closed { because: String::new(), at });
                tx.put(question.into());
            }
            Some(_) => {}
        }
    }
}
