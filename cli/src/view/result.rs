//! Shows a task's result. The cluster has decided it, and nothing here judges again.

use serde::Serialize;
use stratavore_adapter::answer;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{Session, TaskResult};

use super::assessment::{self, EvidenceJson, OpinionJson};
use super::json::non_empty;
use super::test_summary::{self, CoverageJson, TestsJson};
use super::work::CheckJson;
use super::{change, time};
use crate::filter::one_line;

#[derive(Debug, Serialize)]
pub(crate) struct ResultJson {
    outcome: String,
    succeeded: bool,
    proof: Option<ProofJson>,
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
    coverage: Option<CoverageJson>,
    last_lines: Option<String>,
    waived_suites: Vec<String>,
    skipped_checks: Vec<String>,
    unchecked_files: Vec<String>,
    more_unchecked_files: u32,
    evidence: Option<EvidenceJson>,
    second_opinion: Option<OpinionJson>,
    accepted: Option<AcceptedJson>,
}

#[derive(Debug, Serialize)]
struct ProofJson {
    level: String,
    causes: Vec<String>,
    text: Option<String>,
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
            proof: result.proof.as_ref().map(|proof| ProofJson {
                level: proof.level.clone(),
                causes: proof.causes.clone(),
                text: non_empty(&proof.text),
            }),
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
            coverage: result.checks.as_ref().and_then(|checks| checks.coverage.clone()).map(Into::into),
            last_lines: result.checks.as_ref().and_then(|checks| checks.last_lines.clone()),
            waived_suites: result.checks.iter().flat_map(|checks| checks.waived.clone()).collect(),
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
pub(crate) fn headline(session: &Session, result: &TaskResult) -> String {
    let mut text = result.outcome.replace('_', " ");
    text.extend(non_empty(&result.accepted_by).map(|person| format!(" by {person}")));
    text.extend(non_empty(&result.accepted_because).map(|reason| format!(" ({reason})")));
    let link = if result.succeeded { ", in spite of this" } else { "" };
    text.extend(non_empty(&result.reason).map(|reason| format!("{link}: {reason}")));
    let text = text.replacen("checks failed: a check has failed:", "checks failed:", 1);
    text + &change::caveats(session)
}

/// What the result says about tests and evidence, unless that was for other files.
pub(super) fn evidence_rows(session: &Session, result: &TaskResult) -> Vec<(&'static str, String)> {
    if change::check_status(session) == CheckStatus::Outdated {
        return Vec::new();
    }
    let mut rows = [test_summary::rows(result), assessment::rows(result)].concat();
    // An open warning can have the words of a row.
    rows.retain(|(_, text)| change::warnings(session).iter().all(|warning| warning.text != *text));
    for warning in change::warnings(session) {
        for (_, text) in &mut rows {
            if let Some(answer) = text.strip_suffix(&warning.text).filter(|answer| answer.ends_with("? no: "))
            {
                *text = format!("{answer}see the warning");
            }
        }
    }
    rows
}

/// The remarks that the headline does not have already.
pub(super) fn note_rows(session: &Session, result: &TaskResult) -> Vec<(&'static str, String)> {
    let headline = headline(session, result);
    let notes = result.remarks.iter().filter(|remark| !headline.contains(remark.as_str()));
    notes.map(|remark| ("note", remark.clone())).collect()
}

/// The rows of `sessions show`, without the advice of the kinds in `omitted`.
pub(super) fn rows(session: &Session, omitted: &[&str]) -> Vec<(&'static str, String)> {
    let mut rows = Vec::from_iter(session.result.iter().map(|result| ("result", headline(session, result))));
    rows.extend(change::warning_rows(session));
    if let Some(result) = &session.result {
        rows.extend(evidence_rows(session, result));
        rows.extend(note_rows(session, result));
        let shortfalls = crate::session::latest_report(session).start.unwrap_or_default().shortfalls;
        rows.extend(shortfalls.into_iter().map(|text| ("note", text)));
    }
    if !rows.is_empty() || session.stage == "needs_you" {
        rows.extend(change::next_commands(session, omitted).into_iter().map(|command| ("next", command)));
    }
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
    announce_without(session, &[]);
}

/// Like [`announce`], without the advice of the kinds in `omitted`.
pub(crate) fn announce_without(session: &Session, omitted: &[&str]) {
    for (label, text) in rows(session, omitted) {
        let label = if label == "result" { session.name.as_str() } else { label };
        super::print_message(&one_line(&format!("{label}: {text}")));
    }
}
