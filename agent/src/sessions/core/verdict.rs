//! What follows from the results of a task's checks, and the words for the model, for people and for commits.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_adapter::answer::{REPLY_ADVICE, ROUND_MARK};
use stratavore_journal::{CheckResult, Verdict};
use stratavore_proto::{CheckStatus, v1};
use stratavore_test_report::{
    CoverageReports, Execution, JudgedTest, Judgement, Report, TestHistory, TestVerdict,
};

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
    /// It fails on the base too, and counts all the same, because no report rules out new failures.
    #[serde(default)]
    pub is_red_on_base: bool,
    /// The excused tests that the request names. Only the session knows these and the next.
    #[serde(skip)]
    pub named: Vec<String>,
    /// The excused tests that the model is to hear of.
    #[serde(skip)]
    pub reminders: Vec<JudgedTest>,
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
            is_red_on_base: false,
            named: Vec::new(),
            reminders: Vec::new(),
        }
    }

    /// The result as people read it.
    fn reported(&self) -> CheckResult {
        let mut result = self.result.clone();
        if self.is_red_on_base {
            result.failure += ", and fails on the base too, so it proves nothing about the change";
        }
        result
    }
}

/// `round` failures have gone back so far, and `rounds` may. Returns the message for the model too, if there is one.
pub fn judge(findings: &[Finding], round: u32, rounds: u32) -> (Verdict, Option<String>) {
    let verdict = Verdict {
        round,
        results: findings.iter().map(Finding::reported).collect(),
        tests: check_runs::summaries(findings),
        named_failures: findings.iter().flat_map(|found| &found.named).cloned().collect(),
        ..Verdict::default()
    };
    let mut counting = Vec::from_iter(findings.iter().filter(|found| found.counts()));
    counting.sort_by_key(|found| {
        let worst = found.judgement.iter().flat_map(Judgement::counting).next();
        (found.is_red_on_base, worst.map_or(TestVerdict::Failing, |judged| judged.verdict))
    });
    if let Some(message) = message(findings, &counting, round, rounds) {
        return (Verdict { state: CheckStatus::Fixing, round: round + 1, ..verdict }, Some(message));
    }
    let state = match findings {
        [] => CheckStatus::Unknown,
        _ if !counting.is_empty() => CheckStatus::Failed,
        _ if findings.iter().any(|found| found.result.fails_on_base) => CheckStatus::FailsOnBase,
        _ => CheckStatus::Passed,
    };
    let problem = counting
        .first()
        .map(|found| format!("a check has failed: `{:.80}` {}", found.label(), found.reported().failure));
    let last_lines = counting.iter().find(|found| found.counting_tests().next().is_none());
    let last_lines = last_lines.and_then(|found| end_of(found.output.as_deref()?));
    (Verdict { state, problem: problem.unwrap_or_default(), last_lines, ..verdict }, None)
}

fn message(findings: &[Finding], counting: &[&Finding], round: u32, rounds: u32) -> Option<String> {
    let reminders = feedback::reminders(findings, OUTPUT_BYTES_MAX / 4);
    if counting.is_empty() {
        // A failure that has first shown in the last round is still heard of.
        let is_due = !reminders.is_empty() && rounds > 0 && round <= rounds;
        return is_due.then(|| {
            format!("{ROUND_MARK} Only the tests below fail. If you change no file, the task ends with this result. {REPLY_ADVICE}{reminders}")
        });
    }
    let room = OUTPUT_BYTES_MAX.saturating_sub(reminders.len()) / counting.len();
    let quotes = String::from_iter(counting.iter().filter_map(|found| feedback::quote(found, room)));
    (!quotes.is_empty() && round < rounds).then(|| {
        format!(
            "{ROUND_MARK} Fix the cause, and end your turn; the checks then run again. {REPLY_ADVICE} This is round {} of {rounds}.{quotes}{reminders}",
            round + 1
        )
    })
}

/// Chooses the excused tests that go to the model: each unlisted one once, and those that the request names for as long as
/// `insists` holds.
pub fn choose_reminders(findings: &mut [Finding], history: &TestHistory, insists: bool) {
    for found in findings {
        let is_due = |judged: &&JudgedTest| {
            let is_named = found.named.contains(&judged.test.name);
            let is_new = !history.has_told(found.label(), &judged.test.name);
            if is_named { is_new || insists } else { is_new && judged.verdict == TestVerdict::AlreadyFailing }
        };
        let due = found.excused_tests().filter(is_due).cloned().collect();
        found.reminders = due;
    }
}

/// Records that the model has had a turn on the message for these `findings`.
pub fn mark_told(findings: &[Finding], history: &mut TestHistory) {
    for found in findings {
        for test in found.counting_tests().chain(found.reminders.iter().map(|judged| &judged.test)) {
            history.mark_told(found.label(), &test.name);
        }
    }
}

/// The last lines that are not empty, without the advice that follows them.
pub(in crate::sessions) fn end_of(output: &str) -> Option<String> {
    let own = output.rsplit_once(super::evidence::ADVICE).map_or(output, |(own, _)| own);
    let lines = super::own_edit::without_advice(own)
        .lines()
        .rev()
        .filter(|line| !line.trim().is_empty())
        .take(LAST_LINES_MAX);
    let mut lines = Vec::from_iter(
        lines.map(|line| format!("{:.LAST_LINE_CHARS_MAX$}", line.trim_end().replace(char::is_control, " "))),
    );
    lines.reverse();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Whether another round is pointless after a turn that has changed no file. It is not for a failure without a name, since the model
/// may be getting somewhere with what git does not see.
#[must_use]
pub fn is_stuck(before: &[Finding], now: &[Finding]) -> bool {
    fn names(found: &Finding) -> BTreeSet<&str> {
        found.counting_tests().map(|test| test.name.as_str()).collect()
    }
    let fails_again = |found: &Finding| {
        let Some(earlier) = check_runs::same(before, found).filter(|earlier| earlier.counts()) else {
            return false;
        };
        found.is_red_on_base || (found.failed_tests().next().is_some() && names(found) == names(earlier))
    };
    now.iter().any(Finding::counts) && now.iter().filter(|found| found.counts()).all(fails_again)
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
