//! Builds the response of `stratavore explain`, in which the scheduler says why a runner was placed on its host, or why it is
//! still waiting to start.

use stratavore_model::runner::{RunnerRecord, RunnerState};
use stratavore_model::session::status::{Reason, Wait};
use stratavore_model::session::{PROGRAM_FEATURE_PREFIX, session_of_runner};
use stratavore_model::{Millis, State};
use stratavore_proto::v1;
use stratavore_scheduler::{Explanation, HostVerdict, View};

use crate::convert::runner;
use crate::convert::status::{self, Subject};

/// Explains the runner `record`, and returns the explanation as an API response. `now` is the time by this
/// node's clock. The explanation uses the later of `now` and `state.now()`, the time in the replicated state.
pub(crate) fn build_response(record: &RunnerRecord, state: &State, now: Millis) -> v1::ExplainRunnerResponse {
    let Explanation { summary, advice, hosts, queue_position } = explain(record, state, now);
    let needs = record.spec.session.as_ref().map(|session| &session.needs);
    let program = needs.filter(|feature| feature.starts_with(PROGRAM_FEATURE_PREFIX));
    let mut unfit =
        hosts.iter().filter(|verdict| !verdict.feasible).filter_map(|verdict| state.host(verdict.host));
    let lacks_program = program.is_some_and(|program| unfit.any(|host| !host.features.contains(program)));
    let verdict_to_proto = |verdict: HostVerdict| v1::HostVerdict {
        host: verdict.name,
        feasible: verdict.feasible,
        reasons: verdict.reasons,
        score: verdict.score,
    };
    v1::ExplainRunnerResponse {
        runner: Some(runner::to_proto(record, state)),
        summary,
        advice,
        hosts: hosts.into_iter().map(verdict_to_proto).collect(),
        queue_position,
        lacks_program,
    }
}

/// Returns only the one-sentence summary of the explanation.
pub(crate) fn summarize(record: &RunnerRecord, state: &State, now: Millis) -> String {
    explain(record, state, now).summary
}

/// The scheduler knows about hosts and the queue. What else holds the runner up comes from its status.
fn explain(record: &RunnerRecord, state: &State, now: Millis) -> Explanation {
    let mut explanation =
        stratavore_scheduler::explain(&View::of(state), record.id, now.max(state.now())).unwrap_or_default();
    let session = session_of_runner(state, record);
    // A question in the inbox can take the place of a wait in the status.
    let reason = match session.and_then(|session| session.wait(state)) {
        Some(wait) => Some(Reason::Waits(wait)),
        None => session.map_or_else(|| record.status(state), |session| session.status(state)).reason,
    };
    let subject = Subject::runner(record, state);
    match &reason {
        Some(Reason::Waits(wait @ (Wait::Budget(budget) | Wait::CostLimit(budget)))) => {
            // No host would help.
            explanation.hosts.clear();
            explanation.advice = match wait {
                Wait::CostLimit(_) => "for its cost limit: answer the question in `stratavore inbox`".into(),
                _ => format!("for {}: raise the budget with `stratavore budget set`", budget.scope),
            };
            if record.state != RunnerState::Pending {
                explanation.summary = subject.describe_wait(wait);
            }
        }
        Some(Reason::Waits(wait @ Wait::Drain { .. })) => {
            explanation.summary = format!("{}; {}", explanation.summary, subject.describe_wait(wait));
        }
        Some(reason @ (Reason::Question | Reason::TerminalDialog | Reason::NoProgress)) => {
            explanation.summary = format!("{}; {}", explanation.summary, subject.describe(reason));
        }
        _ => {}
    }
    if let Some(text) = session.and_then(|session| status::wait_text(session, state)) {
        explanation.summary = text;
    }
    explanation
}
