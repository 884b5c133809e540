//! Decides which trial comes next, and how little of each check it has to run.

use std::collections::BTreeSet;

use stratavore_checkpoint::Variant;
use stratavore_test_report::Role;

use super::{Finding, FreshRun, Stage, Trial, Trials};
use crate::sessions::core::check_runs::{RunOrder, Scope, same};

/// One trial to make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Of(Variant),
    /// Only the changed test files, on the change. If they fail alone, their failure elsewhere says nothing.
    Control,
}

impl Probe {
    #[must_use]
    pub const fn variant(self) -> Variant {
        match self {
            Self::Of(variant) => variant,
            Self::Control => Variant::Change,
        }
    }

    /// For a sentence.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Of(variant) => super::describe(variant),
            Self::Control => "a selection of the change's tests",
        }
    }
}

impl Trials {
    /// The trials to make next, which may run side by side. A failure that matters is repeated once, and alone, to tell it from chance.
    #[must_use]
    pub fn due(&self) -> Vec<Probe> {
        let sides = [Variant::Change, Variant::Base];
        if self.subject.stage == Stage::BeforeChecks
            && !self.attempts(Variant::Change).is_empty()
            && !self.serves_as_checks()
        {
            // The base can only help with tests that have names.
            let has_names = self.judged.iter().any(|found| found.failed_tests().next().is_some());
            return if has_names { self.untried(sides) } else { Vec::new() };
        }
        let first = self.due_among(sides);
        if !first.is_empty() || !self.is_comparable() {
            return first;
        }
        let mixed = self.due_among([Variant::NewTests, Variant::OldTests]);
        if !mixed.is_empty()
            && self.control.is_none()
            && self.scopes(Probe::Control).contains(&Scope::Selected)
        {
            vec![Probe::Control]
        } else {
            mixed
        }
    }

    fn is_distinct(&self, variant: Variant) -> bool {
        self.subject.comparison.overlays.contains_key(&variant) && self.original(variant) == variant
    }

    fn untried(&self, variants: [Variant; 2]) -> Vec<Probe> {
        variants
            .into_iter()
            .filter(|variant| self.is_distinct(*variant) && self.attempts(*variant).is_empty())
            .map(Probe::Of)
            .collect()
    }

    fn due_among(&self, variants: [Variant; 2]) -> Vec<Probe> {
        let needs_repeat = |variant: &Variant| match self.attempts(*variant) {
            [Ok(only)] if *variant == Variant::Change => only
                .failures()
                .any(|found| same(&self.judged, found).is_none_or(|judged| !judged.result.is_explained)),
            [Ok(only)] => only.failures().any(|found| {
                found.is_conclusive && self.is_needed(found) && !self.is_accounted_for(*variant, found)
            }),
            [Err(_)] => true,
            _ => false,
        };
        let mut due = self.untried(variants);
        if due.is_empty() {
            due.extend(
                variants
                    .into_iter()
                    .filter(|variant| self.is_distinct(*variant))
                    .find(needs_repeat)
                    .map(Probe::Of),
            );
        }
        due
    }

    #[must_use]
    pub fn order(&self, probe: Probe) -> RunOrder {
        let comparison = &self.subject.comparison;
        let test_files = BTreeSet::from_iter(comparison.tests.iter().chain(&comparison.edited));
        let must_see_passes =
            probe == Probe::Of(Variant::Change) && !self.subject.policy.withdrawn.is_empty();
        RunOrder {
            scopes: self.scopes(probe),
            files_to_list: if must_see_passes { comparison.tests.clone() } else { Vec::new() },
            // A script or a setting among them is no test file.
            test_files: test_files
                .into_iter()
                .filter(|file| comparison.tests.contains(file) || !comparison.shared.contains(file))
                .cloned()
                .collect(),
            changed: (probe == Probe::Of(Variant::Change)).then(|| comparison.changed.clone()),
        }
    }

    pub(super) fn scopes(&self, probe: Probe) -> Vec<Scope> {
        let mut scopes = self.subject.scopes.clone();
        // Where the change mends something, that may also be the work of its tests alone.
        let mends = || !self.failures_beyond_change(Variant::Base).is_ok_and(|failures| failures.is_empty());
        if matches!(probe, Probe::Of(Variant::Change | Variant::Base)) || mends() {
            return scopes;
        }
        // A script that only lints now may have run tests before.
        if probe == Probe::Of(Variant::OldTests) && !self.subject.comparison.shared.is_empty() {
            return scopes;
        }
        let mut is_followed = false;
        for (found, check) in self.judged.iter().rev().filter_map(|found| Some((found, found.check?))) {
            let scope = match (check.role, check.least) {
                _ if found.may_build() && is_followed => Scope::Whole,
                (Role::Lint | Role::Build, _) | (_, Scope::Skip) => Scope::Skip,
                (_, Scope::Selected)
                    if found.report.is_some()
                        && (probe == Probe::Control || self.control_of(found).is_some()) =>
                {
                    Scope::Selected
                }
                _ if probe == Probe::Control => Scope::Skip,
                _ => Scope::Whole,
            };
            is_followed |= scope != Scope::Skip;
            scopes.get_mut(check.index).into_iter().for_each(|entry| *entry = scope);
        }
        scopes
    }

    /// The run of the changed test files alone, if it agrees with the whole run.
    pub(super) fn control_of(&self, whole: &Finding) -> Option<&Finding> {
        let alone = same(&self.control.as_ref()?.as_ref().ok()?.findings, whole)?;
        let report = alone.report.as_ref()?;
        (report.doubt.is_none() && report.ran() > 0 && alone.failed_names().is_subset(&whole.failed_names()))
            .then_some(alone)
    }

    fn clean_trial(&self) -> Option<&Trial> {
        self.last_trial(Variant::Change)
            .filter(|trial| trial.setup_failure.is_none() && !trial.has_changed_files)
    }

    /// Whether the session's own run of its checks could add nothing.
    fn serves_as_checks(&self) -> bool {
        // If most tests fail, the fresh sandbox probably lacks something that the session has.
        let is_excused = |found: &Finding| {
            found.result.is_explained
                && found.report.as_ref().is_some_and(|report| report.counts.passed >= report.counts.failed)
        };
        self.clean_trial().is_some()
            && self.judged.iter().all(|found| !found.has_failed() || is_excused(found))
    }

    /// Call it when nothing is [due](Self::due).
    #[must_use]
    pub fn fresh_run(&self) -> FreshRun {
        let serves_as_checks = self.serves_as_checks();
        let base = self
            .attempts(Variant::Base)
            .iter()
            .flatten()
            .filter(|trial| !serves_as_checks && trial.setup_failure.is_none());
        FreshRun {
            findings: self.judged_with_new_tests(),
            is_clean: self.clean_trial().is_some(),
            serves_as_checks,
            base: base.map(|trial| trial.findings.clone()).collect(),
            changed: Some(self.subject.comparison.changed.clone()),
        }
    }
}
