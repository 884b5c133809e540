//! Failed tests in the output of a command that exits with 0.

use stratavore_test_report::{Capture, Doubt, Ending};

use crate::Project;

const FAILS: &str = "= short test summary info =\nFAILED a.py::a\n1 failed, 1 passed in 0.1s\n";
const PASSES: &str = "2 passed in 0.1s\n";
const GO_FAILS: &str = "--- FAIL: TestA (0.00s)\nFAIL\nFAIL\tdemo\t0.1s\nFAIL\n";
const GO_PASSES: &str = "ok  \tdemo\t0.1s\n";

#[test]
fn they_count_unless_they_may_belong_to_a_retry_or_a_nested_run() {
    let project = Project::new(&[("package.json", r#"{"scripts": {"test": "pytest || true"}}"#)]);
    for (command, output, expected) in [
        ("pytest || true", &[FAILS][..], "excusable"),
        ("pytest && mypy || true", &[FAILS], "counts"),
        ("npm test", &[FAILS], "counts"),
        ("pytest | tee log", &[FAILS], "counts"),
        ("pytest; echo done", &[FAILS], "counts"),
        ("pytest a; pytest b", &[FAILS, PASSES], "counts"),
        ("./other || true", &[FAILS], "counts"),
        ("go test ./... || echo failed", &[GO_FAILS], "counts"),
        ("pytest || pytest", &[FAILS, PASSES], "cannot tell"),
        ("pytest; pytest --lf", &[FAILS, PASSES], "cannot tell"),
        ("go test ./... || go test ./...", &[GO_FAILS, GO_PASSES], "cannot tell"),
        ("pytest -s", &[FAILS, PASSES], "cannot tell"),
        ("pytest -s || true", &[FAILS, PASSES], "cannot tell"),
        ("./other", &[FAILS], "cannot tell"),
        ("! pytest broken", &[FAILS], "cannot tell"),
        ("pytest", &["1 passed, 1 xfailed, 2 rerun in 0.1s\n"], "passes"),
        ("pytest || true", &[PASSES], "passes"),
    ] {
        let ending = Ending { output: &output.concat(), is_cut: false, code: Some(0) };
        let report = Capture::begin(project.invocation(command)).unwrap().finish(ending).unwrap();
        assert_eq!(report.counts.failed as usize, report.failures().count(), "{command}");
        let found = match (report.counts.failed, &report.doubt) {
            (0, None) => "passes",
            (0, Some(Doubt::ForeignFailures)) => "cannot tell",
            (1, None) => "excusable",
            (1, Some(_)) => "counts",
            _ => "something else",
        };
        assert_eq!(found, expected, "{command}: {report:?}");
    }
}
