//! Answers a session's question when a person presses a button or follows a link in a notification. The button or link carries a signed
//! ticket that names the question and the person's notification channel. The answer is proposed to Raft in the name of the channel's
//! owner; the state machine then checks that the owner may answer and that nobody has answered before.

use std::fmt;
use std::time::Duration;

use stratavore_model::channel::ChannelRecord;
use stratavore_model::command::AnswerQuestion;
use stratavore_model::{Actor, Command, Entry, State, canonical};
use stratavore_raft::Handle;

use super::Notifier;
use super::http::ServiceError;
use super::text;
use super::ticket::Ticket;
use crate::convert::id;
use crate::propose;

/// How long the proposal of an answer is retried. This is long enough for several leader elections.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The reason for refusing an expired ticket.
pub(super) const EXPIRED: &str = "this message is too old; `stratavore inbox` has what is still open";

/// The result of an attempt to answer. It does not contain the question's text, so it may be sent to any channel.
#[derive(Debug)]
pub(super) enum Outcome {
    /// Holds the chosen label, or a phrase that stands for free text.
    Answered(String),
    /// Holds the reason.
    Refused(String),
}

impl Outcome {
    pub(super) const fn is_answered(&self) -> bool {
        matches!(self, Self::Answered(_))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered(what) => write!(f, "Answered: {}", text::line(what, 200)),
            Self::Refused(why) => write!(f, "Not answered: {}", text::line(why, 500)),
        }
    }
}

/// A ticket with a valid signature, and the channel that signed it. The ticket may have expired.
#[derive(Debug)]
pub(super) struct VerifiedTicket {
    pub(super) channel: ChannelRecord,
    pub(super) ticket: Ticket,
}

impl VerifiedTicket {
    /// Verifies a ticket. Returns `None` if it is forged, its channel was removed or replaced, or its owner's keys are revoked.
    pub(super) fn verify(state: &State, text: &str) -> Option<Self> {
        // Each channel has its own key for signing tickets.
        let ticket = Ticket::verify(text, |id| Some(state.channel(id)?.secret_key.reveal()))?;
        let channel = state.channel(&ticket.channel)?.clone();
        state.user(&channel.owner)?.is_present(state).then_some(Self { channel, ticket })
    }

    /// Whether the ticket stands for one fixed choice, as a button's does.
    pub(super) const fn is_button(&self) -> bool {
        self.ticket.choice.is_some()
    }

    pub(super) fn has_expired(&self, raft: &Handle) -> bool {
        // `id::now()` is this node's wall clock.
        raft.leader_time_or(id::now()) >= self.ticket.expires
    }

    /// Returns the label of the question's choice with this number, counted from 1. An answer names its choice by label, since a label
    /// may itself be a number.
    pub(super) fn label(&self, raft: &Handle, number: u8) -> Option<String> {
        let index = usize::from(number).checked_sub(1)?;
        raft.read(|state| state.question(&self.ticket.question)?.asked.choices.get(index).cloned())
    }

    /// Answers the question with the choice that the button stands for.
    pub(super) async fn press(
        &self,
        notifier: &Notifier,
        raft: &Handle,
        press_id: &str,
    ) -> Result<Outcome, ServiceError> {
        let label = self.ticket.choice.and_then(|number| self.label(raft, number)).unwrap_or_default();
        self.answer(notifier, raft, press_id, (&label, "")).await
    }

    /// Answers the question with a choice or with free text. `press_id` is the message service's id of the button press or reply. The
    /// request id is derived from it, so a new leader that receives the same press again gets the same outcome. Fails if it is unknown
    /// whether the answer was committed.
    pub(super) async fn answer(
        &self,
        notifier: &Notifier,
        raft: &Handle,
        press_id: &str,
        (choice, free_text): (&str, &str),
    ) -> Result<Outcome, ServiceError> {
        let outcome = if self.has_expired(raft) {
            Outcome::Refused(EXPIRED.into())
        } else {
            let hash = canonical::hash(&(&self.channel.id, &self.ticket.question, press_id));
            let request_id =
                Some(uuid::Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid());
            let command = Command::AnswerQuestion(AnswerQuestion {
                id: self.ticket.question.clone(),
                choice: choice.into(),
                text: free_text.into(),
                through: "message".into(),
            });
            let entry = Entry {
                actor: Actor::User(self.channel.owner.clone()),
                request_id,
                at: id::now(),
                term: None,
                command,
            };
            match Box::pin(propose::until_committed(raft, entry, TIMEOUT)).await {
                Ok(applied) => match applied.reply.into_result() {
                    Ok(_) => {
                        Outcome::Answered(if choice.is_empty() { "with your text" } else { choice }.into())
                    }
                    Err(refusal) => Outcome::Refused(refusal.message),
                },
                Err(error) if propose::is_transient(&error) => {
                    return Err(ServiceError::new("the cluster has no leader"));
                }
                Err(error) => Outcome::Refused(error.to_string()),
            }
        };
        notifier.counters.count_answer(self.channel.destination.service, outcome.is_answered());
        Ok(outcome)
    }
}
