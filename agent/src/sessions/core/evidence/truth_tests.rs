//! Tries the combinations of results, and compares each sentence of the evidence with the runs behind it.

use stratavore_test_report::{Execution, Listing, Policy, Report, Status};

use super::tests::{only_tests, subject, without_tests};
use super::*;

/// In the letters of [`check_runs::tests::run`]. Each has one run, or two that differ.
const RESULTS: [&str; 9] = ["ab", "Ab!", "aB!", "AB!", "Ab! ab", "ab!", "A?!", "-", "-!"];

/// The results are in the order of [`Variant::ALL`].
fn play(subject: Subject, results: [&str; 4]) -> Trials {
    let mut trials = Trials::new(subject);
    while let Some(&Probe::Of(variant)) = trials.due().first() {
        let runs = Vec::from_iter(results[variant as usize].split(' '));
        let letters = runs[trials.attempts(variant).len().min(runs.len() - 1)];
        let findings = vec![check_runs::tests::run(letters)];
        trials.record(Probe::Of(variant), Ok(Trial { findings, ..Trial::default() }));
    }
    trials
}

fn runs(trials: &Trials, variant: Variant) -> Vec<&Finding> {
    trials.attempts(variant).iter().flatten().flat_map(|trial| &trial.findings).collect()
}

/// The first claim that the runs do not support. Only `b` can be a known failure.
fn false_claim(trials: &Trials, evidence: &Evidence) -> Option<&'static str> {
    use Variant::{Base, Change, NewTests, OldTests};
    let passes = |variant| runs(trials, variant).iter().any(|run| !run.has_failed());
    let fails = |variant| runs(trials, variant).iter().any(|run| run.has_failed());
    let always_fails = |variant| fails(variant) && !passes(variant);
    let breaks = |variant, test: &str| {
        fails(variant) && runs(trials, variant).iter().all(|run| run.failed_names().contains(test))
    };
    let is_known = |test: &str| trials.subject.policy.known_failures.contains(test);
    let has_only_known = ["a", "b"].into_iter().all(|test| is_known(test) || !breaks(Change, test));
    let breaks_only = |variant, test: &str| {
        breaks(variant, test) && runs(trials, Change).iter().all(|run| !run.failed_names().contains(test))
    };
    let notices = |test: &str| breaks_only(NewTests, test);
    let Evidence { change, new_tests, old_tests, old_failures } = evidence;
    let says = |words: &str| [change, new_tests, old_tests].iter().any(|one| one.text.contains(words));
    let claims = [
        ("the checks pass in a fresh sandbox:", passes(Change)),
        ("apart from the known failures", breaks(Change, "b") && is_known("b")),
        ("also pass without the change", passes(Change) && passes(NewTests)),
        ("is flaky or also fails with it", !notices("a") && !notices("b")),
        ("new or changed test fails: `a`", notices("a") && !breaks(Base, "a")),
        ("new or changed test fails: `b`", notices("b") && !breaks(Base, "b")),
        (
            "but no report says which",
            always_fails(NewTests) && runs(trials, NewTests).iter().all(|run| run.failed_names().is_empty()),
        ),
        ("the existing checks notice", always_fails(Base)),
        ("fails on the base already", always_fails(Base)),
        ("fails on the base too", fails(Change) && fails(Base)),
        ("fails with and without the change", fails(Change) && fails(Base)),
        ("the changes to tests alone end that", always_fails(Base)),
        (
            "the change itself does not pass",
            fails(Change) || runs(trials, Change).iter().any(|run| run.report.is_none()),
        ),
        ("no test was added or changed", trials.subject.comparison.tests.is_empty()),
        ("no existing test", trials.subject.comparison.edited.is_empty()),
    ];
    let answers = [
        ("passes from scratch: yes", change.holds == Some(true), has_only_known),
        ("tests notice it: yes", new_tests.holds == Some(true), always_fails(NewTests)),
        (
            "old tests pass: yes",
            old_tests.holds == Some(true),
            has_only_known && !breaks_only(OldTests, "a") && !breaks_only(OldTests, "b"),
        ),
        (
            "old tests pass: yes, without an exception",
            old_tests.holds == Some(true) && !old_tests.text.contains("apart from"),
            passes(OldTests),
        ),
        ("old tests pass: no", old_tests.holds == Some(false), always_fails(OldTests)),
        (
            "old failures",
            !old_failures.is_empty(),
            old_failures.iter().all(|test| breaks_only(OldTests, test)),
        ),
    ];
    let claims = claims.into_iter().map(|(words, is_true)| (words, says(words), is_true));
    claims.chain(answers).find(|(_, is_claimed, is_true)| *is_claimed && !is_true).map(|(claim, ..)| claim)
}

#[test]
fn g8_no_sentence_contradicts_its_trials() {
    let shapes: [fn(&mut Subject); 3] = [|_| {}, without_tests, only_tests];
    let count = RESULTS.len();
    for (shape, edit) in shapes.into_iter().enumerate() {
        // The other shapes have only two different trees.
        let combinations = count.pow(if shape == 0 { 4 } else { 2 });
        for known in [None, Some("b".to_owned())] {
            let policy = Policy {
                known_failures: known.into_iter().collect(),
                excuses_base: true,
                changed_files: Some([].into()),
                ..Policy::default()
            };
            let mut subject = Subject { policy, ..subject() };
            edit(&mut subject);
            for number in 0..combinations {
                let results = [0, 1, 2, 3].map(|place| RESULTS[number / count.pow(place) % count]);
                let trials = play(subject.clone(), results);
                let evidence = trials.evidence();
                assert_eq!(
                    false_claim(&trials, &evidence),
                    None,
                    "shape {shape}, {results:?}: {evidence:#?}"
                );
            }
        }
    }
}

#[test]
fn g8_a_new_test_file_that_adds_nothing_to_the_count_did_not_run() {
    for (on_change, edits_a_test, expected) in [
        ("a", false, Execution::NotRun),
        ("ab", false, Execution::Unknown),
        ("a", true, Execution::Unknown),
        ("a?", false, Execution::Unknown),
    ] {
        let mut subject = subject();
        subject.comparison.edited.retain(|_| edits_a_test);
        let mut trials = Trials::new(subject);
        while let Some(&Probe::Of(variant)) = trials.due().first() {
            let mut found = check_runs::tests::run(if variant == Variant::Change { on_change } else { "a" });
            let mut report = Report { listing: Listing::Failures, ..found.report.unwrap() };
            report.tests.retain(|test| test.status == Status::Failed);
            found.report = Some(report);
            found.test_files.insert("test_a.py".into(), Execution::Unknown);
            trials.record(Probe::Of(variant), Ok(Trial { findings: vec![found], ..Trial::default() }));
        }
        assert_eq!(trials.fresh_run().findings[0].test_files["test_a.py"], expected, "{on_change}");
        let text = trials.evidence().new_tests.text;
        assert_eq!(text.contains("did not run: `test_a.py`"), expected == Execution::NotRun, "{text}");
    }
}
