//! Decides on which variants of a task's tree its checks are tried, and what their results show (rule G8). No conclusion says that a
//! change is correct.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{Comparison, Variant};
use stratavore_journal::assessment::{Conclusion, Evidence};

use super::verdict::Finding;

pub(crate) const NO_CHECKS: &str = "no checks have run";
const OUTPUT_BYTES_MAX: usize = 2000;
const OUTPUT_LINES_MAX: usize = 40;
const FILES_NAMED_MAX: usize = 5;
const MISSING_MODULE: [&str; 4] =
    ["ModuleNotFoundError", "Cannot find module", "Cannot find package", "cannot load such file"];
/// With one of these, the tests have probably not got as far as an assertion.
const LOAD_ERRORS: [&str; 9] = [
    "ImportError",
    "error during collection",
    "errors during collection",
    "does not provide an export named",
    "Test suite failed to run",
    "could not compile",
    "[build failed]",
    "cannot find symbol",
    ": error TS",
];
const ADVICE: &str = "A fresh sandbox has the files that are handed on, and what `workspace.setup` makes of them. It has nothing that \
    git ignores, no new empty folder, no edit of an installed dependency, and nothing that you have installed or started by hand. \
    If you have read text from a forge, the setup is that of the base branch.";

/// A *trial* is one run of all checks on one variant, in a fresh sandbox.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Trial {
    pub findings: Vec<Finding>,
    pub setup_failure: Option<String>,
}

/// The error says why the trial could not be made.
pub type Attempt = Result<Trial, String>;

/// What is known about a task before its trials.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Subject {
    pub comparison: Comparison,
    /// The checks that the session has found to fail on the base too. That excuses them only if a trial agrees.
    pub excused: Vec<String>,
    pub has_setup: bool,
    /// Files that the session has, and that no checkpoint holds.
    pub withheld: Vec<String>,
}

/// The trials of one task so far.
#[derive(Debug)]
pub struct Trials {
    subject: Subject,
    attempts: BTreeMap<Variant, Vec<Attempt>>,
}

/// The checks that fail on a variant, or the conclusion that this is not known.
type Failures<'a> = Result<Vec<&'a Finding>, Conclusion>;

/// For a sentence.
#[must_use]
pub const fn describe(variant: Variant) -> &'static str {
    match variant {
        Variant::Change => "the change",
        Variant::Base => "the base",
        Variant::NewTests => "the base with the change's tests",
        Variant::OldTests => "the change with the base's tests",
    }
}

impl Trial {
    pub fn failures(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|found| found.has_failed())
    }

    /// Whether its result is one of the files, and not of a host or a network.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        self.setup_failure.is_none() && self.failures().all(|found| found.is_conclusive)
    }
}

impl Trials {
    #[must_use]
    pub const fn new(subject: Subject) -> Self {
        Self { subject, attempts: BTreeMap::new() }
    }

    /// The first variant with the same files.
    fn original(&self, variant: Variant) -> Variant {
        let overlays = &self.subject.comparison.overlays;
        Variant::ALL
            .into_iter()
            .find(|other| overlays.get(other) == overlays.get(&variant))
            .unwrap_or(variant)
    }

    fn attempts(&self, variant: Variant) -> &[Attempt] {
        self.attempts.get(&self.original(variant)).map_or(&[], Vec::as_slice)
    }

    pub fn record(&mut self, variant: Variant, attempt: Attempt) {
        self.attempts.entry(variant).or_default().push(attempt);
    }

    /// The trials of the base, if other tasks can use them.
    #[must_use]
    pub fn lasting_base(&self) -> Option<&[Attempt]> {
        let attempts = self.attempts.get(&Variant::Base)?;
        let are_conclusive = attempts.iter().all(|attempt| attempt.as_ref().is_ok_and(Trial::is_conclusive));
        (are_conclusive && self.flakiness().is_none()).then_some(attempts)
    }

    /// The variants to try next, which may run side by side. A failure is repeated once, and alone, to tell it from chance.
    #[must_use]
    pub fn due(&self) -> Vec<Variant> {
        let has_files = |variant: &Variant| {
            self.subject.comparison.overlays.contains_key(variant) && self.original(*variant) == *variant
        };
        let mut wanted = Vec::from_iter(Variant::ALL.into_iter().filter(has_files));
        if !self.attempts(Variant::Change).is_empty() && !self.is_comparable() {
            wanted.retain(|variant| *variant <= Variant::Base);
        }
        let needs_repeat = |variant: &&Variant| match self.attempts(**variant) {
            [Ok(only)] => only.failures().any(|found| found.is_conclusive || **variant == Variant::Change),
            [Err(_)] => true,
            _ => false,
        };
        if let Some(variant) = wanted.iter().find(needs_repeat) {
            return vec![*variant];
        }
        wanted.retain(|variant| self.attempts(*variant).is_empty());
        wanted
    }

    fn last_trial(&self, variant: Variant) -> Option<&Trial> {
        self.attempts(variant).iter().flatten().next_back()
    }

    /// The checks that have failed in every trial of the variant.
    fn failures(&self, variant: Variant) -> Failures<'_> {
        let attempts = self.attempts(variant);
        let Some(last) = self.last_trial(variant) else {
            let why = match attempts.last() {
                Some(Err(why)) => why,
                _ => "a submodule has changed",
            };
            return Err(Conclusion::unknown(&format!(
                "{} could not be tried: {why:.300}",
                describe(variant)
            )));
        };
        let is_lasting =
            |found: &&Finding| attempts.iter().flatten().all(|trial| same(trial.failures(), found).is_some());
        Ok(last.failures().filter(is_lasting).collect())
    }

    /// Names a check that has both passed and failed on the same files.
    fn flakiness(&self) -> Option<Conclusion> {
        Variant::ALL.into_iter().find_map(|variant| {
            let lasting = self.failures(variant).ok()?;
            let mut all = self.attempts(variant).iter().flatten().flat_map(Trial::failures);
            let found = all.find(|found| same(lasting.iter().copied(), found).is_none())?;
            let why = format!(
                "{} is flaky, since it has failed in only one of two runs on {}",
                code(&found.result.command),
                describe(variant)
            );
            Some(unknown(&why, found))
        })
    }

    fn on_base(&self, found: &Finding) -> Option<&Finding> {
        same(self.failures(Variant::Base).ok()?, found)
    }

    /// Why a failure of the change says nothing against it.
    fn excuse(&self, found: &Finding) -> Option<String> {
        let on_base = self.on_base(found)?;
        let lacks_tool = |found: &Finding| {
            !found.is_conclusive || (!self.subject.has_setup && mentions(found, &MISSING_MODULE))
        };
        let cause = if let Some(why) = &self.last_trial(Variant::Base)?.setup_failure {
            format!("; {why:.200}")
        } else if lacks_tool(found) && lacks_tool(on_base) {
            "; `workspace.setup` has to install what it needs".into()
        } else if !self.subject.withheld.is_empty() {
            format!("; it may need {}, which no checkpoint holds", names(&self.subject.withheld))
        } else {
            self.subject.excused.contains(&found.result.command).then(String::new)?
        };
        Some(format!("in a fresh sandbox {}, and it fails on the base too{cause}", what(found)))
    }

    fn own_failures(&self) -> Vec<&Finding> {
        self.failures(Variant::Change)
            .into_iter()
            .flatten()
            .filter(|found| self.excuse(found).is_none())
            .collect()
    }

    /// Whether some check passes on the change, and none counts against it. Otherwise the mixed variants would show nothing.
    fn is_comparable(&self) -> bool {
        self.own_failures().is_empty()
            && self
                .last_trial(Variant::Change)
                .is_some_and(|trial| trial.failures().count() < trial.findings.len())
    }

    /// What goes back to the agent.
    #[must_use]
    pub fn objections(&self) -> Vec<Finding> {
        let setup = self.last_trial(Variant::Change).and_then(|trial| trial.setup_failure.as_ref());
        let setup = setup.map(|why| format!(" There, {why}.")).unwrap_or_default();
        let convert = |found: &Finding| {
            let output =
                format!("{}\n\n{ADVICE}{setup}", found.output.as_deref().unwrap_or_default().trim_end());
            Finding::new(
                &found.result.command,
                format!("{} in a fresh sandbox", found.result.failure),
                Some(output),
            )
        };
        self.own_failures().into_iter().map(convert).collect()
    }

    /// Call it when nothing is [due](Self::due).
    #[must_use]
    pub fn evidence(&self) -> Evidence {
        let [change, new_tests, old_tests] = [self.of_change(), self.of_new_tests(), self.of_old_tests()]
            .map(|either| either.unwrap_or_else(|unknown| unknown));
        Evidence { change, new_tests, old_tests }
    }

    fn of_change(&self) -> Result<Conclusion, Conclusion> {
        let failures = self.failures(Variant::Change)?;
        if let Some(found) = self.own_failures().first() {
            let setup = self.last_trial(Variant::Change).and_then(|trial| trial.setup_failure.as_ref());
            let cause = match setup {
                Some(why) => format!("{why:.200}"),
                None if self.on_base(found).is_some() && !self.subject.has_setup => {
                    "the work needs something that is not handed on, or the project needs a `workspace.setup`"
                        .into()
                }
                None => "the work may need an ignored file, an empty folder, an edited dependency or a running process".into(),
            };
            return Ok(shown(false, format!("in a fresh sandbox {}; {cause}", what(found)), found));
        }
        let excused = failures.iter().find_map(|found| Some(unknown(&self.excuse(found)?, found)));
        excused.or_else(|| self.flakiness()).map_or(Ok(()), Err)?;
        if let Some(why) = self.last_trial(Variant::Change).and_then(|trial| trial.setup_failure.as_ref()) {
            return Err(
                Evidence::unknown(&format!("the checks pass in a fresh sandbox, but {why:.200}")).change
            );
        }
        let findings = self.last_trial(Variant::Change).into_iter().flat_map(|trial| &trial.findings);
        let commands = Vec::from_iter(findings.map(|found| found.result.command.clone()));
        Ok(stated(true, format!("the checks pass in a fresh sandbox: {}", names(&commands))))
    }

    /// The checks that fail on a variant, and pass on the change.
    fn further_failures(&self, variant: Variant) -> Failures<'_> {
        self.flakiness().map_or(Ok(()), Err)?;
        let of_change = self.failures(Variant::Change)?;
        if !self.is_comparable() {
            return Err(Conclusion::unknown("the change itself does not pass"));
        }
        let mut failures = self.failures(variant)?;
        failures.retain(|found| same(of_change.iter().copied(), found).is_none());
        match (failures.first(), self.last_trial(variant).and_then(|trial| trial.setup_failure.as_ref())) {
            (Some(found), Some(why)) => {
                Err(unknown(&format!("for {}, {why:.200}", describe(variant)), found))
            }
            (None, _) if let Some(found) = of_change.first() => Err(Conclusion::unknown(&format!(
                "{} fails with and without the change",
                code(&found.result.command)
            ))),
            _ => Ok(failures),
        }
    }

    fn of_new_tests(&self) -> Result<Conclusion, Conclusion> {
        let Comparison { tests, inline_tests, dependencies, has_test_files, .. } = &self.subject.comparison;
        let failures = self.further_failures(Variant::NewTests)?;
        let of_base = self.failures(Variant::Base)?;
        // Lints tend to come before the tests.
        let Some(found) = failures.iter().rfind(|found| self.on_base(found).is_none()) else {
            return match failures.last() {
                Some(found)
                    if tests.is_empty()
                        && self.original(Variant::OldTests) == Variant::Change
                        && found.is_conclusive =>
                {
                    Ok(shown(
                        true,
                        format!("the existing checks notice the change: on the base, {}", what(found)),
                        found,
                    ))
                }
                Some(found) => Err(unknown(
                    &format!("{} fails on the base already", code(&found.result.command)),
                    self.on_base(found).unwrap_or(found),
                )),
                None if let Some(found) = of_base.last() => Ok(shown(
                    false,
                    format!("on the base, {}, and the changes to tests alone make it pass", what(found)),
                    found,
                )),
                None if !tests.is_empty() && self.original(Variant::NewTests) == Variant::Change => {
                    Err(Conclusion::unknown("nothing but tests has changed"))
                }
                None if !inline_tests.is_empty() => Err(in_source(inline_tests)),
                None if !tests.is_empty() => Ok(stated(
                    false,
                    format!(
                        "the new or changed tests also pass without the change, or the checks do not run them: {}",
                        names(tests)
                    ),
                )),
                None if *has_test_files => Ok(stated(
                    false,
                    "no test was added or changed, and the checks also pass without the change".into(),
                )),
                None => Err(Conclusion::unknown("no test files were found; `checks.tests` can name them")),
            };
        };
        let ran = format!("on the base with {}, {}", names(tests), what(found));
        if !dependencies.is_empty() {
            Err(unknown(
                &format!("{ran}, but that may be for lack of the changes to {}", names(dependencies)),
                found,
            ))
        } else if mentions(found, &LOAD_ERRORS) || mentions(found, &MISSING_MODULE) {
            Err(unknown(&format!("{ran}, but it looks like an import or compile error"), found))
        } else if !found.is_conclusive || tests.is_empty() {
            Err(unknown(&ran, found))
        } else {
            Ok(shown(true, format!("the new or changed tests notice the change: {ran}"), found))
        }
    }

    fn of_old_tests(&self) -> Result<Conclusion, Conclusion> {
        let Comparison { edited, added, edited_inline_tests, has_test_files, .. } = &self.subject.comparison;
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
                    "with the base's tests and check scripts, {}; read the changes to {}",
                    what(found),
                    names(&[&edited[..], added].concat())
                ),
                found,
            )),
            None if !edited_inline_tests.is_empty() => Err(in_source(edited_inline_tests)),
            None if is_untouched && !has_test_files => {
                Err(Conclusion::unknown("no check script was changed, and no test files were found"))
            }
            None if is_untouched => {
                Ok(stated(true, "no test, check script or setting of the test runner was changed".into()))
            }
            None => Ok(stated(true, "the change also passes with the base's tests and check scripts".into())),
        }
    }
}

/// The finding for the same check.
fn same<'a>(findings: impl IntoIterator<Item = &'a Finding>, wanted: &Finding) -> Option<&'a Finding> {
    findings.into_iter().find(|found| found.result.command == wanted.result.command)
}

fn mentions(found: &Finding, marks: &[&str]) -> bool {
    found.output.as_ref().is_some_and(|output| marks.iter().any(|mark| output.contains(mark)))
}

/// The model chooses the names of files, which must not pass for the host's own words.
fn code(text: &str) -> String {
    const BYTES_MAX: usize = 80;
    let line = text.trim().replace(char::is_control, " ").replace('`', "'");
    format!(
        "`{}{}`",
        &line[..line.floor_char_boundary(BYTES_MAX)],
        if line.len() > BYTES_MAX { "…" } else { "" }
    )
}

fn names(all: &[String]) -> String {
    let named = Vec::from_iter(all.iter().take(FILES_NAMED_MAX).map(|name| code(name))).join(", ");
    match all.len() {
        0 => "tests deleted".into(),
        1..=FILES_NAMED_MAX => named,
        count => format!("{named} and {} more", count - FILES_NAMED_MAX),
    }
}

fn what(found: &Finding) -> String {
    format!("{} {}", code(&found.result.command), found.result.failure)
}

fn end_of_output(found: &Finding) -> Option<String> {
    let output = found.output.as_deref()?.trim_end();
    let from = output.ceil_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX));
    let whole_lines =
        output[from..].split_once('\n').filter(|_| from > 0).map_or(&output[from..], |(_, rest)| rest);
    let first = whole_lines.rmatch_indices('\n').nth(OUTPUT_LINES_MAX - 1).map_or(0, |(at, _)| at + 1);
    (!output.is_empty()).then(|| whole_lines[first..].into())
}

const fn stated(holds: bool, text: String) -> Conclusion {
    Conclusion { holds: Some(holds), text, output: None }
}

fn shown(holds: bool, text: String, found: &Finding) -> Conclusion {
    Conclusion { output: end_of_output(found), ..stated(holds, text) }
}

fn unknown(why: &str, found: &Finding) -> Conclusion {
    Conclusion { output: end_of_output(found), ..Conclusion::unknown(why) }
}

fn in_source(files: &[String]) -> Conclusion {
    Conclusion::unknown(&format!("changed tests stand in the source files {}", names(files)))
}
