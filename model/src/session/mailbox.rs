//! The messages that wait for a chat or a task (rule S11 in docs/internals/protocol.md).
//!
//! A message stays in its session's *mailbox* from the moment it is acknowledged until the stored transcript has it. Meanwhile a
//! host *takes* it, which only stops it from being withdrawn: if that host dies, the next one is given the message again.

use serde::Serialize;
use uuid::Uuid;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::identity::Actor;
use crate::inbox::{DENY, OPTIONS, POLICY, QuestionRecord};
use crate::migration::OldRule;
use crate::runner::{RunnerRecord, RunnerState, Want};
use crate::session::{SessionRecord, session_of_runner};
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::Millis;

/// The most messages that wait for one session.
pub const MESSAGES_MAX: usize = 256;
/// A longer text is kept in the session store, and the mailbox only names it.
pub const INLINE_BYTES_MAX: usize = 2048;
/// The most bytes that wait for one session.
pub const BYTES_MAX: u64 = 64 << 20;
/// The size of a mailbox's row at which it takes no more, so that all of it fits into one answer to a host.
const ROW_BYTES_MAX: usize = 640 << 10;
/// What a part costs in the row besides its text.
const PART_OVERHEAD_BYTES: usize = 64;

/// The waiting messages of one session, in the order of delivery. An empty mailbox has no row.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Mailbox {
    pub session: Uuid,
    pub messages: Vec<Message>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Message {
    pub id: String,
    pub kind: MessageKind,
    pub sender: Actor,
    pub sent_at: Millis,
    /// The text, in the pieces in which it was sent.
    pub parts: Vec<Part>,
    pub is_taken: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum MessageKind {
    /// A line as a chat reads it from its input, without the line end.
    Line,
    /// A line whose end has not been sent yet.
    Unfinished,
    /// The message of a launch or resume, whose id is the runner's, or one from the cluster itself.
    Launch,
    /// An answer that came too late for its question. Its id is the question's.
    Answer,
}

/// A piece of a message: `text`, or `bytes` bytes in the `object` of the session's store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Part {
    pub text: String,
    pub object: String,
    pub bytes: u64,
}

/// A piece of input, up to a line end if `ends_line`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Piece {
    /// The id of the message, if this piece begins one.
    pub id: String,
    pub part: Part,
    pub ends_line: bool,
}

/// Which messages a host takes. Late answers at the front come with any of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Take {
    #[default]
    Nothing,
    Answers,
    Next,
    All,
}

/// What a host says and asks about a mailbox.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Collection {
    /// Messages that the stored transcript has.
    pub delivered: Vec<String>,
    /// Messages that the host does not need again, although the store does not have them yet.
    pub handled: Vec<String>,
    pub take: Take,
    /// No program is working on any other message, so those can be withdrawn again.
    pub releases: bool,
}

impl Part {
    #[must_use]
    pub fn inline(text: String) -> Self {
        Self { bytes: text.len() as u64, text, object: String::new() }
    }
}

impl Message {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts.iter().fold(0, |sum, part| sum.saturating_add(part.bytes))
    }
}

impl Mailbox {
    /// The messages that can be delivered.
    pub fn complete(&self) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(|message| message.kind != MessageKind::Unfinished)
    }

    /// Adds a piece to the sender's unfinished line, or begins a line with it.
    pub fn add(&mut self, sender: &Actor, at: Millis, Piece { id, part, ends_line }: Piece) {
        let begun = self.unfinished_of(sender).map(|index| self.messages.remove(index));
        let (id, mut parts) = begun.map_or_else(|| (id, Vec::new()), |line| (line.id, line.parts));
        parts.extend((part.bytes > 0).then_some(part));
        if !parts.is_empty() {
            let kind = if ends_line { MessageKind::Line } else { MessageKind::Unfinished };
            self.messages.push(Message {
                id,
                kind,
                sender: sender.clone(),
                sent_at: at,
                parts,
                is_taken: false,
            });
        }
    }

    /// The position of the line that `sender` has begun.
    #[must_use]
    pub fn unfinished_of(&self, sender: &Actor) -> Option<usize> {
        self.messages.iter().position(|line| line.kind == MessageKind::Unfinished && line.sender == *sender)
    }

    #[must_use]
    pub fn is_overfull(&self) -> bool {
        let parts = self.messages.iter().flat_map(|message| &message.parts);
        self.messages.len() > MESSAGES_MAX
            || parts.map(|part| part.text.len() + part.object.len() + PART_OVERHEAD_BYTES).sum::<usize>()
                > ROW_BYTES_MAX
            || self.messages.iter().map(Message::bytes).fold(0, u64::saturating_add) > BYTES_MAX
    }

    /// Carries out a host's call, and returns the messages that the host is given. Repeating a call gives the same ones.
    pub fn collect(&mut self, call: &Collection) -> Vec<Message> {
        self.messages.retain(|message| !call.delivered.contains(&message.id));
        let (mut given, mut is_open) = (Vec::new(), call.take != Take::Nothing);
        for message in &mut self.messages {
            if message.kind == MessageKind::Unfinished || call.handled.contains(&message.id) {
                continue;
            }
            let is_answer = message.kind == MessageKind::Answer;
            let is_given = is_open && (is_answer || call.take != Take::Answers);
            is_open &= is_answer || call.take == Take::All;
            message.is_taken = is_given || (message.is_taken && !call.releases);
            given.extend(is_given.then(|| message.clone()));
        }
        given
    }
}

/// Whether a message for the session is stored now. Otherwise input goes to the runner's terminal.
#[must_use]
pub fn takes_messages(state: &State, session: &SessionRecord) -> bool {
    let goes_on =
        |owner: &&RunnerRecord| (owner.is_live() && owner.want == Want::Run) || owner.restart_wanted;
    // No host has said yet how a queued runner reads its input, but any program can begin with a message.
    let is_queued = |owner: &RunnerRecord| {
        owner.state == RunnerState::Pending
            && owner.restarts == 0
            && !owner.reason.is_empty()
            && owner.spec.session.as_ref().is_some_and(|spec| spec.has_conversation())
    };
    !state.has_old_rule(OldRule::NoMailbox)
        && (session.summary.takes_messages || session.owning_runner(state).is_some_and(is_queued))
        && session.owning_runner(state).filter(goes_on).is_some_and(|owner| {
            owner.host.and_then(|host| state.host(host)).is_none_or(crate::migration::hosts::fetches_messages)
        })
}

/// How many messages can be delivered to the session.
#[must_use]
pub fn waiting_count(state: &State, session: Uuid) -> usize {
    state.mailbox(session).map_or(0, |mailbox| mailbox.complete().count())
}

pub(crate) fn full_error(session: &SessionRecord) -> Rejected {
    let name = &session.name;
    Rejected::new(
        Code::QuotaReached,
        format!(
            "too much waits for {name}: the limits are {MESSAGES_MAX} messages and {} MiB",
            BYTES_MAX >> 20
        ),
        format!("let it catch up, or withdraw some: stratavore sessions messages {name}"),
    )
}

/// Changes a session's mailbox, and stores it if it differs afterwards.
pub(crate) fn change<T>(tx: &mut Tx<'_>, session: Uuid, edit: impl FnOnce(&mut Mailbox) -> T) -> T {
    let before = tx.state().mailbox(session);
    let mut mailbox = before.cloned().unwrap_or_else(|| Mailbox { session, messages: Vec::new() });
    let result = edit(&mut mailbox);
    match (before, mailbox.messages.is_empty()) {
        (None, true) => {}
        (Some(_), true) => tx.remove(RowKey::Mailbox(session)),
        (before, false) if before == Some(&mailbox) => {}
        (_, false) => tx.put(mailbox.into()),
    }
    result
}

pub(crate) fn remove(tx: &mut Tx<'_>, session: Uuid, id: &str) {
    change(tx, session, |mailbox| mailbox.messages.retain(|message| message.id != id));
}

/// Queues the message that a runner was launched with, behind those that wait already.
pub(crate) fn add_launch_message(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let Some(spec) =
        runner.spec.session.as_ref().filter(|spec| spec.has_conversation() && !spec.run.message.is_empty())
    else {
        return;
    };
    let message = Message {
        id: runner.id.to_string(),
        kind: MessageKind::Launch,
        sender: runner.created_by.clone(),
        sent_at: tx.now(),
        parts: vec![Part::inline(spec.run.message.clone())],
        is_taken: false,
    };
    change(tx, spec.id, |mailbox| mailbox.messages.push(message));
}

/// Queues a message that no person has sent, unless it waits already.
pub(crate) fn add_from_cluster(
    tx: &mut Tx<'_>,
    session: &SessionRecord,
    id: &str,
    text: &str,
) -> Result<(), Rejected> {
    crate::identity::account::check_may_drive(tx.state(), session.owning_runner(tx.state()))?;
    let message = Message {
        id: id.into(),
        kind: MessageKind::Launch,
        sender: Actor::System,
        sent_at: tx.now(),
        parts: vec![Part::inline(text.into())],
        is_taken: false,
    };
    change(tx, session.id, |mailbox| {
        if mailbox.messages.iter().all(|other| other.id != id) {
            mailbox.messages.push(message);
            if mailbox.is_overfull() {
                mailbox.messages.pop();
                return Err(full_error(session));
            }
        }
        Ok(())
    })
}

/// Whether the session of a closed question goes on, so that an answer can still reach it as text.
pub(crate) fn can_pass_on_answer(state: &State, question: &QuestionRecord) -> bool {
    let runner = state.runner(question.runner).filter(|runner| runner.is_live() || runner.restart_wanted);
    !state.has_old_rule(OldRule::NoMailbox)
        && runner.is_some_and(|runner| session_of_runner(state, runner).is_some())
}

/// Queues a person's answer that the program might never have got. It goes first, so that the model has it when it continues.
pub(crate) fn add_late_answer(tx: &mut Tx<'_>, question: &QuestionRecord) {
    let Some((answer, sender)) =
        question.answer.as_ref().and_then(|answer| Some((answer, answer.by.clone()?)))
    else {
        return;
    };
    // The egress proxy has asked such a question, not the model.
    if answer.through == POLICY
        || question.asked.kind == crate::inbox::NETWORK
        || tx.state().has_old_rule(OldRule::NoMailbox)
        || tx.state().session(question.session).is_none_or(|session| session.deleted)
    {
        return;
    }
    let said = [answer.choice.as_str(), answer.text.as_str()].into_iter().filter(|text| !text.is_empty());
    let grants_nothing = if question.asked.kind == OPTIONS || answer.choice == DENY {
        ""
    } else {
        "\nThis text is not a permission. If you still need one, you will have to ask again."
    };
    let text = format!(
        "[Stratavore] Before the session was interrupted, you asked: {}\nThe answer might not have reached you. It was: {}{grants_nothing}",
        [question.asked.tool.as_str(), question.asked.text.as_str()].join(" ").trim(),
        said.collect::<Vec<_>>().join(": "),
    );
    let message = Message {
        id: question.id.clone(),
        kind: MessageKind::Answer,
        sender,
        sent_at: answer.at,
        parts: vec![Part::inline(text)],
        is_taken: false,
    };
    change(tx, question.session, |mailbox| {
        let at = mailbox.messages.iter().take_while(|other| other.kind == MessageKind::Answer).count();
        mailbox.messages.insert(at, message);
    });
}

#[cfg(test)]
mod tests;
