//! Every verdict, from the reports of each real runner.

use stratavore_test_report::Status::{Failed, Passed, Skipped};
use stratavore_test_report::{Policy, Report, TestVerdict, judge};

use crate::fixture::{Fixture, Runner, for_each_runner};

for_each_runner!(each_test_gets_its_verdict);
for_each_runner!(an_old_failure_is_excused_until_its_error_changes);

fn an_old_failure_is_excused_until_its_error_changes(runner: Runner) {
    let fixture = Fixture::new(runner);
    fixture.write_tests("a", &[("old", Failed)]);
    let base = fixture.report();
    let policy = Policy { excuses_base: true, ..Policy::default() };
    let counting = |report: &Report| judge(&[report], &[&base], &policy).counting().count();

    fixture.write_tests("a", &[("first", Passed), ("old", Failed)]);
    assert_eq!(counting(&fixture.report()), 0, "it has only moved to another line");
    let ignoring = fixture.run(&format!("{} || true", runner.command())).unwrap();
    assert!(ignoring.counts.failed == 1 && ignoring.doubt.is_none(), "{ignoring:?}");

    fixture.edit(&runner.file("a"), "boom", "bang");
    // Tape begins its message with the operator, and not with the values.
    assert_eq!(counting(&fixture.report()), usize::from(runner != Runner::Tape));
}

fn each_test_gets_its_verdict(runner: Runner) {
    let fixture = Fixture::new(runner);
    // Each has its status on the base, and in two runs on the change.
    let rows = [
        ("broken", [Passed, Failed, Failed], TestVerdict::Regression),
        ("old", [Failed; 3], TestVerdict::AlreadyFailing),
        ("listed", [Failed; 3], TestVerdict::KnownFailure),
        ("shaky", [Passed, Failed, Passed], TestVerdict::Flaky),
        ("mended", [Failed, Passed, Passed], TestVerdict::Fixed),
    ];
    let [base, first, second] = [0, 1, 2].map(|run| {
        fixture.write_tests("a", &rows.map(|(title, statuses, _)| (title, statuses[run])));
        fixture.report()
    });
    let policy = Policy {
        known_failures: [runner.name("a", "listed")].into(),
        excuses_base: true,
        changed_files: Some([].into()),
        ..Policy::default()
    };
    let judgement = judge(&[&first, &second], &[&base], &policy);
    let found =
        Vec::from_iter(judgement.tests.into_iter().map(|one| (one.test.name, one.verdict, one.counts)));
    assert_eq!(found, rows.map(|(title, _, verdict)| (runner.name("a", title), verdict, title == "broken")));
    assert_eq!(judgement.doubt, None);

    let [before, after] =
        [[("gone", Passed), ("idle", Passed)], [("added", Passed), ("idle", Skipped)]].map(|tests| {
            fixture.write_tests("a", &tests);
            fixture.run(&fixture.select(runner.command(), "a").unwrap()).unwrap()
        });
    let verdicts = Vec::from_iter(judge(&[&after], &[&before], &policy).tests.iter().map(|one| one.verdict));
    assert_eq!(verdicts, [TestVerdict::NoLongerRun, TestVerdict::NoLongerRun, TestVerdict::New]);
}
