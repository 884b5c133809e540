//! Classifies events for notifications, and selects those that a channel should report. A channel's preferences name event types
//! or the groups in [`Group`]. Nothing here does I/O.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use stratavore_model::forge::ContributionRecord;
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::inbox::channel::{ChannelRecord, Preferences, Priority};
use stratavore_model::inbox::{POLICY, QuestionRecord};
use stratavore_model::session::result::{Outcome, TaskResult};
use stratavore_model::session::status::Reason;
use stratavore_model::{
    Actor, EventKind, Millis, ProjectName, RecordedEvent, RunnerId, RunnerState, SessionRecord, State,
    session,
};

use super::outbox::QueuedEvent;
use crate::history::pattern;

/// A host can report one incident twice: first that a session is waiting and then its question, or first that a session has
/// failed and then that its runner has ended. To avoid two notifications, the first report is held back for this long.
const REPORT_DELAY_MS: u64 = 3000;

/// How long the end of a task is held back for its result. A result that is known only later gets a notification of its own.
const RESULT_DELAY_MS: u64 = 10_000;

/// The event groups that people are notified of by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    /// A session waits for a person.
    Questions,
    /// A session's runner has ended without a failure, and is not restarted. Or a pull request is ready.
    Ends,
    /// A session or its runner has failed, or the cluster has lost contact with the runner. Or a pull is stuck, or a forge fails.
    Failures,
    /// A session's runner is restarted, possibly on another host.
    Moves,
}

impl Group {
    pub(super) const ALL: [Self; 4] = [Self::Questions, Self::Ends, Self::Failures, Self::Moves];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Questions => "questions",
            Self::Ends => "ends",
            Self::Failures => "failures",
            Self::Moves => "moves",
        }
    }

    pub(super) fn is_name(text: &str) -> bool {
        Self::ALL.iter().any(|group| group.name() == text)
    }
}

/// The task whose end the event reports, unless it has run again since.
pub(super) fn ended_task<'a>(state: &'a State, event: &RecordedEvent) -> Option<&'a SessionRecord> {
    let runner = state.runner(event.runner?).filter(|runner| !runner.is_live())?;
    let is_end = match event.kind {
        EventKind::RunnerStopped | EventKind::RunnerFailed => runner.epoch == event.epoch,
        kind => matches!(kind, EventKind::TaskSucceeded | EventKind::TaskFailed | EventKind::TaskAccepted),
    };
    session::session_of_runner(state, runner).filter(|session| is_end && session.is_task())
}

/// Describes the failure if the event is a `runner.stopped` of a failed command or task. Whoever has stopped a task knows it.
pub(super) fn describe_failure(state: &State, event: &RecordedEvent) -> Option<String> {
    let is_news = |result: &TaskResult| {
        event.kind == EventKind::RunnerStopped
            && !result.outcome.is_success()
            && (result.outcome != Outcome::Stopped || event.reason != "killed")
    };
    describe_failed_exit(event).or_else(|| ended_task(state, event)?.result(state).filter(is_news)?.reason)
}

/// Whether a task's result has become known only after its end was reported.
fn is_late_result(state: &State, event: &RecordedEvent) -> bool {
    let ended_at = event.runner.and_then(|id| state.runner(id)?.ended_at);
    ended_task(state, event).is_some_and(|task| task.has_succeeded)
        && ended_at.is_some_and(|ended_at| event.at.since(ended_at) + REPORT_DELAY_MS >= RESULT_DELAY_MS)
}

fn describe_failed_exit(event: &RecordedEvent) -> Option<String> {
    match event.reason.as_str() {
        _ if event.kind != EventKind::RunnerStopped => None,
        "signaled" => Some("it was ended by a signal".into()),
        "oom" => Some("it ran out of memory".into()),
        "disk_limit" | "disk_full" => Some("it took too much disk space".into()),
        "exited" => event.exit_code.filter(|code| *code != 0).map(|code| format!("exit code {code}")),
        _ => None,
    }
}

/// Returns the event's kind, except that a `runner.stopped` counts as `runner.failed` if [`describe_failure`] finds a failure.
pub(super) fn effective_kind(state: &State, event: &RecordedEvent) -> EventKind {
    describe_failure(state, event).map_or(event.kind, |_| EventKind::RunnerFailed)
}

pub(super) const fn priority(kind: EventKind) -> Priority {
    use EventKind as Kind;
    match kind {
        Kind::SystemAlert | Kind::NodeQuarantined => Priority::Urgent,
        Kind::QuestionOpened
        | Kind::SessionWaited
        | Kind::SessionFailed
        | Kind::TaskFailed
        | Kind::RunnerFailed
        | Kind::RunnerLost
        | Kind::PullStuck
        | Kind::ForgeFailed
        | Kind::PoolFailed
        | Kind::BudgetExhausted
        | Kind::BudgetEnforced
        | Kind::SessionCostPassed
        | Kind::NodeUnreachable
        | Kind::HostUnreachable => Priority::High,
        Kind::RunnerStopped
        | Kind::SessionTurnEnded
        | Kind::TaskSucceeded
        | Kind::BudgetWarned
        | Kind::SessionOutage
        | Kind::ScheduleSkipped
        | Kind::PullReady
        | Kind::ForgeRecovered
        | Kind::SessionChecksFailed
        | Kind::SessionOverlapped => Priority::Default,
        Kind::RunnerLaunched | Kind::RunnerPlaced | Kind::RunnerStarted | Kind::CommandApplied => {
            Priority::Min
        }
        _ => Priority::Low,
    }
}

/// The question's id, if the event is a `question.opened`. The id is the first word of the event's reason.
pub(super) fn question_id(event: &RecordedEvent) -> Option<&str> {
    event.reason.split(' ').next().filter(|_| event.kind == EventKind::QuestionOpened)
}

/// The pull that a `pull.*` event is about.
pub(super) fn contribution_of<'a>(state: &'a State, event: &RecordedEvent) -> Option<&'a ContributionRecord> {
    state.contribution(event.reason.split(' ').next().filter(|_| event.kind.as_str().starts_with("pull."))?)
}

/// Who hears of something without having asked for everybody's sessions.
#[derive(Debug)]
pub(super) enum Audience {
    Everybody,
    Developers,
    Launcher(Actor),
    Nobody,
}

impl Audience {
    /// A forge's bot has no channels, so the project's developers stand in for it.
    pub(super) fn of_launcher(state: &State, project: Option<&ProjectName>, launcher: &Actor) -> Self {
        match (project.and_then(|project| state.forge(project)), launcher) {
            (Some(forge), Actor::User(name)) if forge.bot == *name => Self::Developers,
            _ => Self::Launcher(launcher.clone()),
        }
    }

    fn of_event(state: &State, event: &RecordedEvent, launcher: Option<&Actor>) -> Self {
        let pull = contribution_of(state, event);
        match pull.and_then(|pull| pull.session(state)).map(|row| row.person(state)).or(launcher) {
            Some(launcher) => Self::of_launcher(state, event.project.as_ref(), launcher),
            None if pull.is_some() || event.kind.as_str().starts_with("forge.") => Self::Developers,
            None if event.runner.is_none() => Self::Everybody,
            None => Self::Nobody,
        }
    }
}

/// An event, together with the facts that are needed to choose the channels for it.
#[derive(Debug)]
pub(super) struct ClassifiedEvent {
    pub(super) event: RecordedEvent,
    group: Option<Group>,
    priority: Priority,
    audience: Audience,
    /// Whether a question in the inbox says the same.
    is_also_asked: bool,
}

/// Classifies a page of events. The result might cover only the start of the page; the caller then reads the rest again later.
/// Classification stops before a recent event whose related report might still arrive (see [`REPORT_DELAY_MS`]).
///
/// `is_page_full` means that more events might follow the page. The last event is then left out too, because an event's group can
/// depend on the next event.
pub(super) fn classify_page(
    state: &State,
    events: Vec<RecordedEvent>,
    is_page_full: bool,
    now: Millis,
) -> Vec<ClassifiedEvent> {
    // A runner's *origin* is who launched it, and whether it belongs to a session. If events are classified long after they
    // happened, the runner might have been deleted from the replicated state. Its origin then comes from the session that still
    // refers to it.
    let sessions_by_runner = OnceCell::new();
    let origin_from_session = |runner: RunnerId| {
        let build_map =
            || -> BTreeMap<_, _> { state.sessions().filter_map(|row| Some((row.runner?, row))).collect() };
        let is_session = true;
        sessions_by_runner.get_or_init(build_map).get(&runner).map(|row| (row.created_by.clone(), is_session))
    };
    let (mut events, mut classified) = (events.into_iter().peekable(), Vec::new());
    while let Some(event) = events.next() {
        let next = events.peek();
        if is_page_full && next.is_none() {
            break;
        }
        let origin = event.runner.and_then(|id| {
            let origin_from_runner = state.runner(id).map(|row| {
                // The end of a preview or a check run is no news.
                let is_session = row.spec.session.is_some()
                    && (!row.spec.is_helper() || event.kind == EventKind::QuestionOpened);
                (row.created_by.clone(), is_session)
            });
            origin_from_runner.or_else(|| origin_from_session(id))
        });
        let group = match event.kind {
            EventKind::PullReady => Some(Group::Ends),
            EventKind::PullStuck | EventKind::ForgeFailed | EventKind::ForgeRecovered => {
                Some(Group::Failures)
            }
            _ => origin
                .as_ref()
                .filter(|(_, is_session)| *is_session)
                .and_then(|_| group_of(state, &event, next)),
        };
        let is_recent = (event.at..event.at.plus(REPORT_DELAY_MS)).contains(&now);
        if matches!(event.kind, EventKind::SessionWaited | EventKind::SessionFailed)
            && group.is_some()
            && is_recent
        {
            break;
        }
        let awaits_result = ended_task(state, &event).is_some_and(|task| task.is_being_stored(state));
        if awaits_result && (event.at..event.at.plus(RESULT_DELAY_MS)).contains(&now) {
            break;
        }
        let priority = priority(effective_kind(state, &event));
        let audience = Audience::of_event(state, &event, origin.as_ref().map(|(launcher, _)| launcher));
        let is_also_asked = event.kind == EventKind::PullStuck
            && state.questions().any(|row| {
                row.is_from_cluster() && (Some(row.runner), row.asked_at) == (event.runner, event.at)
            });
        classified.push(ClassifiedEvent { event, group, priority, audience, is_also_asked });
    }
    classified
}

/// Returns the group of an event about a session, or `None` if no group applies. `next` is the following event.
fn group_of(state: &State, event: &RecordedEvent, next: Option<&RecordedEvent>) -> Option<Group> {
    let has_asked = match ended_task(state, event).and_then(|task| task.own_status(state).reason) {
        Some(Reason::Plan) => true,
        // A pull opens a question of its own.
        Some(Reason::NeedsAnswer(_)) => !is_step_of_pull(state, event),
        _ => false,
    };
    match effective_kind(state, event) {
        EventKind::RunnerFailed if has_asked => Some(Group::Questions),
        EventKind::TaskFailed if has_asked => is_late_result(state, event).then_some(Group::Questions),
        EventKind::QuestionOpened => {
            let answer = question_id(event).and_then(|id| state.question(id)?.answer.as_ref());
            // `through` says how the answer arrived.
            let is_answered_by_policy = answer.is_some_and(|answer| answer.through.starts_with(POLICY));
            (!is_answered_by_policy).then_some(Group::Questions)
        }
        EventKind::SessionWaited => waits_without_question(state, event).then_some(Group::Questions),
        EventKind::RunnerStopped
        | EventKind::RunnerFailed
        | EventKind::SessionFailed
        | EventKind::TaskFailed
        | EventKind::TaskSucceeded
            if is_step_of_pull(state, event) =>
        {
            None
        }
        EventKind::RunnerStopped => {
            // If the runner is restarted, the same Raft entry emits `runner.restarted` next. The ids of the two events then have
            // the same index.
            let is_restart = |next: &RecordedEvent| {
                (next.kind, next.runner, next.id.index)
                    == (EventKind::RunnerRestarted, event.runner, event.id.index)
            };
            (!next.is_some_and(is_restart)).then_some(Group::Ends)
        }
        EventKind::SessionFailed if is_reported_by_runner_end(state, event) => None,
        EventKind::RunnerFailed | EventKind::RunnerLost | EventKind::SessionFailed => Some(Group::Failures),
        EventKind::TaskFailed => is_late_result(state, event).then_some(Group::Failures),
        EventKind::TaskSucceeded => is_late_result(state, event).then_some(Group::Ends),
        EventKind::SessionOutage | EventKind::SessionCostPassed => Some(Group::Failures),
        EventKind::RunnerRestarted => Some(Group::Moves),
        _ => None,
    }
}

/// Whether the event's run is a task for a pull, which is reported when it is ready or stuck.
fn is_step_of_pull(state: &State, event: &RecordedEvent) -> bool {
    event.runner.and_then(|id| state.runner(id)).is_some_and(|runner| {
        let session = runner.spec.session.as_ref().and_then(|spec| state.session(spec.id));
        runner
            .spec
            .publishing()
            .is_some_and(|publishing| publishing.woken || session.is_some_and(|row| row.summary.task))
    })
}

/// Whether the end of the session's runner is itself reported as a failure. A notification about the failed session would then be
/// a duplicate.
fn is_reported_by_runner_end(state: &State, event: &RecordedEvent) -> bool {
    event.runner.and_then(|id| state.runner(id)).is_some_and(|runner| {
        let has_failed = runner.state == RunnerState::Failed
            || (runner.reason == "exited"
                && runner.exit.as_ref().is_some_and(|exit| exit.code.is_some_and(|code| code != 0)));
        has_failed && runner.ended_at.is_some_and(|ended| ended <= event.at.plus(REPORT_DELAY_MS))
    })
}

/// Whether the session waits at a dialog that shows only in its terminal, such as a login prompt. A session that waits for the
/// answer to an inbox question does not count, because the question causes its own notification.
fn waits_without_question(state: &State, event: &RecordedEvent) -> bool {
    let Some(runner) = event.runner.and_then(|id| state.runner(id)) else { return false };
    let explains_wait = |question: &QuestionRecord| {
        question.runner == runner.id
            && question.closed.as_ref().is_none_or(|closed| closed.at.plus(REPORT_DELAY_MS) >= event.at)
    };
    session::session_of_runner(state, runner)
        .is_some_and(|row| row.shown_state(state) == session::SessionState::Waiting)
        && !state.questions().any(explains_wait)
}

/// A channel's owner, with the roles that they had when this value was created.
#[derive(Debug)]
pub(super) struct Person {
    pub(super) actor: Actor,
    roles: Roles,
}

impl Person {
    pub(super) fn owner_of(state: &State, channel: &ChannelRecord) -> Self {
        let user = state.user(&channel.owner).filter(|user| user.can_connect(state));
        let roles = user.map(|user| user.roles().clone()).unwrap_or_default();
        Self { actor: Actor::User(channel.owner.clone()), roles }
    }

    pub(super) fn may_view(&self, project: Option<&ProjectName>) -> bool {
        self.roles.has(UserRole::Viewer, project)
    }

    /// Only developers may read a session's content and answer its questions.
    pub(super) fn is_developer(&self, project: Option<&ProjectName>) -> bool {
        self.roles.has(UserRole::Developer, project)
    }

    /// Whether this person may view the project, and the preferences do not filter it out.
    fn follows_project(&self, preferences: &Preferences, project: Option<&ProjectName>) -> bool {
        self.may_view(project)
            && (preferences.projects.is_empty()
                || project.is_none_or(|name| preferences.projects.contains(name)))
    }

    /// Whether a channel with these preferences reports what happens in `project` and concerns `audience`.
    pub(super) fn wants_to_hear_of(
        &self,
        preferences: &Preferences,
        project: Option<&ProjectName>,
        audience: &Audience,
    ) -> bool {
        let is_concerned = match audience {
            Audience::Everybody => true,
            Audience::Developers => self.is_developer(project),
            Audience::Launcher(launcher) => *launcher == self.actor,
            Audience::Nobody => false,
        };
        // With `everybody`, the channel also reports on sessions that other people have launched.
        (preferences.everybody || is_concerned) && self.follows_project(preferences, project)
    }

    /// Selects the events that a channel with these preferences reports.
    pub(super) fn select_reported_events(
        &self,
        preferences: &Preferences,
        classified: &[ClassifiedEvent],
    ) -> Vec<QueuedEvent> {
        let type_patterns: Vec<_> =
            preferences.events.iter().filter(|entry| !Group::is_name(entry)).cloned().collect();
        let is_wanted =
            |ClassifiedEvent { event, group, priority, audience, is_also_asked }: &&ClassifiedEvent| {
                let group = group.filter(|_| !(*is_also_asked && wants_questions(preferences)));
                self.wants_to_hear_of(preferences, event.project.as_ref(), audience)
                    && (group
                        .is_some_and(|group| preferences.events.iter().any(|entry| entry == group.name()))
                        || (!type_patterns.is_empty() && pattern::matches_any(event, &type_patterns)))
                    && *priority >= preferences.min_priority
            };
        let to_queued = |ClassifiedEvent { event, priority, .. }: &ClassifiedEvent| QueuedEvent {
            event: event.id,
            priority: *priority,
            question: question_id(event).map(str::to_owned),
        };
        classified.iter().filter(is_wanted).map(to_queued).collect()
    }
}

/// Whether a channel reports questions at all. Only such a channel gets reminders about unanswered questions.
pub(super) fn wants_questions(preferences: &Preferences) -> bool {
    let wants_event_type =
        crate::history::query::type_matches(EventKind::QuestionOpened.as_str(), &preferences.events);
    preferences.min_priority <= priority(EventKind::QuestionOpened)
        && (wants_event_type || preferences.events.iter().any(|entry| entry == Group::Questions.name()))
}
