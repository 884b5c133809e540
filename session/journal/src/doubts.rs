//! The warnings that follow from one result of the checks, and that make a success need review (rule G9 in docs/internals/protocol.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stratavore_proto::CheckStatus;
use stratavore_test_report::{Group, TestHistory, TestVerdict};

use crate::Verdict;
use crate::assessment::Evidence;
use crate::change::{CheckedTree, Warning, WarningKind};

/// Whether a change passes with the tests, check scripts and tool settings of its base.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OldTests {
    #[default]
    Unknown,
    Pass,
    Fail {
        text: String,
        /// As in [`Evidence::old_failures`].
        tests: Vec<String>,
    },
}

impl OldTests {
    #[must_use]
    pub fn of(evidence: &Evidence) -> Self {
        match evidence.old_tests.holds {
            Some(true) => Self::Pass,
            Some(false) => {
                Self::Fail { text: evidence.old_tests.text.clone(), tests: evidence.old_failures.clone() }
            }
            None => Self::Unknown,
        }
    }

    #[must_use]
    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }
}

impl CheckedTree {
    /// Keeps the failure of the old tests from an `earlier` result, since a run without evidence cannot find it again.
    /// `has_edited_tests` says whether the change still edits an existing test or check.
    pub fn keep_old_failure(&mut self, earlier: &Self, has_edited_tests: bool) {
        let has_failed = matches!(earlier.old_tests, OldTests::Fail { .. });
        if self.old_tests.is_unknown() && has_failed && (has_edited_tests || self.tree == earlier.tree) {
            self.old_tests = earlier.old_tests.clone();
        }
    }

    /// `history` is that of the task's tests.
    #[must_use]
    pub fn warnings(&self, history: &TestHistory) -> Vec<Warning> {
        let all = [self.old_tests_warning(history), self.named_warning(), self.unchecked_warning()];
        all.into_iter().flatten().collect()
    }

    pub(crate) fn old_tests_warning(&self, history: &TestHistory) -> Option<Warning> {
        let OldTests::Fail { text, tests } = &self.old_tests else { return None };
        // A test that was deleted has its own warning.
        let gone = BTreeSet::from_iter(history.vanished().into_iter().chain(history.dropped().0));
        if !tests.is_empty() && tests.iter().all(|name| gone.contains(name.as_str())) {
            return None;
        }
        let subject = format!("{text} {}", tests.join("\n"));
        Some(Warning::new(WarningKind::OldTestsFail, &subject, text.clone()))
    }

    fn named_warning(&self) -> Option<Warning> {
        let names = BTreeSet::from_iter(self.verdict.named_failures.iter().map(String::as_str));
        // While the checks fail, the result says more.
        if names.is_empty() || self.verdict.state == CheckStatus::Failed {
            return None;
        }
        let text = Group::from_iter(names.iter().copied())
            .describe("test that the request names still fails", "tests that the request names still fail");
        Some(Warning::new(WarningKind::NamedTestFails, &Vec::from_iter(names).join("\n"), text))
    }

    pub(crate) fn unchecked_warning(&self) -> Option<Warning> {
        let Verdict { unchecked, more_unchecked, .. } = &self.verdict;
        if unchecked.is_empty() {
            return None;
        }
        let more = more_unchecked.map(|count| format!(" and {count} more")).unwrap_or_default();
        let text = format!("no check covers the changes to {}{more}", unchecked.join(", "));
        Some(Warning::new(WarningKind::UncheckedFiles, &text, text.clone()))
    }
}

impl Verdict {
    /// Whether this result rules out that the test still fails. A summary names only the first few tests with each verdict.
    pub(crate) fn shows_no_failure_of(&self, test: &str) -> bool {
        let shortened = Group::from_iter([test]).names;
        let mut may_fail = self.state == CheckStatus::Failed || !self.skipped.is_empty();
        for (verdict, group) in self.tests.iter().flat_map(|summary| &summary.groups) {
            let is_named = group.names.iter().any(|name| shortened.contains(name));
            match verdict {
                TestVerdict::Fixed if is_named => return true,
                TestVerdict::AlreadyFailing | TestVerdict::KnownFailure => {
                    may_fail |= is_named || group.count as usize > group.names.len();
                }
                _ => {}
            }
        }
        !may_fail
    }
}
