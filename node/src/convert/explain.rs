//! Builds the response of `stratavore explain`, in which the scheduler says why a runner is on its host or why it waits.

use stratavore_model::runner::RunnerRecord;
use stratavore_model::{Millis, State};
use stratavore_proto::v1;
use stratavore_scheduler::{HostVerdict, View};

use crate::convert::runner;

/// `now` is this node's time. The replicated clock, `state.now()`, is used instead if it is later.
pub(crate) fn to_proto(record: &RunnerRecord, state: &State, now: Millis) -> v1::ExplainRunnerResponse {
    let explanation = stratavore_scheduler::explain(&View::of(state), record.id, now.max(state.now()));
    let (summary, advice, hosts, queue_position) =
        explanation.map(|why| (why.summary, why.advice, why.hosts, why.queue_position)).unwrap_or_default();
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
pub(crate) fn summary(record: &RunnerRecord, state: &State, now: Millis) -> String {
    stratavore_scheduler::explain(&View::of(state), record.id, now.max(state.now()))
        .map(|why| why.summary)
        .unwrap_or_default()
}
