//! A session's record in the replicated state. A *session* is one conversation of a coding agent, such as Claude Code, together
//! with its files. The record is small, because the conversation and the files are in the store.
//!
//! A session outlives its runners. The runner that currently runs the session's coding agent is the session's *owner*.
//! Each epoch appends its data to a separate journal in the store.

pub mod assessment;
pub mod change;
pub mod check_run;
pub mod checks;
pub(crate) mod failed_start;
mod lookup;
pub mod losses;
pub mod mailbox; // Messages that wait for a chat or task.
pub mod outage;
pub mod overlap;
pub(crate) mod owner;
pub mod parking; // Sessions that must give up their host for a while.
pub mod plan;
pub mod preview;
pub mod report;
pub(crate) mod restored;
pub mod result;
pub mod run;
mod spec_layout;
pub mod start;
mod state;
pub mod status;
pub mod task;
pub mod unsaved;
pub mod variables;

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

pub use self::lookup::{ids_with_prefix, not_found, resolve};
pub use self::state::{Mode, SessionState};
use crate::apply::reply::{Code, Rejected};
use crate::host::HostState;
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::limits::truncate_text;
use crate::runner::{RunnerRecord, RunnerSpec, RunnerState};
use crate::state::State;
use crate::time::Millis;

/// The feature that says that a host can run sessions.
pub const SESSIONS_FEATURE: &str = "sessions";
/// The feature of a host that takes a checkpoint after each tool call that can change files.
pub const STEP_CHECKPOINTS_FEATURE: &str = "step-checkpoints";
/// The prefix of the features that name an installed coding agent, such as `program:claude`.
pub const PROGRAM_FEATURE_PREFIX: &str = "program:";
/// The feature of a host without git.
pub const GIT_MISSING_FEATURE: &str = "program:no-git";
/// The size limit for the short texts in a [`Summary`], such as the title.
const SHORT_TEXT_BYTES_MAX: usize = 200;
/// The maximum number of file names that [`Summary::left_out`] keeps.
const LEFT_OUT_MAX: usize = 8;
/// After a session's coding agent has exited, the session is shown as `storing` until its host reports that everything is saved,
/// but for at most this long. The limit is needed because a host that has lost the session's files never sends that report.
const STORING_MS_MAX: u64 = 10 * 60 * 1000;

/// Where a session works. The *launch directory* is the working directory that the launch specifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum Workspace {
    /// Normally the same as `Path`. It becomes `Worktree` if another session is working in the same directory, if the launch
    /// starts several sessions, or if the session is copied from an [`Origin`].
    #[default]
    Auto,
    /// Directly in the launch directory.
    Path,
    /// In a git clone of the launch directory, on a new branch. Without a git repository, the directory is copied.
    Worktree,
    /// In a new, empty directory.
    Scratch,
}

/// Where a session's hold comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Hold {
    #[default]
    Named,
    /// The launch named none, so a task can get the shorter one of [`crate::command::Assign`].
    Default,
}

/// What a session's sandbox, if it has one, shares with its host (rule X2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SandboxKind {
    #[default]
    Sealed,
    /// That of a chat or terminal for which nobody has chosen an isolation. Like a runner without a sandbox, it can work in the launch
    /// directory, and use the host's login if it has no other.
    Personal,
}

/// Who has chosen a session's cost limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LimitSource {
    #[default]
    Person,
    /// A lower limit in its `.stratavore.yaml` replaces it.
    Model,
}

/// The part of a launch that asks for a session: its lasting settings, and the orders for one run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionSpec {
    /// The id of the session to resume. If the launch creates new sessions, this is a seed from which their ids are derived.
    pub id: Uuid,
    /// Whether the launch resumes an existing session.
    pub resumes: bool,
    /// Which kind of coding agent to run. This is the name of its adapter, the code that controls that coding agent.
    pub agent: String,
    /// Whether the user talks to the coding agent in plain lines of text, instead of through its full-screen interface.
    pub chat: bool,
    pub workspace: Workspace,
    /// The feature that the session's host must have.
    pub needs: String,
    /// The name under which the store keeps the user's personal settings for the coding agent. Empty if there are none.
    pub home: String,
    pub origin: Option<Origin>,
    pub repository: Option<Box<crate::repository::SessionRepository>>,
    /// The branch that the launch of an upload has chosen. Read the present one with [`SessionRecord::source_branch`].
    pub target: Option<String>,
    /// A person has allowed its pull request to have commits that are not the session's own.
    pub includes_commits: bool,
    /// Only in a request: the [`start::Start::inputs`] of its uploaded tree.
    pub inputs: String,
    /// Hosts that have one of these features are preferred.
    pub environments: Vec<String>,
    pub checks: Option<Box<checks::Checks>>,
    pub publishing: Option<Box<crate::forge::Publishing>>,
    /// A session is *guarded* once it has been given text from a forge, and so are its forks (rule G5).
    pub guarded: bool,
    /// The issues and pull requests that its requests have referred to, as JSON that apply never reads.
    pub threads: String,
    /// Set if the session only runs another session's web application. A client cannot set it.
    pub preview: Option<Box<preview::PreviewSpec>>,
    /// The name of the [profile](crate::profile) that it was launched with.
    pub profile: String,
    /// What the coding agent is told in every turn.
    pub instructions: String,
    /// Its first files are those of other tasks. Only apply sets this.
    pub has_predecessors: bool,
    /// `None` if it was launched before modes were stored.
    pub mode: Option<Mode>,
    /// What a coding agent's task is to do.
    pub prompt: Option<String>,
    /// A chat with a first message runs as a task if its files name checks, which only its host can see.
    pub task_if_checked: bool,
    /// What a new session may spend before it asks, in millionths of a dollar.
    pub cost_limit: Option<u64>,
    pub cost_limit_source: LimitSource,
    pub plan: Option<plan::Plan>,
    pub hold: Hold,
    pub sandbox: SandboxKind,
    /// Set if this run sets the project up. Only a node sets it, and later runs do not inherit it.
    pub setup: Option<Box<crate::setup::SetupOrder>>,
    /// Its first files have no `.stratavore.yaml`, so it begins once the project's setup has ended.
    pub uses_setup: bool,
    pub old_needs: crate::migration::OldNeeds,
    pub run: run::RunOrders,
}

impl SessionSpec {
    /// The session of a plain command that needs a tree of its own.
    pub(crate) fn for_plain_command() -> Box<Self> {
        Box::new(Self { agent: "command".into(), needs: SESSIONS_FEATURE.into(), ..Self::default() })
    }

    /// The session that a launch with this spec resumes or forks.
    pub(crate) fn source<'a>(&self, state: &'a State) -> Option<&'a SessionRecord> {
        state.session(if self.resumes { self.id } else { self.origin.as_ref()?.scope.parse().ok()? })
    }

    /// Whether the session runs a coding agent, and not a plain command.
    #[must_use]
    pub fn has_conversation(&self) -> bool {
        self.agent != "command"
    }
}

/// The source that a session is copied from: another session, or a directory tree that a user has uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Origin {
    /// The name under which the store keeps the source. If the source is a session, this is the session's id.
    pub scope: String,
    /// The source is copied up to this position in its journals.
    pub end: JournalPosition,
    /// If set, the conversation is copied only up to the end of this turn.
    pub turn: Option<u32>,
}

/// A position in the journals of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct JournalPosition {
    /// The epoch that wrote the journal. An [`Epoch`] is a pair of numbers, which the store packs into this single number.
    pub epoch: u64,
    pub offset: u64,
}

/// The position from which an epoch continues the conversation (rule S2 in docs/internals/protocol.md). Whatever an earlier epoch writes
/// after this position is kept, but is not part of the conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ResumePoint {
    /// The epoch that continues the conversation.
    pub epoch: Epoch,
    /// The host on which that epoch runs.
    pub host: HostId,
    /// The end of the conversation so far, or `None` if the epoch begins the conversation.
    pub after: Option<JournalPosition>,
    /// When the resume point was recorded.
    pub at: Millis,
}

/// The host's last report about a session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Summary {
    /// One of `starting`, `working`, `waiting` (for a person), `idle`, `throttled` (by a rate limit), `parked` and `failed`.
    /// Empty if the coding agent does not report its activity.
    pub activity: String,
    /// What the coding agent is waiting for, or its error message.
    pub detail: String,
    /// The time at which a `throttled` session continues. 0 if unknown.
    pub until_ms: u64,
    /// The id that the coding agent itself has given to the conversation.
    pub own_id: String,
    pub title: String,
    pub model: String,
    pub turns: u32,
    /// The last sentence of the coding agent's latest reply.
    pub last_sentence: String,
    pub input_tokens: u64,
    pub output_tokens: u64,
    pub cache_tokens: u64,
    pub files_changed: u32,
    /// The git commit id of the last checkpoint that was saved to the store.
    pub checkpoint: String,
    pub checkpoint_turn: u32,
    pub checkpoint_bytes: u64,
    pub checkpoint_at_ms: u64,
    /// The files that the last checkpoint leaves out.
    pub left_out: Vec<String>,
    /// How many paths that git does not ignore only its tree has. They come first in `left_out`.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub withheld: u32,
    /// The path of the directory that holds the session's files on its host.
    pub tree: String,
    /// The first of the ten network ports that are reserved for the session.
    pub port: u32,
    /// Why the session cannot be saved to the store at the moment. Empty if there is no problem.
    pub problem: String,
    /// Whether the store keeps work that has been set aside and is no longer part of the session. There are two kinds:
    /// - What a disconnected host wrote after the session had continued elsewhere.
    /// - A backup of the files, made when the user reset them to an earlier checkpoint.
    #[serde(rename = "apart")]
    pub has_side_data: bool,
    /// Whether the epoch has ended and the host has saved all of its data to the store.
    pub closed: bool,
    /// Whether a user's terminal is attached to the session.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub attached: bool,
    /// Whether the session is a task, which means that its coding agent exits after one turn.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub task: bool,
    /// Whether the run reads its messages from the [`mailbox`].
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub takes_messages: bool,
    /// What the session has lost, in the words that the model was told. Empty if nothing.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub missing: String,
    /// How its newest run began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<Box<start::Start>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checks: Option<Box<checks::CheckReport>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<Box<report::TaskReport>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Box<outage::Outage>>,
    /// Grows with each message of the model, tool call and tool result.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub steps: u64,
    /// Unlike `checks` and `report`, it outlasts the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<Box<change::Change>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup_origin: Option<Box<crate::setup::SetupOrigin>>,
}

impl Summary {
    /// Returns a copy with truncated texts, so that a host cannot make the session's record arbitrarily large.
    pub(crate) fn truncated(&self, state: &State) -> Self {
        let [tree, problem, missing] =
            [&self.tree, &self.problem, &self.missing].map(|text| truncate_text(text));
        let mut copy = Self { tree, problem, missing, ..self.clone() };
        crate::migration::summaries::clear_unknown_fields(state, &mut copy);
        copy.change.iter_mut().for_each(|change| change.truncate());
        let problem = copy.report.as_mut().and_then(|report| report.problem.as_mut());
        let error = copy.outage.as_mut().map(|outage| &mut outage.error);
        problem
            .into_iter()
            .chain(error)
            .chain([&mut copy.detail])
            .for_each(|text| report::shorten_reason(text, state));
        copy.report.iter_mut().for_each(|report| report.truncate());
        if let Some(origin) = &mut copy.setup_origin {
            origin.truncate();
        }
        copy.start.iter_mut().for_each(|start| start.truncate());
        copy.checks.iter_mut().for_each(|checks| checks.truncate());
        let Self { activity, own_id, title, model, last_sentence, checkpoint, left_out, .. } = &mut copy;
        left_out.truncate(LEFT_OUT_MAX);
        for text in [activity, own_id, title, model, last_sentence, checkpoint].into_iter().chain(left_out) {
            text.truncate(text.floor_char_boundary(SHORT_TEXT_BYTES_MAX));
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
    /// The spec of its last runner. It is kept here because the runner's own record might have been deleted.
    pub spec: Arc<RunnerSpec>,
    pub created_by: Actor,
    /// The last runner that owned it.
    pub runner: Option<RunnerId>,
    /// The resume point of its newest epoch.
    #[serde(rename = "joint")]
    pub resume_point: Option<ResumePoint>,
    /// The host that a user requested for its next epoch.
    #[serde(rename = "wish")]
    pub requested_host: Option<HostId>,
    pub summary: Summary,
    pub created_at: Millis,
    /// When the session was last active, for example when its host last reported about it.
    pub active_at: Millis,
    /// The recent times at which a host died while it was running this session.
    pub losses: Vec<Millis>,
    /// Whether the session was deleted. The record stays until the store has recorded the deletion (rule S3).
    pub deleted: bool,
    /// The epoch whose unsaved work a person has given up.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub loss_accepted_for: Option<Epoch>,
    /// Says where withheld edits have stayed when it went on elsewhere, the newest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_behind: Vec<String>,
    /// Who has resumed it last, if that was not its creator.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub resumed_by: Option<Actor>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_variables: Vec<variables::FormerVariables>,
    /// What people have allowed its sandbox to reach, beside the project's list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_hosts: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub overlaps: Vec<overlap::Overlap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<Box<crate::workflow::Step>>,
    /// Whether its last runner has exited with 0, for when that runner's row is gone.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub has_succeeded: bool,
    #[serde(flatten)]
    pub task: task::TaskRecord,
    /// Those of `losses` whose host may only have been disconnected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fences: Vec<losses::Fence>,
}

impl SessionRecord {
    /// The runner that owns the session. A runner owns its session from its launch until it is settled (rule S1).
    #[must_use]
    pub fn owning_runner<'a>(&self, state: &'a State) -> Option<&'a RunnerRecord> {
        state.runner(self.runner?).filter(|runner| runner.is_live() || !runner.settled)
    }

    /// The person whose variables and settings are in `spec`.
    #[must_use]
    pub fn person<'a>(&'a self, state: &'a State) -> &'a Actor {
        let launcher = self.runner.and_then(|id| state.runner(id)).map(|runner| &runner.created_by);
        launcher.or(self.resumed_by.as_ref()).unwrap_or(&self.created_by)
    }

    /// The host to try first for the session. This is the host that a user requested, or else the session's previous host, which
    /// already has the files.
    #[must_use]
    pub fn preferred_host(&self) -> Option<HostId> {
        self.requested_host.or_else(|| self.resume_point.map(|point| point.host))
    }

    /// The [`Origin`] from which the session still has to be copied. The copy counts as made once there is a resume point.
    #[must_use]
    pub fn uncopied_origin(&self) -> Option<&Origin> {
        self.spec.session.as_ref()?.origin.as_ref().filter(|_| self.resume_point.is_none() && !self.deleted)
    }

    /// Whether the session is still being saved to the store: its coding agent has exited, and its host is connected but has not
    /// sent the final report yet.
    #[must_use]
    pub fn is_being_stored(&self, state: &State) -> bool {
        let is_host_ready =
            |point: ResumePoint| state.host(point.host).is_some_and(|host| host.state == HostState::Ready);
        !self.summary.closed
            && !self.deleted
            && state.now().since(self.active_at) < STORING_MS_MAX
            && self.owning_runner(state).is_none()
            && self.resume_point.is_some_and(is_host_ready)
    }

    /// The session's state as it is shown to users. The runner's state takes precedence over the activity that the coding agent
    /// reported.
    #[must_use]
    pub fn shown_state(&self, state: &State) -> SessionState {
        let Some(owner) = self.owning_runner(state) else {
            if self.is_being_stored(state) {
                return SessionState::Storing;
            }
            let last_runner = self.runner.and_then(|id| state.runner(id));
            let failed = last_runner.is_some_and(|runner| runner.state == RunnerState::Failed);
            let failed = (failed || self.summary.state() == SessionState::Failed) && !self.stays_stopped();
            return if (failed && !self.is_accepted() && !self.is_mended()) || self.shown_failure().is_some() {
                SessionState::Failed
            } else {
                SessionState::Resting
            };
        };
        // An owner that is not live has ended, but there is no proof yet that its processes are gone.
        if owner.lost.is_some() || !owner.is_live() {
            SessionState::Lost
        } else if owner.state == RunnerState::Paused
            || (owner.state == RunnerState::Pending && owner.run_details.is_paused)
        {
            SessionState::Paused
        } else if owner.state == RunnerState::Pending {
            // Parking a session stops its runner, sets `run_details.parked`, and puts the runner back in the queue as `Pending`.
            if owner.run_details.parked.is_some() { SessionState::Parked } else { SessionState::Pending }
        } else if owner.epoch != self.resume_point.map(|point| point.epoch) {
            // The owner's current epoch has not recorded its resume point yet.
            SessionState::Starting
        } else if self.summary.state() == SessionState::Idle
            && self.summary.takes_messages
            && self.summary.problem.is_empty()
            && mailbox::waiting_count(state, self.id) > 0
        {
            // Its next turn is about to begin.
            SessionState::Working
        } else {
            self.summary.state()
        }
    }

    /// What the session is waiting for, or its error message.
    #[must_use]
    pub fn detail(&self, state: &State) -> String {
        if self.is_mended() {
            return String::new();
        }
        let pending_owner = self.owning_runner(state).filter(|owner| owner.state == RunnerState::Pending);
        let new_host = self.owning_runner(state).and_then(|owner| owner.host);
        pending_owner
            .filter(|owner| owner.run_details.awaits_predecessors)
            .map(|owner| owner.reason.clone())
            .or_else(|| parking::describe_reason(state, pending_owner?))
            .or_else(|| self.unsaved_work(state, Some(new_host?)))
            .or_else(|| {
                self.start_waits_for(state).filter(|_| self.summary.detail.is_empty()).map(Into::into)
            })
            .or_else(|| self.shown_failure().filter(|_| self.summary.detail.is_empty()).cloned())
            .unwrap_or_else(|| self.summary.detail.clone())
    }

    /// What the start of the current run is doing. The report of a run that has ended in the middle does not count.
    #[must_use]
    pub fn start_waits_for(&self, state: &State) -> Option<&str> {
        let (start, owner) = (self.summary.start.as_ref()?, self.owning_runner(state)?);
        let is_current = owner.state.is_placed() && owner.epoch == Some(self.resume_point?.epoch);
        (is_current && !start.waits_for.is_empty()).then_some(start.waits_for.as_str())
    }

    /// Fails if a runner still owns the session. A session must never have two owners (rule S1).
    pub(crate) fn check_no_owner(&self, state: &State) -> Result<(), Rejected> {
        let Some(owner) = self.owning_runner(state) else { return Ok(()) };
        let (name, id) = (&self.name, owner.id);
        Err(if self.shown_state(state) == SessionState::Lost {
            let message = format!("session {name} may still run: its host does not answer");
            let advice = format!(
                "wait for the host; or run `stratavore fork {name}` to continue from the last checkpoint; or run \
                 `stratavore runners declare-dead {id}`, but the old process might still spend money and push commits"
            );
            Rejected::new(Code::RunnerUnsettled, message, advice)
        } else {
            let message =
                format!("session {name} is live: {} has started it as runner {id}", owner.created_by);
            let advice = format!(
                "run `stratavore attach {name}` to join the session, or `stratavore kill {name}` to stop it"
            );
            Rejected::new(Code::SessionOwned, message, advice)
        })
    }
}

/// The session that a runner owns, or was the last to own.
#[must_use]
pub fn session_of_runner<'a>(state: &'a State, runner: &RunnerRecord) -> Option<&'a SessionRecord> {
    let session = state.session(runner.spec.session.as_ref()?.id)?;
    (session.runner == Some(runner.id) && !session.deleted).then_some(session)
}

pub(crate) fn require_session(state: &State, id: Uuid) -> Result<&SessionRecord, Rejected> {
    state.session(id).filter(|session| !session.deleted).ok_or_else(|| not_found(&id.to_string()))
}

#[cfg(test)]
mod tests;
