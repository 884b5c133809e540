//! Holds a repair to the gates of CI, and shows what it has changed for each.

use stratavore_proposal::{Draft, Proposal, Suite};
use stratavore_settings::project::{Check, CheckSettings};
use stratavore_test_report::Role;

use super::Tried;
use super::proof::Proof;

/// Whether a check does more than well-known lints and builds, as far as is known.
fn may_test(check: &Check, draft: &Draft, proof: Option<&Proof>) -> bool {
    let at = draft.checks.checks().position(|own| own == *check);
    at.zip(proof).and_then(|(at, proof)| proof.facts.roles.get(at)).is_none_or(|role| *role == Role::Other)
}

/// What a repair of this draft has to run or list.
pub(super) fn of(proposal: &Proposal, Tried { draft, proof, .. }: &Tried) -> Vec<Suite> {
    proposal.suites_of(&draft.checks, &|check| may_test(check, draft, Some(proof)))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Counts {
    passed: u32,
    failed: u32,
}

impl Counts {
    fn sum(self, other: Self) -> Self {
        Self {
            passed: self.passed.saturating_add(other.passed),
            failed: self.failed.saturating_add(other.failed),
        }
    }

    fn describe(self) -> String {
        match self {
            Self { passed: 1, failed: 0 } => "1 test".into(),
            Self { passed, failed: 0 } => format!("{passed} tests"),
            Self { passed, failed } => format!("{passed} of {} tests passing", passed.saturating_add(failed)),
        }
    }
}

/// The tests that these checks have run. `None` if none of them has a test report.
fn tests_run(checks: &[Check], draft: &Draft, proof: &Proof) -> Option<Counts> {
    let count = |check: &Check| {
        let at = draft.checks.checks().position(|own| own == *check)?;
        let found = proof.findings.iter().find(|found| found.check.is_some_and(|facts| facts.index == at))?;
        found
            .report
            .as_ref()
            .map(|report| Counts { passed: report.counts.passed, failed: report.counts.failed })
    };
    checks.iter().filter_map(count).reduce(Counts::sum)
}

fn is_listed(suite: &Suite, checks: &CheckSettings) -> bool {
    checks.not_run.iter().any(|entry| entry.suite == suite.name)
}

/// Names the first suite that a repaired file neither runs nor lists. Without a `proof`, only the file is judged.
pub(super) fn find_dropped(suites: &[Suite], draft: &Draft, proof: Option<&Proof>) -> Option<String> {
    let suite = suites.iter().find(|suite| {
        let own = suite.checks_in(&draft.checks);
        let runs_tests = || {
            own.iter().any(|check| may_test(check, draft, proof))
                && proof.is_none_or(|proof| {
                    tests_run(&own, draft, proof) != Some(Counts { passed: 0, failed: 0 })
                })
        };
        let is_run = if suite.is_test { runs_tests() } else { !own.is_empty() };
        !is_run && !is_listed(suite, &draft.checks)
    })?;
    let lack = if suite.is_test { "runs any test" } else { "exists" };
    Some(format!("no check named \"{}\" {lack}, and `checks.not_run` does not list that suite", suite.name))
}

fn describe(suite: &Suite, Tried { draft, proof, .. }: &Tried) -> String {
    let own = suite.checks_in(&draft.checks);
    match tests_run(&own, draft, proof) {
        _ if is_listed(suite, &draft.checks) => "not run".into(),
        Some(counts) => counts.describe(),
        None if own.iter().any(|check| proof.failed_checks.contains(&check.command())) => "fails".into(),
        // Nothing counts what a lint has looked at, so the person has to see its command.
        None if !suite.is_test && (proof.failure.is_none() || !proof.failed_checks.is_empty()) => {
            format!(
                "`{:.100}`",
                Vec::from_iter(own.iter().map(Check::command)).join("; ").replace('\n', "; ")
            )
        }
        None if proof.failure.is_some() => "no result".into(),
        None => "passes, without a test report".into(),
    }
}

/// The commands that no longer run, such as a lint or a build. The checks of suites are compared by their counts instead.
fn removed_checks(suites: &[Suite], before: &CheckSettings, after: &CheckSettings) -> Vec<String> {
    let of_suites = suites.iter().filter(|suite| suite.is_test).flat_map(|suite| suite.checks_in(before));
    let accounted = Vec::from_iter(after.checks().chain(of_suites).map(|check| check.command()));
    let commands = before.checks().map(|check| check.command());
    commands.filter(|command| !accounted.contains(command)).collect()
}

/// Says what a repair has changed.
pub(super) fn compare(suites: &[Suite], before: &Tried, after: &Tried) -> Vec<String> {
    let total = |Tried { draft, proof, .. }: &Tried| {
        tests_run(&Vec::from_iter(draft.checks.checks()), draft, proof).map(|counts| counts.passed)
    };
    let line = |suite: &Suite| {
        format!("{}: {} -> {}\n", suite.name, describe(suite, before), describe(suite, after))
    };
    let [old, new] =
        [before, after].map(|side| total(side).map_or_else(|| "unknown".into(), |count| count.to_string()));
    let table =
        String::from_iter(suites.iter().map(line).chain([format!("all tests that pass: {old} -> {new}\n")]));
    let mut notes = vec!["before and after the repair:".into(), table];
    let removed = removed_checks(suites, &before.draft.checks, &after.draft.checks);
    if !removed.is_empty() {
        notes.push(format!(
            "warning: the repair has removed or changed these checks: {}",
            removed.join("; ").replace('\n', "; ")
        ));
    }
    if total(after) < total(before) {
        notes.push("warning: fewer tests are known to pass than before the repair, so read the file before you commit it".into());
    }
    notes
}
