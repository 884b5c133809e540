//! The inbox: the questions that coding agents ask people, and the policies that answer some of them automatically (rule S7 in
//! docs/internals/protocol.md). A question's row in the replicated state holds at most the beginning of a long text; the full text stays on
//! the host where the coding agent runs.
//!
//! A question belongs to one epoch. It is closed when the coding agent confirms the answer or withdraws the question, or when the
//! epoch ends.

pub mod channel; // Destinations for people's notifications.
pub mod concern;
mod policy;
mod spelling;

use std::fmt::Write;

use serde::Serialize;
use uuid::Uuid;

pub use policy::{POLICIES_MAX, PolicyRecord};
pub(crate) use policy::{matching_policy, remove_policies_created_by};

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::runner::RunnerRecord;
use crate::state::State;
use crate::state::canonical;
use crate::state::row::RowKey;
use crate::time::Millis;

/// The maximum size of a question's text in its row, and of an answer's text.
pub const QUESTION_BYTES_MAX: usize = 4096;
/// The maximum number of pending questions in one session. A question is *pending* until it is closed, even if it already has an
/// answer.
pub const PENDING_OF_SESSION_MAX: usize = 32;
/// The maximum number of pending questions in the whole cluster.
pub const PENDING_MAX: usize = 10_000;
/// How many closed questions are kept, so that someone who answers too late can be told what happened.
pub const CLOSED_QUESTIONS_MAX: usize = 1000;
/// The maximum number of choices of a question.
const CHOICES_MAX: usize = 16;
/// The maximum size of a label, that is, of a choice or a tool name.
const LABEL_BYTES_MAX: usize = 200;

// The possible answers to a question that asks for a permission.
pub const ALLOW: &str = "allow";
pub const DENY: &str = "deny";
pub const ALWAYS: &str = "always";

// The kinds of question. `TOOL` asks for permission to use a tool, `OPTIONS` for a choice, and `PLAN` for the approval of a plan.
pub const TOOL: &str = "tool";
pub const OPTIONS: &str = "options";
pub const PLAN: &str = "plan";
/// The kind of a question that a sandbox's egress proxy asks: whether the session may reach a host (rule X4).
pub const NETWORK: &str = "network";

/// The kind of a question that can only be answered in the coding agent's terminal. It is also the value of [`Answer::through`]
/// for an answer that was given there.
pub const TERMINAL: &str = "terminal";
/// The value of [`Answer::through`] for an answer that a policy gave.
pub const POLICY: &str = "policy";

/// The epoch of a question that the cluster itself asks about a pull. No run has it, so no run's end closes the question.
pub(crate) const NO_EPOCH: Epoch = Epoch { incarnation: 0, index: 0 };

// The reasons for closing a question without an answer. "The program" is the coding agent.
pub(crate) const WITHDRAWN: &str = "the program took it back, or it was dismissed at the terminal";
pub(crate) const EPOCH_OVER: &str = "the session has ended or moved";

/// What a coding agent asks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct QuestionContent {
    /// [`TOOL`], [`OPTIONS`], [`PLAN`], [`TERMINAL`] or [`NETWORK`].
    pub kind: String,
    /// The name of the tool that the coding agent wants to use, if any.
    pub tool: String,
    pub text: String,
    /// Whether the text was truncated; the host has all of it.
    pub truncated: bool,
    pub choices: Vec<String>,
    /// True if the question does not appear in the coding agent's terminal.
    pub hidden: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Answer {
    /// One of the question's choices. It is empty for a free-text answer, and when the choice made at the terminal is unknown.
    pub choice: String,
    pub text: String,
    /// Who answered, or `None` if the answer was typed at the terminal.
    pub by: Option<Actor>,
    /// How the answer arrived, for example `cli`, `web` or `terminal`.
    pub through: String,
    pub at: Millis,
}

/// Why and when a question was closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Closed {
    /// Why the question was closed without an answer taking effect; empty if the coding agent has confirmed the answer.
    pub because: String,
    pub at: Millis,
}

/// A question's row in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct QuestionRecord {
    pub id: String,
    pub session: Uuid,
    pub session_name: RunnerName,
    pub runner: RunnerId,
    pub epoch: Epoch,
    pub host: HostId,
    pub project: ProjectName,
    /// Who started the runner.
    pub started_by: Actor,
    pub asked: QuestionContent,
    pub asked_at: Millis,
    pub answer: Option<Answer>,
    pub closed: Option<Closed>,
    /// Set if the cluster asks about a running task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concern: Option<concern::Concern>,
}

impl QuestionContent {
    /// Returns a copy that is within the size limits above and is safe to print, whatever the host has sent.
    #[must_use]
    pub fn sanitized(&self) -> Self {
        let text = escape_invisible(&self.text);
        let kind =
            [TOOL, PLAN, TERMINAL, NETWORK].into_iter().find(|kind| *kind == self.kind).unwrap_or(OPTIONS);
        let to_label =
            |text: &String| truncate_to(&escape_invisible(text).replace(['\n', '\t'], " "), LABEL_BYTES_MAX);
        Self {
            kind: kind.into(),
            tool: to_label(&self.tool),
            truncated: self.truncated || text.len() > QUESTION_BYTES_MAX,
            text: truncate_to(&text, QUESTION_BYTES_MAX),
            choices: self.choices.iter().take(CHOICES_MAX).map(to_label).collect(),
            hidden: self.hidden,
        }
    }
}

impl QuestionRecord {
    /// Whether the cluster asks it about a pull or a task, and not a coding agent.
    #[must_use]
    pub fn is_from_cluster(&self) -> bool {
        self.epoch == NO_EPOCH
    }

    /// Whether the question can still be answered.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.answer.is_none() && self.closed.is_none()
    }

    /// The question's state as users see it. "sent" means that there is an answer, but the coding agent has not confirmed it yet.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (&self.closed, &self.answer) {
            (None, None) => "open",
            (None, Some(_)) => "sent",
            (Some(closed), _) if closed.because.is_empty() => "answered",
            (Some(_), _) => "closed",
        }
    }

    /// Describes the question's state for a message, for example "is open" or "was answered at the terminal".
    #[must_use]
    pub fn describe_state(&self) -> String {
        match (&self.closed, &self.answer) {
            (Some(Closed { because, .. }), Some(Answer { choice, text, by: Some(by), .. }))
                if because == EPOCH_OVER =>
            {
                format!(
                    "is closed: {because}; {by} had answered: {}",
                    [choice.as_str(), text].join(" ").trim()
                )
            }
            (Some(Closed { because, .. }), _) if !because.is_empty() => format!("is closed: {because}"),
            (_, None) => "is open".into(),
            (_, Some(Answer { choice, by, through, .. })) => {
                let who =
                    by.as_ref().map_or_else(|| "at the terminal".into(), |by| format!("by {by} ({through})"));
                let what = if choice.is_empty() { String::new() } else { format!(": {choice}") };
                format!("was answered {who}{what}")
            }
        }
    }

    /// Whether the end of its epoch has closed the question, and a person's answer has not been confirmed.
    #[must_use]
    pub fn has_late_answer(&self) -> bool {
        self.closed.as_ref().is_some_and(|closed| closed.because == EPOCH_OVER)
            && self.answer.as_ref().is_some_and(|answer| answer.by.is_some() && answer.through != POLICY)
    }

    pub(crate) fn is_epoch_live(&self, state: &State) -> bool {
        state.runner(self.runner).is_some_and(|runner| self.belongs_to_live_epoch(runner))
    }

    fn belongs_to_live_epoch(&self, runner: &RunnerRecord) -> bool {
        runner.is_live() && runner.epoch == Some(self.epoch)
    }
}

/// Derives a question's id. The id is deterministic, so a host that reports the same question twice gets the same id.
/// `host_local_id` is the id by which the host knows the question.
#[must_use]
pub fn question_id(session: Uuid, epoch: Epoch, host_local_id: &str) -> String {
    canonical::hash(&(session, epoch, host_local_id))[..5].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Escapes control characters and invisible characters, so that a person who approves a request sees all of its text.
#[must_use]
pub fn escape_invisible(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\t' => escaped.push(c),
            _ if c.is_control() => drop(write!(escaped, "\\x{:02x}", u32::from(c))),
            _ if is_invisible(c) => escaped.extend(c.escape_unicode()),
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Whether `c` is a character without width, a line separator, a direction mark, a Hangul filler or a tag character. The
/// command-line client does not link this crate, so it has a copy of this list in `cli/src/term/visible.rs`.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}')
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        || matches!(c, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' | '\u{e0000}'..='\u{e01ef}')
}

pub(crate) fn truncate_to(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

/// Finds a question by id or unique id prefix.
///
/// # Errors
/// No question matches, or several do.
pub fn resolve_question<'a>(state: &'a State, prefix: &str) -> Result<&'a QuestionRecord, Rejected> {
    let prefix = prefix.to_ascii_lowercase();
    // `questions_from` returns the questions in the order of their ids, starting at `prefix`.
    let mut matching =
        state.questions_from(&prefix).take_while(|row| !prefix.is_empty() && row.id.starts_with(&prefix));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => {
            let message = format!("several questions begin with {prefix}");
            Err(Rejected::bad_argument("question", message, "type more of the id"))
        }
        (None, _) => Err(question_not_found_error(&prefix)),
    }
}

pub(crate) fn question_not_found_error(id: &str) -> Rejected {
    let message = format!("there is no question {:?}, or it was closed long ago", truncate_text(id));
    Rejected::new(Code::QuestionNotFound, message, "`stratavore inbox` lists the open ones")
}

/// Closes a question, and deletes the oldest closed question if there are too many. `reason` is empty if the answer took effect.
pub(crate) fn close_question(tx: &mut Tx<'_>, question: QuestionRecord, reason: &str) {
    let through = question.answer.as_ref().map_or("", |answer| &answer.through);
    let detail = if reason.is_empty() { format!("answered through {through}") } else { reason.to_owned() };
    tx.emit_question_event(EventKind::QuestionClosed, &question, &detail);
    let closed = Some(Closed { because: reason.into(), at: tx.now() });
    tx.put(QuestionRecord { closed, ..question }.into());
    if let Some(oldest) = tx.state().closed_question_to_delete().map(str::to_owned) {
        tx.remove(RowKey::Question(oldest));
    }
}

/// Closes each of the runner's questions that was asked in an epoch that has ended.
pub(crate) fn close_questions_of_ended_epochs(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let outdated: Vec<_> = tx
        .state()
        .pending_questions_of(runner.id)
        .filter(|row| !row.belongs_to_live_epoch(runner))
        .cloned()
        .collect();
    for question in outdated {
        crate::session::mailbox::add_late_answer(tx, &question);
        close_question(tx, question, EPOCH_OVER);
    }
}

/// Removes a project's questions and policies, so that a later project of the same name does not inherit them.
pub(crate) fn remove_questions_and_policies_of(tx: &mut Tx<'_>, project: &ProjectName) {
    let questions = tx.state().questions().filter(|row| row.project == *project);
    let policies = tx.state().policies().filter(|row| row.project.as_ref() == Some(project));
    let rows: Vec<_> = questions
        .map(|row| RowKey::Question(row.id.clone()))
        .chain(policies.map(|row| RowKey::Policy(row.id.clone())))
        .collect();
    rows.into_iter().for_each(|row| tx.remove(row));
}
