//! A session's row in the replicated state. A session is one conversation of an agent program, such as Claude Code, with its files. A
//! session outlives its runners; the runner that currently runs it is its owner. The row is small, because the content is in the store.
//! The store is the nodes' replicated storage for sessions.
//!
//! An epoch is one start of a runner. Each epoch appends to its own journal in the store. A turn is one message and the agent's work on it.
//! A checkpoint is a copy of the session's files at one moment. A parked session has released its host, and resumes later.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::host::HostState;
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::parking;
use crate::reply::{Code, Rejected};
use crate::runner::{RunnerRecord, RunnerSpec, RunnerState};
use crate::state::State;
use crate::time::Millis;

/// A feature is a word with which a host reports an ability. This one says that the host can run sessions.
pub const FEATURE: &str = "sessions";
/// The prefix of the feature that says that a host has an agent program, as in `program:claude`.
pub const PROGRAM_FEATURE: &str = "program:";
/// Size limit for each sentence in a session's row.
const SENTENCE_BYTES_MAX: usize = 200;
/// The most file names that [`Summary::left_out`] keeps.
const LEFT_OUT_MAX: usize = 8;
/// How long a session is shown as `storing` at most. A host that has lost its files would never report that it has finished.
const STORING_MS: u64 = 10 * 60 * 1000;

/// Where a session works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum Workspace {
    /// In the launch's directory itself, or in a new git worktree if a live session already works there.
    #[default]
    Auto,
    /// In the launch's directory itself.
    Path,
    /// In a new git worktree of the launch's directory.
    Worktree,
    /// In a new, empty directory.
    Scratch,
}

/// The part of a launch that asks for a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SessionSpec {
    /// The session to resume or, for new sessions, a seed from which their ids are derived.
    pub id: Uuid,
    /// Whether the launch resumes an existing session.
    pub resumes: bool,
    /// The name of the adapter, the code that drives the agent program.
    pub agent: String,
    /// Whether the user talks to the program in lines of text instead of through its own screen.
    pub chat: bool,
    pub workspace: Workspace,
    /// The feature that its host must have.
    pub needs: String,
    /// The name of the object in the store that holds the person's own settings; may be empty.
    pub home: String,
    /// The first message that this runner sends the agent; may be empty.
    pub message: String,
    pub origin: Option<Origin>,
}

/// The source that a session is copied from: another session, or a tree that a person has uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Origin {
    /// The name under which the store keeps the source; for a session, its id.
    pub scope: String,
    /// The place in the source's journals up to which it is copied.
    pub end: Point,
    /// If set, the conversation is copied only up to the end of this turn.
    pub turn: Option<u32>,
}

/// A place in the journals of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Point {
    /// The epoch whose journal it is in, as the store numbers epochs.
    pub epoch: u64,
    pub offset: u64,
}

/// The resume point: where an epoch continues the conversation (rule S2 in docs/protocol.md). Whatever an earlier epoch writes after this
/// point is kept, but is not part of the conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ResumePoint {
    pub epoch: Epoch,
    pub host: HostId,
    /// The end of the conversation so far, or `None` if the epoch begins the conversation.
    pub after: Option<Point>,
    pub at: Millis,
}

/// The host's last report about a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Summary {
    /// starting, working, waiting, idle, throttled, parked or failed; empty if the program does not report it.
    pub activity: String,
    /// What the program waits for, or its error.
    pub detail: String,
    /// When a session that a provider's rate limit has throttled continues; 0 = not known.
    pub until_ms: u64,
    /// The program's own id of the conversation.
    pub own_id: String,
    pub title: String,
    pub model: String,
    pub turns: u32,
    pub last_sentence: String,
    pub input_tokens: u64,
    pub output_tokens: u64,
    pub cache_tokens: u64,
    pub files_changed: u32,
    /// The commit of the last checkpoint that is stored.
    pub checkpoint: String,
    pub checkpoint_turn: u32,
    pub checkpoint_bytes: u64,
    pub checkpoint_at_ms: u64,
    /// The files that this checkpoint leaves out.
    pub left_out: Vec<String>,
    /// The path of the work tree on the session's host.
    pub tree: String,
    /// The first of the ten network ports that are reserved for the session.
    pub port: u32,
    /// Why the session cannot be saved to the store at the moment.
    pub problem: String,
    /// Whether the store has data that is not part of the conversation: what a cut-off host wrote after the session had continued
    /// elsewhere, or the files from before a rewind.
    #[serde(rename = "apart")]
    pub has_side_data: bool,
    /// Whether the host has finished saving this epoch.
    pub closed: bool,
    /// Somebody's terminal is attached to it.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub attached: bool,
    /// Whether the session is a task, whose program ends after one turn.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub task: bool,
}

impl Summary {
    /// A copy that fits in a row, whatever the host has sent.
    pub(crate) fn truncated(&self) -> Self {
        let mut copy =
            Self { tree: truncate_text(&self.tree), problem: truncate_text(&self.problem), ..self.clone() };
        let Self { activity, detail, own_id, title, model, last_sentence, checkpoint, left_out, .. } =
            &mut copy;
        left_out.truncate(LEFT_OUT_MAX);
        for text in
            [activity, detail, own_id, title, model, last_sentence, checkpoint].into_iter().chain(left_out)
        {
            text.truncate(text.floor_char_boundary(SENTENCE_BYTES_MAX));
        }
        copy
    }

    /// The sum of input, output and cache tokens.
    #[must_use]
    pub const fn tokens(&self) -> u64 {
        self.input_tokens.saturating_add(self.output_tokens).saturating_add(self.cache_tokens)
    }
}

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SessionRecord {
    pub id: Uuid,
    /// The name of its last runner.
    pub name: RunnerName,
    pub project: ProjectName,
    /// The spec of its last runner, whose row may be gone.
    pub spec: Arc<RunnerSpec>,
    pub created_by: Actor,
    /// The last runner that owned it.
    pub runner: Option<RunnerId>,
    /// The resume point of its newest epoch.
    #[serde(rename = "joint")]
    pub resume_point: Option<ResumePoint>,
    /// The host that a person requested for its next epoch.
    #[serde(rename = "wish")]
    pub requested_host: Option<HostId>,
    pub summary: Summary,
    pub created_at: Millis,
    /// When the session was last active, for example when its host last reported about it.
    pub active_at: Millis,
    /// The recent times at which a host died while running it.
    pub losses: Vec<Millis>,
    /// Whether the session was deleted. The row stays until the store has recorded the deletion (rule S3).
    pub deleted: bool,
}

/// Every word that [`SessionRecord::shown_state`] gives.
pub const STATES: [&str; 12] = [
    "pending",
    "starting",
    "running",
    "working",
    "waiting",
    "idle",
    "throttled",
    "parked",
    "lost",
    "failed",
    "storing",
    "resting",
];

impl SessionRecord {
    /// The runner that owns the session. A runner does so from its launch until none of its processes is left (rule S1).
    #[must_use]
    pub fn owner<'a>(&self, state: &'a State) -> Option<&'a RunnerRecord> {
        state.runner(self.runner?).filter(|runner| runner.is_live() || !runner.settled)
    }

    /// The host to place the session on if it fits: the one that a person requested, or else the last one, which has the files.
    #[must_use]
    pub fn preferred_host(&self) -> Option<HostId> {
        self.requested_host.or_else(|| self.resume_point.map(|point| point.host))
    }

    /// The origin, if the session has not been copied from it yet.
    #[must_use]
    pub fn awaited_origin(&self) -> Option<&Origin> {
        self.spec.session.as_ref()?.origin.as_ref().filter(|_| self.resume_point.is_none() && !self.deleted)
    }

    /// Whether the session's program has ended, and a responsive host has not sent its final report yet.
    #[must_use]
    pub fn is_being_stored(&self, state: &State) -> bool {
        let is_host_ready =
            |point: ResumePoint| state.host(point.host).is_some_and(|host| host.state == HostState::Ready);
        !self.summary.closed
            && !self.deleted
            && state.now().since(self.active_at) < STORING_MS
            && self.owner(state).is_none()
            && self.resume_point.is_some_and(is_host_ready)
    }

    /// One word for display. The runner's state takes precedence over what the program reported.
    #[must_use]
    pub fn shown_state(&self, state: &State) -> &'static str {
        let Some(owner) = self.owner(state) else {
            if self.is_being_stored(state) {
                return "storing";
            }
            let last = self.runner.and_then(|id| state.runner(id));
            let failed = last.is_some_and(|runner| runner.state == RunnerState::Failed);
            return if failed || self.summary.activity == "failed" { "failed" } else { "resting" };
        };
        if owner.lost.is_some() || !owner.is_live() {
            "lost"
        } else if owner.state == RunnerState::Pending {
            if owner.marks.parked.is_some() { "parked" } else { "pending" }
        } else if owner.epoch != self.resume_point.map(|point| point.epoch) {
            "starting"
        } else {
            let activities = ["starting", "working", "waiting", "idle", "throttled", "parked", "failed"];
            activities.into_iter().find(|word| *word == self.summary.activity).unwrap_or("running")
        }
    }

    /// What the session waits for, or its error.
    #[must_use]
    pub fn detail(&self, state: &State) -> String {
        let parked = self.owner(state).filter(|owner| owner.state == RunnerState::Pending);
        parked.and_then(|owner| parking::why(state, owner)).unwrap_or_else(|| self.summary.detail.clone())
    }

    /// Refuses if a runner still owns the session, since it may have only one owner (rule S1).
    pub(crate) fn check_no_owner(&self, state: &State) -> Result<(), Rejected> {
        let Some(owner) = self.owner(state) else { return Ok(()) };
        let (name, id) = (&self.name, owner.id);
        Err(if self.shown_state(state) == "lost" {
            let message = format!("session {name} may still run: its host does not answer");
            let next = format!(
                "wait for the host; or `stratavore fork {name}` continues now from the last checkpoint; or \
                 `stratavore runners declare-dead {id}`, though the old process may still spend and push"
            );
            Rejected::new(Code::RunnerUnsettled, message, next)
        } else {
            let message =
                format!("session {name} is live: {} has started it as runner {id}", owner.created_by);
            let next = format!("`stratavore attach {name}` joins it, `stratavore kill {name}` lets it rest");
            Rejected::new(Code::SessionOwned, message, next)
        })
    }
}

/// The session that a runner owns, or was the last to own.
#[must_use]
pub fn of_runner<'a>(state: &'a State, runner: &RunnerRecord) -> Option<&'a SessionRecord> {
    let session = state.session(runner.spec.session.as_ref()?.id)?;
    (session.runner == Some(runner.id) && !session.deleted).then_some(session)
}

/// Finds a session by its id, its name, the id of one of its runners, or a unique prefix of its id. Among sessions of the same name it
/// prefers a live one, then the newest.
///
/// # Errors
/// No session matches, or several do.
pub fn resolve<'a>(state: &'a State, text: &str) -> Result<&'a SessionRecord, Rejected> {
    let text = text.to_ascii_lowercase();
    let all = || state.sessions().filter(|session| !session.deleted);
    let by_runner_id = || Some(state.runner(text.parse().ok()?)?.spec.session.as_ref()?.id);
    let exact = text.parse().ok().or_else(by_runner_id).and_then(|id| state.session(id));
    let named = || {
        let named = all().filter(|session| session.name.as_str() == text);
        named.max_by_key(|session| (session.owner(state).is_some(), session.active_at))
    };
    if let Some(session) = exact.filter(|session| !session.deleted).or_else(named) {
        return Ok(session);
    }
    let mut matching = all().filter(|session| !text.is_empty() && session.id.to_string().starts_with(&text));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(one), Some(other)) => {
            let message = format!("{text} matches both sessions {} and {}", one.id, other.id);
            Err(Rejected::new(Code::RunnerAmbiguous, message, "type more of the id"))
        }
        (None, _) => Err(not_found(&text)),
    }
}

/// The refusal for a session that does not exist.
#[must_use]
pub fn not_found(text: &str) -> Rejected {
    let message = format!("there is no session {:?}", truncate_text(text));
    Rejected::new(Code::SessionNotFound, message, "`stratavore sessions` lists them")
}

pub(crate) fn known_session(state: &State, id: Uuid) -> Result<&SessionRecord, Rejected> {
    state.session(id).filter(|session| !session.deleted).ok_or_else(|| not_found(&id.to_string()))
}

pub(crate) mod owner;
#[cfg(test)]
mod tests;
