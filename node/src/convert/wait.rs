//! Says what a session waits for, and until when. The command line, the web UI, the inbox and the forge all show this text.

use std::time::Duration;

use stratavore_model::inbox::concern::Concern;
use stratavore_model::might_run_on_clone;
use stratavore_model::session::SessionState;
use stratavore_model::spending::{cost_limit, format_dollars};
use stratavore_model::state::query::{effective_hold_ms, effective_policy};
use stratavore_model::{HostState, LostReason, Millis, OnDisconnect, RunnerRecord, SessionRecord, State};

/// How long a pull request waits for its host to store the last files.
const STORING_MS_MAX: u64 = 60 * 60 * 1000;
/// How long the start of a task waits for room in the store.
const OPENING_MS_MAX: u64 = 6 * 60 * 60 * 1000;
/// A start that has not reached the store after this time is shown as waiting.
const SLOW_OPENING_MS: u64 = 30_000;

/// The wait, or else what the session's host has reported.
pub(crate) fn detail(session: &SessionRecord, state: &State) -> String {
    // The last report of a silent host is out of date.
    let reported = || (session.shown_state(state) != SessionState::Lost).then(|| session.detail(state));
    describe(session, state).or_else(reported).unwrap_or_default()
}

/// A wait in the queue is explained by the scheduler instead.
pub(crate) fn describe(session: &SessionRecord, state: &State) -> Option<String> {
    let time = |unix_ms| format_time(unix_ms, state.now());
    let Some(runner) = session.owning_runner(state) else {
        let at = time(session.recovery_time(state)?.0);
        return Some(format!(
            "its host fell silent before it stored the result; another host takes over at {at}"
        ));
    };
    match session.shown_state(state) {
        SessionState::Lost if runner.is_live() => describe_loss(runner, state),
        SessionState::Starting if session.resume_point.is_none() => opening_deadline(session, state)
.filter(|deadline| deadline.since(state.now()) < OPENING_MS_MAX - SLOW_OPENING_MS)
.map(|deadline| format!("the store has not accepted its files yet, and `stratavore logs {}` says why; it waits for room until {}", session.name, time(deadline.0))),
SessionState::Parked => cost_limit::reached(state, runner)
            .map(|reached| {
                format!(
                    "paused at its cost limit of {}, until you answer in the inbox",
                    format_dollars(reached.budget.amount)
                )
            })
            .or_else(|| {
                has_new_answer(session, runner, state)
                    .then(|| "its host has not received your answer yet".into())
            }),
        SessionState::Throttled => Some(match session.outage(state) {
            Some(outage) => format!(
                "{}; {}, giving up at {}: {}",
                outage.service.describe_failure(),
                outage
                    .retry_at_ms
                    .map_or_else(|| "retrying now".into(), |at| format!("next retry at {}", time(at))),
                time(outage.deadline_ms),
                outage.error
            ),
            None if is_at_usage_limit(session) => format!(
                "waiting until {}, and asking the model provider every few minutes, because {}",
                time(session.summary.until_ms),
                session.summary.detail
            ),
            None if is_rate_limited(session) => {
                format!("the model provider has asked it to wait until {}", time(session.summary.until_ms))
            }
            None if !session.summary.detail.is_empty() => {
                format!("the coding agent is retrying a request, because {}", session.summary.detail)
            }
            None => {
                "the model provider has not accepted a request, and the coding agent is retrying it".into()
            }
        }),
        _ => None,
    }
}

/// Until when the start of a session waits for room in the store. `None` if a person has just launched it, and gets the error.
pub(crate) fn opening_deadline(session: &SessionRecord, state: &State) -> Option<Millis> {
    let runner = session.owning_runner(state)?;
    let is_unattended = runner.spec.is_agent_task() || !session.predecessors().is_empty();
    Some(runner.started_at.unwrap_or_else(|| state.now()).plus(OPENING_MS_MAX)).filter(|_| is_unattended)
}

/// Whether the question about the cost limit was answered after the host's last report.
fn has_new_answer(session: &SessionRecord, runner: &RunnerRecord, state: &State) -> bool {
    let asked = state
        .questions()
        .filter(|question| question.runner == runner.id && question.concern == Some(Concern::CostLimit));
    runner.state.is_placed()
        && asked.flat_map(|question| &question.answer).any(|answer| answer.at >= session.active_at)
}

/// A coding agent's own retries follow each other within a minute.
pub(crate) fn is_rate_limited(session: &SessionRecord) -> bool {
    Millis(session.summary.until_ms).since(session.active_at) > 60_000
}

/// A host gives the provider's message only for a limit that can end early.
pub(crate) fn is_at_usage_limit(session: &SessionRecord) -> bool {
    is_rate_limited(session) && !session.summary.detail.is_empty()
}

/// How a lost runner goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterLoss {
    Continues,
    NeedsItsHost,
}

pub(crate) fn after_loss(runner: &RunnerRecord, state: &State) -> AfterLoss {
    let policy = if runner.lost == Some(LostReason::HostRebooted) {
        runner.on_disconnect
    } else {
        effective_policy(state, runner)
    };
    if policy == OnDisconnect::Stop { AfterLoss::Continues } else { AfterLoss::NeedsItsHost }
}

fn describe_loss(runner: &RunnerRecord, state: &State) -> Option<String> {
    let host = state.host(runner.host?).filter(|host| !might_run_on_clone(host, runner))?;
    let name = &host.name;
    let hold = humantime::format_duration(Duration::from_secs(runner.hold_ms.div_ceil(1000)));
    Some(match (runner.lost?, after_loss(runner, state)) {
        (LostReason::HostRebooted, after) => {
            let verb = if after == AfterLoss::Continues { "continues" } else { "can be resumed" };
            format!(
                "its host {name} has rebooted; it {verb} within {hold} of that, once it cannot be running on a copy of the host"
            )
        }
        (LostReason::HostUnreachable, AfterLoss::Continues) => {
            // The host had been silent for a lease when it became unreachable.
            let left_ms = effective_hold_ms(state, runner).saturating_sub(host.lease.ttl_ms);
            let at = format_time(host.since.plus(left_ms).0, state.now());
            format!("its host {name} does not answer; it continues elsewhere at about {at}")
        }
        (LostReason::HostUnreachable, AfterLoss::NeedsItsHost) => format!(
            "its host {name} does not answer, and it may still run there; if that machine is off, run `stratavore runners declare-dead {}`",
            runner.id
        ),
        _ => return None,
    })
}

/// For a session that has ended, while its host keeps trying to store its files.
pub(crate) fn describe_storing(session: &SessionRecord, state: &State, now: Millis) -> Option<String> {
    let deadline = state.runner(session.runner?)?.ended_at?.plus(STORING_MS_MAX);
    let is_retried = state.host(session.resume_point?.host)?.state == HostState::Ready && now < deadline;
    let problem = Some(&session.summary.problem).filter(|problem| is_retried && !problem.is_empty())?;
    Some(format!(
        "its host keeps trying to store the files until {}: {problem}",
        format_time(deadline.0, now)
    ))
}

fn format_time(unix_ms: u64, now: Millis) -> String {
    const HALF_DAY_MS: u64 = 12 * 60 * 60 * 1000;
    let format = if unix_ms.abs_diff(now.0) < HALF_DAY_MS { "%H:%M:%S UTC" } else { "%Y-%m-%d %H:%M UTC" };
    jiff::Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default().strftime(format).to_string()
}
