//! What test reports add to the evidence.

use std::collections::HashSet;

use stratavore_checkpoint::Variant;
use stratavore_journal::assessment::Conclusion;
use stratavore_test_report::{Execution, Group, Listing, Report, Status, Test, TestVerdict};

use super::load_errors::has_not_loaded;
use super::{Failures, Finding, OUTPUT_BYTES_MAX, Probe, Trials, end_of_output, stated, what};
use crate::sessions::core::check_runs::{Scope, reports, same, summaries};

const OLD_FAILURES_MAX: usize = 100;

fn group(tests: &[&Test]) -> Group {
    tests.iter().map(|test| test.name.as_str()).collect()
}

impl Trials {
    pub(super) fn has_tests(&self) -> bool {
        self.judged.iter().flat_map(|found| &found.report).any(|report| report.ran() > 0)
    }

    fn ever_failed(&self, variant: Variant, check: &Finding) -> HashSet<&str> {
        // The base's tests have their old names.
        let judgement = same(&self.judged, check)
            .and_then(|found| found.judgement.as_ref())
            .filter(|_| variant == Variant::Change);
        let renamed = judgement.into_iter().flat_map(|all| &all.renamed_failures).map(String::as_str);
        self.runs(variant, check).into_iter().flat_map(Finding::failed_names).chain(renamed).collect()
    }

    /// The tests of `found` that fail in every run on its variant, and in none on the change.
    pub(super) fn further_tests<'a>(&self, variant: Variant, found: &'a Finding) -> Vec<&'a Test> {
        let of_change = self.ever_failed(Variant::Change, found);
        let of_runs = Vec::from_iter(self.runs(variant, found).into_iter().map(Finding::failed_names));
        found
            .failed_tests()
            .filter(|test| {
                !of_change.contains(test.name.as_str())
                    && of_runs.iter().all(|failed| failed.contains(test.name.as_str()))
            })
            .collect()
    }

    /// Whether a complete report shows only failures that are flaky, or that the change has too.
    pub(super) fn is_accounted_for(&self, variant: Variant, found: &Finding) -> bool {
        found.report.as_ref().is_some_and(|report| report.doubt.is_none() && report.counts.failed > 0)
            && self.further_tests(variant, found).is_empty()
    }

    /// The checks in which something fails on a variant that does not fail on the change.
    pub(super) fn failures_beyond_change(&self, variant: Variant) -> Failures<'_> {
        let of_change = self.failures(Variant::Change)?;
        let mut failures = self.failures(variant)?;
        failures.retain(|found| {
            same(of_change.iter().copied(), found).is_none_or(|change| change.result.is_explained)
                && !self.is_accounted_for(variant, found)
        });
        Ok(failures)
    }

    pub(super) fn what_fails(&self, variant: Variant, found: &Finding) -> String {
        match &self.further_tests(variant, found)[..] {
            [] => what(found),
            tests => group(tests).describe("test fails", "tests fail"),
        }
    }

    /// Names the tests that pass on the change, and that fail without it only since they were added or edited.
    pub(super) fn noticing_tests(&self, failures: &[&Finding]) -> Option<Conclusion> {
        let mut tests = Vec::new();
        for found in failures.iter().filter(|found| !has_not_loaded(found)) {
            let of_base = self.ever_failed(Variant::Base, found);
            let listed = same(&self.judged, found)
                .and_then(|change| change.report.as_ref())
                .filter(|report| report.listing == Listing::All);
            let passed = listed.map(|report| {
                HashSet::<_>::from_iter(
                    report.tests.iter().filter(|test| test.status == Status::Passed).map(|test| &test.name),
                )
            });
            let notices = |test: &&Test| {
                !of_base.contains(test.name.as_str())
                    && passed.as_ref().is_none_or(|passed| passed.contains(&test.name))
            };
            tests.extend(self.further_tests(Variant::NewTests, found).into_iter().filter(notices));
        }
        let changed_tests = &self.subject.comparison.tests;
        let message = tests.first().filter(|_| !changed_tests.is_empty())?.message.as_ref();
        // New test data or a new dependency can also make an untouched test fail.
        let are_changed =
            tests.iter().all(|test| test.file.as_ref().is_none_or(|file| changed_tests.contains(file)));
        let text = if are_changed {
            format!(
                "without the change, {}",
                group(&tests).describe("new or changed test fails", "new or changed tests fail")
            )
        } else {
            format!(
                "on the base with the change's tests, {}",
                group(&tests).describe("test fails", "tests fail")
            )
        };
        let output = message
            .map(|text| text[..text.floor_char_boundary(OUTPUT_BYTES_MAX)].into())
            .or_else(|| end_of_output(failures.last()?));
        Some(Conclusion { output, ..stated(true, text) })
    }

    fn first_group(&self, verdict: TestVerdict) -> Option<Group> {
        summaries(&self.judged).into_iter().find_map(|mut summary| summary.groups.remove(&verdict))
    }

    /// Names the tests that fail on the base too. A check with such a test has passed only if the project has said so.
    pub(super) fn unlisted_failures(&self) -> Option<String> {
        Some(self.first_group(TestVerdict::AlreadyFailing)?.describe(
            "test fails on the base too, and is not a known failure",
            "tests fail on the base too, and are no known failures",
        ))
    }

    /// The tests that fail only with the base's tests. Empty unless they are all that fails there.
    pub(super) fn old_failures(&self) -> Vec<String> {
        let mut names = Vec::new();
        for found in self.further_failures(Variant::OldTests).unwrap_or_default() {
            let tests = self.further_tests(Variant::OldTests, found);
            if tests.is_empty() || names.len() + tests.len() > OLD_FAILURES_MAX {
                return Vec::new();
            }
            names.extend(tests.into_iter().map(|test| test.name.clone()));
        }
        names
    }

    pub(super) fn lost_tests(&self) -> Option<Conclusion> {
        Some(Conclusion::unknown(
            &self
                .first_group(TestVerdict::NoLongerRun)?
                .describe("test of the base no longer runs", "tests of the base no longer run"),
        ))
    }

    /// Whether the totals show that the check has run no test of a new file. Some runners print nothing else.
    fn runs_no_new_file(&self, judged: &Finding) -> bool {
        let total = |found: &Finding| {
            let report =
                found.report.as_ref().filter(|report| report.doubt.is_none() && !report.counts_packages)?;
            Some(report.counts.total())
        };
        let comparison = &self.subject.comparison;
        let on_base = self.runs(Variant::Base, judged).into_iter().find_map(total);
        comparison.edited.is_empty()
            && comparison.inline_tests.is_empty()
            && on_base.is_some()
            && on_base == total(judged)
    }

    /// The checks of the change, with what the other trials and the session have shown.
    pub(super) fn judged_with_new_tests(&self) -> Vec<Finding> {
        self.judged.iter().map(|found| self.with_new_tests(found)).collect()
    }

    fn with_new_tests(&self, judged: &Finding) -> Finding {
        let mut found = judged.clone();
        if self.runs_no_new_file(judged) {
            for execution in
                found.test_files.values_mut().filter(|execution| **execution == Execution::Unknown)
            {
                *execution = Execution::NotRun;
            }
        }
        let Some(judgement) = &mut found.judgement else { return found };
        for (_, flaky) in self.subject.flaky.iter().filter(|(command, flaky)| {
            *command == judged.result.command && flaky.verdict == TestVerdict::Flaky
        }) {
            if judgement.tests.iter().all(|known| known.test.name != flaky.test.name) {
                judgement.tests.push(flaky.clone());
            }
        }
        if judged.report.as_ref().is_some_and(|report| report.listing == Listing::Failures)
            && let Some(after) = self.control_of(judged).and_then(|alone| alone.report.as_ref())
        {
            let is_selected = judged.check.is_some_and(|check| {
                self.scopes(Probe::Of(Variant::OldTests)).get(check.index) == Some(&Scope::Selected)
            });
            if self.subject.comparison.edited.is_empty() {
                judgement.add_listings(&Report::default(), after);
            } else if let Some(before) =
                reports(&self.runs(Variant::OldTests, judged)).last().filter(|_| is_selected)
            {
                judgement.add_listings(before, after);
            }
        }
        let without_change = self.runs(Variant::NewTests, judged);
        if self.original(Variant::NewTests) == Variant::NewTests
            && !without_change.iter().any(|run| has_not_loaded(run))
        {
            judgement.add_runs_without_change(&reports(&without_change));
        }
        found
    }
}
