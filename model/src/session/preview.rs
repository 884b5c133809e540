//! A *preview* is a sandboxed session that runs the web application of another session, its *source*. It starts from one checkpoint of
//! the source, stores nothing, and is deleted after it ends.
//!
//! Its runner's name is derived from the source. Live runners have unique names, so simultaneous visitors start only one.

use serde::Serialize;
use uuid::Uuid;

use super::{Mode, Origin, SessionRecord, SessionSpec, SessionState, Workspace};
use crate::runner::{OnDisconnect, RunnerSpec, Want};
use crate::{Code, Isolation, Rejected, RunnerId, State};

/// The feature of a host that can run previews.
pub const PREVIEWS_FEATURE: &str = "previews";
pub(crate) const NAME_PREFIX: &str = "preview-";
/// A forgotten browser tab can keep a preview busy.
const RUNTIME_MS_MAX: u64 = 12 * 60 * 60 * 1000;
/// For this long, visitors see a failure and its log. After that, a visit tries again.
const FAILURE_KEPT_MS: u64 = 60 * 60 * 1000;

/// The API's message of this name describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct PreviewSpec {
    pub source: Uuid,
    pub is_base: bool,
    pub checkpoint: String,
    pub base_commit: Option<String>,
    pub person: String,
    pub secrets: Vec<String>,
    /// How many turns of the source were stored at its launch.
    pub turn: u32,
    /// The base of the source's change at its launch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_base: Option<String>,
}

/// The host's report on a preview's application.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct PreviewReport {
    /// Set once the application answers.
    pub port: Option<u32>,
    /// The name under which it answers.
    pub host: Option<String>,
    pub failure: Option<String>,
    pub next_step: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<PreviewServer>,
    /// For the reviewer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// It has had no recent visit, and gives up its place to a waiting runner.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unused: bool,
}

/// A server that has answered. The API's message of this name describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct PreviewServer {
    pub name: Option<String>,
    pub port: u32,
    pub host: String,
    pub status: u32,
}

/// Visits and the leader's cleanup both act on this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Starting,
    Ready {
        port: u32,
    },
    /// This runner must be killed. It is idle, its host is lost, or its source has newer files or was deleted.
    Unwanted(RunnerId),
    Stopping,
    Failed,
    /// A new preview can start.
    Over,
}

#[must_use]
pub fn runner_name(source: Uuid, is_base: bool) -> String {
    format!("{NAME_PREFIX}{:.12}{}", source.simple().to_string(), if is_base { "-base" } else { "" })
}

impl RunnerSpec {
    #[must_use]
    pub fn preview(&self) -> Option<&PreviewSpec> {
        self.session.as_ref()?.preview.as_deref()
    }
}

impl SessionRecord {
    /// Whether it has stored files from which a preview can start.
    #[must_use]
    pub fn has_preview(&self) -> bool {
        !self.summary.checkpoint.is_empty()
            && self.summary.start.as_ref().is_some_and(|start| start.has_preview)
    }

    /// The commit of its newest checkpoint, unless that may be half-finished work.
    #[must_use]
    pub fn settled_checkpoint(&self, state: &State) -> Option<&str> {
        let is_settled = match self.owning_runner(state) {
            Some(_) => !self.summary.task && self.shown_state(state) == SessionState::Idle,
            None => !self.is_being_stored(state),
        };
        is_settled.then_some(self.summary.checkpoint.as_str()).filter(|commit| !commit.is_empty())
    }

    /// The newest preview of this session.
    #[must_use]
    pub fn newest_preview<'a>(&self, state: &'a State, is_base: bool) -> Option<&'a Self> {
        state
            .sessions_named(&runner_name(self.id, is_base))
            .filter(|row| !row.deleted && row.spec.preview().is_some_and(|spec| spec.source == self.id))
            .max_by_key(|row| (row.owning_runner(state).is_some_and(|owner| owner.is_live()), row.created_at))
    }

    /// The launch of a preview of this session. It inherits only the confinement and the requirements for a host.
    #[must_use]
    pub fn spec_for_preview(&self, preview: PreviewSpec, origin: Origin) -> RunnerSpec {
        let own = &self.spec;
        RunnerSpec {
            command: vec!["stratavore-preview".into(), self.name.to_string()],
            isolation: own.isolation.max(Isolation::Sandbox),
            image: own.image.clone(),
            cpu_milli: own.cpu_milli,
            memory_bytes: own.memory_bytes,
            labels: own.labels.clone(),
            host: own.host.clone(),
            constraints: own.constraints.clone(),
            file: own.file.clone(),
            no_stdin: true,
            on_disconnect: OnDisconnect::Stop,
            max_runtime_ms: RUNTIME_MS_MAX,
            session: Some(Box::new(SessionSpec {
                needs: PREVIEWS_FEATURE.into(),
                workspace: Workspace::Worktree,
                mode: Some(Mode::Terminal),
                origin: Some(origin),
                preview: Some(Box::new(preview)),
                ..*SessionSpec::for_plain_command()
            })),
            ..RunnerSpec::default()
        }
    }

    #[must_use]
    pub fn preview_report(&self) -> Option<&PreviewReport> {
        self.summary.start.as_ref()?.preview.as_ref()
    }

    /// The status of this session, which is a preview.
    #[must_use]
    pub fn preview_status(&self, state: &State) -> Status {
        let Some(runner) = self.runner.and_then(|id| state.runner(id)) else { return Status::Over };
        let port =
            self.preview_report().filter(|report| report.failure.is_none()).and_then(|report| report.port);
        let is_current = self.is_current_preview(state);
        if runner.is_live() {
            return match (self.shown_state(state), port) {
                (SessionState::Lost, _) => Status::Unwanted(runner.id),
                _ if runner.want != Want::Run => Status::Stopping,
                _ if !is_current => Status::Unwanted(runner.id),
                (SessionState::Idle, _) => Status::Unwanted(runner.id),
                (SessionState::Running, Some(port)) => Status::Ready { port },
                _ => Status::Starting,
            };
        }
        let has_failed = runner.want == Want::Run && is_current;
        if has_failed && self.is_being_stored(state) {
            Status::Stopping
        } else if has_failed && port.is_none() && state.now().since(self.active_at) < FAILURE_KEPT_MS {
            Status::Failed
        } else {
            Status::Over
        }
    }

    /// While its source works on a new turn, a preview keeps showing the previous result. It does not wait for the checks.
    fn is_current_preview(&self, state: &State) -> bool {
        let Some(spec) = self.spec.preview() else { return false };
        let Some(source) = state.session(spec.source).filter(|source| !source.deleted) else { return false };
        let summary = &source.summary;
        // The first files are no longer the base once it has moved.
        let shows_first_files = spec.is_base
            && spec.base_commit.is_none()
            && (spec.source_base.is_none() || spec.source_base.as_deref() == source.base());
        let has_newer_result =
            source.settled_checkpoint(state).is_some() || summary.checkpoint_turn > spec.turn;
        shows_first_files || !has_newer_result || summary.checkpoint == spec.checkpoint
    }

    /// Refuses to resume, fork or enter a preview, which would bring the caller's keys to the application. A check run is refused
    /// too, because its verdict would no longer be for the stored files.
    pub fn check_is_no_preview(&self) -> Result<(), Rejected> {
        let Some(source) = self.spec.helped_session() else { return Ok(()) };
        let what = match self.spec.preview() {
            Some(_) => "a preview, which only runs the application",
            None => "a check run, which only runs the checks",
        };
        let message = format!("{} is {what}", self.name);
        Err(Rejected::new(Code::NotAllowed, message, format!("use its session {source} instead")))
    }
}
