//! Turns a ticket into an answer, given as the channel's owner: apply decides whether the owner may answer, and whether the answer is
//! the first.

use std::fmt;
use std::time::Duration;

use stratavore_model::channel::ChannelRecord;
use stratavore_model::command::AnswerQuestion;
use stratavore_model::{Actor, Command, Entry, State, canonical};
use stratavore_raft::Handle;

use super::Notifier;
use super::http::Failed;
use super::text;
use super::ticket::Ticket;
use crate::convert::id;
use crate::propose;

/// Several elections.
const TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const EXPIRED: &str = "this message is too old; `stratavore inbox` has what is still open";

/// The outcome of an answer. It reveals nothing of the question, so any channel may receive it.
#[derive(Debug)]
pub(super) enum Outcome {
    Answered(String),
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

/// A ticket whose signature is right.
#[derive(Debug)]
pub(super) struct Pass {
    pub(super) channel: ChannelRecord,
    pub(super) ticket: Ticket,
}

impl Pass {
    /// None if the ticket is forged, its channel was removed or replaced, or its owner's keys are revoked.
    pub(super) fn of(state: &State, text: &str) -> Option<Self> {
        let ticket = Ticket::verify(text, |id| Some(state.channel(id)?.secret_key.reveal()))?;
        let channel = state.channel(&ticket.channel)?.clone();
        state.user(&channel.owner)?.is_present(state).then_some(Self { channel, ticket })
    }

    pub(super) const fn is_button(&self) -> bool {
        self.ticket.choice.is_some()
    }

    pub(super) fn has_expired(&self, raft: &Handle) -> bool {
        raft.stamped(id::now()) >= self.ticket.expires
    }

    /// The choice of this number. The command gets the label, since a label may itself be a number.
    pub(super) fn label(&self, raft: &Handle, number: u8) -> Option<String> {
        let at = usize::from(number).checked_sub(1)?;
        raft.read(|state| state.question(&self.ticket.question)?.asked.choices.get(at).cloned())
    }

    /// Gives the answer that is on the button.
    pub(super) async fn press(
        &self,
        notifier: &Notifier,
        raft: &Handle,
        occasion: &str,
    ) -> Result<Outcome, Failed> {
        let label = self.ticket.choice.and_then(|number| self.label(raft, number)).unwrap_or_default();
        self.answer(notifier, raft, occasion, (&label, "")).await
    }

    /// `occasion` is the service's id of the press: a new leader that receives it again gets the same outcome. Fails when the cluster
    /// does not report the outcome.
    pub(super) async fn answer(
        &self,
        notifier: &Notifier,
        raft: &Handle,
        occasion: &str,
        (choice, words): (&str, &str),
    ) -> Result<Outcome, Failed> {
        let outcome = if self.has_expired(raft) {
            Outcome::Refused(EXPIRED.into())
        } else {
            let hash = canonical::hash(&(&self.channel.id, &self.ticket.question, occasion));
            let request_id =
                Some(uuid::Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid());
            let command = Command::AnswerQuestion(AnswerQuestion {
                id: self.ticket.question.clone(),
                choice: choice.into(),
                text: words.into(),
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
                Err(error) if propose::may_pass(&error) => {
                    return Err(Failed::new("the cluster has no leader"));
                }
                Err(error) => Outcome::Refused(error.to_string()),
            }
        };
        notifier.counters.answer(self.channel.destination.service, outcome.is_answered());
        Ok(outcome)
    }
}
