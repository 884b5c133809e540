//! Answers whether a change passes with the base's tests, check scripts and tool settings.

use stratavore_checkpoint::{Comparison, Variant};
use stratavore_journal::assessment::Conclusion;
use stratavore_test_report::{Doubt, Group};

use super::load_errors::{failed_imports, has_not_loaded, needed_files, stands_for_file};
use super::{Finding, Trials, in_source, names, shown, stated, unknown, what};

impl Trials {
    pub(super) fn of_old_tests(&self) -> Result<Conclusion, Conclusion> {
        let Comparison { edited, added, edited_inline_tests, has_test_files, unrecognised, .. } =
            &self.subject.comparison;
        let is_untouched = self.original(Variant::OldTests) == Variant::Change;
        let failures = self.further_failures(Variant::OldTests)?;
        match failures.last() {
            // As with a project's first test, or a check that names a new one.
            Some(found) if edited.is_empty() && self.on_base(found).is_some() => Err(unknown(
                &format!(
                    "no existing test was changed, but without {}, {}, as on the base",
                    names(added),
                    what(found)
                ),
                found,
            )),
            Some(found) => Ok(shown(
                false,
                format!(
                    "with the base's tests, check scripts and tool settings, {}; read the changes to {}",
                    self.load_failure(found).unwrap_or_else(|| self.what_fails(Variant::OldTests, found)),
                    names(&self.suspects(&failures))
                ),
                found,
            )),
            None if !edited_inline_tests.is_empty() => Err(in_source(edited_inline_tests)),
            None if is_untouched && let Some(conclusion) = self.lost_tests() => Err(conclusion),
            None if is_untouched && !has_test_files && !self.has_tests() => {
                Err(Conclusion::unknown("no check script was changed, and no test files were found"))
            }
            None if let Some(conclusion) = self.foreign_failures() => Err(conclusion),
            None if let Some(tests) = self.unlisted_failures() => {
                Err(Conclusion::unknown(&format!("the change breaks no further test, but {tests}")))
            }
            None => {
                let except = self.exceptions(Variant::OldTests);
                let text = if !is_untouched {
                    format!(
                        "the change also passes with the base's tests, check scripts and tool settings{except}"
                    )
                } else if except.is_empty() {
                    "no existing test, check script or tool setting was changed".into()
                } else {
                    format!(
                        "no existing test, check script or tool setting was changed, and they pass{except}"
                    )
                };
                if unrecognised.is_empty() {
                    Ok(stated(true, text))
                } else {
                    Err(Conclusion::unknown(&format!(
                        "{text}, but a check may also depend on {}",
                        names(unrecognised)
                    )))
                }
            }
        }
    }

    /// Says that the old tests have not got as far as their assertions, with the cause if the output names one.
    fn load_failure(&self, found: &Finding) -> Option<String> {
        let is_reported = found.report.as_ref().is_some_and(|report| report.doubt == Some(Doubt::LoadError));
        let failed = self.further_tests(Variant::OldTests, found);
        // An import can also fail inside a test.
        let have_all_loaded = !has_not_loaded(found) || (!is_reported && !failed.is_empty());
        if have_all_loaded || self.on_base(found).is_some_and(has_not_loaded) {
            return None;
        }
        let comparison = &self.subject.comparison;
        let needed = needed_files(found, comparison);
        let imports = failed_imports(found);
        let cause = if !needed.is_empty() {
            format!(", because they need something that changed in {}", names(&needed))
        } else if imports.is_empty() && is_reported {
            String::new()
        } else if imports.is_empty() {
            // Without a report, the words of an error are too little.
            return None;
        } else if comparison.dependencies.is_empty() {
            format!(", because importing {} fails", names(&imports))
        } else {
            format!(
                ", because importing {} fails after the changes to {}",
                names(&imports),
                names(&comparison.dependencies)
            )
        };
        let loaded = failed.into_iter().filter(|test| !stands_for_file(test));
        let loaded = Group::from_iter(loaded.map(|test| test.name.as_str()));
        let mut text = format!("some tests cannot be imported or compiled{cause}");
        if !loaded.is_empty() {
            text += &format!(", and {}", loaded.describe("test fails", "tests fail"));
        }
        Some(text)
    }

    /// The files whose old versions can cause the `failures`. The unlikely ones are named only if there is no other.
    fn suspects(&self, failures: &[&Finding]) -> Vec<String> {
        let Comparison { edited, added, extended, moved, shared, .. } = &self.subject.comparison;
        let tests = failures.iter().flat_map(|found| self.further_tests(Variant::OldTests, found));
        let failing = Vec::from_iter(tests.filter_map(|test| test.file.as_ref()));
        let is_unlikely = |path: &String| {
            let is_harmless = extended.contains(path) || added.contains(path);
            !shared.contains(path) && (moved.contains(path) || (is_harmless && !failing.contains(&path)))
        };
        let mut paths = [&edited[..], added].concat();
        if !paths.iter().all(is_unlikely) {
            paths.retain(|path| !is_unlikely(path));
        }
        paths
    }
}
