//! Shows a task's result. The cluster has decided it, and nothing here judges again.

use serde::Serialize;
use stratavore_adapter::{Kind, answer};
use stratavore_proto::v1::{Session, TaskResult};

use super::assessment::{self, EvidenceJson, OpinionJson};
use super::json::non_empty;
use super::test_summary::{self, TestsJson};
use super::time;
use super::work::CheckJson;
use crate::filter::one_line;

#[derive(Debug, Serialize)]
pub(crate) struct ResultJson {
    outcome: String,
    succeeded: bool,
    reason: Option<String>,
    remarks: Vec<String>,
    plan: Option<String>,
    answer: Option<String>,
    answer_is_cut: bool,
    later_replies: Vec<String>,
    /// These three are `null` if the host has not said.
    denied: Option<Vec<String>>,
    left_running: Option<Vec<String>>,
    edited_tests: Option<Vec<String>>,
    checkpoint: Option<String>,
    checks: Vec<RunCheckJson>,
    tests: Vec<TestsJson>,
    skipped_checks: Vec<String>,
    unchecked_files: Vec<String>,
    more_unchecked_files: u32,
    evidence: Option<EvidenceJson>,
    second_opinion: Option<OpinionJson>,
    accepted: Option<AcceptedJson>,
}

#[derive(Debug, Serialize)]
struct RunCheckJson {
    #[serde(flatten)]
    check: CheckJson,
    checkpoint: Option<String>,
}

#[derive(Debug, Serialize)]
struct AcceptedJson {
    by: String,
    at: Option<String>,
    reason: Option<String>,
}

impl From<&TaskResult> for ResultJson {
    fn from(result: &TaskResult) -> Self {
        let report = result.report.as_ref();
        let checks = result.checks.iter().flat_map(|checks| checks.results.clone());
        Self {
            outcome: result.outcome.clone(),
            succeeded: result.succeeded,
            reason: non_empty(&result.reason),
            remarks: result.remarks.clone(),
            plan: result.plan.clone(),
            answer: report.and_then(|report| non_empty(&report.answer)),
            answer_is_cut: report.is_some_and(|report| report.answer_is_cut),
            later_replies: report.map(|report| report.later_replies.clone()).unwrap_or_default(),
            denied: report.map(|report| report.denied.clone()),
            left_running: report.map(|report| report.left_running.clone()),
            edited_tests: report.map(|report| report.edited_tests.clone()),
            checkpoint: non_empty(&result.checkpoint),
            checks: checks
                .map(|check| RunCheckJson {
                    check: check.into(),
                    checkpoint: non_empty(&result.checked_checkpoint),
                })
                .collect(),
            tests: result.checks.iter().flat_map(|checks| checks.tests.clone()).map(Into::into).collect(),
            skipped_checks: result.checks.iter().flat_map(|checks| checks.skipped.clone()).collect(),
            unchecked_files: result.checks.iter().flat_map(|checks| checks.unchecked.clone()).collect(),
            more_unchecked_files: result.checks.as_ref().map_or(0, |checks| checks.more_unchecked()),
            evidence: assessment::of(result).and_then(|found| found.evidence.as_ref()).map(Into::into),
            second_opinion: assessment::of(result).and_then(|found| found.opinion.as_ref()).map(Into::into),
            accepted: non_empty(&result.accepted_by).map(|by| AcceptedJson {
                by,
                at: time::format_rfc3339(result.accepted_at_unix_ms),
                reason: non_empty(&result.accepted_because),
            }),
        }
    }
}

/// Such as `failed: it has run out of turns`.
pub(crate) fn headline(result: &TaskResult) -> String {
    let mut text = result.outcome.replace('_', " ");
    text.extend(
        result
            .checks
            .iter()
            .filter(|_| result.reason.is_empty())
            .map(|checks| stratavore_proto::with_known_failures(checks.known_failures())),
    );
    let summaries =
        result.checks.iter().flat_map(|checks| &checks.tests).filter(|_| result.reason.is_empty());
    match summaries
        .filter_map(|tests| tests.verdicts.get("no_longer_run").copied())
        .fold(0, u64::saturating_add)
    {
        0 => {}
        1 => text += ", but 1 test no longer runs",
        lost => text += &format!(", but {lost} tests no longer run"),
    }
    text.extend(non_empty(&result.accepted_by).map(|person| format!(" by {person}")));
    text.extend(non_empty(&result.accepted_because).map(|reason| format!(" ({reason})")));
    let link = if result.succeeded { ", in spite of this" } else { "" };
    text.extend(non_empty(&result.reason).map(|reason| format!("{link}: {reason}")));
    text.replacen("checks failed: a check has failed:", "checks failed:", 1)
}

fn advice(session: &Session, result: &TaskResult) -> Option<String> {
    let name = &session.name;
    if result.plan.is_some() {
        return Some(format!(
            "`stratavore run --continue {name}` shows the whole plan, for a person to approve or correct"
        ));
    }
    let resume = match result.outcome.as_str() {
        "needs_answer" => format!("`stratavore resume {name} -m ANSWER` answers it"),
        "failed" if result.report.as_ref().is_some_and(|report| report.was_blocked) => {
            format!(
                "`stratavore resume {name} --task -- COMMAND` continues it with a command that allows more"
            )
        }
        "unstored" if result.checkpoint.is_empty() => return None,
        "failed" | "checks_failed" | "stopped" | "unstored" => {
            match crate::session::coding_agent_kind(session) {
                Kind::Command => format!("`stratavore resume {name}` runs it again"),
                _ => format!("`stratavore resume {name} --task` continues it"),
            }
        }
        _ => return None,
    };
    let accept = non_empty(&result.checkpoint)
        .map(|_| format!(", and `stratavore sessions accept {name}` accepts the work as is"));
    Some(resume + &accept.unwrap_or_default())
}

/// The rows of `sessions show`.
pub(super) fn rows(session: &Session) -> Vec<(&'static str, String)> {
    let Some(result) = &session.result else { return Vec::new() };
    let mut rows = vec![("result", headline(result))];
    rows.extend(test_summary::rows(result));
    rows.extend(assessment::rows(result));
    rows.extend(result.remarks.iter().map(|remark| ("note", remark.clone())));
    rows.extend(advice(session, result).map(|advice| ("next", advice)));
    rows
}

/// The task's answer and later replies, to follow the rows of `sessions show`.
pub(super) fn answer_text(session: &Session) -> Option<String> {
    let report = session.result.as_ref()?.report.as_ref().filter(|report| !report.answer.is_empty())?;
    let rest = if report.answer_is_cut { "… (--transcript shows the rest)" } else { "" };
    let text = answer::report(&[report.answer.trim_end(), rest].concat(), &report.later_replies, usize::MAX);
    let text = super::session::sanitized(text.as_bytes());
    Some(format!("\nanswer\n  {}\n", text.trim_end().replace('\n', "\n  ")))
}

/// Tells the result on stderr, if there is one.
pub(crate) fn announce(session: &Session) {
    for (label, text) in rows(session) {
        let label = if label == "result" { session.name.as_str() } else { label };
        super::print_message(&one_line(&format!("{label}: {text}")));
    }
}
