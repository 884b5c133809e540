//! The commands that `init` proposes give usable reports.

use stratavore_commands::{Files, without_early_stops};
use stratavore_test_report::Doubt;
use stratavore_test_report::Status::{Failed, Passed};

use crate::fixture::{Fixture, Runner};
use crate::workspaces::{add_turbo, workspace};

#[track_caller]
fn assert_becomes_usable(fixture: &Fixture, command: &str, passed: u32) {
    assert_eq!(fixture.run(command).unwrap().doubt, Some(Doubt::StoppedEarly), "{command}");
    let amended = without_early_stops(fixture, fixture.top(), command);
    let report = fixture.run(&amended).unwrap();
    assert_eq!((report.counts.failed, report.counts.passed, report.doubt), (1, passed, None), "{amended}");
    assert_eq!(without_early_stops(fixture, fixture.top(), &amended), amended);
}

#[test]
fn a_runner_that_stopped_early_runs_everything() {
    for (runner, file, content, command) in [
        (Runner::Cargo, "justfile", "test:\n  cargo test -- --test-threads 1\n", "just test"),
        (Runner::Cargo, "justfile", "test *args:\n  cargo test {{args}}\n", "just test"),
        (Runner::Pytest, "pytest.ini", "[pytest]\naddopts = -x\n", "pytest"),
        (Runner::Unittest, "Makefile", "unit:\n\tpython -m unittest -f\n", "make unit"),
        (Runner::Go, "Makefile", "unit:\n\tgo test -v -failfast ./...\n", "make unit"),
        (Runner::Mocha, "package.json", r#"{"scripts": {"test": "mocha --bail"}}"#, "npm test"),
    ] {
        let fixture = Fixture::new(runner);
        fixture.write_tests("a", &[("one", Failed)]);
        fixture.write_tests("b", &[("two", Passed)]);
        fixture.write(file, content);
        assert_becomes_usable(&fixture, command, 1);
    }
}

#[test]
fn a_workspace_behind_a_script_runs_every_package() {
    for (pnpm, script, command) in [
        (10, "pnpm -r test", "pnpm test"),
        (12, "pnpm -r test", "pnpm test"),
        (10, "turbo run test", "npm test"),
    ] {
        let mut fixture = workspace(Runner::Mocha);
        fixture.pnpm = pnpm;
        fixture.edit("package.json", "pnpm -r --no-bail --no-sort test", script);
        if script.starts_with("turbo") {
            add_turbo(&fixture);
        }
        assert_becomes_usable(&fixture, command, 3);
    }
}

#[test]
fn options_for_coverage_write_a_file_and_keep_the_report() {
    let lcov = "coverage/lcov.info";
    for (runner, script, command, file) in [
        (Runner::Pytest, "", "pytest --cov --cov-report=xml:coverage.xml --cov-fail-under=0", "coverage.xml"),
        (Runner::Go, "", "go test ./... -coverpkg=./... -coverprofile=coverage.out", "coverage.out"),
        (Runner::Jest, "jest", "npm test -- --coverage --coverageReporters=lcovonly", lcov),
        (
            Runner::Vitest,
            "vitest",
            "npm test -- --coverage.enabled --coverage.reporter=lcovonly --coverage.reportOnFailure",
            lcov,
        ),
        (Runner::Node, "node --test", "npx c8 --reporter=lcovonly npm test", lcov),
        (Runner::Mocha, "c8 mocha", "npx c8 --reporter=lcovonly npm test", lcov),
        (Runner::Mocha, "mocha", "npx nyc --reporter=lcovonly npm test", lcov),
    ] {
        let fixture = Fixture::new(runner);
        fixture.write_tests("a", &[("one", Failed), ("two", Passed)]);
        fixture.write("package.json", &serde_json::json!({"scripts": {"test": script}}).to_string());
        fixture.write(".coveragerc", "[report]\nfail_under = 100\n");
        let (source, code, test) = match runner {
            Runner::Pytest => ("shop.py", "def f():\n  return 1\n", "import shop"),
            Runner::Go => ("shop.go", "package demo\nfunc F() int { return 1 }\n", ""),
            Runner::Vitest => {
                ("shop.js", "export const f = () => 1\n", "import '../shop.js'; it('b', () => {})")
            }
            _ => ("shop.js", "exports.f = () => 1\n", "require('../shop.js'); it('b', () => {})"),
        };
        fixture.write(source, code);
        match runner {
            Runner::Vitest => {
                fixture.write(&runner.file("b"), &format!("import {{it}} from 'vitest'; {test}"))
            }
            _ => fixture.write_suite("b", test),
        }
        let report = fixture.run(command).unwrap();
        assert_eq!((report.counts.failed, report.doubt), (1, None), "{command}");
        assert!(fixture.read(file).contains(source), "{command}");
        let selected = fixture.run(&fixture.select(command, "a").expect(command)).unwrap();
        assert_eq!((selected.counts.total(), selected.doubt), (2, None), "{command}");
    }
}
