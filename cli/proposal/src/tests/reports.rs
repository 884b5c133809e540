use serde_json::json;

use super::*;

fn check_of(command: &str, files: Files<'_>) -> String {
    of(&[files, &[(WORKFLOW, &workflow(&[command]))]].concat()).check_commands().swap_remove(0)
}

#[test]
fn tests_go_on_after_a_failure_wherever_an_option_can_say_so() {
    let pnpm = "pnpm -r --no-bail --no-sort --stream";
    let cases = [
        ("cargo test -- --nocapture", ("Cargo.toml", ""), "cargo test --no-fail-fast -- --nocapture"),
        ("cargo test --no-fail-fast", ("Cargo.toml", ""), "cargo test --no-fail-fast"),
        ("just test", ("justfile", "test *a:\n  cargo test {{a}}"), "just test --no-fail-fast"),
        ("just test", ("justfile", "test:\n  cargo test"), "cargo test --no-fail-fast"),
        (
            "make test",
            ("Makefile", "test: b\n\tcd a && cargo test\nb:\n\tcargo build"),
            "cargo build && (cd a && cargo test --no-fail-fast)",
        ),
        ("make test", ("Makefile", "export A = b\ntest:\n\tcargo test"), "make test"),
        ("make test", ("Makefile", "test:\n\tcargo test || cargo test"), "make test"),
        ("make test", ("Makefile", "test:\n\tpytest"), "make test"),
        ("pytest -x --maxfail 3 tests", PYTEST, "pytest tests"),
        ("pytest -xq", PYTEST, "pytest -xq --maxfail=0"),
        ("pytest", ("pytest.ini", "[pytest]\naddopts = -x"), "pytest --maxfail=0"),
        (
            "tox -e py",
            ("tox.ini", "[testenv]\ncommands = pytest -x {posargs}"),
            "tox -e py -- --maxfail=0 -v",
        ),
        (
            "uvx --python 3.14 --with tox-uv tox -e py",
            ("tox.ini", "[testenv]\ncommands = {envpython} -m pytest {posargs}"),
            "uvx --python 3.14 --with tox-uv tox -e py -- -v",
        ),
        ("tox -e py", ("tox.ini", "[testenv]\ncommands = pytest -vv {posargs}"), "tox -e py"),
        ("tox -e py", ("tox.ini", "[testenv]\ncommands = pytest -x {posargs:a}"), "tox -e py"),
        ("go test -failfast ./...", ("go.mod", ""), "go test ./..."),
        ("npx vitest run --bail 1", PYTEST, "npx vitest run"),
        ("sh gradlew test", ("settings.gradle", "include 'a'"), "sh gradlew test --continue"),
        ("gradle test", ("settings.gradle", ""), "gradle test"),
    ];
    for (command, file, expected) in cases {
        assert_eq!(check_of(command, &[file]), expected, "{file:?}");
    }
    for (command, script, expected) in [
        ("pnpm -r test", "", format!("{pnpm} test")),
        ("pnpm test", "pnpm -r run test", format!("{pnpm} run test")),
        ("pnpm test", "pnpm lint && pnpm -r test", format!("pnpm lint && {pnpm} test")),
        ("pnpm test", "rimraf a && pnpm -r test", "pnpm test".into()),
        ("pnpm --filter a test", "", "pnpm --filter a test".into()),
        ("npm test --workspaces", "", "npm test --workspaces".into()),
        ("pnpm turbo run test", "", "pnpm turbo run test --continue --force".into()),
        ("pnpm test", "turbo run test", "pnpm test --continue --force".into()),
        ("npm test", "turbo run test --force", "npm test -- --continue".into()),
        (
            "npm test",
            "turbo run test -- --silent",
            "npx turbo run test --continue --force -- --silent".into(),
        ),
    ] {
        let root = json!({"workspaces": ["a"], "scripts": {"test": script, "lint": "eslint ."}}).to_string();
        let files =
            [("package.json", &*root), ("a/package.json", r#"{"name": "a", "scripts": {"test": "jest"}}"#)];
        assert_eq!(check_of(command, &files), expected, "{script}");
    }
}

#[test]
fn coverage_is_added_if_the_tool_is_there_and_its_files_are_ignored() {
    let python = ("pyproject.toml", "[dependency-groups]\ndev = ['pytest-cov']");
    let xml = " --cov --cov-report=xml:coverage.xml";
    let both = ".coverage\n*.xml";
    let cases: [(&str, Files<'_>, &str, &str); 12] = [
        ("pytest", &[python], both, xml),
        ("pytest", &[python], ".coverage", ""),
        ("pytest", &[python], "/.coverage\n*.xml\n!coverage.xml", ""),
        ("pytest", &[python], ".coverage/\ncoverage.xml", ""),
        ("pytest", &[python, ("coverage.xml", "")], both, ""),
        ("pytest", &[PROJECT], both, ""),
        (
            "pytest",
            &[python, (".coveragerc", "[report]\nfail_under = 90")],
            both,
            &format!("{xml} --cov-fail-under=0"),
        ),
        ("pytest --cov=a", &[(".coveragerc", "fail_under = 90")], both, " --cov-report=xml:coverage.xml"),
        ("pytest", &[python, ("tox.ini", "[testenv]\ncommands = pytest --cov")], both, xml),
        ("coverage run -m pytest", &[python], both, " -v"),
        ("go test ./...", &[("go.mod", "")], "*.out", " -coverpkg=./... -coverprofile=coverage.out"),
        ("go test ./...", &[("go.mod", "")], "bin", ""),
    ];
    for (command, files, ignored, added) in cases {
        assert_eq!(
            check_of(command, &[files, &[(".gitignore", ignored)]].concat()),
            format!("{command}{added}"),
            "{files:?}"
        );
    }
    let vitest = "npm test -- --coverage.enabled --coverage.reporter=lcovonly --coverage.reportOnFailure";
    let none = ("a", "");
    for (script, dependency, file, expected) in [
        ("jest", "jest", none, "npm test -- --coverage --coverageReporters=lcovonly"),
        ("jest", "jest", ("jest.config.js", "coverageThreshold: {}"), "npm test"),
        ("jest", "jest", ("jest.config.js", "...require('./base')"), "npm test"),
        ("jest", "jest", (".gitignore", "dist"), "npm test"),
        ("jest && eslint .", "jest", none, "npm test"),
        ("vitest run", "@vitest/coverage-v8", none, vitest),
        ("vitest run", "@vitest/coverage-v8", ("vite.config.ts", "thresholds: {}"), "npm test"),
        ("vitest run", "vitest", none, "npm test"),
        ("mocha", "c8", none, "npx c8 --reporter=lcovonly npm test"),
        ("mocha", "c8", (".c8rc.json", r#"{"check-coverage": true}"#), "npm test"),
        ("mocha", "nyc", none, "npm test"),
        ("mocha", "nyc", (".gitignore", "coverage/*\n.nyc_output"), "npx nyc --reporter=lcovonly npm test"),
    ] {
        let package = json!({"scripts": {"test": script}, "devDependencies": {dependency: "1"}}).to_string();
        let files = [("package.json", &*package), (".gitignore", "/coverage/"), file];
        assert_eq!(check_of("npm test", &files), expected, "{script}, {file:?}");
    }
}

#[test]
fn a_check_that_fails_with_coverage_is_tried_without() {
    let first = of(&[("go.mod", ""), (".gitignore", "c.out")]);
    assert_shows(&first, &["-coverprofile=c.out"]);
    let second = first.without(&first.check_commands()).unwrap();
    assert_shows(&second, &["- go test ./... notes"]);
    assert_eq!(second.without(&second.check_commands()), None);
}
