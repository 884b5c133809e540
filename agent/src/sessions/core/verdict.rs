//! What follows from the results of a task's checks, and the words for the model, for people and for commits.

use serde::{Deserialize, Serialize};
use stratavore_adapter::answer::ROUND_MARK;
use stratavore_journal::{CheckResult, Verdict};
use stratavore_proto::{CheckState, v1};

/// The exit codes of a task whose program has succeeded.
pub const CHECKS_FAILED: u8 = 10;
pub const NOT_COMMITTED: u8 = 11;
pub(crate) const DEFAULT_ROUNDS: u32 = 3;

/// The output that one message quotes, shared by its failures.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
const SUBJECT_CHARS_MAX: usize = 72;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    pub result: CheckResult,
    /// `None` if there is nothing that the model could do.
    pub output: Option<String>,
    /// The check has run to its end, and has failed. One that lacks a program or was cut off says nothing about the files.
    pub is_conclusive: bool,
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
            result: CheckResult { command: command.into(), failure, fails_on_base: false },
            output,
            is_conclusive: false,
        }
    }
}

/// `round` failures have gone back so far, and `rounds` may. Returns the message for the model too, if there is one.
pub fn judge(findings: &[Finding], round: u32, rounds: u32) -> (Verdict, Option<String>) {
    let failed = Vec::from_iter(findings.iter().filter(|found| found.counts()));
    let results = findings.iter().map(|found| found.result.clone()).collect();
    let verdict = |state, round, problem| Verdict { state, round, results, problem, ..Verdict::default() };
    let Some(Finding { result: first, .. }) = failed.first() else {
        let state = match findings {
            [] => CheckState::NotRun,
            _ if findings.iter().any(|found| found.result.fails_on_base) => CheckState::FailsOnBase,
            _ => CheckState::Passed,
        };
        return (verdict(state, round, String::new()), None);
    };
    let quote = |Finding { result, output, .. }: &Finding| {
        let output = output.as_deref()?.trim_end();
        let from = output.ceil_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX / failed.len()));
        let label = if output.is_empty() { "It printed nothing." } else { "The end of its output:\n\n" };
        Some(format!("\n\n`{:.1000}` {}. {label}{}", result.command, result.failure, &output[from..]))
    };
    let quotes: String = failed.iter().copied().filter_map(quote).collect();
    if quotes.is_empty() || round >= rounds {
        let problem = format!("a check has failed: `{:.80}` {}", first.command, first.failure);
        return (verdict(CheckState::Failed, round, problem), None);
    }
    let message = format!(
        "{ROUND_MARK} Fix the cause, and end your turn; the checks then run again. This is round {} of {rounds}.{quotes}",
        round + 1
    );
    (verdict(CheckState::Fixing, round + 1, String::new()), Some(message))
}

/// A run that has ended in the middle of its checks has no result.
pub(super) fn report(verdict: &Verdict, has_ended: bool) -> Option<v1::CheckReport> {
    let to_proto =
        |CheckResult { command, failure, fails_on_base }| v1::CheckResult { command, failure, fails_on_base };
    let state = verdict.state;
    (matches!(state, CheckState::Passed | CheckState::Failed | CheckState::FailsOnBase)
        || (matches!(state, CheckState::Running | CheckState::Fixing) && !has_ended))
        .then(|| v1::CheckReport {
            state: state.as_str().into(),
            round: verdict.round,
            results: verdict.results.iter().cloned().map(to_proto).collect(),
        })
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
