//! Decides whose the failed tests are in the output of a command that has exited with 0.
//!
//! They are the command's own after `npm test || true`. They are not if a retry has passed, or if a test has printed the output of
//! another run.

use std::collections::HashSet;

use crate::output::Run;
use crate::plan::{Kind, Runner, Step};
use crate::{Doubt, Listing, Report, Status, text};

/// The command before a final `|| true`.
pub(crate) fn without_ignoring(command: &str) -> Option<&str> {
    let (tests, otherwise) = command.rsplit_once("||")?;
    matches!(otherwise.trim(), "true" | ":" | "exit 0").then_some(tests)
}

/// Whether the failures in `run` are the last word of a runner that the command has started.
pub(crate) fn are_own(run: &Run, command: &str, steps: &[Step], output: &str) -> bool {
    let is_negated = command.split_whitespace().any(|word| word == "!");
    if run.report.counts.failed == 0 || is_negated {
        return false;
    }
    let runners: Vec<_> = steps.iter().filter(|step| step.kind == Kind::Test(run.runner)).collect();
    let has_packages = steps.iter().any(|step| matches!(step.kind, Kind::Workspace(_)));
    if runners.is_empty() && !has_packages && without_ignoring(command).is_none() {
        return false;
    }
    let is_clear = steps.iter().all(|step| step.kind != Kind::Opaque);
    let has_own_exit_code = is_clear && steps.last().is_some_and(|step| step.kind == Kind::Test(run.runner));
    if has_own_exit_code && run.report.doubt.is_some() {
        return false;
    }
    let ends_with_failure = if run.runner == Runner::Go {
        // All runs of Go share one summary.
        let last = output.lines().rfind(|line| text::starts_with_any(line, &["ok ", "FAIL"]));
        last.is_none_or(|line| line.starts_with("FAIL"))
    } else {
        run.summaries.last().is_some_and(|failed| *failed > 0)
    };
    let is_sequence = is_clear
        && runners.len() > 1
        && run.summaries.len() <= runners.len()
        && !runners.iter().any(|step| step.has_option("--lf --last-failed --onlyFailures"));
    ends_with_failure || is_sequence
}

/// Whether each failed test is also listed as passed.
pub(crate) fn were_retried(report: &Report) -> bool {
    let passed = report.tests.iter().filter(|test| test.status == Status::Passed);
    let passed: HashSet<&str> = passed.map(|test| test.name.as_str()).collect();
    report.failures().all(|test| passed.contains(test.name.as_str()))
}

/// Replaces the failures by a doubt.
pub(crate) fn disown(report: &mut Report) {
    report.tests.retain(|test| !test.is_failed());
    report.counts.failed = 0;
    report.listing = Listing::Failures;
    report.doubt = Some(Doubt::ForeignFailures);
}
