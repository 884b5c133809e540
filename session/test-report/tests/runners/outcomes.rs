//! Ordinary runs of each runner.

use stratavore_test_report::Status::{self, Failed, Passed, Skipped};
use stratavore_test_report::{Counts, Listing, Report};

use crate::fixture::{Fixture, Runner, for_each_runner};

#[track_caller]
fn assert_tests(runner: Runner, report: &Report, tests: &[(&str, &str, Status)]) {
    assert_eq!(report.doubt, None);
    let count = |status| tests.iter().filter(|test| test.2 == status).count() as u32;
    if !report.counts_packages {
        assert_eq!(
            report.counts,
            Counts { passed: count(Passed), failed: count(Failed), skipped: count(Skipped) }
        );
    }
    let listed: Vec<_> =
        tests.iter().filter(|test| report.listing == Listing::All || test.2 == Failed).collect();
    assert_eq!(report.tests.len(), listed.len(), "{report:#?}");
    for &(stem, title, status) in listed {
        let name = runner.name(stem, title);
        let test = report
            .tests
            .iter()
            .find(|test| test.name == name)
            .unwrap_or_else(|| panic!("{name}: {report:#?}"));
        assert_eq!(test.status, status);
        assert_eq!(
            test.message.as_ref().map(|message| message.contains("boom")),
            (status == Failed).then_some(true)
        );
        let has_file = match runner {
            Runner::Node | Runner::Node20 => status == Failed,
            Runner::Mocha | Runner::MochaDot | Runner::Tape | Runner::Go => false,
            _ => true,
        };
        assert_eq!(test.file, has_file.then(|| runner.file(stem)));
    }
}

for_each_runner!(names_stay_the_same_as_tests_come_and_go);
fn names_stay_the_same_as_tests_come_and_go(runner: Runner) {
    let fixture = Fixture::new(runner);
    assert_eq!(fixture.report().counts, Counts::default());

    fixture.write_tests("a", &[("one", Passed), ("removed", Passed)]);
    fixture.write_tests("b", &[("other", Passed)]);
    let report = fixture.report();
    assert_tests(runner, &report, &[("a", "one", Passed), ("a", "removed", Passed), ("b", "other", Passed)]);
    assert!(report.counts.passed > 0);
    let lists_all = matches!(
        runner,
        Runner::Pytest | Runner::Node | Runner::Node20 | Runner::Tape | Runner::Mocha | Runner::Cargo
    );
    assert_eq!(report.listing == Listing::All, lists_all);

    fixture.write_tests("a", &[("added", Passed), ("one", Failed), ("later", Skipped)]);
    fixture.write_tests("b", &[("other", Failed)]);
    let tests =
        [("a", "added", Passed), ("a", "one", Failed), ("a", "later", Skipped), ("b", "other", Failed)];
    assert_tests(runner, &fixture.report(), &tests);

    let selected = fixture.run(&fixture.select(runner.command(), "a").unwrap()).unwrap();
    assert_eq!(selected.listing, Listing::All);
    assert_tests(runner, &selected, &tests[..3]);
}

#[test]
fn the_pytest_plugin_leaves_no_trace() {
    let fixture = Fixture::new(Runner::Pytest);
    fixture.write_suite("a", "import os, sys\ndef test_a(): print(sorted(os.environ), sys.path)");
    for command in ["pytest -s", "pytest --cov", "pytest -q -n 1", "pytest --junitxml=own.xml"] {
        let (report, output) = fixture.capture(command);
        assert_eq!(report.unwrap().listing, Listing::All);
        let plain = fixture.execute(command, &[]).0;
        assert_eq!(output.trim().rsplit_once('\n').unwrap().0, plain.trim().rsplit_once('\n').unwrap().0);
    }
}

#[test]
fn pytest_gives_the_same_names_without_the_plugin() {
    let fixture = Fixture::new(Runner::Pytest);
    fixture.write_suite(
        "a",
        "@pytest.mark.parametrize('x', ['a - b', '[', 'é::x'])\ndef test_a(x): assert 0\n\
        def test_b(subtests):\n  with subtests.test('part', i=1): assert 0\ndef test_c(missing): pass",
    );
    let names = |command| {
        let report = fixture.run(command).unwrap();
        assert_eq!(report.doubt, None);
        report.tests.into_iter().map(|test| test.name).collect::<Vec<_>>()
    };
    assert_eq!(names("pytest -rN"), names("PYTHONPATH=. pytest -q"));
}

#[test]
fn doctests_are_named_without_their_line() {
    let fixture = Fixture::new(Runner::Cargo);
    fixture.write(
        "src/lib.rs",
        "/// ```\n/// panic!()\n/// ```\npub fn f() {}\n#[test] #[should_panic] fn t() { panic!() }",
    );
    let report = fixture.run("cargo test").unwrap();
    assert_eq!(report.doubt, None);
    assert_eq!(
        report.tests.iter().map(|test| &test.name).collect::<Vec<_>>(),
        ["demo (src/lib.rs) > t", "src/lib.rs - f"]
    );
}

#[test]
fn junit_files_of_real_runners_are_read() {
    for (runner, command) in [
        (Runner::Pytest, "pytest --junitxml=out.xml"),
        (Runner::Node, "node --test --test-reporter=junit >out.xml"),
        (Runner::Vitest, "npm test -- --reporter=junit --outputFile=out.xml"),
        (Runner::Mocha, "npm test -- -R xunit -O output=out.xml"),
    ] {
        let mut fixture = Fixture::new(runner);
        fixture.junit.push("*.xml".to_owned());
        fixture.write_tests("a", &[("one", Passed), ("two", Failed), ("three", Skipped)]);
        let report = fixture.run(command).unwrap();
        assert_eq!((report.counts, report.doubt), (Counts { passed: 1, failed: 1, skipped: 1 }, None));
    }
}
