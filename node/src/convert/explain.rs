//! Builds the response of `stratavore explain`, in which the scheduler says why a runner was placed on its host, or why it is
//! still waiting to start.

use stratavore_model::runner::RunnerRecord;
use stratavore_model::session::session_of_runner;
use stratavore_model::{Millis, State};
use stratavore_proto::v1;
use stratavore_scheduler::{HostVerdict, View};

use crate::convert::runner;

/// Asks the scheduler to explain the runner `record`, and returns the explanation as an API response. `now` is the time by this
/// node's clock. The explanation uses the later of `now` and `state.now()`, the time in the replicated state.
pub(crate) fn build_response(record: &RunnerRecord, state: &State, now: Millis) -> v1::ExplainRunnerResponse {
    let explanation = stratavore_scheduler::explain(&View::of(state), record.id, now.max(state.now()));
    let (summary, advice, hosts, queue_position) = explanation
        .map(|explanation| {
            (explanation.summary, explanation.advice, explanation.hosts, explanation.queue_position)
        })
        .unwrap_or_default();
    let wait = session_of_runner(state, record).and_then(|session| super::wait::describe(session, state));
    let summary = wait.unwrap_or(summary);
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
    }
}

/// Returns only the one-sentence summary of the explanation.
pub(crate) fn summarize(record: &RunnerRecord, state: &State, now: Millis) -> String {
    stratavore_scheduler::explain(&View::of(state), record.id, now.max(state.now()))
        .map(|explanation| explanation.summary)
        .unwrap_or_default()
}
