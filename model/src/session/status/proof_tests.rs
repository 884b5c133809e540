//! How far a success is proven, for each thing that a host can report.

use super::tests::agent;
use crate::HostId;
use crate::command::{AcceptTask, Command};
use crate::lab::Lab;
use crate::lab::tasks::{FEATURES, contest};
use crate::session::Summary;
use crate::session::change::{Change, Warning};
use crate::session::checks::{CheckReport, CheckResult, TestSummary};
use crate::workflow::{ChoiceRule, Task};

/// What a host reports at a task's end.
#[derive(Debug, Clone, Copy)]
struct End {
    checks: &'static str,
    files: u32,
    /// The kinds of its warnings.
    warnings: &'static [&'static str],
    /// A verdict that two tests have.
    tests: Option<&'static str>,
    has_blind_excuse: bool,
}

const CLEAN: End = End { checks: "passed", files: 1, warnings: &[], tests: None, has_blind_excuse: false };

impl End {
    fn fill(self, summary: &mut Summary) {
        let verdicts = self.tests.iter().map(|verdict| ((*verdict).to_owned(), 2)).collect();
        let report = CheckReport {
            tests: vec![TestSummary { verdicts, ..TestSummary::default() }],
            results: vec![CheckResult { fails_on_base: self.has_blind_excuse, ..CheckResult::default() }],
            ..CheckReport::default()
        };
        let warning = |kind: &&str| Warning { id: (*kind).into(), kind: (*kind).into(), text: String::new() };
        summary.files_changed = self.files;
        summary.change = Some(Box::new(Change {
            tree: Some("tree".into()),
            checks: self.checks.into(),
            report: Some(report),
            warnings: self.warnings.iter().map(warning).collect(),
            ..Change::default()
        }));
    }
}

fn launch(task: Task) -> (Lab, HostId) {
    let mut lab = Lab::new();
    lab.create_project("tasks", 5).unwrap();
    let host = lab.add_connected_host("a", 9);
    lab.connect_with_features(host, &FEATURES);
    lab.launch_tasks(vec![task]).unwrap();
    (lab, host)
}

fn ended(code: i32, end: End) -> Lab {
    let (mut lab, host) = launch(agent("job"));
    lab.run_task(host, "job", code);
    lab.store_task_with("job", |summary| end.fill(summary));
    lab
}

fn level(lab: &Lab) -> Option<&'static str> {
    lab.session_named("job").proof(&lab.state).map(|proof| proof.level.as_str())
}

#[test]
fn a_success_says_how_far_it_is_proven() {
    let excused = End { checks: "fails_on_base", ..CLEAN };
    for (end, expected, text) in [
        (CLEAN, "checked", ""),
        (End { tests: Some("no_longer_run"), ..CLEAN }, "checked", ""),
        (End { warnings: &["flaky"], ..CLEAN }, "checked", "with 1 warning"),
        (End { tests: Some("known_failure"), ..excused }, "checked", "with 2 known failures"),
        (End { checks: "none", ..CLEAN }, "no_checks", "but no checks have run"),
        (End { checks: "of a later release", ..CLEAN }, "no_checks", "but no checks have run"),
        (End { files: 0, ..CLEAN }, "no_changes", "but no files were changed"),
        (End { files: 0, checks: "missing", ..CLEAN }, "no_changes", "but no files were changed"),
        (End { checks: "failed", ..CLEAN }, "checks_fail", "but the checks fail on its newest files"),
        (
            End { checks: "outdated", tests: Some("known_failure"), ..CLEAN },
            "needs_review",
            "but needs review: its checks are outdated",
        ),
        (
            End { checks: "missing", ..CLEAN },
            "needs_review",
            "but needs review: its newest files are not checked yet",
        ),
        (
            End { files: 0, tests: Some("already_failing"), ..excused },
            "needs_review",
            "but needs review: 2 tests still fail, as on the base",
        ),
        (
            End { has_blind_excuse: true, ..excused },
            "needs_review",
            "but needs review: a check still fails, as on the base",
        ),
        (
            End { warnings: &["unchecked_files", "flaky", "old_tests_fail"], ..CLEAN },
            "needs_review",
            "with 3 warnings, but needs review: the old tests fail with the change; it has changed files that no check covers",
        ),
    ] {
        let lab = ended(0, end);
        let proof = lab.session_named("job").proof(&lab.state).unwrap();
        assert_eq!((proof.level.as_str(), proof.text().as_str()), (expected, text), "{end:?}");
    }
}

#[test]
fn a_warning_about_the_tests_needs_review_until_it_is_dismissed() {
    for warnings in [
        &["old_tests_fail"],
        &["named_test_fails"],
        &["dropped_test"],
        &["unchecked_files"],
        &["vanished_test"],
        &["removed_test"],
    ] {
        let mut lab = ended(0, End { warnings, ..CLEAN });
        assert_eq!(level(&lab), Some("needs_review"), "{warnings:?}");
        let session = lab.session_named("job").id;
        let dismissal = AcceptTask { session, reason: None, warnings: vec![warnings[0].into()] };
        lab.apply_as_admin(Command::AcceptTask(dismissal)).unwrap();
        assert_eq!(level(&lab), Some("checked"), "{warnings:?}");
    }
}

#[test]
fn accepting_a_task_covers_its_failure_and_no_doubt() {
    for (end, expected) in [
        (End { checks: "failed", ..CLEAN }, "accepted"),
        (End { checks: "failed", warnings: &["vanished_test"], ..CLEAN }, "needs_review"),
        (End { checks: "outdated", ..CLEAN }, "needs_review"),
    ] {
        let mut lab = ended(1, end);
        assert_eq!(level(&lab), None, "{end:?}");
        lab.accept("job").unwrap();
        assert_eq!(level(&lab), Some(expected), "{end:?}");
    }
}

#[test]
fn w4_an_attempt_that_needs_review_loses_to_a_clean_one() {
    let large = End { files: 9, ..CLEAN };
    let unchecked = End { warnings: &["unchecked_files"], ..CLEAN };
    let vanished = End { warnings: &["vanished_test"], ..CLEAN };
    let failing = End { checks: "fails_on_base", tests: Some("already_failing"), ..CLEAN };
    for rule in [ChoiceRule::Best, ChoiceRule::First] {
        for ends in
            [[vanished, failing, large], [unchecked, unchecked, large], [vanished, failing, unchecked]]
        {
            let (mut lab, host) = launch(contest("part", &[], rule));
            for (name, end) in ["part-1", "part-2", "part-3"].into_iter().zip(ends) {
                lab.run_task(host, name, 0);
                lab.store_task_with(name, |summary| end.fill(summary));
            }
            assert!(lab.session_named("part-3").is_chosen(), "{rule:?} {ends:?}");
        }
    }
}
