//! What has become of a session's work: its checks, its pull, its overlaps, and its place among other tasks.

use serde::Serialize;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{CheckReport, CheckResult, Overlap, Pull, Session};

use super::change;
use super::forge::{PullJson, reference};
use super::json::non_empty;
use super::test_summary::{CoverageJson, TestsJson};

#[derive(Debug, Serialize)]
pub(super) struct WorkJson {
    pull: Option<PullJson>,
    checks: Option<ChecksJson>,
    overlaps: Vec<OverlapJson>,
    profile: Option<String>,
    after: Vec<String>,
    waits_for: Vec<String>,
    attempt_of: Option<String>,
    chosen: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct ChecksJson {
    state: String,
    round: u32,
    results: Vec<CheckJson>,
    tests: Vec<TestsJson>,
    skipped: Vec<String>,
    unchecked: Vec<String>,
    more_unchecked: Option<u32>,
    coverage: Option<CoverageJson>,
    last_lines: Option<String>,
    waived: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct CheckJson {
    command: String,
    failure: Option<String>,
    fails_on_base: bool,
    name: Option<String>,
    is_explained: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct OverlapJson {
    /// The other session, or `None` for the base branch.
    with: Option<String>,
    files: Vec<String>,
    more_files: u32,
}

impl From<&Session> for WorkJson {
    fn from(session: &Session) -> Self {
        Self {
            pull: session.pull.as_ref().map(PullJson::from),
            checks: session.summary.as_ref().and_then(|summary| summary.checks.clone()).map(ChecksJson::from),
            overlaps: session.overlaps.iter().map(OverlapJson::from).collect(),
            profile: non_empty(&crate::session::session_launch_settings(session).profile),
            after: session.after.clone(),
            waits_for: session.waits_for.clone(),
            attempt_of: non_empty(&session.attempt_of),
            chosen: session.chosen,
        }
    }
}

impl From<CheckReport> for ChecksJson {
    fn from(
        CheckReport {
            state,
            round,
            results,
            tests,
            skipped,
            unchecked,
            more_unchecked,
            coverage,
            last_lines,
            waived,
        }: CheckReport,
    ) -> Self {
        let results = results.into_iter().map(CheckJson::from).collect();
        let tests = tests.into_iter().map(TestsJson::from).collect();
        Self {
            state,
            round,
            results,
            tests,
            skipped,
            unchecked,
            more_unchecked,
            coverage: coverage.map(Into::into),
            last_lines,
            waived,
        }
    }
}

impl From<CheckResult> for CheckJson {
    fn from(CheckResult { command, failure, fails_on_base, name, is_explained }: CheckResult) -> Self {
        Self { command, failure: non_empty(&failure), fails_on_base, name, is_explained }
    }
}

/// A state of [`CheckReport`], to follow the word "checks".
pub(super) fn check_state(state: CheckStatus) -> &'static str {
    if state == CheckStatus::FailsOnBase { "fail on the base too" } else { state.as_report_word() }
}

impl From<&Overlap> for OverlapJson {
    fn from(overlap: &Overlap) -> Self {
        Self {
            with: non_empty(&overlap.session),
            files: overlap.files.clone(),
            more_files: overlap.more_files,
        }
    }
}

impl OverlapJson {
    pub(crate) fn other(&self) -> &str {
        self.with.as_deref().unwrap_or("the base branch")
    }

    pub(crate) fn files_text(&self) -> String {
        let files = self.files.join(", ");
        if self.more_files == 0 { files } else { format!("{files} and {} more", self.more_files) }
    }
}

/// The result of the checks on the newest files.
pub(super) fn checks(session: &Session) -> Option<&CheckReport> {
    match &session.change {
        Some(change) => change.report.as_ref().filter(|_| !change.check_status().is_due()),
        None => session.summary.as_ref()?.checks.as_ref(),
    }
}

/// A few words for a list, such as `#12 draft, CI failed`. Empty if there is nothing to say.
pub(crate) fn brief(session: &Session) -> String {
    let (pull, mut words) = (session.pull.as_ref(), Vec::new());
    words.extend(pull.map(|pull @ Pull { number, issue, state, .. }| match (number, issue) {
        (0, 0) => format!("PR {state}"),
        (0, _) => format!("issue #{issue} {state}"),
        _ => format!("{} {state}", reference(pull)),
    }));
    // A pull's state already says that all is well.
    let result = session.result.as_ref();
    let outcome = result
        .map(|result| result.outcome.as_str())
        .filter(|outcome| pull.is_none() && *outcome != "checks_failed");
    words.extend(outcome.map(|outcome| outcome.replace('_', " ")));
    words.extend(match change::proof_level(session) {
        "needs_review" => Some("needs review".into()),
        "no_checks" => Some("no checks".into()),
        "no_changes" => Some("no changes".into()),
        _ => None,
    });
    let checks = checks(session).filter(|checks| pull.is_none() || checks.state() != CheckStatus::Passed);
    words.extend(checks.map(|checks| format!("checks {}", check_state(checks.state()))));
    words.extend((change::check_status(session) == CheckStatus::Outdated).then(|| "checks outdated".into()));
    words.extend(match change::warnings(session).len() {
        0 => None,
        1 => Some("1 warning".into()),
        count => Some(format!("{count} warnings")),
    });
    let report = result.and_then(|result| result.report.as_ref());
    words.extend(report.filter(|report| !report.edited_tests.is_empty()).map(|_| "edited tests".into()));
    if let Some(pull) = pull.filter(|pull| !["merged", "closed"].contains(&pull.state.as_str())) {
        words.extend(non_empty(&pull.ci).filter(|ci| ci != "passed").map(|ci| format!("CI {ci}")));
        words.extend(non_empty(&pull.review.replace('_', " ")));
        let clashes = pull.merge_check.iter().flat_map(|check| &check.clashes);
        words.extend(
            clashes.filter(|clash| clash.files.is_empty()).take(1).map(|_| "fails with another".into()),
        );
    }
    words.extend(session.chosen.then(|| "chosen".into()));
    words.extend((!session.overlaps.is_empty()).then(|| "overlaps".into()));
    words.join(", ")
}

/// Empty unless the session's pull needs a person.
pub(super) fn why_stuck(session: &Session) -> String {
    session.pull.iter().filter(|pull| pull.state == "stuck").map(|pull| pull.detail.as_str()).collect()
}

fn earlier_pulls(session: &Session) -> String {
    let opened = session.earlier_pulls.iter().filter(|pull| !pull.url.is_empty());
    Vec::from_iter(opened.map(|pull| format!("{} ({})", pull.url, pull.state))).join(", ")
}

/// The rows of `sessions show`. Some are empty.
pub(super) fn rows(session: &Session) -> Vec<(&'static str, String)> {
    let Pull { issue_url, url, state, detail, ci, review, .. } = session.pull.clone().unwrap_or_default();
    let CheckReport { state: outcome, round, results, .. } = checks(session).cloned().unwrap_or_default();
    let outcome = change::missing_checks(session)
        .unwrap_or_else(|| check_state(CheckStatus::parse(&outcome)))
        .to_owned();
    let mut rows = vec![
        ("profile", crate::session::session_launch_settings(session).profile),
        ("after", session.after.join(", ")),
        ("attempt at", format!("{}{}", session.attempt_of, if session.chosen { " (chosen)" } else { "" })),
        ("issue", if issue_url == url { String::new() } else { issue_url }),
        ("earlier pulls", earlier_pulls(session)),
        ("pull request", url),
        ("pull state", if detail.is_empty() { state } else { format!("{state}: {detail}") }),
        ("CI", ci),
        ("review", review.replace('_', " ")),
        ("checks", if round == 0 { outcome } else { format!("{outcome} (rounds of fixes: {round})") }),
    ];
    for CheckResult { command, failure, fails_on_base, .. } in results {
        let outcome = if failure.is_empty() { "passed" } else { &failure };
        let excuse = if fails_on_base { ", also without the session's changes" } else { "" };
        rows.push(("check", format!("{command}: {outcome}{excuse}")));
    }
    let overlaps = session.overlaps.iter().map(OverlapJson::from);
    rows.extend(
        overlaps.map(|overlap| ("overlaps", format!("with {} in {}", overlap.other(), overlap.files_text()))),
    );
    rows
}
