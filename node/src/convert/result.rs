//! Converts a task's result, and its host's report.

use stratavore_model::session::report::TaskReport;
use stratavore_model::session::session_of_runner;
use stratavore_model::session::status::{Proof, ProofLevel};
use stratavore_model::{RunnerRecord, SessionRecord, State};
use stratavore_proto::v1;

use super::{assessment, change, forge, id};

macro_rules! report {
    ($($field:ident),*) => {
        pub(super) fn report_from_proto(report: v1::TaskReport) -> TaskReport {
            let assessment = report.assessment.map(|found| assessment::from_proto(*found));
            let setup = report.setup.map(|found| super::setup::report_from_proto(*found).into());
            TaskReport { assessment, setup, $($field: report.$field),* }
        }

        fn report_to_proto(report: TaskReport) -> v1::TaskReport {
            let assessment = report.assessment.map(|found| assessment::to_proto(*found).into());
            let setup = report.setup.map(|found| super::setup::report_to_proto(*found).into());
            v1::TaskReport { assessment, setup, $($field: report.$field),* }
        }
    };
}

report! {
    answer, answer_is_cut, problem, denied, was_blocked, left_running, edited_tests, added_tests, rewritten, elsewhere,
    withheld_from_start, by_products, ignored, setup_failure, later_replies, cause, setup_edits, discarded, interruptions, steps
}

pub(crate) fn to_proto(session: &SessionRecord, state: &State) -> Option<v1::TaskResult> {
    // Of a session that only the store has, nobody knows how it has ended.
    state.session(session.id)?;
    let result = session.task_result(state)?;
    let mut checks = session.summary.checks.as_deref().filter(|_| session.summary.closed);
    let mut report = session.summary.report.as_deref().cloned();
    let is_for_newest_files = result.checkpoint.as_ref() == Some(&session.summary.checkpoint);
    if let Some(verdict) = session.deciding_verdict().filter(|_| is_for_newest_files) {
        checks = verdict.report.as_ref();
        let report = report.get_or_insert_default();
        report.assessment = verdict.assessment.clone().map(Box::new);
        report.edited_tests.clone_from(&verdict.edited_tests);
    }
    let acceptance = result.acceptance.as_ref();
    let lacks_evidence = checks.is_some()
        && !session.spec.isolation.is_sandboxed()
        && state.project(&session.project).is_some_and(|project| project.gathers_evidence);
    Some(v1::TaskResult {
        outcome: result.outcome.as_str().into(),
        succeeded: result.outcome.is_success(),
        reason: result.reason.clone().unwrap_or_default(),
        remarks: session.remarks(state, &result),
        proof: proof(session, state),
        plan: session.waiting_plan(state),
        no_evidence: lacks_evidence.then(|| "the task did not run in a sandbox".into()),
        checkpoint: result.handed_checkpoint().cloned().unwrap_or_default(),
        checks: checks.cloned().map(forge::report_to_proto),
        checked_checkpoint: checks.and(result.checkpoint.as_ref()).cloned().unwrap_or_default(),
        report: report.map(report_to_proto),
        accepted_by: acceptance.map(|acceptance| acceptance.by.to_string()).unwrap_or_default(),
        accepted_at_unix_ms: acceptance.map_or(0, |acceptance| id::millis_to_proto(acceptance.at)),
        accepted_because: acceptance.and_then(|acceptance| acceptance.reason.clone()).unwrap_or_default(),
    })
}

pub(crate) fn outcome(session: &SessionRecord, state: &State) -> Option<&'static str> {
    session.task_result(state).map(|result| result.outcome.as_str())
}

/// The merge settles the need for a review. Only the node can tell whether the merge had all of the work.
pub(crate) fn settled_proof(session: &SessionRecord, state: &State) -> Option<Proof> {
    let mut proof = session.proof(state)?;
    if matches!(proof.level, ProofLevel::NeedsReview(_)) && change::is_wholly_merged(session, state) {
        proof.level = ProofLevel::Merged;
    }
    Some(proof)
}

pub(crate) fn proof(session: &SessionRecord, state: &State) -> Option<v1::Proof> {
    let proof = settled_proof(session, state)?;
    Some(v1::Proof {
        level: proof.level.as_str().into(),
        causes: proof.level.doubts().iter().map(|doubt| doubt.kind().into()).collect(),
        text: proof.text(),
        doubts: proof.describe_doubts(),
    })
}

/// Empty unless the session is a task that has succeeded.
pub(crate) fn proof_level(session: &SessionRecord, state: &State) -> &'static str {
    settled_proof(session, state).map_or("", |proof| proof.level.as_str())
}

/// See [`v1::Runner::outcome`].
pub(crate) fn outcome_of_runner(runner: &RunnerRecord, state: &State) -> Option<&'static str> {
    let session =
        session_of_runner(state, runner).filter(|session| !runner.is_live() && session.is_task())?;
    Some(match outcome(session, state) {
        _ if session.is_being_stored(state) || session.recovery_time(state).is_some() => "storing",
        _ if session.awaits_verdict(state) => "checking",
        outcome => outcome.unwrap_or("unknown"),
    })
}
