//! What the dashboard knows of the cluster.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use stratavore_proto::v1::{
    AuditEntry, BillLine, Budget, Host, Node, Question, Runner, RunnerState, Session, WatchRunnersResponse,
};

use super::text::cell;
use crate::view;

/// Entries that ended within this time are listed, and a failure stays near the top for this long.
pub(super) const RECENT_MS: i64 = 3_600_000;

/// In the order of the list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    Waits,
    Failed,
    Works,
    Idle,
    Queued,
    #[default]
    Rests,
}

/// A runner, or a session. Its texts are fit for cells.
#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    /// Ids; one of them may be empty.
    pub(super) runner: String,
    pub(super) session: String,
    pub(super) name: String,
    pub(super) project: String,
    pub(super) host: String,
    pub(super) state: String,
    pub(super) group: Group,
    pub(super) is_live: bool,
    pub(super) priority: i32,
    pub(super) since_ms: i64,
    /// When its next start comes; 0 if none is planned.
    pub(super) due_ms: i64,
    /// Why it is in its state; of a session, what it said last.
    pub(super) detail: String,
    pub(super) command: String,
}

impl Entry {
    fn of_runner(runner: &Runner) -> Self {
        let (state, activity) = (runner.state(), runner.activity.as_str());
        let exit = runner.exit.as_ref();
        let has_erred = exit.is_some_and(|exit| exit.reason == "exited" && exit.code != Some(0));
        let group = match (state, activity) {
            (RunnerState::Failed | RunnerState::Lost, _) | (RunnerState::Running, "failed") => Group::Failed,
            (RunnerState::Terminated, _) if has_erred => Group::Failed,
            (RunnerState::Terminated, _) => Group::Rests,
            (RunnerState::Pending, _) => Group::Queued,
            (RunnerState::Running, "waiting") => Group::Waits,
            (RunnerState::Paused, _) | (RunnerState::Running, "idle" | "throttled" | "parked") => Group::Idle,
            _ => Group::Works,
        };
        let is_told =
            (state == RunnerState::Running && !activity.is_empty()) || view::runner::is_parked(runner);
        let detail = match exit {
            Some(exit) => view::runner::exit_detail(exit),
            None if is_told => runner.activity_detail.clone(),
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
            session: spec.and_then(|spec| spec.session.as_ref()).map(|it| it.id.clone()).unwrap_or_default(),
            name: cell(&runner.name),
            project: cell(&runner.project),
            host: cell(&runner.host),
            state: cell(match state {
                _ if is_told => activity,
                RunnerState::Terminated if has_erred => "failed",
                _ => view::runner::state_word(state),
            }),
            group,
            is_live,
            priority: spec.map_or(0, |spec| spec.priority),
            since_ms: if is_live { runner.created_at_unix_ms } else { runner.ended_at_unix_ms },
            due_ms: if group == Group::Queued { runner.not_before_unix_ms } else { 0 },
            detail: cell(&detail),
            command: cell(&view::runner::command_text(runner)),
        }
    }

    pub(super) fn of_session(session: &Session) -> Self {
        let told = crate::session::summary(session);
        // While the session is live, its runner has newer information on what it waits for.
        let detail = if session.live { told.last_sentence } else { view::session::last(session) };
        let command = session.spec.as_ref().map(|spec| view::runner::command_line(&spec.command));
        Self {
            runner: session.runner.clone(),
            session: session.id.clone(),
            name: cell(&session.name),
            project: cell(&session.project),
            host: cell(&session.host),
            state: cell(&session.state),
            group: if session.state == "failed" { Group::Failed } else { Group::Rests },
            is_live: session.live,
            since_ms: session.active_at_unix_ms,
            detail: cell(&detail),
            command: cell(&command.unwrap_or_default()),
            ..Self::default()
        }
    }

    /// Stays the same when a session gets another runner.
    pub(super) fn key(&self) -> &str {
        if self.session.is_empty() { &self.runner } else { &self.session }
    }
}

#[derive(Debug, Default)]
pub(super) struct Data {
    /// By id.
    pub(super) runners: HashMap<String, Rc<Entry>>,
    pub(super) sessions: HashMap<String, Rc<Entry>>,
    /// The open ones, oldest first.
    pub(super) questions: Vec<Rc<Question>>,
    pub(super) hosts: Vec<Rc<Host>>,
    pub(super) nodes: Vec<Rc<Node>>,
    pub(super) budgets: Vec<Rc<Budget>>,
    pub(super) alarms: Vec<String>,
    /// The spending per day and project, or the reason why it could not be read. `None` before the first response.
    pub(super) bill: Option<Result<Vec<BillLine>, String>>,
    /// The newest entry is first.
    pub(super) audit: Vec<Rc<AuditEntry>>,
    /// The node's remark about the audit entries, or the reason why they could not be read. `None` before the first response.
    pub(super) audit_note: Option<Result<String, String>>,
    /// While a new stream sends its first state: the runners that it has named so far.
    arriving: Option<HashSet<String>>,
}

impl Data {
    /// A new stream begins. The known data stays on the screen until that stream has shown what is gone.
    pub(super) fn begin_runners(&mut self) {
        self.arriving = Some(HashSet::new());
    }

    pub(super) fn is_arriving(&self) -> bool {
        self.arriving.is_some()
    }

    pub(super) fn take_runners(&mut self, change: &WatchRunnersResponse) {
        for runner in &change.runners {
            self.runners.insert(runner.id.clone(), Rc::new(Entry::of_runner(runner)));
        }
        for id in &change.removed {
            self.runners.remove(id);
        }
        if let Some(named) = &mut self.arriving {
            named.extend(change.runners.iter().map(|runner| runner.id.clone()));
        }
        if let Some(named) = self.arriving.take_if(|_| change.snapshot_end) {
            self.runners.retain(|id, _| named.contains(id));
        }
    }
}
