//! Answers whether a change passes with the base's tests, check scripts and tool settings.

use stratavore_checkpoint::{Comparison, Variant};
use stratavore_journal::assessment::Conclusion;

use super::{Trials, in_source, names, shown, stated, unknown, what};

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
                    self.what_fails(Variant::OldTests, found),
                    names(&suspects(&self.subject.comparison))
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
}

/// The files whose old versions can make a check fail. One that has only moved is named if there is no other.
fn suspects(Comparison { edited, added, moved, shared, .. }: &Comparison) -> Vec<String> {
    let mut paths = [&edited[..], added].concat();
    let is_innocent = |path: &String| moved.contains(path) && !shared.contains(path);
    if !paths.iter().all(is_innocent) {
        paths.retain(|path| !is_innocent(path));
    }
    paths
}
