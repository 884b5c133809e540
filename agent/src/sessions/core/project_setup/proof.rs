//! Judges one run of a draft in a fresh sandbox. That is stricter than a task's result: the setup must succeed, and every check must run.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stratavore_journal::setup::Files;
use stratavore_proposal::Draft;
use stratavore_settings::project::{Check, NAME};
use stratavore_test_report::{Policy, Role};

use crate::sessions::core::check_runs::{self, CheckFacts};
use crate::sessions::core::evidence::{Attempt, PreviewFailure, Trial};
use crate::sessions::core::feedback;
use crate::sessions::core::verdict::{self, Finding};

const LINES_SHOWN: usize = 25;
const NAMES_SHOWN: usize = 5;
/// What the coding agent is shown of all failures together.
const DETAILS_BYTES_MAX: usize = 16 << 10;

/// What a proof does beside the setup and the checks.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Extent {
    /// The repository's own formatter may rewrite the draft first. Otherwise it could fail the lint, here and in CI.
    pub formats: bool,
    /// The checks then run without the repository's files, where one must fail. `true` passes from nothing too.
    pub has_control: bool,
    /// The places of the checks that an earlier proof has settled, each with its place there.
    pub settled: Vec<(usize, usize)>,
    /// The places of those in which tests have passed.
    pub settled_with_tests: Vec<usize>,
    pub is_preview_settled: bool,
}

/// What only a proof finds out in its trial.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// The files of the draft that the formatter has rewritten, without changing their meaning.
    pub formatted: Files,
    pub is_format_refused: bool,
    /// The versions in use.
    pub tools: Vec<String>,
    /// Of each check, also if the setup has failed.
    pub roles: Vec<Role>,
    /// What the setup and the checks have done to files that git does not ignore, like the next.
    pub added_files: BTreeSet<String>,
    pub changed_files: BTreeSet<String>,
    /// A sentence for each server of a preview that works.
    pub preview_answers: Vec<String>,
    pub passes_without_files: bool,
    /// The environment has been built, whatever has failed later.
    pub is_installed: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Proof {
    pub(super) failure: Option<String>,
    pub(super) is_installed: bool,
    /// Their commands. Empty if the setup has failed too.
    pub(super) failed_checks: Vec<String>,
    /// The step of the setup that has failed, counted from 1.
    pub(super) failed_step: Option<usize>,
    /// Those that could be recorded as known failures, or that are tolerated.
    pub(super) failed_tests: BTreeSet<String>,
    pub(super) findings: Vec<Finding>,
    pub(super) preview_failure: Option<PreviewFailure>,
    pub(super) shortfalls: Vec<String>,
    /// Of the first failure, for a person.
    pub(super) output: String,
    /// Of all failures, for the coding agent.
    pub(super) details: String,
    pub(super) facts: Facts,
    commands: Vec<String>,
}

pub(super) fn last_lines(output: &str) -> String {
    let lines = Vec::from_iter(output.trim_end().lines().map(|line| format!("{line:.200}")));
    lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n")
}

pub(super) fn some_of<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let mut names = names.into_iter();
    let first =
        Vec::from_iter(names.by_ref().take(NAMES_SHOWN).map(|name| format!("{name:.100}"))).join(", ");
    if names.next().is_some() { format!("{first} and more") } else { first }
}

impl Facts {
    /// `None` if the formatter has changed nothing.
    pub(super) fn formatted(&self, draft: &Draft) -> Option<Draft> {
        if self.formatted.is_empty() {
            return None;
        }
        with_layout(draft, self.formatted.clone())
    }
}

/// The draft with the `changed` texts. `None` unless it still means the same.
#[must_use]
pub fn with_layout(draft: &Draft, mut changed: Files) -> Option<Draft> {
    let text = changed.remove(NAME).unwrap_or_else(|| draft.text.clone());
    let mut new_files = draft.new_files.clone();
    new_files.extend(changed.into_iter().filter(|(name, _)| draft.new_files.contains_key(name)));
    Draft::parse(text, new_files).ok().filter(|formatted| formatted.is_equivalent(draft))
}

/// Whether its report names all that has failed.
fn is_explained(found: &Finding) -> bool {
    found.is_conclusive
        && found.failed_tests().next().is_some()
        && found.report.as_ref().is_some_and(|report| report.doubt.is_none())
}

fn is_same_apart_from_name(one: &Check, other: &Check) -> bool {
    *one == Check { name: one.name.clone(), ..other.clone() }
}

/// Whether `new` runs nothing but checks of `old`, in the same order and under the same conditions.
pub(super) fn adds_no_check(old: &Draft, new: &Draft) -> bool {
    let conditions = |draft: &Draft| (draft.checks.port, draft.checks.timeout);
    let mut known = old.checks.checks();
    (&old.workspace, &old.new_files) == (&new.workspace, &new.new_files)
        && conditions(old) == conditions(new)
        && new.checks.checks().all(|check| known.any(|other| is_same_apart_from_name(&check, &other)))
}

impl Extent {
    /// Leaves out the tests and the preview on which the differences between both drafts have no effect.
    pub(super) fn after(mut self, before: Option<(&Draft, &Proof)>, draft: &Draft) -> Self {
        let Some((old, proof)) = before.filter(|(old, proof)| {
            old.workspace == draft.workspace && proof.findings.len() == old.checks.commands.len()
        }) else {
            return self;
        };
        let checks = Vec::from_iter(draft.checks.checks());
        for (before, (check, found)) in old.checks.checks().zip(&proof.findings).enumerate() {
            match checks.iter().position(|new| is_same_apart_from_name(new, &check)) {
                // A build that has failed can still have made what the tests or the preview need.
                None if found.may_build() => return self,
                Some(now) if self.settled.iter().any(|(known, _)| *known == now) => {}
                Some(now) if found.report.is_some() && (!found.has_failed() || is_explained(found)) => {
                    self.settled.push((now, before));
                    if found.report.as_ref().is_some_and(|report| report.counts.passed > 0) {
                        self.settled_with_tests.push(now);
                    }
                }
                _ => {}
            }
        }
        self.is_preview_settled = old.preview == draft.preview;
        self
    }

    /// Adds what was left out.
    pub(super) fn complete(
        &self,
        mut trial: Trial,
        before: Option<(&Draft, &Proof)>,
        draft: &Draft,
    ) -> Trial {
        let Some((_, proof)) = before.filter(|_| trial.setup_failure.is_none()) else { return trial };
        for &(index, before) in &self.settled {
            let mut found = proof.findings[before].clone();
            found.check = found.check.map(|check| CheckFacts { index, ..check });
            found.result.name = draft.checks.checks().nth(index).and_then(|check| check.name);
            found.result.fails_on_base = false;
            found.result.is_explained = false;
            trial.findings.push(found);
        }
        trial.findings.sort_by_key(|found| found.check.map(|check| check.index));
        if !self.settled.is_empty() {
            trial.proof.added_files.extend(proof.facts.added_files.iter().cloned());
            trial.proof.changed_files.extend(proof.facts.changed_files.iter().cloned());
        }
        if self.is_preview_settled {
            trial.preview_failure.clone_from(&proof.preview_failure);
            trial.proof.preview_answers.clone_from(&proof.facts.preview_answers);
        }
        trial
    }
}

impl Proof {
    pub(super) fn failed(why: impl Into<String>) -> Self {
        Self { failure: Some(why.into()), ..Self::default() }
    }

    pub(super) fn of(draft: &Draft, attempt: Attempt) -> Self {
        let trial = match attempt {
            Ok(trial) => trial,
            Err(why) => return Self::failed(format!("it could not be tested: {why:.300}")),
        };
        let policy = Policy { known_failures: draft.checks.known_failures.clone(), ..Policy::default() };
        let mut proof = Self {
            is_installed: trial.proof.is_installed,
            findings: trial
                .findings
                .iter()
                .map(|found| check_runs::judge(found, &[], &[], &policy))
                .collect(),
            preview_failure: trial.preview_failure,
            shortfalls: trial.shortfalls,
            facts: trial.proof,
            commands: draft.checks.commands.clone(),
            ..Self::default()
        };
        if let Some(why) = trial.setup_failure {
            let is_named =
                |step: &String| draft.workspace.step_name(step).is_some_and(|name| why.starts_with(&name));
            proof.failed_step = draft.workspace.steps.iter().position(is_named).map(|at| at + 1);
            proof.details = format!("{why}. The end of its output:\n\n{}", trial.setup_output);
            proof.output = trial.setup_output;
            proof.failure = Some(why);
            return proof;
        }
        let failed = Vec::from_iter(proof.findings.iter().filter(|found| found.counts()));
        let room = DETAILS_BYTES_MAX / failed.len().max(1);
        proof.details = String::from_iter(failed.iter().filter_map(|found| feedback::quote(found, room)));
        let explained = failed.iter().filter(|found| is_explained(found));
        proof.failed_tests =
            explained.flat_map(|found| found.counting_tests()).map(|test| test.name.clone()).collect();
        proof.conclude();
        proof
    }

    /// Says what follows from the findings.
    fn conclude(&mut self) {
        let failed = Vec::from_iter(self.findings.iter().filter(|found| found.counts()));
        self.failed_checks =
            failed.iter().filter_map(|found| self.commands.get(found.check?.index)).cloned().collect();
        self.output = failed.first().and_then(|found| found.output.clone()).unwrap_or_default();
        self.failure = if !failed.is_empty() {
            Some(verdict::judge(&self.findings, 0, 0).0.problem)
        } else {
            (self.findings.len() < self.commands.len()).then(|| "not all checks have run".into())
        };
    }

    /// Tests that lack a service say nothing about the code, so they must not be excused.
    pub(super) fn explain_by_services(&mut self, draft: &Draft, lacks_services: bool) {
        let Some(failure) = self.failure.as_mut().filter(|_| !self.failed_checks.is_empty()) else { return };
        let provided =
            Vec::from_iter(draft.workspace.servers.iter().map(|(engine, server)| server.port(*engine)));
        let outputs = self.findings.iter().filter(|found| found.counts()).flat_map(|found| &found.output);
        let output = String::from_iter(outputs.chain([&self.details]).map(|text| format!("{text}\n")));
        match stratavore_proposal::unreachable_in(&output, &provided) {
            Some((name, port)) => {
                *failure += &format!(
                    "; the tests cannot reach {name} on port {port}, which `workspace.services` has to provide"
                );
            }
            None if lacks_services => *failure += "; the tests may need a service that was left out",
            None => return,
        }
        self.failed_tests.clear();
    }

    /// Lets a check pass whose tests mostly do. Each task then compares its failures with those of its base.
    pub(super) fn tolerate_failing_tests(&mut self) {
        if self.failed_tests.is_empty() {
            return;
        }
        let policy = Policy { excuses_base: true, ..Policy::default() };
        for found in self.findings.iter_mut().filter(|found| found.counts() && is_explained(found)) {
            if found.report.as_ref().is_some_and(|report| report.counts.passed > report.counts.failed) {
                *found = check_runs::judge(found, &[], &[found], &policy);
            }
        }
        self.conclude();
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.facts.tools.is_empty() {
            lines.push(format!("using {}", self.facts.tools.join(", ")));
        }
        for found in &self.findings {
            let label = found.label();
            lines.push(match found.result.failure.as_str() {
                "" => format!("passed: {label}"),
                _ if found.result.is_explained => format!("no new failures: {label}"),
                failure => format!("failed: {label} ({failure})"),
            });
        }
        let summaries = check_runs::summaries(&self.findings);
        for summary in &summaries {
            let check = if summaries.len() > 1 { format!("{}: ", summary.check) } else { String::new() };
            lines.push(format!("tests: {check}{summary}"));
        }
        lines.extend(self.facts.preview_answers.iter().map(|answer| format!("preview works: {answer}")));
        if self.failure.is_some() {
            lines.extend(self.shortfalls.iter().map(|text| format!("note: {text}")));
        }
        lines
    }

    /// About a draft that has passed.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.shortfalls.iter().map(|text| format!("warning: {text}")));
        if !self.failed_tests.is_empty() {
            let count = self.failed_tests.len();
            all.push(format!(
                "warning: {count} of the tests failed without any change, so they cannot judge a task: {}; \
                 `stratavore init --record-failures` accepts that",
                some_of(&self.failed_tests)
            ));
        }
        let Facts { added_files, changed_files, .. } = &self.facts;
        if !changed_files.is_empty() {
            all.push(format!(
                "warning: the setup or the checks change {}, which git tracks; commit the result, or use a command that changes nothing",
                some_of(changed_files)
            ));
        }
        if !added_files.is_empty() {
            all.push(format!(
                "warning: the setup or the checks write {}; commit these files or add them to .gitignore, or they will appear in every \
                 task's diff",
                some_of(added_files)
            ));
        }
        if let Some(failure) = &self.preview_failure {
            all.push(format!(
                "warning: the preview does not work yet: {:.300}; edit its section, or run `stratavore init --repair`",
                failure.what
            ));
        }
        all
    }
}
