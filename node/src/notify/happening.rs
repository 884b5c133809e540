//! What an event means to people, and whom it concerns. Pure.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use stratavore_model::channel::{ChannelRecord, Preferences, Priority};
use stratavore_model::inbox::{POLICY, QuestionRecord};
use stratavore_model::role::{Roles, UserRole};
use stratavore_model::{
    Actor, EventKind, Millis, ProjectName, RecordedEvent, RunnerId, RunnerState, State, session,
};

use super::outbox::Waiting;
use crate::history::pattern;

/// A host reports apart from each other, and within this time, that a session waits and what it asks, or that it has
/// failed and that its runner has ended.
const REPORTS_APART_MS: u64 = 3000;

/// The event groups that people are notified of by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Questions,
    Ends,
    Failures,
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

    pub(super) fn is_name(word: &str) -> bool {
        Self::ALL.iter().any(|group| group.name() == word)
    }
}

/// How a command has failed on its own, which the cluster records as a plain `runner.stopped`.
pub(super) fn failure(state: &State, event: &RecordedEvent) -> Option<String> {
    match event.reason.as_str() {
        _ if event.kind != EventKind::RunnerStopped => None,
        "signaled" => Some("a signal has ended it".into()),
        "oom" => Some("it ran out of memory".into()),
        "exited" => {
            let runner = state.runner(event.runner?)?;
            let earlier = runner.earlier.iter().find(|start| Some(start.epoch) == event.epoch);
            let last = runner.exit.as_ref().filter(|_| runner.epoch == event.epoch);
            let code = last.or_else(|| earlier.map(|start| &start.exit))?.code?;
            (code != 0).then(|| format!("exit code {code}"))
        }
        _ => None,
    }
}

/// The event kind that best describes to people what has happened.
pub(super) fn meaning(state: &State, event: &RecordedEvent) -> EventKind {
    failure(state, event).map_or(event.kind, |_| EventKind::RunnerFailed)
}

pub(super) const fn priority(kind: EventKind) -> Priority {
    use EventKind as Kind;
    match kind {
        Kind::SystemAlert | Kind::NodeQuarantined => Priority::Urgent,
        Kind::QuestionOpened
        | Kind::SessionWaited
        | Kind::SessionFailed
        | Kind::RunnerFailed
        | Kind::RunnerLost
        | Kind::BudgetExhausted
        | Kind::BudgetEnforced
        | Kind::HostUnreachable => Priority::High,
        Kind::RunnerStopped | Kind::SessionTurnEnded | Kind::BudgetWarned | Kind::ScheduleSkipped => {
            Priority::Default
        }
        Kind::RunnerLaunched | Kind::RunnerPlaced | Kind::RunnerStarted | Kind::CommandApplied => {
            Priority::Min
        }
        _ => Priority::Low,
    }
}

pub(super) fn question_id(event: &RecordedEvent) -> Option<&str> {
    event.reason.split(' ').next().filter(|_| event.kind == EventKind::QuestionOpened)
}

/// An event with what the state says about it.
#[derive(Debug)]
pub(super) struct Happening {
    pub(super) event: RecordedEvent,
    group: Option<Group>,
    priority: Priority,
    started_by: Option<Actor>,
}

/// The leading events that can be evaluated now. With `is_full` more follow, and the last is left for the next call.
pub(super) fn judge(state: &State, events: Vec<RecordedEvent>, is_full: bool, now: Millis) -> Vec<Happening> {
    // After a long outage the row of a runner may be gone, while its session remembers it.
    let sessions = OnceCell::new();
    let by_session = |runner: RunnerId| {
        let index =
            || -> BTreeMap<_, _> { state.sessions().filter_map(|row| Some((row.runner?, row))).collect() };
        sessions.get_or_init(index).get(&runner).map(|row| (row.created_by.clone(), true))
    };
    let (mut events, mut judged) = (events.into_iter().peekable(), Vec::new());
    while let Some(event) = events.next() {
        let next = events.peek();
        if is_full && next.is_none() {
            break;
        }
        let origin = event.runner.and_then(|id| {
            let runner = state.runner(id).map(|row| (row.created_by.clone(), row.spec.session.is_some()));
            runner.or_else(|| by_session(id))
        });
        let group =
            origin.as_ref().filter(|(_, is_session)| *is_session).and_then(|_| group(state, &event, next));
        let is_recent = (event.at..event.at.plus(REPORTS_APART_MS)).contains(&now);
        if matches!(event.kind, EventKind::SessionWaited | EventKind::SessionFailed)
            && group.is_some()
            && is_recent
        {
            break;
        }
        let priority = priority(meaning(state, &event));
        judged.push(Happening { event, group, priority, started_by: origin.map(|(person, _)| person) });
    }
    judged
}

fn group(state: &State, event: &RecordedEvent, next: Option<&RecordedEvent>) -> Option<Group> {
    match meaning(state, event) {
        EventKind::QuestionOpened => {
            let answer = question_id(event).and_then(|id| state.question(id)?.answer.as_ref());
            (!answer.is_some_and(|answer| answer.through.starts_with(POLICY))).then_some(Group::Questions)
        }
        EventKind::SessionWaited => waits_without_question(state, event).then_some(Group::Questions),
        EventKind::RunnerStopped => {
            let goes_on = |next: &RecordedEvent| {
                (next.kind, next.runner, next.id.index)
                    == (EventKind::RunnerRestarted, event.runner, event.id.index)
            };
            (!next.is_some_and(goes_on)).then_some(Group::Ends)
        }
        EventKind::SessionFailed if is_told_by_its_end(state, event) => None,
        EventKind::RunnerFailed | EventKind::RunnerLost | EventKind::SessionFailed => Some(Group::Failures),
        EventKind::RunnerRestarted => Some(Group::Moves),
        _ => None,
    }
}

/// A session whose command has ended with an error fails too, and one message is enough.
fn is_told_by_its_end(state: &State, event: &RecordedEvent) -> bool {
    event.runner.and_then(|id| state.runner(id)).is_some_and(|runner| {
        let has_failed = runner.state == RunnerState::Failed
            || (runner.reason == "exited"
                && runner.exit.as_ref().is_some_and(|exit| exit.code.is_some_and(|code| code != 0)));
        has_failed && runner.ended_at.is_some_and(|ended| ended <= event.at.plus(REPORTS_APART_MS))
    })
}

/// A dialog that only the session's terminal has, such as that of a login.
fn waits_without_question(state: &State, event: &RecordedEvent) -> bool {
    let Some(runner) = event.runner.and_then(|id| state.runner(id)) else { return false };
    let explains = |question: &QuestionRecord| {
        question.runner == runner.id
            && question.closed.as_ref().is_none_or(|closed| closed.at.plus(REPORTS_APART_MS) >= event.at)
    };
    session::of_runner(state, runner).is_some_and(|row| row.shown_state(state) == "waiting")
        && !state.questions().any(explains)
}

/// A channel's owner, as recorded in the state at one moment.
#[derive(Debug)]
pub(super) struct Person {
    pub(super) actor: Actor,
    roles: Roles,
}

impl Person {
    pub(super) fn of(state: &State, channel: &ChannelRecord) -> Self {
        let user = state.user(&channel.owner).filter(|user| user.is_present(state));
        let roles = user.map(|user| user.roles().clone()).unwrap_or_default();
        Self { actor: Actor::User(channel.owner.clone()), roles }
    }

    pub(super) fn sees(&self, project: Option<&ProjectName>) -> bool {
        self.roles.has(UserRole::Viewer, project)
    }

    /// Only developers may read a session's content, and answer it.
    pub(super) fn develops(&self, project: Option<&ProjectName>) -> bool {
        self.roles.has(UserRole::Developer, project)
    }

    fn follows(&self, wants: &Preferences, project: Option<&ProjectName>) -> bool {
        self.sees(project)
            && (wants.projects.is_empty() || project.is_none_or(|name| wants.projects.contains(name)))
    }

    /// Whether the channel notifies about this question.
    pub(super) fn is_asked(&self, wants: &Preferences, project: &ProjectName, started_by: &Actor) -> bool {
        (wants.everybody || *started_by == self.actor) && self.follows(wants, Some(project))
    }

    /// The happenings that the channel has to be notified of.
    pub(super) fn select(&self, wants: &Preferences, happenings: &[Happening]) -> Vec<Waiting> {
        let patterns: Vec<_> = wants.events.iter().filter(|word| !Group::is_name(word)).cloned().collect();
        let is_wanted = |Happening { event, group, priority, started_by }: &&Happening| {
            let is_own =
                wants.everybody || event.runner.is_none() || started_by.as_ref() == Some(&self.actor);
            is_own
                && (group.is_some_and(|group| wants.events.iter().any(|word| word == group.name()))
                    || (!patterns.is_empty() && pattern::fits(event, &patterns)))
                && *priority >= wants.min_priority
                && self.follows(wants, event.project.as_ref())
        };
        let waiting = |Happening { event, priority, .. }: &Happening| Waiting {
            event: event.id,
            priority: *priority,
            question: question_id(event).map(str::to_owned),
        };
        happenings.iter().filter(is_wanted).map(waiting).collect()
    }
}

/// Whether a channel receives questions at all, and so is reminded of them.
pub(super) fn wants_questions(wants: &Preferences) -> bool {
    let by_type = crate::history::query::type_fits(EventKind::QuestionOpened.as_str(), &wants.events);
    wants.min_priority <= priority(EventKind::QuestionOpened)
        && (by_type || wants.events.iter().any(|word| word == Group::Questions.name()))
}
