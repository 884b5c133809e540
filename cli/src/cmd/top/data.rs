//! The copy of the cluster's data that the `top` dashboard displays.
//!
//! The dashboard lists runners and sessions. A session has a runner while its coding agent runs, and gets a new runner when it is
//! resumed.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use stratavore_proto::SessionState;
use stratavore_proto::v1::{
    AuditEntry, BillLine, Budget, Host, Node, Question, Runner, RunnerState, Session, WatchRunnersResponse,
};

use super::text::to_single_line;
use crate::view;

/// The dashboard loads the runners that ended within this time. A failed runner also stays in [`Group::Failed`] for this long
/// after its end.
pub(super) const RECENT_MS: i64 = 3_600_000;

/// The groups that the list is sorted by, from top to bottom.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    /// The coding agent waits for a person's answer.
    Waiting,
    Failed,
    Working,
    Idle,
    Queued,
    /// The runner has ended, or the session currently has no runner.
    #[default]
    Resting,
}

/// A runner or a session as the list shows it. The texts are already single lines without control characters.
#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    /// The runner's id. For a session, the id of its runner, or empty if there is none.
    pub(super) runner: String,
    /// The session's id; empty for a runner without a session.
    pub(super) session: String,
    pub(super) name: String,
    pub(super) project: String,
    pub(super) host: String,
    pub(super) state: String,
    pub(super) group: Group,
    /// For a runner, whether it has not ended yet. For a session, whether it has a runner that has not ended yet.
    pub(super) is_live: bool,
    pub(super) is_paused: bool,
    pub(super) priority: i32,
    /// The Unix time from which the displayed age is counted: the creation of a live runner, the end of an ended runner, or a
    /// session's last activity.
    pub(super) since_ms: i64,
    /// For a runner that is queued for a restart, the Unix time at which its back-off ends; 0 if there is no back-off.
    pub(super) due_ms: i64,
    /// For a runner, the reason for its state. For a session, the coding agent's last sentence.
    pub(super) detail: String,
    pub(super) command: String,
    /// For a session, a few words on its pull, checks and overlaps.
    pub(super) work: String,
}

impl Entry {
    fn from_runner(runner: &Runner) -> Self {
        // `activity` is the state of the runner's session, such as "waiting" or "idle". It is empty if the runner has no session.
        let (state, activity) = (runner.state(), runner.activity.as_str());
        let exit = runner.exit.as_ref();
        let exited_nonzero = exit.is_some_and(|exit| exit.reason == "exited" && exit.code != Some(0));
        let group = match (state, SessionState::parse(activity)) {
            (RunnerState::Failed | RunnerState::Lost, _) | (RunnerState::Running, SessionState::Failed) => {
                Group::Failed
            }
            (RunnerState::Terminated, _) if exited_nonzero => Group::Failed,
            (RunnerState::Terminated, _) => Group::Resting,
            (RunnerState::Pending, _) => Group::Queued,
            (RunnerState::Running, SessionState::Waiting) => Group::Waiting,
            (RunnerState::Paused, _)
            | (RunnerState::Running, SessionState::Idle | SessionState::Throttled | SessionState::Parked) => {
                Group::Idle
            }
            _ => Group::Working,
        };
        // For a running or parked runner, the list shows the activity instead of the runner's state.
        let shows_activity =
            (state == RunnerState::Running && !activity.is_empty()) || view::runner::is_parked(runner);
        let detail = match exit {
            Some(exit) => view::runner::exit_text_with_detail(exit),
            None if shows_activity => runner.activity_detail.clone(),
            None => match runner.reason.as_str() {
                "quota_reached" => "a quota is used up",
                "no_capacity" => "no host has room",
                "no_host" => "no host fits",
                other => other,
            }
            .to_owned(),
        };
        let spec = runner.spec.as_ref();
        let is_live = !view::runner::is_ended(runner);
        Self {
            runner: runner.id.clone(),
            session: spec
                .and_then(|spec| spec.session.as_ref())
                .map(|session| session.id.clone())
                .unwrap_or_default(),
            name: to_single_line(&runner.name),
            project: to_single_line(&runner.project),
            host: to_single_line(&runner.host),
            state: to_single_line(match state {
                _ if shows_activity => activity,
                RunnerState::Terminated if exited_nonzero => "failed",
                _ => view::runner::state_word(state),
            }),
            group,
            is_live,
            is_paused: state == RunnerState::Paused || runner.reason == "paused",
            priority: spec.map_or(0, |spec| spec.priority),
            since_ms: if is_live { runner.created_at_unix_ms } else { runner.ended_at_unix_ms },
            due_ms: if group == Group::Queued { runner.not_before_unix_ms } else { 0 },
            detail: to_single_line(&detail),
            command: to_single_line(&view::runner::command_text(runner)),
            work: String::new(),
        }
    }

    pub(super) fn from_session(session: &Session) -> Self {
        let summary = crate::session::latest_report(session);
        let group = match (session.stage.as_str(), view::change::reason_kind(session)) {
            ("needs_you", "plan" | "needs_answer" | "pull_stuck" | "budget") | (_, "choice") => {
                Group::Waiting
            }
            ("needs_you", _) => Group::Failed,
            _ => Group::Resting,
        };
        // `status_line` can say what the session waits for. A live session's runner has its own `Entry`, with newer information
        // about that, so a live session gets only the coding agent's last sentence here.
        let detail = if group == Group::Waiting {
            let next = view::change::next_commands(session, &[]).into_iter().next();
            view::change::reason_text(session)
                + &next.map(|command| format!("; next: {command}")).unwrap_or_default()
        } else if session.live {
            summary.last_sentence
        } else {
            view::session::status_line(session)
        };
        let command = session.spec.as_ref().map(|spec| view::runner::command_line(&spec.command));
        Self {
            runner: session.runner.clone(),
            session: session.id.clone(),
            name: to_single_line(&session.name),
            project: to_single_line(&session.project),
            host: to_single_line(&session.host),
            state: to_single_line(&session.state),
            group,
            is_live: session.live,
            since_ms: session.active_at_unix_ms,
            detail: to_single_line(&detail),
            command: to_single_line(&command.unwrap_or_default()),
            work: to_single_line(&view::work::brief(session)),
            ..Self::default()
        }
    }

    /// Identifies the entry's row. The key stays the same when a session gets a new runner.
    pub(super) fn key(&self) -> &str {
        if self.session.is_empty() { &self.runner } else { &self.session }
    }
}

#[derive(Debug, Default)]
pub(super) struct Data {
    /// Runners and sessions, each keyed by its id.
    pub(super) runners: HashMap<String, Rc<Entry>>,
    pub(super) sessions: HashMap<String, Rc<Entry>>,
    /// Older finished sessions are left out.
    pub(super) are_sessions_cut: bool,
    /// The open questions that coding agents have asked their users, oldest first.
    pub(super) questions: Vec<Rc<Question>>,
    pub(super) hosts: Vec<Rc<Host>>,
    pub(super) nodes: Vec<Rc<Node>>,
    pub(super) budgets: Vec<Rc<Budget>>,
    /// The problems that the cluster reports and that need action.
    pub(super) alarms: Vec<String>,
    /// The spending per day and project, or the reason why it could not be read. `None` before the first response.
    pub(super) bill: Option<Result<Vec<BillLine>, String>>,
    /// The audit log, newest entry first.
    pub(super) audit: Vec<Rc<AuditEntry>>,
    /// The note that the server sent with the audit entries (empty if it sent none), or the reason why the entries could not be
    /// read. `None` before the first response.
    pub(super) audit_note: Option<Result<String, String>>,
    /// A stream of runner updates begins with a snapshot of all runners, which can span several messages. While the snapshot is
    /// arriving, this holds the runner ids received so far.
    snapshot_ids: Option<HashSet<String>>,
}

impl Data {
    /// Notes that a new stream of runner updates begins. The known runners stay on the screen until the stream's snapshot is
    /// complete and shows which of them no longer exist.
    pub(super) fn begin_snapshot(&mut self) {
        self.snapshot_ids = Some(HashSet::new());
    }

    pub(super) fn is_loading_snapshot(&self) -> bool {
        self.snapshot_ids.is_some()
    }

    pub(super) fn update_runners(&mut self, change: &WatchRunnersResponse) {
        for runner in &change.runners {
            self.runners.insert(runner.id.clone(), Rc::new(Entry::from_runner(runner)));
        }
        for id in &change.removed {
            self.runners.remove(id);
        }
        if let Some(received_ids) = &mut self.snapshot_ids {
            received_ids.extend(change.runners.iter().map(|runner| runner.id.clone()));
        }
        if let Some(received_ids) = self.snapshot_ids.take_if(|_| change.snapshot_end) {
            self.runners.retain(|id, _| received_ids.contains(id));
        }
    }
}
