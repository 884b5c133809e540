//! Decides what the runs of one check say about a change. A session and its evidence both ask here.

use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;

use serde::{Deserialize, Serialize};
use stratavore_journal::test_list::{ListedTest, TestList};
use stratavore_test_report::{JudgedTest, Judgement, Policy, Report, Role, Summary, Test, TestVerdict};

use super::verdict::Finding;

/// How much of one check is run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    Skip,
    #[default]
    Whole,
    /// Only [`RunOrder::test_files`], if they can be selected safely.
    Selected,
}

/// Says how to run a task's checks once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunOrder {
    /// For each check. Without an entry it runs whole.
    pub scopes: Vec<Scope>,
    pub test_files: Vec<String>,
    /// The task's changed files, if this is a run on the change.
    pub changed: Option<BTreeSet<String>>,
    /// If a report names only failures, the tests of these files are added from a run of their own.
    pub files_to_list: Vec<String>,
}

/// Who has asked for a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    Project,
    /// It says what the task is to achieve, so no failure is excused.
    Launch,
}

/// What a run has shown about the check itself.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct CheckFacts {
    /// Its place among the task's checks.
    pub index: usize,
    pub origin: Origin,
    pub role: Role,
    /// The least that covers [`RunOrder::test_files`].
    pub least: Scope,
}

impl Finding {
    /// The name of the check, or else its command.
    #[must_use]
    pub fn label(&self) -> &str {
        self.result.name.as_ref().unwrap_or(&self.result.command)
    }

    pub fn failed_tests(&self) -> impl Iterator<Item = &Test> {
        self.report.iter().flat_map(Report::failures)
    }

    #[must_use]
    pub fn failed_names(&self) -> HashSet<&str> {
        self.failed_tests().map(|test| test.name.as_str()).collect()
    }

    /// The tests that count against the change.
    pub fn counting_tests(&self) -> impl Iterator<Item = &Test> {
        self.judgement.iter().flat_map(Judgement::counting).map(|judged| &judged.test)
    }

    pub fn excused_tests(&self) -> impl Iterator<Item = &JudgedTest> {
        self.judgement.iter().flat_map(Judgement::excused)
    }

    /// Whether a test counts only for what its message says. That takes a second whole run, since the message may vary.
    #[must_use]
    pub fn has_new_reasons(&self) -> bool {
        self.judgement.as_ref().is_some_and(|all| !all.old_reasons.is_empty())
    }

    /// Whether a test that counts here also fails in `other`.
    #[must_use]
    pub fn is_confirmed_by(&self, other: &Self) -> bool {
        let failed = other.failed_names();
        self.counting_tests().any(|test| failed.contains(test.name.as_str()))
    }

    /// Whether a later check may need what this one builds.
    #[must_use]
    pub fn may_build(&self) -> bool {
        self.report.is_none() && self.check.is_some_and(|check| check.role != Role::Lint)
    }
}

/// The finding for the same check.
pub fn same<'a>(findings: impl IntoIterator<Item = &'a Finding>, wanted: &Finding) -> Option<&'a Finding> {
    let key = |found: &Finding| found.check.map(|check| check.index);
    findings
        .into_iter()
        .find(|found| key(found) == key(wanted) && found.result.command == wanted.result.command)
}

pub(super) fn reports<'a>(runs: &[&'a Finding]) -> Vec<&'a Report> {
    runs.iter().filter_map(|found| found.report.as_ref()).collect()
}

/// Judges `last`, given the `earlier` runs on the same files and those on the `base`.
#[must_use]
pub fn judge(last: &Finding, earlier: &[&Finding], base: &[&Finding], policy: &Policy) -> Finding {
    let strict = Policy::default();
    let policy =
        if last.check.is_some_and(|check| check.origin == Origin::Project) { policy } else { &strict };
    let runs = [earlier, &[last]].concat();
    let mut found = last.clone();
    found.judgement =
        last.report.as_ref().map(|_| stratavore_test_report::judge(&reports(&runs), &reports(base), policy));
    if !last.has_failed() {
        if let Some(failure) = failure_despite_exit(&found, base) {
            found.result.failure = failure;
            found.is_conclusive = true;
        }
    } else if let Some(judgement) = found.judgement.as_mut().filter(|all| never_passes(all, &runs, base)) {
        judgement.tests.iter_mut().for_each(|judged| judged.counts |= judged.is_newly_flaky);
        judgement.tests.sort_by_key(|judged| (!judged.counts, judged.verdict));
        let contrast = if base.is_empty() { "" } else { "passes on the base, but " };
        found.result.failure = format!("{contrast}failed in all {} runs with the change", runs.len());
    } else if last.is_conclusive && found.counting_tests().next().is_none() {
        match found
            .judgement
            .as_ref()
            .filter(|all| all.doubt.is_none() && last.failed_tests().next().is_some())
        {
            Some(all) if all.tests.iter().any(|judged| judged.verdict < TestVerdict::Flaky) => {
                found.result.fails_on_base = true;
                found.result.is_explained = true;
            }
            // Every test has passed in some run.
            Some(_) => found.result.failure.clear(),
            None => {
                found.is_red_on_base = policy.excuses_base
                    && !base.is_empty()
                    && base.iter().all(|base| fails_alike(last, base));
            }
        }
    }
    found
}

/// Whether each run on the change has a failure that the base is not known to have, although no test has failed in all of them. A new
/// race looks like this.
fn never_passes(judgement: &Judgement, runs: &[&Finding], base: &[&Finding]) -> bool {
    let names = |is_wanted: fn(&JudgedTest) -> bool| {
        HashSet::<&str>::from_iter(
            judgement.tests.iter().filter(|judged| is_wanted(judged)).map(|judged| judged.test.name.as_str()),
        )
    };
    let flaky = names(|judged| judged.is_newly_flaky);
    let excused =
        names(|judged| matches!(judged.verdict, TestVerdict::AlreadyFailing | TestVerdict::KnownFailure));
    let passes = |run: &&Finding| {
        let failed = run.failed_names();
        !run.has_failed() || (!failed.is_empty() && failed.is_subset(&excused))
    };
    judgement.counting().next().is_none()
        && base.iter().all(passes)
        && runs.iter().all(|run| run.has_failed() && !run.failed_names().is_disjoint(&flaky))
}

fn failure_despite_exit(found: &Finding, base: &[&Finding]) -> Option<String> {
    let ran = |found: &Finding| found.report.as_ref().map_or(0, Report::ran);
    if let Some(before) = base.last().map(|base| ran(base)).filter(|before| *before > 0 && ran(found) == 0) {
        return Some(format!("reported no tests, although it runs {before} on the base"));
    }
    Some(
        match found.judgement.as_ref()?.counting().next()?.verdict {
            TestVerdict::NoLongerRun => "did not run a test that was removed from known_failures",
            _ => "failed in one of two runs",
        }
        .into(),
    )
}

/// For a failure that no report explains. Whatever the reports do show must be no worse than on the base.
fn fails_alike(change: &Finding, base: &Finding) -> bool {
    base.is_conclusive
        && match (&change.report, &base.report) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(now), Some(before)) => {
                now.doubt.as_ref().map(discriminant) == before.doubt.as_ref().map(discriminant)
                    && now.counts.failed <= before.counts.failed
                    && now.counts.passed >= before.counts.passed
            }
        }
}

#[must_use]
pub fn summaries(findings: &[Finding]) -> Vec<Summary> {
    findings.iter().filter_map(|found| Some(Summary::of(found.label(), found.judgement.as_ref()?))).collect()
}

/// All tests, for the store.
#[must_use]
pub fn test_list(findings: &[Finding]) -> TestList {
    let mut tests = Vec::new();
    for (check, found) in findings.iter().enumerate() {
        let judged = || found.judgement.iter().flat_map(|all| &all.tests);
        let names = HashSet::<_>::from_iter(judged().map(|judged| &judged.test.name));
        let others =
            found.report.iter().flat_map(|report| &report.tests).filter(|test| !names.contains(&test.name));
        for (test, verdict) in
            judged().map(|judged| (&judged.test, Some(judged.verdict))).chain(others.map(|test| (test, None)))
        {
            tests.push(ListedTest {
                check,
                name: test.name.clone(),
                status: test.status,
                verdict,
                message: test.message.clone(),
            });
        }
    }
    TestList::new(findings.iter().map(|found| found.label().into()).collect(), tests)
}

#[cfg(test)]
pub(super) mod tests {
    use stratavore_test_report::{Counts, Doubt, Status, TestHistory};

    use super::*;
    use crate::sessions::core::verdict;

    /// A letter is a test, which fails if it is a capital. With `!` the run exits with 1, with `?` it stops early, and with `-` it has no report.
    pub(crate) fn run(letters: &str) -> Finding {
        let test = |letter: char| Test {
            name: letter.to_lowercase().to_string(),
            file: None,
            status: if letter.is_uppercase() { Status::Failed } else { Status::Passed },
            message: None,
        };
        let count = |is: fn(char) -> bool| letters.matches(is).count() as u32;
        let report = Report {
            counts: Counts {
                passed: count(char::is_lowercase),
                failed: count(char::is_uppercase),
                skipped: 0,
            },
            tests: letters.chars().filter(char::is_ascii_alphabetic).map(test).collect(),
            doubt: letters.contains('?').then_some(Doubt::StoppedEarly),
            ..Report::default()
        };
        let failure = if letters.contains('!') { "exited with 1" } else { "" };
        Finding {
            is_conclusive: letters.contains('!'),
            report: (!letters.contains('-')).then_some(report),
            check: Some(CheckFacts::default()),
            ..Finding::new("pytest", failure.into(), Some(String::new()))
        }
    }

    fn judged(base: &str, change: &str) -> Finding {
        let policy = Policy { excuses_base: true, known_failures: ["z".into()].into(), ..Policy::default() };
        judge(&run(change), &[], &[&run(base)], &policy)
    }

    #[test]
    fn g6_an_excused_failure_is_told_once_and_a_named_one_while_files_change() {
        // `a` is unlisted, and `z` is listed.
        for (change, named, is_told, insists, round, rounds, expected) in [
            ("AbZ!", "", false, true, 0, 3, "fixing a"),
            ("AbZ!", "", true, true, 1, 3, "fails_on_base "),
            ("AbZ!", "", false, false, 3, 3, "fixing a"),
            ("AbZ!", "", false, false, 0, 0, "fails_on_base a"),
            ("ABZ!", "", false, true, 0, 3, "fixing a"),
            ("abZ!", "", false, true, 0, 3, "fails_on_base "),
            ("abZ!", "z", false, false, 0, 3, "fixing z"),
            ("AbZ!", "a", true, true, 1, 3, "fixing a"),
            ("AbZ!", "a", true, false, 1, 3, "fails_on_base "),
        ] {
            let named = Vec::from_iter(named.split_whitespace().map(String::from));
            let mut findings = [Finding { named: named.clone(), ..judged("AbZ!", change) }];
            let mut history = TestHistory::default();
            if is_told {
                verdict::choose_reminders(&mut findings, &history, false);
                verdict::mark_told(&findings, &mut history);
            }
            verdict::choose_reminders(&mut findings, &history, insists);
            let (verdict, message) = verdict::judge(&findings, round, rounds);
            let due = String::from_iter(findings[0].reminders.iter().map(|one| one.test.name.as_str()));
            assert_eq!(format!("{} {due}", verdict.state.as_str()), expected, "{change} {named:?} {round}");
            assert!(message.is_none_or(|text| text.ends_with(&format!("): {due}"))));
            assert_eq!(verdict.named_failures, named);
        }
    }

    #[test]
    fn g6_rounds_stop_only_for_the_same_tests_or_a_check_that_the_base_fails_too() {
        for (base, before, now, expected) in [
            ("ab", "Ab!", "Ab!", true),
            ("ab", "AB!", "Ab!", false),
            ("ab", "Ab!", "ab", false),
            ("-", "-!", "-!", false),
            ("-!", "-!", "-!", true),
            ("-!", "-", "-!", false),
        ] {
            let is_stuck = verdict::is_stuck(&[judged(base, before)], &[judged(base, now)]);
            assert_eq!(is_stuck, expected, "{base} {before} {now}");
        }
    }

    #[test]
    fn g6_only_a_complete_report_rules_out_new_failures() {
        let policy = Policy { excuses_base: true, changed_files: Some(BTreeSet::new()), ..Policy::default() };
        for (base, change, expected) in [
            ("Ab!", "Ab!", "explained"),
            ("Ab!", "AB!", "counts"),
            ("Ab!", "aB!", "counts"),
            ("Ab!", "AB! Ab!", "explained"),
            ("Ab!", "A?!", "counts"),
            ("Ab!", "-!", "counts"),
            ("Ab?!", "Ab?!", "red"),
            ("Ab?!", "A?!", "counts"),
            ("Ab?!", "AB?!", "counts"),
            ("-!", "-!", "red"),
            ("-", "-!", "counts"),
            ("ab", "ab!", "counts"),
            ("ab", "Ab! ab", "passed"),
            ("ab", "abC! abc", "counts"),
            ("ab", "Ab! aB?!", "counts"),
            ("ab", "", "counts"),
            ("ab", "-", "counts"),
            ("ab", "Ab", "counts"),
        ] {
            let mut runs = Vec::from_iter(change.split(' ').map(run));
            let mut last = runs.pop().unwrap();
            let judged = |last: &Finding| judge(last, &Vec::from_iter(&runs), &[&run(base)], &policy);
            let word = match judged(&last) {
                found if found.counts() && found.is_red_on_base => "red",
                found if found.counts() => "counts",
                found if found.has_failed() => "explained",
                _ => "passed",
            };
            assert_eq!(word, expected, "{base} {change}");
            last.check = Some(CheckFacts { origin: Origin::Launch, ..CheckFacts::default() });
            assert!(judged(&last).counts() || !change.contains('!'), "{base} {change}");
        }
    }
}
