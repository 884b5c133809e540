//! Shows the gates of CI that a draft does not run, and asks which of them to waive.

use std::collections::BTreeSet;

use stratavore_proposal::Suite;
use stratavore_settings::project::{Check, CheckSettings, NAME};
use stratavore_test_report::{Invocation, Role};

use super::files::Draft;
use super::proof::Proof;
use super::{InitArgs, say, show};
use crate::app::App;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Failure, Result};
use crate::term::prompt::{Usually, offer};

/// Whether a check does more than well-known lints and builds.
pub(super) fn may_test(repository: &Repository, check: &Check) -> bool {
    let top = &repository.root;
    let dir = top.join(check.dir.as_deref().unwrap_or_default());
    stratavore_test_report::role(Invocation { command: &check.run, top, dir: &dir, junit: &check.junit })
        == Role::Other
}

pub(super) fn show_open(checks: &CheckSettings) {
    let open = Vec::from_iter(checks.open_suites().map(ToString::to_string));
    if !open.is_empty() {
        say("these gates of CI do not run:");
        show(&open.join("\n"));
    }
}

/// Adds the waivers of `--waive`, and those that the person agrees to. `--yes` waives nothing.
pub(super) fn waive(app: &App, args: &InitArgs, draft: Draft) -> Result<Draft> {
    let is_named = |name: &String, suite: &str| name.trim().eq_ignore_ascii_case(suite);
    for name in args
        .waive
        .iter()
        .filter(|name| !draft.checks.not_run.iter().any(|entry| is_named(name, &entry.suite)))
    {
        say(&format!(
            "warning: `{name}` is not among the suites that do not run, so --waive has no effect on it"
        ));
    }
    let mut names = BTreeSet::new();
    for entry in draft.checks.open_suites() {
        let question = format!("Waive {entry}, so that results no longer warn about it?");
        if args.waive.iter().any(|name| is_named(name, &entry.suite))
            || (!args.yes && offer(app, &question, Usually::No)?)
        {
            names.insert(entry.suite.clone());
        }
    }
    if names.is_empty() {
        return Ok(draft);
    }
    let text = stratavore_proposal::with_waivers(&draft.text, &names);
    text.and_then(|text| Draft::parse(text, draft.new_files).ok()).ok_or_else(|| {
        Failure::usage(format!("cannot add the waivers to {NAME}"))
            .cause("its `checks` section has an unusual layout")
            .advise("list those names under `checks.waived` yourself")
    })
}

pub(super) fn warn_of_open(checks: &CheckSettings) {
    for entry in checks.open_suites() {
        let option = shlex::try_quote(&entry.suite).unwrap_or_default();
        say(&format!(
            "warning: {entry} does not run, so a task can break what it checks; every result warns of that until you run `stratavore init` \
             with --repair or --waive {option}"
        ));
    }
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
fn tests_run(checks: &[Check], proof: &Proof) -> Option<Counts> {
    // The cluster keeps only the beginning of a long command.
    let count = |check: &Check| {
        let label = check.name.clone().unwrap_or_else(|| check.command()).replace(char::is_control, " ");
        let summaries =
            proof.tests.iter().filter(|tests| label.starts_with(tests.check.trim_end_matches('…')));
        summaries
            .max_by_key(|tests| tests.check.len())
            .map(|tests| Counts { passed: tests.passed, failed: tests.failed })
    };
    checks.iter().filter_map(count).reduce(Counts::sum)
}

fn is_listed(suite: &Suite, checks: &CheckSettings) -> bool {
    checks.not_run.iter().any(|entry| entry.suite == suite.name)
}

/// The first suite that a repaired file neither runs nor lists. Without a `proof`, only the file is judged.
pub(super) fn find_dropped<'a>(
    suites: &'a [Suite],
    repository: &Repository,
    checks: &CheckSettings,
    proof: Option<&Proof>,
) -> Option<&'a Suite> {
    suites.iter().find(|suite| {
        let own = suite.checks_in(checks);
        let runs_tests = || {
            own.iter().any(|check| may_test(repository, check))
                && proof.is_none_or(|proof| tests_run(&own, proof) != Some(Counts { passed: 0, failed: 0 }))
        };
        let is_run = if suite.is_test { runs_tests() } else { !own.is_empty() };
        !is_run && !is_listed(suite, checks)
    })
}

fn describe(suite: &Suite, draft: &Draft, proof: &Proof) -> String {
    let own = suite.checks_in(&draft.checks);
    match tests_run(&own, proof) {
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

/// Shows what a repair has changed.
pub(super) fn compare(suites: &[Suite], before: (&Draft, &Proof), after: (&Draft, &Proof)) {
    let total = |(draft, proof): (&Draft, &Proof)| {
        tests_run(&Vec::from_iter(draft.checks.checks()), proof).map(|counts| counts.passed)
    };
    let line = |suite: &Suite| {
        format!(
            "{}: {} -> {}",
            suite.name,
            describe(suite, before.0, before.1),
            describe(suite, after.0, after.1)
        )
    };
    let [old, new] =
        [before, after].map(|side| total(side).map_or_else(|| "unknown".into(), |count| count.to_string()));
    say("before and after the repair:");
    show(
        &Vec::from_iter(suites.iter().map(line).chain([format!("all tests that pass: {old} -> {new}")]))
            .join("\n"),
    );
    let removed = removed_checks(suites, &before.0.checks, &after.0.checks);
    if !removed.is_empty() {
        say("warning: the repair has removed or changed these checks:");
        show(&removed.join("\n"));
    }
    if total(after) < total(before) {
        say(
            "warning: fewer tests are known to pass than before the repair, so read the file before you commit it",
        );
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::TestSummary;

    use super::*;

    #[test]
    fn a_summary_counts_only_passing_tests_as_passing() {
        let draft = Draft::parse("checks: [{name: api, run: pytest}]".into(), Default::default()).unwrap();
        for (is_test, counts, has_failed, expected) in [
            (true, Some((2, 38)), true, "2 of 40 tests passing"),
            (true, Some((39, 1)), false, "39 of 40 tests passing"),
            (true, Some((40, 0)), false, "40 tests"),
            (true, Some((1, 0)), false, "1 test"),
            (true, None, true, "fails"),
            (true, None, false, "passes, without a test report"),
            (false, None, true, "fails"),
            (false, None, false, "`pytest`"),
        ] {
            let mut proof = if has_failed { Proof::failed("a check has failed") } else { Proof::default() };
            proof.failed_checks.extend(has_failed.then(|| "pytest".into()));
            proof.tests.extend(counts.map(|(passed, failed)| TestSummary {
                check: "api".into(),
                passed,
                failed,
                ..Default::default()
            }));
            let suite = Suite { name: "api".into(), command: None, is_test };
            assert_eq!(describe(&suite, &draft, &proof), expected);
        }
    }
}
