//! Shows what the test reports of a task's checks say. Its host has written the sentences.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::{TaskResult, TestSummary};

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

pub(crate) fn lines(result: &TaskResult) -> Vec<(&'static str, String)> {
    let Some(checks) = &result.checks else { return Vec::new() };
    let skipped =
        checks.skipped.iter().map(|check| ("skipped", format!("{check}, because none of its paths changed")));
    let tests = checks.tests.iter().map(|TestSummary { check, text, .. }| {
        ("tests", if checks.tests.len() > 1 { format!("{check}: {text}") } else { text.clone() })
    });
    skipped.chain(tests).collect()
}

/// The lines, the unchecked files, and what to do about a base that fails.
pub(super) fn rows(result: &TaskResult) -> Vec<(&'static str, String)> {
    let is_base_red = !result.succeeded
        && result
            .checks
            .iter()
            .flat_map(|checks| &checks.tests)
            .any(|tests| tests.verdicts.contains_key("already_failing"));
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
    lines(result).into_iter().chain(unchecked).chain(advice).collect()
}
