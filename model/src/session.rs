//! Sessions: a conversation with its work tree, which outlives runners. The row is small; the content is in the store.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::host::HostState;
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::limits::bounded;
use crate::parking;
use crate::reply::{Code, Rejected};
use crate::runner::{RunnerRecord, RunnerSpec, RunnerState};
use crate::state::State;
use crate::time::Millis;

/// The feature of a host whose agent keeps sessions.
pub const FEATURE: &str = "sessions";
/// Followed by a name, the feature of a host that has this agent program.
pub const PROGRAM_FEATURE: &str = "program:";
/// Size limit for each sentence in a session's row.
const SENTENCE_BYTES_MAX: usize = 200;
const LEFT_OUT_MAX: usize = 8;
/// A host that has lost its files never reports that it has finished storing.
const STORING_MS: u64 = 10 * 60 * 1000;

/// Where a session works.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum Workspace {
    /// In the directory itself, unless a live session works there: apply makes it a worktree then.
    #[default]
    Auto,
    Path,
    Worktree,
    Scratch,
}

/// What makes a runner the owner of a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SessionSpec {
    /// In a launch of new sessions, the seed of their ids.
    pub id: Uuid,
    /// The session exists.
    pub resumes: bool,
    /// The name of its adapter.
    pub agent: String,
    pub chat: bool,
    pub workspace: Workspace,
    /// The feature that its host must have.
    pub needs: String,
    /// The object with the person's own settings; may be empty.
    pub home: String,
    /// The first message that this runner sends the agent; may be empty.
    pub message: String,
    pub origin: Option<Origin>,
}

/// The source that a session is copied from: another session, or a tree that a person has uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Origin {
    pub scope: String,
    pub end: Point,
    /// Only up to the end of this turn.
    pub turn: Option<u32>,
}

/// A place in the journals of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Point {
    /// As the store numbers it.
    pub epoch: u64,
    pub offset: u64,
}

/// S2: the point at which an epoch resumes the conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Joint {
    pub epoch: Epoch,
    pub host: HostId,
    /// None: at its beginning.
    pub after: Option<Point>,
    pub at: Millis,
}

/// The host's last report about a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Summary {
    /// starting, working, waiting, idle, throttled, parked or failed; empty if the program does not report it.
    pub activity: String,
    /// What it waits for, or the error.
    pub detail: String,
    /// When a throttled session continues; 0 = not known.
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
    /// What that checkpoint does not hold.
    pub left_out: Vec<String>,
    /// The work tree on its host.
    pub tree: String,
    /// The first of its ten ports.
    pub port: u32,
    /// Why it cannot be stored at the moment.
    pub problem: String,
    /// Something is kept apart from the conversation: late work, or the tree before a rewind.
    pub apart: bool,
    /// Its host has stored all that it will of this epoch.
    pub closed: bool,
    /// Somebody's terminal is attached to it.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub attached: bool,
    /// Its program ends with its turn.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub task: bool,
}

impl Summary {
    /// Truncated to fit a row, whatever a host sends.
    pub(crate) fn bounded(&self) -> Self {
        let mut cut = Self { tree: bounded(&self.tree), problem: bounded(&self.problem), ..self.clone() };
        let Self { activity, detail, own_id, title, model, last_sentence, checkpoint, left_out, .. } =
            &mut cut;
        left_out.truncate(LEFT_OUT_MAX);
        for text in
            [activity, detail, own_id, title, model, last_sentence, checkpoint].into_iter().chain(left_out)
        {
            text.truncate(text.floor_char_boundary(SENTENCE_BYTES_MAX));
        }
        cut
    }

    /// Of all kinds.
    #[must_use]
    pub const fn tokens(&self) -> u64 {
        self.input_tokens.saturating_add(self.output_tokens).saturating_add(self.cache_tokens)
    }
}

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SessionRecord {
    pub id: Uuid,
    /// Of its last runner.
    pub name: RunnerName,
    pub project: ProjectName,
    /// The spec of its last runner, whose row may be gone.
    pub spec: Arc<RunnerSpec>,
    pub created_by: Actor,
    /// The last runner that owned it.
    pub runner: Option<RunnerId>,
    /// Of its newest epoch.
    pub joint: Option<Joint>,
    /// The host that a person requested for its next epoch.
    pub wish: Option<HostId>,
    pub summary: Summary,
    pub created_at: Millis,
    pub active_at: Millis,
    /// When hosts have recently died while running it.
    pub losses: Vec<Millis>,
    /// S3: the row stays until the store has accepted the deletion.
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
    /// S1: its runner, from the launch until none of that runner's processes is left.
    #[must_use]
    pub fn owner<'a>(&self, state: &'a State) -> Option<&'a RunnerRecord> {
        state.runner(self.runner?).filter(|runner| runner.is_live() || !runner.settled)
    }

    /// Where it is placed if it fits: its files are on its last host.
    #[must_use]
    pub fn preferred_host(&self) -> Option<HostId> {
        self.wish.or_else(|| self.joint.map(|joint| joint.host))
    }

    /// The origin that it still has to be copied from.
    #[must_use]
    pub fn awaited_origin(&self) -> Option<&Origin> {
        self.spec.session.as_ref()?.origin.as_ref().filter(|_| self.joint.is_none() && !self.deleted)
    }

    /// Its program has ended, and a responsive host has not sent its final report yet.
    #[must_use]
    pub fn is_being_stored(&self, state: &State) -> bool {
        let answers =
            |joint: Joint| state.host(joint.host).is_some_and(|host| host.state == HostState::Ready);
        !self.summary.closed
            && !self.deleted
            && state.now().since(self.active_at) < STORING_MS
            && self.owner(state).is_none()
            && self.joint.is_some_and(answers)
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
        } else if owner.epoch != self.joint.map(|joint| joint.epoch) {
            "starting"
        } else {
            let told = ["starting", "working", "waiting", "idle", "throttled", "parked", "failed"];
            told.into_iter().find(|word| *word == self.summary.activity).unwrap_or("running")
        }
    }

    /// What it waits for, or its error.
    #[must_use]
    pub fn detail(&self, state: &State) -> String {
        let parked = self.owner(state).filter(|owner| owner.state == RunnerState::Pending);
        parked.and_then(|owner| parking::why(state, owner)).unwrap_or_else(|| self.summary.detail.clone())
    }

    /// S1: refuses unless the session has no owner.
    pub(crate) fn check_rests(&self, state: &State) -> Result<(), Rejected> {
        let Some(owner) = self.owner(state) else { return Ok(()) };
        let (name, id) = (&self.name, owner.id);
        Err(if self.shown_state(state) == "lost" {
            let message = format!("session {name} may still run: its host does not answer");
            let next = format!(
                "wait for the host; or `stratavore fork {name}` goes on now from the last checkpoint; or \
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

/// By id, name (the live one, else the newest), id of one of its runners, or unique prefix of its id.
///
/// # Errors
/// No session matches, or several do.
pub fn resolve<'a>(state: &'a State, text: &str) -> Result<&'a SessionRecord, Rejected> {
    let text = text.to_ascii_lowercase();
    let all = || state.sessions().filter(|session| !session.deleted);
    let of_runner = || Some(state.runner(text.parse().ok()?)?.spec.session.as_ref()?.id);
    let exact = text.parse().ok().or_else(of_runner).and_then(|id| state.session(id));
    let named = || {
        let named = all().filter(|session| session.name.as_str() == text);
        named.max_by_key(|session| (session.owner(state).is_some(), session.active_at))
    };
    if let Some(session) = exact.filter(|session| !session.deleted).or_else(named) {
        return Ok(session);
    }
    let mut begun = all().filter(|session| !text.is_empty() && session.id.to_string().starts_with(&text));
    match (begun.next(), begun.next()) {
        (Some(only), None) => Ok(only),
        (Some(one), Some(other)) => {
            let message = format!("{text} is the beginning of sessions {} and {}", one.id, other.id);
            Err(Rejected::new(Code::RunnerAmbiguous, message, "type more of the id"))
        }
        (None, _) => Err(not_found(&text)),
    }
}

/// There is no such session.
#[must_use]
pub fn not_found(text: &str) -> Rejected {
    let message = format!("there is no session {:?}", bounded(text));
    Rejected::new(Code::SessionNotFound, message, "`stratavore sessions` lists them")
}

pub(crate) fn known(state: &State, id: Uuid) -> Result<&SessionRecord, Rejected> {
    state.session(id).filter(|session| !session.deleted).ok_or_else(|| not_found(&id.to_string()))
}

pub(crate) mod owner;
#[cfg(test)]
mod tests;
