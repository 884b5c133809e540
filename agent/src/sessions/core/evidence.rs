//! Decides on which variants of a task's tree its checks are tried, and what their results show (rule G8). No conclusion says that a
//! change is correct.

mod load_errors;
mod new_tests;
mod old_tests;
mod per_test;
mod schedule;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod truth_tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{Comparison, Variant};
use stratavore_journal::assessment::{Conclusion, Evidence};
use stratavore_test_report::{Doubt, JudgedTest, Policy};

use self::load_errors::MISSING_MODULE;
pub use self::schedule::Probe;
use super::check_runs::{self, Scope, same};
use super::verdict::Finding;

pub(crate) const NO_CHECKS: &str = "no checks have run";
const OUTPUT_BYTES_MAX: usize = 2000;
const OUTPUT_LINES_MAX: usize = 40;
const FILES_NAMED_MAX: usize = 5;
pub(super) const ADVICE: &str = "A fresh sandbox has the files that are handed on, all committed, and what `workspace.setup` makes of them. \
    It has nothing that git ignores, no new empty folder, no edit of an installed dependency, and nothing that you have installed or \
    started by hand. If you have read text from a forge, the setup is that of the base branch, with the variables that \
    you have added to `workspace.env`.";

/// A *trial* is one run of all checks on one variant, in a fresh sandbox.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Trial {
    pub findings: Vec<Finding>,
    pub setup_failure: Option<String>,
    /// The checks have written files that git does not ignore. Only a trial of the change looks for that.
    pub has_changed_files: bool,
    /// The setup has failed on top of an outdated build, so no check has run.
    #[serde(default)]
    pub needs_rebuild: bool,
    /// The last lines of a setup that has failed.
    #[serde(default)]
    pub setup_output: String,
    /// What the file asks for and the sandbox lacks, such as a language version.
    #[serde(default)]
    pub shortfalls: Vec<String>,
    /// Only the proof of an edited file tries the preview.
    #[serde(default)]
    pub preview_failure: Option<PreviewFailure>,
    /// Only for a setup task.
    #[serde(default)]
    pub proof: super::project_setup::proof::Facts,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PreviewFailure {
    pub what: String,
    /// The last lines of its processes.
    pub output: String,
}

/// The error says why the trial could not be made.
pub type Attempt = Result<Trial, String>;

/// What is known about a task before its trials.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    pub comparison: Comparison,
    pub has_setup: bool,
    /// Files that the session has, and that no checkpoint holds.
    pub withheld: Vec<String>,
    pub stage: Stage,
    pub policy: Policy,
    /// Which checks the changed files need.
    pub scopes: Vec<Scope>,
    /// The tests that were flaky in the session, each with the command of its check.
    pub flaky: Vec<(String, JudgedTest)>,
}

/// When a session asks for its assessment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The trials stop early unless the first can serve as its checks.
    BeforeChecks,
    #[default]
    AfterChecks,
}

/// What a session learns of the trials of its change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FreshRun {
    pub findings: Vec<Finding>,
    /// The setup has succeeded, and the checks have changed no file.
    pub is_clean: bool,
    pub serves_as_checks: bool,
    /// The trials of the base, if the session still has to run its checks.
    pub base: Vec<Vec<Finding>>,
    pub changed: Option<BTreeSet<String>>,
}

/// The trials of one task so far.
#[derive(Debug)]
pub struct Trials {
    subject: Subject,
    attempts: BTreeMap<Variant, Vec<Attempt>>,
    /// See [`Probe::Control`].
    control: Option<Attempt>,
    /// The last trial of the change, judged with all others of the change and the base.
    judged: Vec<Finding>,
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
        Self { subject, attempts: BTreeMap::new(), control: None, judged: Vec::new() }
    }

    /// The first variant with the same files.
    fn original(&self, variant: Variant) -> Variant {
        let overlays = &self.subject.comparison.overlays;
        Variant::ALL
            .into_iter()
            .find(|other| overlays.get(other) == overlays.get(&variant))
            .unwrap_or(variant)
    }

    pub fn attempts(&self, variant: Variant) -> &[Attempt] {
        self.attempts.get(&self.original(variant)).map_or(&[], Vec::as_slice)
    }

    pub fn record(&mut self, probe: Probe, attempt: Attempt) {
        let Probe::Of(variant) = probe else { return self.control = Some(attempt) };
        self.attempts.entry(variant).or_default().push(attempt);
        let judge = |last: &Finding| {
            let mut earlier = self.runs(Variant::Change, last);
            earlier.pop();
            check_runs::judge(last, &earlier, &self.runs(Variant::Base, last), &self.subject.policy)
        };
        if variant <= Variant::Base {
            self.judged = self
                .last_trial(Variant::Change)
                .into_iter()
                .flat_map(|trial| &trial.findings)
                .map(judge)
                .collect();
        }
    }

    /// All runs of the same check on a variant.
    fn runs(&self, variant: Variant, check: &Finding) -> Vec<&Finding> {
        self.attempts(variant).iter().flatten().filter_map(|trial| same(&trial.findings, check)).collect()
    }

    /// A kept trial of the base also has the checks that this change skips.
    fn is_needed(&self, found: &Finding) -> bool {
        found.check.is_none_or(|check| self.subject.scopes.get(check.index) != Some(&Scope::Skip))
    }

    /// The trials of the base, if other tasks can use them.
    #[must_use]
    pub fn lasting_base(&self) -> Option<&[Attempt]> {
        let attempts = self.attempts.get(&Variant::Base)?;
        let are_conclusive = attempts.iter().all(|attempt| attempt.as_ref().is_ok_and(Trial::is_conclusive));
        (are_conclusive && self.flakiness().is_none()).then_some(attempts)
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
                "{} could not be tested: {why:.300}",
                describe(variant)
            )));
        };
        let is_lasting =
            |found: &&Finding| attempts.iter().flatten().all(|trial| same(trial.failures(), found).is_some());
        if self.original(variant) == Variant::Change {
            // The judgement has weighed all runs of a check with tests.
            let is_judged =
                |found: &&Finding| found.judgement.is_some() || same(last.failures(), found).is_none();
            return Ok(self
                .judged
                .iter()
                .filter(|found| found.has_failed() && (is_judged(found) || is_lasting(found)))
                .collect());
        }
        Ok(last.failures().filter(|found| is_lasting(found) && self.is_needed(found)).collect())
    }

    /// Names a check that has both passed and failed on the same files, if no test is known to be the cause.
    fn flakiness(&self) -> Option<Conclusion> {
        Variant::ALL.into_iter().find_map(|variant| {
            let lasting = self.failures(variant).ok()?;
            let mut all = self.attempts(variant).iter().flatten().flat_map(Trial::failures);
            let found = all.find(|found| {
                self.is_needed(found)
                    && found.failed_tests().next().is_none()
                    && same(lasting.iter().copied(), found).is_none()
            })?;
            let why = format!(
                "{} is flaky, since its two runs on {} have different results",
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
        if found
            .judgement
            .iter()
            .flat_map(|all| all.counting())
            .any(|judged| judged.verdict == stratavore_test_report::TestVerdict::Regression)
        {
            return None;
        }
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
            return None;
        };
        Some(format!("in a fresh sandbox {}, and it fails on the base too{cause}", what(found)))
    }

    fn own_failures(&self) -> Vec<&Finding> {
        self.failures(Variant::Change)
            .into_iter()
            .flatten()
            .filter(|found| !found.result.is_explained && self.excuse(found).is_none())
            .collect()
    }

    /// Whether some check passes on the change, and none counts against it. Otherwise the mixed variants would show nothing.
    fn is_comparable(&self) -> bool {
        self.own_failures().is_empty()
            && self.judged.iter().any(|found| !found.has_failed() || found.result.is_explained)
    }

    /// What goes back to the agent.
    #[must_use]
    pub fn objections(&self) -> Vec<Finding> {
        let setup = self.last_trial(Variant::Change).and_then(|trial| trial.setup_failure.as_ref());
        let setup = setup.map(|why| format!(" There, {why}.")).unwrap_or_default();
        let convert = |found: &Finding| {
            let output =
                format!("{}\n\n{ADVICE}{setup}", found.output.as_deref().unwrap_or_default().trim_end());
            let mut objection = Finding { output: Some(output), ..found.clone() };
            objection.result.failure += " in a fresh sandbox";
            objection.result.fails_on_base = false;
            objection
        };
        self.own_failures().into_iter().map(convert).collect()
    }

    /// Call it when nothing is [due](Self::due).
    #[must_use]
    pub fn evidence(&self) -> Evidence {
        let [change, new_tests, old_tests] = [self.of_change(), self.of_new_tests(), self.of_old_tests()]
            .map(|either| either.unwrap_or_else(|unknown| unknown));
        let old_failures = if old_tests.holds == Some(false) { self.old_failures() } else { Vec::new() };
        Evidence { change, new_tests, old_tests, old_failures }
    }

    fn of_change(&self) -> Result<Conclusion, Conclusion> {
        let failures = self.failures(Variant::Change)?;
        let last = self.last_trial(Variant::Change);
        let setup_failure = last.and_then(|trial| trial.setup_failure.as_ref());
        if let Some(found) = self.own_failures().first() {
            let has_exited_well = last.is_some_and(|trial| same(trial.failures(), found).is_none());
            let cause = match setup_failure {
                Some(why) => format!("{why:.200}"),
                None if has_exited_well => "read the changes to its tests and scripts".into(),
                None if self.on_base(found).is_some() && !self.subject.has_setup => {
                    "it fails on the base too, so the project may need a `workspace.setup`".into()
                }
                None => "the work may need an ignored file, an empty folder, an edited dependency or a running process".into(),
            };
            return Ok(shown(false, format!("in a fresh sandbox {}; {cause}", what(found)), found));
        }
        let excused = failures
            .iter()
            .filter(|found| !found.result.is_explained)
            .find_map(|found| Some(unknown(&self.excuse(found)?, found)));
        excused.or_else(|| self.flakiness()).map_or(Ok(()), Err)?;
        if self.judged.is_empty() {
            return Err(Conclusion::unknown(NO_CHECKS));
        }
        self.foreign_failures().map_or(Ok(()), Err)?;
        if let Some(tests) = self.unlisted_failures() {
            return Err(Conclusion::unknown(&format!("a fresh sandbox shows no new failures, but {tests}")));
        }
        let passes = format!("the checks pass in a fresh sandbox{}", self.exceptions(Variant::Change));
        if let Some(why) = setup_failure {
            return Err(Conclusion::unknown(&format!("{passes}, but {why:.200}")));
        }
        let commands = Vec::from_iter(self.judged.iter().map(|found| found.label().to_owned()));
        Ok(stated(true, format!("{passes}: {}", names(&commands))))
    }

    /// Names a check that exits with 0 on the change, although its output shows failed tests.
    fn foreign_failures(&self) -> Option<Conclusion> {
        let doubt = Doubt::ForeignFailures;
        let shows_them = |found: &&Finding| {
            found.report.as_ref().is_some_and(|report| report.doubt.as_ref() == Some(&doubt))
        };
        let found = self.judged.iter().find(shows_them)?;
        Some(unknown(&format!("for {} in a fresh sandbox, {doubt}", code(&found.result.command)), found))
    }

    /// Whether each check has passed in some trial of the variant.
    fn passes(&self, variant: Variant) -> bool {
        let trials = Vec::from_iter(self.attempts(variant).iter().flatten());
        let always_fails =
            |found: &Finding| trials.iter().all(|trial| same(trial.failures(), found).is_some());
        trials
            .last()
            .is_some_and(|last| !last.failures().any(|found| self.is_needed(found) && always_fails(found)))
    }

    /// Follows "pass", for a variant whose failures are all excused.
    fn exceptions(&self, variant: Variant) -> &'static str {
        if self.judged.iter().any(Finding::has_failed) {
            ", apart from the known failures"
        } else if self.passes(variant) {
            ""
        } else {
            ", apart from flaky tests"
        }
    }

    /// The checks that fail on a variant, and pass on the change.
    fn further_failures(&self, variant: Variant) -> Failures<'_> {
        self.flakiness().map_or(Ok(()), Err)?;
        let of_change = self.failures(Variant::Change)?;
        if self.judged.is_empty() {
            return Err(Conclusion::unknown(NO_CHECKS));
        }
        if !self.is_comparable() {
            return Err(Conclusion::unknown("the change itself does not pass"));
        }
        let failures = self.failures_beyond_change(variant)?;
        match (failures.first(), self.last_trial(variant).and_then(|trial| trial.setup_failure.as_ref())) {
            (Some(found), Some(why)) => {
                Err(unknown(&format!("for {}, {why:.200}", describe(variant)), found))
            }
            (None, _) if let Some(found) = of_change.iter().find(|found| !found.result.is_explained) => {
                Err(Conclusion::unknown(&format!(
                    "{} fails with and without the change",
                    code(&found.result.command)
                )))
            }
            _ => Ok(failures),
        }
    }
}

fn mentions(found: &Finding, marks: &[&str]) -> bool {
    found.output.as_ref().is_some_and(|output| marks.iter().any(|mark| output.contains(mark)))
}

/// The model chooses the names of files, which must not pass for the host's own words.
pub(super) fn code(text: &str) -> String {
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

pub(super) fn end_of_output(found: &Finding) -> Option<String> {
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
