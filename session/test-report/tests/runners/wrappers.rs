//! Runners behind other programs.

use stratavore_test_report::Status::{Failed, Passed};
use stratavore_test_report::{Doubt, Listing};

use crate::fixture::{Fixture, Runner};

#[test]
fn python_is_read_behind_make_tox_and_scripts() {
    let fixture = Fixture::new(Runner::Unittest);
    fixture.write_tests("a", &[("one", Failed), ("two", Passed)]);
    fixture.write_tests("b", &[("other", Passed)]);
    fixture
        .write("Makefile", "PY = python\nall: test lint\ntest:\n\t@$(PY) -m unittest\nlint:\n\truff check\n");
    fixture.write("ci/run.sh", "set -eu\ncd \"$(dirname \"$0\")/..\"\npython -m unittest \"$@\"\n");
    fixture.write("tox.ini", "[testenv]\nskip_install = true\ncommands = python -m unittest {posargs}\n");
    for (command, doubt) in [
        ("make test", None),
        ("make", Some(Doubt::StoppedEarly)),
        ("VIRTUALENV_NO_SEED=1 tox -e py", None),
        ("coverage run -m pytest", None),
        ("pytest tests/test_b.py && sh ci/run.sh", None),
        ("sh ci/run.sh && pytest", Some(Doubt::StoppedEarly)),
    ] {
        let report = fixture.run(command).unwrap();
        assert_eq!((report.counts.failed, report.doubt), (1, doubt), "{command}");
    }
    for command in [
        "make test",
        "sh ci/run.sh discover -s tests",
        "python -m unittest discover tests",
        "coverage run -m pytest -q",
    ] {
        let whole = fixture.run(command).unwrap();
        let selected = fixture.run(&fixture.select(command, "a").unwrap()).unwrap();
        assert_eq!((selected.counts.total(), selected.listing, selected.doubt), (2, Listing::All, None));
        assert!(selected.tests.iter().any(|test| test.name == whole.tests[0].name));
    }
}

#[test]
fn a_selection_keeps_earlier_steps_and_the_environment() {
    let fixture = Fixture::new(Runner::Mocha);
    fixture.write("package.json", r#"{"scripts": {"pretest": "touch built", "test": "cross-env A='b c' npm run unit", "unit": "c8 mocha"}}"#);
    let stem = "-it's $HOME; `x`";
    fixture.write_suite(
        stem,
        "it('x', () => { require('fs').statSync('built'); require('assert').equal(process.env.A, 'b c') })",
    );
    fixture.write_tests("b", &[("other", Failed)]);
    let selected = fixture.run(&fixture.select("npm test", stem).unwrap()).unwrap();
    assert_eq!((selected.counts.passed, selected.counts.failed, selected.doubt), (1, 0, None));
    assert_eq!(fixture.report().doubt, None);
}
