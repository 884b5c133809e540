//! Finds the parts of a change that its checks have not executed: test files that did not run, and lines that no test reached.

use std::collections::BTreeMap;

use stratavore_checkpoint::{CheckSettings, FileKind, is_test};
use stratavore_journal::assessment::Gaps;
use stratavore_test_report::{ChangedLines, Coverage, Execution, Group, Role, TestVerdict, Tool};

use super::verdict::Finding;

/// Whether [`of`] needs the changed lines. While a check fails, its reports may be incomplete.
#[must_use]
pub(in crate::sessions) fn has_coverage(findings: &[Finding]) -> bool {
    findings.iter().any(|found| !found.coverage.is_empty()) && is_complete(findings)
}

fn is_complete(findings: &[Finding]) -> bool {
    findings.iter().all(|found| !found.has_failed() || found.result.is_explained)
}

/// `changed` is `None` unless [`has_coverage`]. Its error says why the lines are not known.
#[must_use]
pub(in crate::sessions) fn of(
    findings: &[Finding],
    changed: Option<Result<ChangedLines, String>>,
    checks: &CheckSettings,
) -> Gaps {
    let is_source = |path: &str| {
        FileKind::of(path) == FileKind::Source && !is_test(path, checks) && Tool::of_file(path).is_none()
    };
    let runs = Vec::from_iter(findings.iter().map(|found| &found.coverage));
    let coverage = changed.and_then(|changed| match changed {
        Ok(changed) => Coverage::of(&runs, &changed, is_source),
        Err(why) => Some(Coverage::unknown(format!("the change cannot be read: {why:.200}"))),
    });
    let coverage = coverage.map(|coverage| Coverage { unmeasured: unmeasured_checks(findings), ..coverage });
    let mut judged = findings.iter().flat_map(|found| &found.judgement).flat_map(|all| &all.tests);
    let is_noticed =
        judged.any(|judged| matches!(judged.verdict, TestVerdict::NewNotices | TestVerdict::Fixed));
    let coverage = if is_noticed { coverage.map(Coverage::for_noticed_change) } else { coverage };
    let waived = checks.waived_suites().map(|entry| entry.suite.clone()).collect();
    Gaps { unrun_files: unrun_files(findings), coverage, outdated_build: None, waived }
}

fn unmeasured_checks(findings: &[Finding]) -> Group {
    let may_run_code = |found: &&Finding| found.check.is_some_and(|check| check.role == Role::Other);
    // A later check finds the report of an earlier one, which is stale for it.
    let is_unmeasured = |found: &&Finding| found.coverage.values().all(Result::is_err);
    findings.iter().filter(may_run_code).filter(is_unmeasured).map(Finding::label).collect()
}

pub(super) fn unrun_files(findings: &[Finding]) -> Group {
    // A check without a report may have run any file.
    let is_opaque =
        |found: &Finding| found.report.is_none() && found.check.is_none_or(|check| check.role == Role::Other);
    if findings.iter().any(is_opaque) {
        return Group::default();
    }
    let mut files = BTreeMap::<&str, Execution>::new();
    for (path, execution) in findings.iter().flat_map(|found| &found.test_files) {
        files.entry(path).and_modify(|known| *known = (*known).max(*execution)).or_insert(*execution);
    }
    files.into_iter().filter(|(_, execution)| *execution == Execution::NotRun).map(|(path, _)| path).collect()
}
