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

#[test]
fn a_runner_is_read_behind_just_and_included_makefiles() {
    let fixture = Fixture::new(Runner::Pytest);
    fixture.write_tests("a", &[("one", Failed), ("two", Passed)]);
    fixture.write(".env", "TOKEN=hunter2\n");
    fixture.write("mk/python.mk", "RUNNER = pytest\nunit:\n\t$(RUNNER) tests\n");
    fixture.write("optional", "-include .env .missing\nexport\ntest:\n\tpytest -k 'not $(TOKEN)'\n");
    fixture.write("guarded", "ifneq (,$(wildcard .env))\n  include .env\n  export\nendif\ntest:\n\tpytest\n");
    fixture.write("parts", "include mk/*.mk\ntest: unit\nall: unit\n\tmypy\n");
    fixture.write("generated", "test:\n\tpytest\n-include new.mk\nnew.mk:\n\ttouch $@\n");
    fixture.write("python.just", "imported:\n  pytest\n");
    fixture.write(
        "justfile",
        "import 'python.just'\nrunner := 'pytest' # ours\nfound := `echo pytest`\nalias t := test\n\n# Tests.\n[group('ci')]\n\
        test *args='tests': prepare\n  @{{ runner }} {{args}}\n\n@prepare:\n  mkdir -p out\nlint:\n  mypy\nall: test && lint\n\
        script:\n  #!/bin/sh\n  set -e\n  cd tests\n  pytest\ncomputed:\n  {{found}}\n",
    );
    for (command, doubt) in [
        ("make -f optional", None),
        ("make -f guarded", None),
        ("make -f parts test", None),
        ("make -f parts all", Some(Doubt::StoppedEarly)),
        ("make -f generated", Some(Doubt::UnknownCommand)),
        ("just", None),
        ("just t tests/test_a.py -q", None),
        ("cd tests && just prepare imported", None),
        ("just script", None),
        ("just all", Some(Doubt::StoppedEarly)),
        ("just imported lint", Some(Doubt::StoppedEarly)),
        ("just computed", Some(Doubt::UnknownCommand)),
    ] {
        let report = fixture.run(command).unwrap();
        assert_eq!((report.counts.failed, report.counts.passed, report.doubt), (1, 1, doubt), "{command}");
    }
    assert_eq!(fixture.select("make -f optional", "a"), None);
    for command in ["just test", "make -f parts test"] {
        let selected = fixture.run(&fixture.select(command, "a").unwrap()).unwrap();
        assert_eq!((selected.counts.total(), selected.doubt), (2, None), "{command}");
    }
}

#[test]
fn pytest_is_counted_when_it_prints_no_totals() {
    let fixture = Fixture::new(Runner::Pytest);
    fixture.write("pytest.ini", "[pytest]\naddopts = -q\n");
    let titles: Vec<_> = (0..100).map(|number| format!("n{number}")).collect();
    let tests: Vec<_> =
        [("one", Failed)].into_iter().chain(titles.iter().map(|title| (&**title, Passed))).collect();
    fixture.write_tests("a", &tests);
    fixture.write("tests/test_b.py", "import pytest\npytest.skip(allow_module_level=True)\n");
    fixture.write("crash.py", "def pytest_unconfigure(): raise RuntimeError\n");
    for (command, passed, listing, doubt) in [
        ("pytest -q", 100, Listing::All, None),
        ("pytest -q -s", 100, Listing::All, None),
        ("pytest -q -n 2", 100, Listing::All, None),
        ("coverage run -m pytest -q", 100, Listing::Failures, None),
        ("pytest -q -k n1 && pytest -q", 111, Listing::All, None),
        ("pytest -q -x", 0, Listing::All, Some(Doubt::StoppedEarly)),
        ("pytest -q -s -x", 0, Listing::All, Some(Doubt::StoppedEarly)),
    ] {
        let report = fixture.run(command).unwrap();
        assert_eq!(
            (report.counts.failed, report.counts.passed, report.listing, report.doubt),
            (1, passed, listing, doubt),
            "{command}"
        );
        assert!(
            report.tests.iter().any(|test| test.name == "tests/test_a.py::test_one" && test.status == Failed)
        );
    }
    for command in
        ["python -m pytest -q -p crash", "python -u -m pytest -q -p crash", "python -m pytest -q -s -p crash"]
    {
        assert!(fixture.run(command).is_none_or(|report| report.doubt.is_some()), "{command}");
    }
    let report = fixture.run("pytest -q -k n1").unwrap();
    assert_eq!((report.counts.passed, report.doubt), (11, None));
}
