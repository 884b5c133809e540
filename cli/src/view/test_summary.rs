//! Shows what the test reports of a task's checks say. Its host has written the sentences.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::{Coverage, TaskResult, TestSummary, UntestedLines};

#[derive(Debug, Serialize)]
pub(super) struct TestsJson {
    check: String,
    passed: u32,
    failed: u32,
    skipped: u32,
    verdicts: BTreeMap<String, u64>,
    doubt: Option<String>,
    text: String,
}

impl From<TestSummary> for TestsJson {
    fn from(TestSummary { check, passed, failed, skipped, verdicts, doubt, text }: TestSummary) -> Self {
        Self { check, passed, failed, skipped, verdicts, doubt, text }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct CoverageJson {
    text: String,
    measured_lines: u32,
    untested_lines: u32,
    untested: Vec<UntestedJson>,
    unknown_files: u32,
    problem: Option<String>,
}

#[derive(Debug, Serialize)]
struct UntestedJson {
    path: String,
    first: u32,
    last: u32,
}

impl From<Coverage> for CoverageJson {
    fn from(
        Coverage { text, measured_lines, untested_lines, untested, unknown_files, problem }: Coverage,
    ) -> Self {
        let untested = untested.into_iter().map(|UntestedLines { path, first, last }| UntestedJson {
            path,
            first,
            last,
        });
        Self { text, measured_lines, untested_lines, untested: untested.collect(), unknown_files, problem }
    }
}

pub(crate) fn lines(result: &TaskResult) -> Vec<(&'static str, String)> {
    let Some(checks) = &result.checks else { return Vec::new() };
    let skipped =
        checks.skipped.iter().map(|check| ("skipped", format!("{check}, because none of its paths changed")));
    let tests = checks.tests.iter().map(|TestSummary { check, text, .. }| {
        ("tests", if checks.tests.len() > 1 { format!("{check}: {text}") } else { text.clone() })
    });
    skipped.chain(tests).collect()
}

/// The lines, the coverage, the end of a failed check's output, the unchecked files, and what to do about a base that fails.
pub(super) fn rows(result: &TaskResult) -> Vec<(&'static str, String)> {
    let mut summaries = result.checks.iter().flat_map(|checks| &checks.tests);
    let is_base_red = summaries.any(|tests| tests.verdicts.contains_key("already_failing"));
    let advice = is_base_red.then(|| {
        (
            "tests",
            "`stratavore init --record-failures` lets new tasks leave the base's failing tests alone".into(),
        )
    });
    let unchecked = result.checks.iter().filter(|checks| !checks.unchecked.is_empty()).map(|checks| {
        let more = checks.more_unchecked.map(|count| format!(" and {count} more")).unwrap_or_default();
        ("unchecked", format!("no check covers the changes to {}{more}", checks.unchecked.join(", ")))
    });
    let coverage = result
        .checks
        .iter()
        .flat_map(|checks| &checks.coverage)
        .map(|found| ("coverage", found.text.clone()));
    let output = result
        .checks
        .iter()
        .flat_map(|checks| checks.last_lines().lines())
        .map(|line| ("output", line.to_owned()));
    let waived = result.checks.iter().filter(|checks| !checks.waived.is_empty());
    let waived = waived.map(|checks| ("waived", format!("not run: {}", checks.waived.join("; "))));
    output.chain(lines(result)).chain(coverage).chain(unchecked).chain(waived).chain(advice).collect()
}
