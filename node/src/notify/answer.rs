//! Answers a coding agent's question when a person presses a button or follows a link in a notification.
//!
//! The button or link carries a signed *ticket* that names the question and the notification channel. The answer is proposed to
//! Raft on behalf of the channel's owner. The state machine then checks that the owner is allowed to answer, and that nobody has
//! answered before.

use std::fmt;
use std::time::Duration;

use stratavore_model::command::AnswerQuestion;
use stratavore_model::inbox::OPTIONS;
use stratavore_model::inbox::channel::ChannelRecord;
use stratavore_model::state::canonical;
use stratavore_model::{Actor, Command, Entry, State};
use stratavore_raft::Handle;

use super::Notifier;
use super::http::ServiceError;
use super::text;
use super::ticket::Ticket;
use crate::convert::id;
use crate::propose;

/// How long the proposal of an answer is retried. This is long enough for several leader elections.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The reason for refusing an expired ticket.
pub(crate) const EXPIRED: &str = "this message is too old; run `stratavore inbox` to see the open questions";

/// The result of an attempt to answer. It does not reveal the question's text, so it is safe to send over any channel.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Holds the label of the chosen option, or "with your text" if the person answered with free text.
    Answered(String),
    /// Holds the reason.
    Refused(String),
}

impl Outcome {
    pub(crate) const fn is_answered(&self) -> bool {
        matches!(self, Self::Answered(_))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered(label) => write!(f, "Answered: {}", text::escape_to_single_line(label, 200)),
            Self::Refused(reason) => write!(f, "Not answered: {}", text::escape_to_single_line(reason, 500)),
        }
    }
}

/// A ticket with a valid signature, and the channel that it names. The expiry time has not been checked.
#[derive(Debug)]
pub(crate) struct VerifiedTicket {
    pub(crate) channel: ChannelRecord,
    pub(crate) ticket: Ticket,
}

impl VerifiedTicket {
    /// Verifies a ticket. Returns `None` if the ticket is forged, if its channel was removed or replaced or takes no answers, or if
    /// the channel's owner no longer has access to the cluster.
    pub(crate) fn verify(state: &State, encoded: &str) -> Option<Self> {
        // Each channel has its own key for signing tickets.
        let ticket = Ticket::verify(encoded, |id| Some(state.channel(id)?.secret_key.reveal()))?;
        let channel = state.channel(&ticket.channel).filter(|channel| channel.takes_answers())?.clone();
        state.user(&channel.owner)?.can_connect(state).then_some(Self { channel, ticket })
    }

    /// Whether the ticket belongs to a button, and therefore stands for one fixed choice.
    pub(crate) const fn is_button(&self) -> bool {
        self.ticket.choice.is_some()
    }

    pub(crate) fn has_expired(&self, raft: &Handle) -> bool {
        // `leader_time_or` reads a corrected clock (`health::clock`). It shows the node's wall clock time, or the median of the
        // Raft voters' clocks if the wall clock is far off. The node installs the corrected clock at startup. Until it has done so,
        // the plain wall clock (`id::now`) is used.
        raft.leader_time_or(id::now()) >= self.ticket.expires
    }

    /// Returns the label of the question's choice number `number`, counted from 1. The command `AnswerQuestion` accepts a
    /// label or a number, but looks for a matching label first. A number can therefore select the wrong choice: if the labels are
    /// "2" and "4", then "2" selects the first choice and not the second. So the command is always given the label.
    pub(crate) fn choice_label(&self, raft: &Handle, number: u8) -> Option<String> {
        let index = usize::from(number).checked_sub(1)?;
        raft.read(|state| state.question(&self.ticket.question)?.asked.choices.get(index).cloned())
    }

    /// Handles the press of a button: calls [`Self::answer`] with the choice that the button stands for.
    pub(crate) async fn answer_question(
        &self,
        notifier: &Notifier,
        raft: &Handle,
        press_id: &str,
    ) -> Result<Outcome, ServiceError> {
        let label = self.ticket.choice.and_then(|number| self.choice_label(raft, number)).unwrap_or_default();
        self.answer(notifier, raft, press_id, (&label, "")).await
    }

    /// Answers the question with a choice or with free text. Fails if it is unknown whether the answer was committed.
    ///
    /// `press_id` is the id that the messaging service gave to the button press or reply. The Raft entry's request id is derived
    /// from it, and entries with the same request id take effect only once. The service can deliver the same press again, for
    /// example after a change of leader. The second delivery then has the same outcome as the first.
    pub(crate) async fn answer(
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
                // This records that the answer arrived through a messaging service.
                through: "message".into(),
            });
            let entry = Entry {
                actor: Actor::User(self.channel.owner.clone()),
                request_id,
                at: id::now(),
                // `term` is set only for the leader's own decisions, which are valid only in the Raft term in which they were made.
                // A person's answer is valid in any term.
                term: None,
                command,
            };
            match Box::pin(propose::propose_until_committed(raft, entry, PROPOSAL_TIMEOUT)).await {
                Ok(applied) => match applied.reply.into_result() {
                    Ok(_) => {
                        let is_denial = |state: &State| {
                            state
                                .question(&self.ticket.question)
                                .is_some_and(|question| question.asked.kind != OPTIONS)
                        };
                        let label = match choice {
                            "" if raft.read(is_denial) => "deny, with your text",
                            "" => "with your text",
                            choice => choice,
                        };
                        Outcome::Answered(label.into())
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
