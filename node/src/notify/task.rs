//! The words for a task's result.

use stratavore_model::{SessionRecord, State};

use super::text;

/// Leaves room for the rest of a chat's message.
const BYTES_MAX: usize = 1500;

pub(super) fn describe(state: &State, task: &SessionRecord) -> String {
    let Some(result) = task.result(state) else {
        return "no result yet: its host has not stored its files; another message follows once they are stored or the host is removed".into();
    };
    let checks = task.summary.checks.as_deref().cloned().unwrap_or_default();
    let outcome = result.outcome.as_str().replace('_', " ")
        + &stratavore_proto::with_known_failures(checks.known_failures());
    let tests = checks
        .tests
        .into_iter()
        .map(|tests| text::truncate_with_ellipsis(&tests.text, BYTES_MAX / 4))
        .collect();
    let first =
        result.reason.as_ref().map_or_else(|| outcome.clone(), |reason| format!("{outcome}: {reason}"));
    let answer = task.summary.report.as_ref().map_or(&task.summary.last_sentence, |report| &report.answer);
    let lines = [vec![first], tests, task.remarks(&result), vec![answer.clone()]].concat();
    text::truncate_with_ellipsis(&text::escape_hidden(&lines.join("\n")), BYTES_MAX)
}
