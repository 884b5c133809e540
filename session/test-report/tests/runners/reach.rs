//! New test files under runners that print only counts. Each file has a failing test, so the runner itself shows whether that ran.

use stratavore_test_report::Status::Passed;
use stratavore_test_report::{Execution, TestFile};

use crate::fixture::{Fixture, Runner};

const CASE: &str =
    "import unittest\nclass New(unittest.TestCase):\n  def test_new(self): self.assertTrue(OK)\n";
const FUNCTION: &str = "def test_new(): assert OK\n";
const GO: &str = "package demo\nimport \"testing\"\nfunc TestNew(t *testing.T) { if !OK { t.Fail() } }\n";

/// The new file, its text, another file with its text, and the command.
type Case<'a> = (&'a str, &'a str, Option<(&'a str, &'a str)>, &'a str);

fn assert_agrees_with_runner(runner: Runner, cases: &[Case<'_>]) {
    let [yes, no] = if runner == Runner::Go { ["true", "false"] } else { ["True", "False"] };
    for &(path, source, other, command) in cases {
        let fixture = Fixture::new(runner);
        fixture.write_tests("old", &[("old", Passed)]);
        if let Some((file, text)) = other {
            fixture.write(file, text);
        }
        fixture.write(path, &source.replace("OK", no));
        let has_run = fixture.run(command).unwrap().counts.failed > 0;

        let source = source.replace("OK", yes);
        fixture.write(path, &source);
        let (report, output) = fixture.capture(command);
        let file = TestFile::read(path, &source).unwrap();
        let execution = file.execution(fixture.invocation(command), &report.unwrap(), &output);
        assert_eq!(execution == Execution::NotRun, !has_run, "{path} under {command}: {execution:?}");
    }
}

#[test]
fn a_file_that_unittest_leaves_out_did_not_run() {
    let plain = "python -m unittest";
    let package = Some(("tests/unit/__init__.py", ""));
    let loader = "import unittest\ndef load_tests(*_): return unittest.TestLoader().discover('tests/unit')\n";
    assert_agrees_with_runner(
        Runner::Unittest,
        &[
            ("tests/test_new.py", CASE, None, plain),
            ("tests/unit/test_new.py", CASE, None, plain),
            ("tests/unit/test_new.py", CASE, None, "python -m unittest -v"),
            ("tests/unit/test_new.py", CASE, package, plain),
            (
                "tests/unit/test_new.py",
                CASE,
                Some(("tests/test_all.py", "from .unit.test_new import *")),
                plain,
            ),
            ("tests/unit/test_new.py", CASE, Some(("test_suite.py", loader)), plain),
            ("tests/unit/test_new.py", CASE, None, "python -m unittest discover -s tests"),
            ("tests/unit/test_new.py", CASE, None, "python -m unittest discover tests/unit"),
            ("tests/unit/test_new.py", CASE, None, "cd tests/unit && python -m unittest"),
            ("tests/unit/test_new.py", CASE, None, "python -m unittest tests/unit/test_new.py"),
            ("tests/test_new.py", CASE, None, "python -m unittest tests.test_old"),
            ("test_new.py", CASE, None, "python -m unittest discover -s tests"),
            ("tests/new_test.py", CASE, None, plain),
            ("tests/new_test.py", CASE, None, "python -m unittest discover -p '*test*.py'"),
            ("tests/test_new.py", FUNCTION, None, plain),
        ],
    );
}

#[test]
fn a_file_that_django_leaves_out_did_not_run() {
    assert_agrees_with_runner(
        Runner::Django,
        &[
            ("tests/test_new.py", CASE, None, "python manage.py test -v 1"),
            ("tests/unit/test_new.py", CASE, None, "python manage.py test"),
            ("tests/unit/test_new.py", CASE, None, "python manage.py test tests/unit"),
        ],
    );
}

#[test]
fn a_file_that_go_leaves_out_did_not_run() {
    let all = "go test ./...";
    let tagged = format!("//go:build integration\n\n{GO}");
    assert_agrees_with_runner(
        Runner::Go,
        &[
            ("new_test.go", GO, None, all),
            ("sub/new_test.go", GO, None, all),
            ("sub/new_test.go", GO, None, "go test ."),
            ("sub/new_test.go", GO, Some(("sub/go.mod", "module other\ngo 1.20\n")), all),
            ("new_test.go", &tagged, None, all),
            ("new_test.go", &tagged, None, "go test -tags integration ./..."),
        ],
    );
}
