//! A session's *checks*: the commands that must succeed before its task is done. Its host runs them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
pub use stratavore_check_status::CheckStatus;

use super::SessionRecord;
use crate::State;
use crate::apply::reply::Rejected;

const UNTESTED_RANGES_MAX: usize = 200;
const LAST_LINES_BYTES_MAX: usize = 1200;
const COMMANDS_MAX: usize = 32;
const COMMAND_BYTES_MAX: usize = 4096;
const ROUNDS_MAX: u32 = 100;
const SUMMARY_BYTES_MAX: usize = 2048;
const VERDICTS_MAX: usize = 16;

/// What a launch adds to the checks of `.stratavore.yaml`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Checks {
    pub commands: Vec<String>,
    /// How often failures go back to the coding agent.
    pub rounds: Option<u32>,
}

/// The API's message of this name describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct CheckReport {
    pub state: String,
    pub round: u32,
    pub results: Vec<CheckResult>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<TestSummary>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchecked: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_unchecked: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coverage: Option<Coverage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_lines: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waived: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Coverage {
    pub text: String,
    pub measured_lines: u32,
    pub untested_lines: u32,
    pub untested: Vec<UntestedLines>,
    pub unknown_files: u32,
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct UntestedLines {
    pub path: String,
    pub first: u32,
    pub last: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct CheckResult {
    pub command: String,
    pub failure: String,
    pub fails_on_base: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_explained: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct TestSummary {
    pub check: String,
    pub passed: u32,
    pub failed: u32,
    pub skipped: u32,
    pub verdicts: BTreeMap<String, u64>,
    pub doubt: Option<String>,
    pub text: String,
}

/// A reason for a person to look at a task whose checks have not failed. The most serious comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    OutdatedChecks,
    MissingChecks,
    OldTestsFail,
    NamedTestFails,
    VanishedTest,
    DroppedTest,
    RemovedTest,
    /// So many tests fail as they do on the base, and the project does not list them.
    FailingTests(u64),
    /// A check fails on the base too, and no test report rules out new failures. Only earlier releases excuse that.
    FailingCheck,
    UncheckedFiles,
}

impl Doubt {
    /// Those that an open warning of the same kind raises.
    const OF_WARNINGS: [Self; 6] = [
        Self::OldTestsFail,
        Self::NamedTestFails,
        Self::VanishedTest,
        Self::DroppedTest,
        Self::RemovedTest,
        Self::UncheckedFiles,
    ];

    /// The word in the API.
    #[must_use]
    pub const fn kind(self) -> &'static str {
        match self {
            Self::OutdatedChecks => "outdated_checks",
            Self::MissingChecks => "missing_checks",
            Self::OldTestsFail => "old_tests_fail",
            Self::NamedTestFails => "named_test_fails",
            Self::VanishedTest => "vanished_test",
            Self::DroppedTest => "dropped_test",
            Self::RemovedTest => "removed_test",
            Self::FailingTests(_) => "failing_tests",
            Self::FailingCheck => "failing_check",
            Self::UncheckedFiles => "unchecked_files",
        }
    }

    /// `None` for a kind of warning that says nothing against the result of the checks.
    fn of_warning(kind: &str) -> Option<Self> {
        Self::OF_WARNINGS.into_iter().find(|doubt| doubt.kind() == kind)
    }
}

impl SessionRecord {
    /// The doubts about its newest files. The choice among attempts reads them, so a change here needs a new cluster version.
    pub(crate) fn doubts(&self, state: &State) -> Vec<Doubt> {
        let mut doubts = BTreeSet::new();
        for warning in self.open_warnings(state) {
            doubts.extend(Doubt::of_warning(&warning.kind));
        }
        match self.checks(state) {
            (CheckStatus::Outdated, _) => {
                doubts.insert(Doubt::OutdatedChecks);
            }
            (CheckStatus::Missing | CheckStatus::Running | CheckStatus::Fixing, _)
                if self.summary.files_changed > 0 =>
            {
                doubts.insert(Doubt::MissingChecks);
            }
            (CheckStatus::Passed | CheckStatus::FailsOnBase, Some(report)) => {
                let failing = report.count("already_failing");
                if failing > 0 {
                    doubts.insert(Doubt::FailingTests(failing));
                }
                if report.results.iter().any(|result| result.fails_on_base && !result.is_explained) {
                    doubts.insert(Doubt::FailingCheck);
                }
            }
            _ => {}
        }
        doubts.into_iter().collect()
    }
}

impl Checks {
    pub(crate) fn check(&self) -> Result<(), Rejected> {
        let fits = |command: &String| command.len() <= COMMAND_BYTES_MAX && !command.contains('\0');
        if self.commands.len() <= COMMANDS_MAX
            && self.commands.iter().all(fits)
            && self.rounds <= Some(ROUNDS_MAX)
        {
            return Ok(());
        }
        let message = format!(
            "the limits are {COMMANDS_MAX} checks of {COMMAND_BYTES_MAX} bytes, and {ROUNDS_MAX} rounds"
        );
        Err(Rejected::bad_argument("spec.session.checks", message, "put the commands into a script"))
    }
}

impl CheckReport {
    #[must_use]
    pub fn state(&self) -> CheckStatus {
        CheckStatus::parse(&self.state)
    }

    #[must_use]
    pub fn known_failures(&self) -> u64 {
        self.count("known_failure")
    }

    pub(crate) fn has_lost_tests(&self) -> bool {
        self.count("no_longer_run") > 0
    }

    fn count(&self, verdict: &str) -> u64 {
        self.tests
            .iter()
            .filter_map(|tests| tests.verdicts.get(verdict).copied())
            .fold(0, u64::saturating_add)
    }

    pub(super) fn truncate(&mut self) {
        self.last_lines.iter_mut().for_each(|text| super::assessment::shorten(text, LAST_LINES_BYTES_MAX));
        if let Some(Coverage { text, untested, problem, .. }) = &mut self.coverage {
            super::assessment::shorten(text, SUMMARY_BYTES_MAX);
            untested.truncate(UNTESTED_RANGES_MAX);
            for text in untested.iter_mut().map(|lines| &mut lines.path).chain(problem) {
                super::assessment::shorten(text, super::SHORT_TEXT_BYTES_MAX);
            }
        }
        self.results.truncate(2 * COMMANDS_MAX);
        let texts = self
            .results
            .iter_mut()
            .flat_map(|result| result.name.iter_mut().chain([&mut result.command, &mut result.failure]));
        self.skipped.truncate(COMMANDS_MAX);
        self.unchecked.truncate(COMMANDS_MAX);
        if self.waived.len() > COMMANDS_MAX {
            let rest = self.waived.split_off(COMMANDS_MAX - 1);
            self.waived.push(format!("{} more", rest.len()));
        }
        self.tests.truncate(COMMANDS_MAX);
        for tests in &mut self.tests {
            super::assessment::shorten(&mut tests.text, SUMMARY_BYTES_MAX);
            let verdicts = std::mem::take(&mut tests.verdicts).into_iter();
            tests.verdicts = verdicts
                .filter(|(word, _)| word.len() <= super::SHORT_TEXT_BYTES_MAX)
                .take(VERDICTS_MAX)
                .collect();
        }
        let of_tests =
            self.tests.iter_mut().flat_map(|tests| tests.doubt.iter_mut().chain([&mut tests.check]));
        for text in texts
            .chain(of_tests)
            .chain(&mut self.skipped)
            .chain(&mut self.unchecked)
            .chain(&mut self.waived)
            .chain([&mut self.state])
        {
            text.truncate(text.floor_char_boundary(super::SHORT_TEXT_BYTES_MAX));
        }
    }
}

impl super::Summary {
    #[must_use]
    pub fn check_state(&self) -> CheckStatus {
        self.checks.as_deref().map(CheckReport::state).unwrap_or_default()
    }
}
