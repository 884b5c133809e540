//! Tests that have another name after a change.

use std::collections::BTreeSet;

use stratavore_test_report::{
    Counts, Execution, Listing, Policy, Report, Status, Summary, Test, TestFile, judge,
};

/// Names are separated by commas. `name!` fails, and `name?` is skipped.
fn report(tests: &str) -> Report {
    let parse = |word: &str| {
        let name = word.trim_end_matches(['!', '?']);
        let status = match &word[name.len()..] {
            "!" => Status::Failed,
            "?" => Status::Skipped,
            _ => Status::Passed,
        };
        let file = name.split([':', ' ']).next().filter(|file| file.contains('.') && *file != name);
        Test { name: name.into(), file: file.map(Into::into), status, message: None }
    };
    let tests = Vec::from_iter(tests.split(", ").filter(|word| !word.is_empty()).map(parse));
    let count = |status| tests.iter().filter(|test| test.status == status).count() as u32;
    let counts = Counts {
        passed: count(Status::Passed),
        failed: count(Status::Failed),
        skipped: count(Status::Skipped),
    };
    Report { counts, tests, ..Report::default() }
}

fn only_failures(tests: &str) -> Report {
    let mut report = Report { listing: Listing::Failures, ..report(tests) };
    report.tests.retain(|test| test.status == Status::Failed);
    report
}

fn set(words: &str) -> BTreeSet<String> {
    words.split_whitespace().map(Into::into).collect()
}

/// The summary without its counts, with a `!` for each test that counts against the change.
fn verdicts(base: &Report, now: &Report, policy: &Policy) -> String {
    let judgement = judge(&[now], &[base], policy);
    let text = Summary::of("", &judgement).to_string();
    text.split_once(". ").map_or("", |(_, rest)| rest).to_owned() + &"!".repeat(judgement.counting().count())
}

#[test]
fn a_test_keeps_its_identity_when_it_moves_or_its_parameter_changes() {
    for (base, now, changed, expected) in [
        ("t/a.py::x, t/a.py::C::y[1]", "t/u/a.py::x, t/u/a.py::C::y[1]", "t/a.py t/u/a.py", ""),
        ("a.js > s > x", "b.js > other > x", "a.js b.js", ""),
        ("tests.a.C.x", "tests.unit.a.C.x", "tests/a.py tests/unit/a.py", ""),
        ("a.py::x[10:00:01.5], a.py::x[1]", "a.py::x[10:02:07.1], a.py::x[1]", "app.py", ""),
        ("a.py::x[10:00]", "a.py::x[10:02], a.py::x[b]", "a.py", "1 new test: `a.py::x[b]`."),
        ("a.py::x[10:00]", "u/a.py::x[10:02]", "a.py u/a.py", ""),
        ("a.js > at 1700000001", "a.js > at 1700000099", "app.js", ""),
        ("p > TestA/one", "p > TestA/two", "a_test.go", ""),
        ("a.py::x[1], a.py::x[2]", "a.py::x[1]", "a.py", "1 no longer runs: `a.py::x[2]`."),
        ("a.py::x", "b.py::x!", "a.py b.py", "1 regression: `b.py::x`.!"),
        ("a.py::x", "b.py::x?", "a.py b.py", "1 no longer runs: `b.py::x`."),
        ("a.py::x", "b.py::x", "pytest.ini b.py", "1 no longer runs: `a.py::x`. 1 new test: `b.py::x`."),
        ("a.py::x", "a.py::y", "a.py", "1 no longer runs: `a.py::x`. 1 new test: `a.py::y`."),
        (
            "a.py::x[1]!",
            "a.py::x[2]!",
            "a.py",
            "1 regression: `a.py::x[2]`. 1 no longer runs: `a.py::x[1]`.!",
        ),
        ("a.py::x!", "b.py::x!", "a.py b.py", "1 already fails on the base: `b.py::x`.!"),
        ("a.py::x", "a.py::x, a.py::db?", "a.py", "1 new test was skipped: `a.py::db`."),
        ("a.py::x?", "b.py::x?", "a.py b.py", ""),
    ] {
        let policy = Policy { changed_files: Some(set(changed)), ..Policy::default() };
        assert_eq!(verdicts(&report(base), &report(now), &policy), expected, "{base} / {now}");
    }
}

#[test]
fn a_known_failure_can_move_with_its_entry_but_cannot_pass_it_on() {
    for (base, now, old, new, changed, is_excused) in [
        ("a.py::x!", "b.py::x!", "a.py::x", "b.py::x", "a.py b.py", true),
        (
            "a.py::x[d0], a.py::x[d1]!",
            "a.py::x[d0], a.py::x[d1], a.py::x[d2]!",
            "a.py::x[d1]",
            "a.py::x[d2]",
            "a.py",
            true,
        ),
        ("a.py::x!", "b.py::x!", "a.py::x", "", "a.py b.py", false),
        ("a.py::x!", "b.py::y!", "a.py::x", "b.py::y", "a.py b.py", false),
        ("a.py::x!, b.py::x", "b.py::x!", "a.py::x", "b.py::x", "a.py app.py", false),
        (
            "a.py::x[d0]!, a.py::x[d1]",
            "a.py::x[d0], a.py::x[d1]!",
            "a.py::x[d0]",
            "a.py::x[d1]",
            "app.py",
            false,
        ),
    ] {
        let policy = Policy {
            known_failures: set(old),
            withdrawn: set(old),
            relisted: set(new),
            changed_files: Some(set(changed)),
            ..Policy::default()
        };
        for read in [report, only_failures] {
            let text = verdicts(&read(base), &read(now), &policy);
            assert_eq!(!text.contains('!'), is_excused, "{base} / {now}: {text}");
            assert!(!is_excused || !text.contains("fixed") && !text.contains("no longer"), "{text}");
        }
        assert_eq!(judge(&[&report(now)], &[], &policy).counting().count() == 0, is_excused, "{now}");
    }
}

#[test]
fn a_case_that_is_inserted_into_a_list_notices_the_change() {
    let mut judgement =
        judge(&[&report("a.py::x[d0], a.py::x[d1]")], &[&report("a.py::x[d0]")], &Policy::default());
    judgement.add_runs_without_change(&[&report("a.py::x[d0]!, a.py::x[d1]")]);
    assert_eq!(
        Summary::of("", &judgement).to_string(),
        "2 passed. 1 new test, which fails without the change."
    );
}

#[test]
fn skipped_new_tests_are_counted_if_the_runner_names_only_failures() {
    for (now, expected) in
        [("a, b, c?", "1 new test was skipped."), ("a?", "1 no longer runs."), ("a, b", "")]
    {
        assert_eq!(verdicts(&only_failures("a"), &only_failures(now), &Policy::default()), expected, "{now}");
    }
}

#[test]
fn a_test_file_has_run_if_the_report_or_the_output_shows_it() {
    use Execution::{NotRun, Ran, Unknown};
    let project = crate::Project::new(&[]);
    let python = "class TestA:\n    async def test_new(self): ...";
    let script = "describe('s', () => {\n  it(`doubles ${n}`, () => {})\n})";
    for (path, source, run, output, expected) in [
        ("t/test_a.py", python, report("t/test_a.py::test_new"), "", Some(Ran)),
        ("t/test_a.py", python, report("t/test_a.py::test_new?, t/test_b.py::test_old"), "", Some(NotRun)),
        ("t/test_base.py", python, report("t/test_b.py::TestB::test_new"), "", Some(Ran)),
        ("t/helpers.py", python, report(""), "", None),
        ("t/fixtures/test_a.py", python, report(""), "", None),
        ("t/a.test-d.ts", script, report(""), "", None),
        ("test/a.spec.js", script, report("s > doubles 2"), "", Some(Ran)),
        ("test/a.spec.js", script, report("adds"), "", Some(NotRun)),
        ("web/a.test.js", script, only_failures("x"), "web test:  ✓ a.test.js (2 tests) 3ms", Some(Ran)),
        ("web/a.test.js", script, only_failures("x"), "PASS web/a.test.js (5 s)", Some(Ran)),
        ("web/a.test.js", script, only_failures("x"), "PASS web/data.test.js\nweb/a.test.js", Some(NotRun)),
        ("web/a.test.js", script, only_failures("x"), "....", Some(Unknown)),
        ("a_test.go", "func TestA(t *testing.T) {", only_failures("x"), "ok  \tp\t0.1s", Some(Unknown)),
        ("tests/a.rs", "#[tokio::test]\nasync fn adds() {}", report("a > other"), "", Some(NotRun)),
    ] {
        let found = TestFile::read(path, source)
            .map(|file| file.execution(project.invocation("./run"), &run, output));
        assert_eq!(found, expected, "{path} {output}");
    }
}

#[test]
fn a_rust_test_keeps_its_identity_and_its_entry_when_another_package_gets_its_name() {
    // Each package has the test `tests/x.rs > t`.
    let run = |packages: &str| {
        let all = Vec::from_iter(packages.split(' '));
        let name = |package: &&str| match all.len() {
            1 => format!("tests/x.rs > t{}", &package[1..]),
            _ => format!("{} (tests/x.rs) > t{}", &package[..1], &package[1..]),
        };
        let mut report = report(&Vec::from_iter(all.iter().map(name)).join(", "));
        for (test, package) in report.tests.iter_mut().zip(all) {
            test.file = Some(format!("{}/tests/x.rs", &package[..1]));
        }
        report
    };
    let policy = Policy {
        known_failures: ["tests/x.rs > t".into()].into(),
        changed_files: Some(set("b/tests/x.rs")),
        ..Policy::default()
    };
    for (base, now, expected) in [
        ("a", "a b", "1 new test: `b (tests/x.rs) > t`."),
        ("a b", "a", "1 no longer runs: `b (tests/x.rs) > t`."),
        ("a! b", "a! b", "1 known failure: `a (tests/x.rs) > t`."),
        ("a!", "a! b!", "1 regression: `b (tests/x.rs) > t`. 1 known failure: `a (tests/x.rs) > t`.!"),
        ("a! b", "a! b!", "1 regression: `b (tests/x.rs) > t`. 1 known failure: `a (tests/x.rs) > t`.!"),
    ] {
        assert_eq!(verdicts(&run(base), &run(now), &policy), expected, "{base} to {now}");
    }
}
