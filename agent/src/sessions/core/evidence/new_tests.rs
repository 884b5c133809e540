//! Answers whether any test fails without the change.

use stratavore_checkpoint::{Comparison, FileKind, Variant};
use stratavore_journal::assessment::Conclusion;

use super::load_errors::{has_not_loaded, needed_files};
use super::{Finding, Trials, code, in_source, names, shown, stated, unknown, what};
use crate::sessions::core::check_runs::same;
use crate::sessions::core::gaps;

impl Trials {
    pub(super) fn of_new_tests(&self) -> Result<Conclusion, Conclusion> {
        let failures = self.further_failures(Variant::NewTests)?;
        let of_base = self.failures_beyond_change(Variant::Base)?;
        if let Some(conclusion) = self.noticing_tests(&failures) {
            return Ok(conclusion);
        }
        // Lints tend to come before the tests.
        if let Some(found) = failures.iter().rfind(|found| same(of_base.iter().copied(), found).is_none()) {
            return self.of_new_failure(found);
        }
        let Some(found) = failures.last() else { return self.of_no_failure(of_base.last().copied()) };
        let has_same_tests =
            self.subject.comparison.tests.is_empty() && self.original(Variant::OldTests) == Variant::Change;
        if has_same_tests && found.is_conclusive {
            let failure = self.what_fails(Variant::Base, found);
            return Ok(shown(
                true,
                format!("the existing checks notice the change: on the base, {failure}"),
                found,
            ));
        }
        let why = format!("{} fails on the base already", code(&found.result.command));
        Err(unknown(&why, self.on_base(found).unwrap_or(found)))
    }

    /// For a check that fails on the base once that has the change's tests, if no test is known to be the cause.
    fn of_new_failure(&self, found: &Finding) -> Result<Conclusion, Conclusion> {
        let Comparison { tests, dependencies, .. } = &self.subject.comparison;
        let ran = format!("on the base with {}, {}", names(tests), what(found));
        if !found.is_conclusive || tests.is_empty() {
            return Err(unknown(&ran, found));
        }
        if has_not_loaded(found) {
            let needed = needed_files(found, &self.subject.comparison);
            if needed.is_empty() {
                let why = format!("{ran}, but with an import or compile error that may have another cause");
                return Err(unknown(&why, found));
            }
            let text = format!(
                "without the change, a new or changed test cannot be imported or compiled, because it needs what changed in {}",
                names(&needed)
            );
            return Ok(shown(true, text, found));
        }
        if found.failed_tests().next().is_some() {
            let why = format!("{ran}, but no test is known to fail there and to pass with the change");
            return Err(unknown(&why, found));
        }
        if !dependencies.is_empty() {
            let why = format!("{ran}, but the changes to {} may be the cause", names(dependencies));
            return Err(unknown(&why, found));
        }
        let text =
            format!("at least one new or changed test notices the change, but no report says which: {ran}");
        Ok(shown(true, text, found))
    }

    /// For a base on which the change's tests add no failure. `mended` is a check that fails there with its own tests.
    fn of_no_failure(&self, mended: Option<&Finding>) -> Result<Conclusion, Conclusion> {
        let Comparison { tests, inline_tests, dependencies, has_test_files, changed, .. } =
            &self.subject.comparison;
        if !tests.is_empty() && !dependencies.is_empty() {
            return Err(Conclusion::unknown(&format!(
                "no further test fails on the base once it has the new tests and the changes to {}",
                names(dependencies)
            )));
        }
        if let Some(found) = mended {
            let failure = self.what_fails(Variant::Base, found);
            return Ok(shown(
                false,
                format!("on the base, {failure}, and the changes to tests alone end that"),
                found,
            ));
        }
        if !tests.is_empty() && self.original(Variant::NewTests) == Variant::Change {
            return Err(Conclusion::unknown("nothing but tests has changed"));
        }
        if !inline_tests.is_empty() {
            return Err(in_source(inline_tests));
        }
        let passes = self.passes(Variant::Change) && self.passes(Variant::NewTests);
        let same_failures = "every test that fails without the change is flaky or also fails with it";
        if !tests.is_empty() {
            let unrun = gaps::unrun_files(&self.judged_with_new_tests());
            let text = if !unrun.is_empty() {
                let files = unrun.describe(
                    "new or changed test file did not run",
                    "new or changed test files did not run",
                );
                format!("{files}, and no other test notices the change")
            } else if passes {
                format!(
                    "the new or changed tests also pass without the change, or the checks do not run them: {}",
                    names(tests)
                )
            } else {
                format!("even with {}, {same_failures}", names(tests))
            };
            return Ok(stated(false, text));
        }
        if !changed.is_empty() && changed.iter().all(|path| FileKind::of(path) == FileKind::Documentation) {
            return Err(Conclusion::unknown("only documentation has changed"));
        }
        if !has_test_files && !self.has_tests() {
            return Err(Conclusion::unknown("no test files were found; `checks.tests` can name them"));
        }
        let edits = if self.original(Variant::NewTests) == self.original(Variant::Base) {
            "no test was added or changed"
        } else {
            "tests were only deleted"
        };
        let result = if passes { "the checks also pass without the change" } else { same_failures };
        Ok(stated(false, format!("{edits}, and {result}")))
    }
}
