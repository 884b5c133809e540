//! The words for a task's result.

use serde_json::{Value, json};
use stratavore_adapter::answer;
use stratavore_model::session::status::{Reason, Wait};
use stratavore_model::session::{Summary, session_of_runner};
use stratavore_model::{EventKind, RecordedEvent, SessionRecord, State};

use super::text;
use crate::convert::status::Subject;

/// Leaves room for the rest of a chat's message.
const BYTES_MAX: usize = 1500;

/// For the title, if the task waits for a person.
pub(super) fn request(state: &State, task: &SessionRecord) -> Option<&'static str> {
    match task.own_status(state).reason? {
        Reason::Plan => Some("has a plan for you to approve"),
        Reason::NeedsAnswer(_) => Some("needs an answer"),
        _ => None,
    }
}

pub(super) fn next_command(state: &State, task: &SessionRecord) -> Option<String> {
    Some(task.status(state).actions.first()?.command(task.name.as_str()))
}

/// Explains the move or the loss of a session whose host is drained or silent.
pub(super) fn describe_host(state: &State, event: &RecordedEvent) -> Option<String> {
    if !matches!(event.kind, EventKind::RunnerRestarted | EventKind::RunnerLost) {
        return None;
    }
    let session = session_of_runner(state, state.runner(event.runner?)?)?;
    match session.own_status(state).reason? {
        Reason::Waits(wait @ (Wait::Drain { .. } | Wait::HostLost { .. })) => {
            Some(Subject::session(session, state).describe_wait(&wait))
        }
        _ => None,
    }
}

/// Adds to the fields of the event with which a task has ended.
pub(super) fn add_fields(fields: &mut Value, state: &State, task: &SessionRecord) {
    let Some(result) = task.result(state) else { return };
    fields["outcome"] = json!(result.outcome.as_str());
    fields["proof"] =
        json!(crate::convert::result::settled_proof(task, state).map(|proof| proof.level.as_str()));
    fields["warnings"] = json!(Vec::from_iter(task.open_warnings(state).iter().map(|warning| &warning.kind)));
    fields["next"] = json!(next_command(state, task));
    let status = task.status(state);
    fields["stage"] = json!(status.stage.as_str());
    fields["reason_kind"] = json!(status.reason.as_ref().map(Reason::kind));
}

pub(super) fn describe(state: &State, task: &SessionRecord) -> String {
    let Some(result) = task.result(state) else {
        return "no result yet: its host has not stored its files; another message follows once they are stored or the host is removed".into();
    };
    let checks = task.summary.checks.as_deref().cloned().unwrap_or_default();
    let warnings = task.open_warnings(state);
    let rest = match crate::convert::result::proof(task, state) {
        Some(proof) => proof.after_outcome(),
        None => stratavore_proto::with_warnings(warnings.len()),
    };
    let outcome = result.outcome.as_str().replace('_', " ");
    let tests = checks
        .tests
        .into_iter()
        .map(|tests| text::truncate_with_ellipsis(&tests.text, BYTES_MAX / 4))
        .collect();
    let first = match &result.reason {
        Some(reason) if result.outcome.is_success() => format!("{outcome}: {reason}{rest}"),
        Some(reason) => format!("{outcome}{rest}: {reason}"),
        None => outcome + &rest,
    };
    let warnings = warnings
        .iter()
        .map(|warning| format!("warning: {}", text::truncate_with_ellipsis(&warning.text, BYTES_MAX / 6)));
    with_report(
        &[vec![first], warnings.collect(), tests, task.remarks(state, &result)].concat().join("\n"),
        &task.summary,
    )
}

/// The model's report may take half of the room, and whatever `facts` leave.
fn with_report(facts: &str, summary: &Summary) -> String {
    let facts = text::escape_hidden(facts);
    let report = summary.report.as_deref();
    let mut first = text::escape_hidden(report.map_or(&summary.last_sentence, |report| &report.answer));
    if report.is_some_and(|report| report.answer_is_cut) {
        first.push('…');
    }
    let replies = report.into_iter().flat_map(|report| &report.later_replies);
    let replies = Vec::from_iter(replies.map(|reply| text::escape_hidden(reply)));
    let said = answer::report(&first, &replies, BYTES_MAX.saturating_sub(facts.len() + 1).max(BYTES_MAX / 2));
    format!("{}\n{said}", text::truncate_with_ellipsis(&facts, BYTES_MAX.saturating_sub(said.len() + 1)))
}

#[cfg(test)]
mod tests {
    use stratavore_model::session::report::TaskReport;

    use super::*;

    #[test]
    fn nothing_pushes_a_correction_out_of_a_notification() {
        for (facts, answer, is_cut) in
            [(10, 10, false), (10, 2000, true), (2000, 10, true), (2000, 2000, true)]
        {
            let later_replies = vec!["Correction".into()];
            let report = TaskReport { answer: "a".repeat(answer), later_replies, ..TaskReport::default() };
            let summary = Summary { report: Some(Box::new(report)), ..Summary::default() };
            let text = with_report(&"f".repeat(facts), &summary);
            assert!(
                text.len() <= BYTES_MAX && text.starts_with('f') && text.ends_with("a\n\nCorrection"),
                "{text}"
            );
            assert_eq!(text.contains('…'), is_cut, "{text}");
        }
    }
}
