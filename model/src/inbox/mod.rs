//! The inbox: questions that agent programs ask of people, and the policies that answer some automatically (rule S7 in docs/protocol.md). A
//! question asks for a permission, a choice or the approval of a plan. Its row holds the beginning of the text; the full text stays on the
//! host.
//!
//! A question belongs to one epoch (one start) of a runner, and is closed when that epoch ends.

mod policy;

use std::fmt::Write;

use serde::Serialize;
use uuid::Uuid;

pub use policy::{POLICIES_MAX, PolicyRecord};
pub(crate) use policy::{matching_policy, remove_policies_of};

use crate::canonical;
use crate::event::EventKind;
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::reply::{Code, Rejected};
use crate::row::RowKey;
use crate::runner::RunnerRecord;
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// Size limit for a question in its row, and for an answer.
pub const QUESTION_BYTES_MAX: usize = 4096;
/// Limits on unclosed questions: per session, and for the cluster.
pub const PENDING_OF_SESSION_MAX: usize = 32;
pub const PENDING_MAX: usize = 10_000;
/// How many closed questions are kept, so that someone who answers too late can be told what happened.
pub const CLOSED_KEPT: usize = 1000;
/// Limits on the number of choices of a question, and on the size of a choice or a tool name.
const CHOICES_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 200;

/// Choices of a question that asks for a permission.
pub const ALLOW: &str = "allow";
pub const DENY: &str = "deny";
pub const ALWAYS: &str = "always";
/// Kinds of questions.
pub const TOOL: &str = "tool";
pub const OPTIONS: &str = "options";
pub const PLAN: &str = "plan";
/// The kind of a question that can only be answered at the terminal, and the source of such an answer.
pub const TERMINAL: &str = "terminal";
/// The source of an answer that a policy gave.
pub const POLICY: &str = "policy";
/// Reasons for which a question is closed without an answer.
pub(crate) const WITHDRAWN: &str = "the program took it back, or it was dismissed at the terminal";
pub(crate) const EPOCH_OVER: &str = "the session has ended or moved";

/// What a program asks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct QuestionContent {
    /// [`TOOL`], [`OPTIONS`], [`PLAN`] or [`TERMINAL`].
    pub kind: String,
    /// The name of the tool that the program wants to use, if any.
    pub tool: String,
    pub text: String,
    /// Whether the text was truncated; the host has all of it.
    pub truncated: bool,
    pub choices: Vec<String>,
    /// Whether the program's own screen does not show the question.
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Closed {
    /// Why the question was closed without an answer taking effect; empty if the program has confirmed the answer.
    pub because: String,
    pub at: Millis,
}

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
}

impl QuestionContent {
    /// A copy that fits in a row and is safe to print, whatever the host has sent.
    #[must_use]
    pub fn bounded(&self) -> Self {
        let text = visible(&self.text);
        let kind = [TOOL, PLAN, TERMINAL].into_iter().find(|kind| *kind == self.kind).unwrap_or(OPTIONS);
        let label = |text: &String| truncate_to(&visible(text).replace(['\n', '\t'], " "), LABEL_BYTES_MAX);
        Self {
            kind: kind.into(),
            tool: label(&self.tool),
            truncated: self.truncated || text.len() > QUESTION_BYTES_MAX,
            text: truncate_to(&text, QUESTION_BYTES_MAX),
            choices: self.choices.iter().take(CHOICES_MAX).map(label).collect(),
            hidden: self.hidden,
        }
    }
}

impl QuestionRecord {
    /// Whether it can be answered.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.answer.is_none() && self.closed.is_none()
    }

    /// The state as users see it. `sent` means that there is an answer, but the program has not confirmed it yet.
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
    pub fn outcome(&self) -> String {
        match (&self.closed, &self.answer) {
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

    pub(crate) fn is_epoch_live(&self, state: &State) -> bool {
        state.runner(self.runner).is_some_and(|runner| self.belongs_to_live_epoch(runner))
    }

    fn belongs_to_live_epoch(&self, runner: &RunnerRecord) -> bool {
        runner.is_live() && runner.epoch == Some(self.epoch)
    }
}

/// Derives a question's id, so that every attempt to open it gets the same one. `key` is the host's name for the question.
#[must_use]
pub fn question_id(session: Uuid, epoch: Epoch, key: &str) -> String {
    canonical::hash(&(session, epoch, key))[..5].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Escapes control characters and characters that cannot be seen: people must see everything that they allow.
#[must_use]
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\t' => shown.push(c),
            _ if c.is_control() => drop(write!(shown, "\\x{:02x}", u32::from(c))),
            _ if is_invisible(c) => shown.extend(c.escape_unicode()),
            _ => shown.push(c),
        }
    }
    shown
}

/// Characters without width, line separators, direction marks, Hangul fillers and tag characters. The command line has the same list
/// in `cli/src/term/visible.rs`, because it does not link this crate.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}')
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        || matches!(c, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' | '\u{e0000}'..='\u{e01ef}')
}

pub(crate) fn truncate_to(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].to_owned()
}

/// Finds a question by id or unique id prefix.
///
/// # Errors
/// No question matches, or several do.
pub fn resolve<'a>(state: &'a State, text: &str) -> Result<&'a QuestionRecord, Rejected> {
    let text = text.to_ascii_lowercase();
    let mut matching =
        state.questions_from(&text).take_while(|row| !text.is_empty() && row.id.starts_with(&text));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => {
            let message = format!("several questions begin with {text}");
            Err(Rejected::bad_argument("question", message, "type more of the id"))
        }
        (None, _) => Err(not_found(&text)),
    }
}

pub(crate) fn not_found(id: &str) -> Rejected {
    let message = format!("there is no question {:?}, or it was closed long ago", truncate_text(id));
    Rejected::new(Code::QuestionNotFound, message, "`stratavore inbox` lists the open ones")
}

/// Closes a question, and drops the oldest closed one if too many are kept. `because` is empty if the answer took effect.
pub(crate) fn close_question(tx: &mut Tx<'_>, question: QuestionRecord, because: &str) {
    let through = question.answer.as_ref().map_or("", |answer| &answer.through);
    let detail = if because.is_empty() { format!("answered through {through}") } else { because.to_owned() };
    tx.question_event(EventKind::QuestionClosed, &question, &detail);
    let closed = Some(Closed { because: because.into(), at: tx.now() });
    tx.put(QuestionRecord { closed, ..question }.into());
    if let Some(oldest) = tx.state().surplus_question().map(str::to_owned) {
        tx.remove(RowKey::Question(oldest));
    }
}

/// Closes the questions of this runner's earlier epochs, or of the epoch that has just ended.
pub(crate) fn close_with_epoch(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let outdated: Vec<_> = tx
        .state()
        .questions_of(runner.id)
        .filter(|row| !row.belongs_to_live_epoch(runner))
        .cloned()
        .collect();
    outdated.into_iter().for_each(|question| close_question(tx, question, EPOCH_OVER));
}

/// Removes a project's questions and policies, so that a later project of the same name does not inherit them.
pub(crate) fn forget_project(tx: &mut Tx<'_>, project: &ProjectName) {
    let questions = tx.state().questions().filter(|row| row.project == *project);
    let policies = tx.state().policies().filter(|row| row.project.as_ref() == Some(project));
    let rows: Vec<_> = questions
        .map(|row| RowKey::Question(row.id.clone()))
        .chain(policies.map(|row| RowKey::Policy(row.id.clone())))
        .collect();
    rows.into_iter().for_each(|row| tx.remove(row));
}
