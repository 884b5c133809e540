//! Keeps track of CI's gates in a draft. Each is run by a check, or is listed under `checks.not_run`.

use stratavore_settings::project::{self, CheckSettings, UnrunSuite};

use crate::render::excerpt;
use crate::{Check, Proposal, Purpose, Reason};

const NAME_CHARS_MAX: usize = 100;
/// A file takes 100.
const UNRUN_MAX: usize = 40;

/// A test suite or another gate that a repair must keep or list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suite {
    pub name: String,
    /// The command of the check that runs it. `None` if it is not run.
    pub command: Option<String>,
    /// Otherwise it is a lint or a build, whose check need not run any test.
    pub is_test: bool,
}

/// A name that needs no quotes in YAML, so that no formatter changes it.
pub(crate) fn name(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ",._/()@=:-".contains(c);
    let words =
        text.split(|c| !is_plain(c)).map(|word| word.trim_end_matches(':')).filter(|word| !word.is_empty());
    let line = Vec::from_iter(words).join(" ");
    let line = line.trim_start_matches(|c: char| !c.is_ascii_alphabetic() && c != '.');
    format!("{line:.NAME_CHARS_MAX$}").trim_end_matches([' ', ':']).into()
}

/// For one test command of a job that has others.
pub(crate) fn name_of_command(job: &str, command: &str) -> String {
    name(&format!("{job} ({})", excerpt(command, 50)))
}

pub(crate) fn unrun_entry(suite: &str, reason: &Reason) -> UnrunSuite {
    UnrunSuite { suite: suite.into(), reason: Some(name(&reason.to_string())) }
}

impl Reason {
    /// Whether tests that are left out for it are missed. The others are no part of an ordinary pull request's CI, or run anyway.
    pub(crate) const fn loses_tests(&self) -> bool {
        !matches!(
            self,
            Self::Publishes
                | Self::OtherPlatform
                | Self::OtherToolchain
                | Self::NotForPullRequests
                | Self::MayFail
                | Self::NoCheck
                | Self::Redundant
        )
    }

    /// Whether a later step may need one that is left out for it.
    pub(crate) const fn loses_step(&self) -> bool {
        self.loses_tests() && !matches!(self, Self::GitState | Self::Documentation)
    }
}

impl Check {
    pub(crate) const fn is_test(&self) -> bool {
        matches!(self.purpose, Purpose::Test | Purpose::BrowserTest)
    }

    /// The entry for a check that is given up. `None` unless it is a gate of CI.
    pub(crate) fn lost_gate(&self, reason: &Reason) -> Option<(String, Reason)> {
        Some((self.gate.as_ref()?.suite.clone(), reason.clone()))
    }
}

impl Proposal {
    /// The content of `checks.not_run`.
    pub(crate) fn unrun_suites(&self) -> Vec<UnrunSuite> {
        let mut all = Vec::from_iter(
            self.not_run.iter().take(UNRUN_MAX).map(|(suite, reason)| unrun_entry(suite, reason)),
        );
        let more = self.not_run.len().saturating_sub(UNRUN_MAX);
        all.extend((more > 0).then(|| UnrunSuite { suite: format!("and {more} more suites"), reason: None }));
        all
    }

    /// The suites of a draft. `may_test` judges the checks that do not come from this proposal.
    #[must_use]
    pub fn suites_of(&self, draft: &CheckSettings, may_test: &dyn Fn(&project::Check) -> bool) -> Vec<Suite> {
        let commands = self.check_commands();
        // A guess only has to be accounted for where CI has no tests.
        let has_ci_suites = self.gates.iter().any(|gate| gate.is_test);
        let is_test =
            |name: &str| self.gates.iter().find(|gate| gate.suite == name).is_none_or(|gate| gate.is_test);
        let running = draft.checks().filter_map(|check| {
            let command = check.command();
            let proposed = self.checks.iter().zip(&commands).find(|(_, known)| **known == command);
            let name = match (proposed, &check.name) {
                (Some((Check { gate: Some(gate), .. }, _)), _) => gate.suite.clone(),
                (Some((own, _)), _) => {
                    let is_suite = own.is_test() && !has_ci_suites;
                    is_suite.then(|| name(&format!("the tests of {}", own.origin.name)))?
                }
                (None, Some(name)) if !is_test(name) => name.clone(),
                (None, _) => {
                    may_test(&check).then(|| check.name.clone().unwrap_or_else(|| name(&command)))?
                }
            };
            Some((name, Some(command)))
        });
        let listed = draft.not_run.iter().map(|entry| (entry.suite.clone(), None));
        running
            .chain(listed)
            .map(|(name, command)| Suite { is_test: is_test(&name), name, command })
            .collect()
    }

    /// What CI does before these failed checks, and this proposal does not.
    #[must_use]
    pub fn lost_steps(&self, failed: &[String]) -> Vec<String> {
        let checks =
            self.checks.iter().zip(self.check_commands()).filter(|(_, command)| failed.contains(command));
        crate::unique(checks.flat_map(|(check, _)| check.origin.lost_steps.iter().map(ToString::to_string)))
    }
}

impl Suite {
    /// The checks of a repaired file that run it: those with its name, or else those that still have its command.
    #[must_use]
    pub fn checks_in(&self, repaired: &CheckSettings) -> Vec<project::Check> {
        let has_name = |check: &project::Check| {
            check
                .name
                .as_ref()
                .is_some_and(|name| name.starts_with(&self.name) && is_whole(&name[self.name.len()..]))
        };
        let named = Vec::from_iter(repaired.checks().filter(has_name));
        let has_command =
            |check: &_| self.command.as_ref().is_some_and(|old| project::Check::command(check).contains(old));
        if named.is_empty() { repaired.checks().filter(has_command).collect() } else { named }
    }
}

/// Several checks of one suite are told apart by a part in brackets.
fn is_whole(rest_of_name: &str) -> bool {
    rest_of_name.is_empty() || rest_of_name.starts_with(" [")
}
