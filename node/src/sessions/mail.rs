//! Gives hosts the messages that wait for their sessions (rule S11 in docs/internals/protocol.md).

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::command::CollectMessages;
use stratavore_model::session::mailbox::{Collection, Mailbox, Message, MessageKind, Part, Take};
use stratavore_model::{Actor, Command, HostId, State};
use stratavore_proto::v1::{MailAnswer, MailCall, MailMessage, MailPart, mail_call};
use tokio::sync::broadcast::error::RecvError;
use uuid::Uuid;

use super::Sessions;
use super::calls::SessionRun;
use crate::error::ApiError;

const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the session's host, if it has one, brings a message to a turn that is running.
pub(crate) fn host_delivers_corrections(
    state: &State,
    session: &stratavore_model::session::SessionRecord,
) -> bool {
    let host = session.owning_runner(state).and_then(|runner| state.host(runner.host?));
    host.is_none_or(|host| {
        host.features.iter().any(|feature| feature == stratavore_adapter::mail::CORRECTIONS_FEATURE)
    })
}

/// Converts a host's call.
#[must_use]
pub fn collection_of(call: MailCall) -> Collection {
    let take = match call.take() {
        mail_call::Take::Nothing => Take::Nothing,
        mail_call::Take::Answers => Take::Answers,
        mail_call::Take::Next => Take::Next,
        mail_call::Take::All => Take::All,
    };
    Collection { delivered: call.delivered, handled: call.handled, take, releases: call.releases }
}

/// The answer to a call, or `None` if `mailbox` does not show the call's effect yet, so that the call must be proposed.
#[must_use]
pub fn answer_if_applied(mailbox: &Mailbox, call: &Collection) -> Option<MailAnswer> {
    let mut after = mailbox.clone();
    let given = after.collect(call).into_iter().map(message_to_proto).collect();
    (after == *mailbox)
        .then(|| MailAnswer { given, waiting: after.complete().map(|message| message.id.clone()).collect() })
}

fn message_to_proto(message: Message) -> MailMessage {
    let parts =
        message.parts.into_iter().map(|Part { text, object, bytes }| MailPart { text, object, bytes });
    MailMessage {
        id: message.id,
        is_line: message.kind == MessageKind::Line,
        parts: parts.collect(),
        sender: Some(message.sender.to_string()),
    }
}

impl Sessions {
    pub(super) async fn collect_mail(&self, run: SessionRun, call: MailCall) -> Result<MailAnswer, ApiError> {
        self.raft.linearize().await?;
        let SessionRun { host, session, epoch } = run;
        let command =
            CollectMessages { host, session, epoch, is_last: call.is_last, call: collection_of(call) };
        let mut must_close = command.is_last;
        // A message can arrive between the proposal and the read, and must be taken before it is given.
        loop {
            let answer = self.raft.read(|state| {
                let mailbox = state.mailbox(session).cloned().unwrap_or_default();
                command.session(state).map(|_| answer_if_applied(&mailbox, &command.call))
            })?;
            if let Some(answer) = answer.filter(|_| !must_close) {
                return Ok(answer);
            }
            self.propose(Actor::Host(host), Command::CollectMessages(command.clone())).await?;
            must_close = false;
        }
    }

    /// Waits until a message that nobody has taken waits for one of the host's `sessions`, and returns those sessions.
    pub(super) async fn await_mail(&self, host: HostId, sessions: &[String]) -> Vec<String> {
        let sessions: BTreeSet<Uuid> = sessions.iter().filter_map(|id| id.parse().ok()).collect();
        let mut changes = self.raft.subscribe_to_changes();
        let has_mail = |state: &State, id: Uuid| {
            state.mailbox(id).is_some_and(|mailbox| mailbox.complete().any(|message| !message.is_taken))
                && state.session(id).and_then(|row| row.resume_point).is_some_and(|point| point.host == host)
        };
        let wait = async {
            loop {
                let found: Vec<_> = self.raft.read(|state| {
                    sessions.iter().filter(|id| has_mail(state, **id)).map(Uuid::to_string).collect()
                });
                if !found.is_empty() {
                    return found;
                }
                loop {
                    match changes.recv().await {
                        Ok(batch)
                            if !batch.state_replaced
                                && !batch.sessions.iter().any(|id| sessions.contains(id)) => {}
                        Ok(_) | Err(RecvError::Lagged(_)) => break,
                        Err(RecvError::Closed) => return Vec::new(),
                    }
                }
            }
        };
        tokio::time::timeout(POLL_TIMEOUT, wait).await.unwrap_or_default()
    }
}
