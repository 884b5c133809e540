//! What follows from the results of a task's checks, and the words for the model, for people and for commits.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_adapter::answer::{REPLY_ADVICE, ROUND_MARK};
use stratavore_journal::{CheckResult, Verdict};
use stratavore_proto::{CheckStatus, v1};
use stratavore_test_report::{CoverageReports, Execution, Judgement, Report, TestVerdict};

use super::check_runs::{self, CheckFacts};
use super::feedback;

/// The exit codes of a task whose program has succeeded.
pub const CHECKS_FAILED: u8 = 10;
pub const NOT_COMMITTED: u8 = 11;
pub(crate) const DEFAULT_ROUNDS: u32 = 3;

/// The output that one message quotes, shared by its failures.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
const LAST_LINES_MAX: usize = 8;
const LAST_LINE_CHARS_MAX: usize = 140;
const SUBJECT_CHARS_MAX: usize = 72;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    pub result: CheckResult,
    /// `None` if there is nothing that the model could do.
    pub output: Option<String>,
    /// The check has run to its end, and has failed. One that lacks a program or was cut off says nothing about the files.
    pub is_conclusive: bool,
    /// `None` for a conflict, a hook or a service.
    pub check: Option<CheckFacts>,
    pub report: Option<Report>,
    pub judgement: Option<Judgement>,
    /// Only for a whole run on the change, like the next.
    #[serde(default)]
    pub coverage: CoverageReports,
    /// The changed files that declare tests.
    #[serde(default)]
    pub test_files: BTreeMap<String, Execution>,
}

impl Finding {
    pub const fn has_failed(&self) -> bool {
        !self.result.failure.is_empty()
    }

    /// Whether it stands between the task and its success.
    pub const fn counts(&self) -> bool {
        self.has_failed() && !self.result.fails_on_base
    }

    pub fn new(command: &str, failure: String, output: Option<String>) -> Self {
        Self {
            result: CheckResult {
                command: command.into(),
                failure,
                fails_on_base: false,
                name: None,
                is_explained: false,
            },
            output,
            is_conclusive: false,
            check: None,
            report: None,
            judgement: None,
            coverage: CoverageReports::new(),
            test_files: BTreeMap::new(),
        }
    }
}

/// `round` failures have gone back so far, and `rounds` may. Returns the message for the model too, if there is one. A failure that is
/// excused blindly goes back only in the first round.
pub fn judge(findings: &[Finding], round: u32, rounds: u32) -> (Verdict, Option<String>) {
    let results = findings.iter().map(|found| found.result.clone()).collect();
    let verdict = Verdict { round, results, tests: check_runs::summaries(findings), ..Verdict::default() };
    let mut told = Vec::from_iter(
        findings.iter().filter(|found| found.counts() || (found.is_excused_blindly() && round == 0)),
    );
    told.sort_by_key(|found| {
        let worst = found.judgement.iter().flat_map(Judgement::counting).next();
        (!found.counts(), worst.map_or(TestVerdict::Failing, |judged| judged.verdict))
    });
    let quotes = String::from_iter(
        told.iter().filter_map(|found| feedback::quote(found, OUTPUT_BYTES_MAX / told.len())),
    );
    if !quotes.is_empty() && round < rounds {
        let message = format!(
            "{ROUND_MARK} Fix the cause, and end your turn; the checks then run again. {REPLY_ADVICE} This is round {} of {rounds}.{quotes}",
            round + 1
        );
        return (Verdict { state: CheckStatus::Fixing, round: round + 1, ..verdict }, Some(message));
    }
    let first = told.first().filter(|found| found.counts());
    let state = match findings {
        [] => CheckStatus::Unknown,
        _ if first.is_some() => CheckStatus::Failed,
        _ if findings.iter().any(|found| found.result.fails_on_base) => CheckStatus::FailsOnBase,
        _ => CheckStatus::Passed,
    };
    let problem =
        first.map(|found| format!("a check has failed: `{:.80}` {}", found.label(), found.result.failure));
    let last_lines = told.iter().find(|found| found.counts() && found.counting_tests().next().is_none());
    let last_lines = last_lines.and_then(|found| end_of(found.output.as_deref()?));
    (Verdict { state, problem: problem.unwrap_or_default(), last_lines, ..verdict }, None)
}

/// The last lines that are not empty, without the advice that follows them.
pub(in crate::sessions) fn end_of(output: &str) -> Option<String> {
    let own = output.rsplit_once(super::evidence::ADVICE).map_or(output, |(own, _)| own);
    let lines = own.lines().rev().filter(|line| !line.trim().is_empty()).take(LAST_LINES_MAX);
    let mut lines = Vec::from_iter(
        lines.map(|line| format!("{:.LAST_LINE_CHARS_MAX$}", line.trim_end().replace(char::is_control, " "))),
    );
    lines.reverse();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// The checks and tests that count against the task, if there are some, and all that counts has a name. A check that only fails because
/// its known failures cannot be excused has the reason for a name.
#[must_use]
pub fn failing_tests(findings: &[Finding]) -> Option<BTreeSet<(String, String)>> {
    let mut all = BTreeSet::new();
    for found in findings.iter().filter(|found| found.counts()) {
        if found.counting_tests().next().is_none() {
            found.failed_tests().next()?;
            all.insert((found.label().into(), found.judgement.as_ref()?.doubt.clone()?));
        }
        all.extend(found.counting_tests().map(|test| (found.label().into(), test.name.clone())));
    }
    Some(all).filter(|all| !all.is_empty())
}

/// A run that has ended in the middle of its checks has no result.
pub(super) fn report(verdict: &Verdict, has_ended: bool) -> Option<v1::CheckReport> {
    let is_under_way = matches!(verdict.state, CheckStatus::Running | CheckStatus::Fixing) && !has_ended;
    (verdict.is_final() || is_under_way).then(|| verdict.to_proto())
}

/// One short line in which a forge finds no mention, no reference and no order to skip CI.
pub fn harmless_subject(title: &str) -> String {
    let mut text = String::new();
    for c in title.replace("://", " ").chars() {
        match c {
            '[' => text.push('('),
            ']' => text.push(')'),
            '@' | '#' | '!' | '*' => text.push(' '),
            '-' if text.to_lowercase().ends_with("gh") => text.push(' '),
            _ => text.push(if c.is_control() { ' ' } else { c }),
        }
    }
    format!("{:.SUBJECT_CHARS_MAX$}", Vec::from_iter(text.split_whitespace()).join(" ")).trim_end().into()
}
