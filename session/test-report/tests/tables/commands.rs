//! What is seen of a command through its scripts.

use stratavore_test_report::{Capture, Doubt, Ending, Role, role, select};

use crate::Project;

const OUTPUT: &str =
    "= short test summary info =\nFAILED a.py::a\n1 failed in 0.1s\nmake: *** [test] Error 1\n";

fn project() -> Project {
    let scripts = r#"{"scripts": {"test": "npm run lint && pytest", "lint": "eslint . && tsc --noEmit", "build": "rm -rf dist && tsc",
        "unit": "pytest", "postunit": "eslint .", "loop": "npm run loop; npm run loop"}}"#;
    let makefile = "A = $(A)\nlint:\n\truff check\ntest: lint\n\tpytest $(OPTIONS)\nboth: test\n\tmypy\nlines:\n\tpytest\n\tmypy\n\
        loop:\n\t$(A)\nmaybe:\n\tpytest\nifdef CI\n\tmypy\nendif\n";
    Project::new(&[
        ("package.json", scripts),
        ("Makefile", makefile),
        (
            "tox.ini",
            "[testenv]\ncommands = pytest {posargs:tests}\n[testenv:two]\ncommands =\n  pytest\n  mypy\n",
        ),
        ("scripts/test", "#!/bin/sh\nset -e\npytest\nmypy\n"),
        ("generate.py", "print(1)"),
        ("tests/test_a.py", "def test_a(): pass"),
        ("tests/test_base.py", "class Base: pass"),
        ("test/a.js", "it('a', () => {})"),
        ("test/setup.js", "global.a = 1"),
    ])
}

#[test]
fn a_failure_is_excusable_only_if_nothing_was_left_to_run() {
    let project = project();
    let whole = [
        "pytest 2>&1",
        "ruff check && pytest && echo done",
        "A=1 uv run --with x python3 -m pytest",
        "npm test",
        "yarn test",
        "pnpm run test",
        "make test",
        "tox -e py",
        "(cd tests; timeout 9 pytest)",
        "bash -o pipefail -c 'pytest | tee log'",
        "python generate.py && pytest # && mypy",
        "pytest -k 'a && b' || exit 1",
    ];
    let stopped = [
        "pytest && mypy",
        "pytest\nmypy",
        "pytest && pytest b",
        "npm run unit",
        "make both",
        "make lines",
        "tox -e two",
        "scripts/test",
        "sh scripts/test",
        "pytest; false",
        "run-s test lint",
        "pytest && A=$(mypy)",
        "pytest && echo $(mypy)",
    ];
    let unknown = [
        "./other",
        "other && pytest",
        "pytest || mypy",
        "pytest | grep x",
        "mypy & pytest",
        "pytest $FLAGS",
        "npm run loop",
        "make loop",
        "make maybe",
        "make -j2 test",
        "npm test --workspaces",
        "pnpm -r test",
        "pnpm --no-bail test",
        "just test",
        "tox -e a,b",
        "for a in b; do pytest; done",
        "pytest '",
    ];
    for (commands, doubt) in
        [(&whole[..], None), (&stopped, Some(Doubt::StoppedEarly)), (&unknown, Some(Doubt::UnknownCommand))]
    {
        for command in commands {
            assert_eq!(project.fail(command, &[], OUTPUT).unwrap().doubt, doubt, "{command}");
        }
    }
    assert_eq!(project.fail("cat old.log; false", &[], OUTPUT), None);
}

#[test]
fn the_ending_must_fit_the_report() {
    let project = project();
    for (is_cut, code, doubt) in [
        (true, Some(1), Doubt::TooLarge),
        (false, None, Doubt::Killed),
        (false, Some(139), Doubt::ExitCode),
        (false, Some(0), Doubt::ExitCode),
    ] {
        let report = Capture::begin(project.invocation("pytest")).unwrap().finish(Ending {
            output: OUTPUT,
            is_cut,
            code,
        });
        assert_eq!(report.unwrap().doubt, Some(doubt));
    }
}

#[test]
fn only_known_programs_have_a_role() {
    let project = project();
    for (command, expected) in [
        ("npm run lint", Role::Lint),
        ("make lint", Role::Lint),
        ("cargo fmt --check && cargo clippy", Role::Lint),
        ("yarn prettier -c .", Role::Lint),
        ("npm run build && npm run lint", Role::Build),
        ("npm test", Role::Other),
        ("mypy && ./other", Role::Other),
        ("true", Role::Other),
    ] {
        assert_eq!(role(project.invocation(command)), expected, "{command}");
    }
}

#[test]
fn files_are_selected_only_where_that_is_safe() {
    let project = project();
    let selected = |command, files: &str| {
        select(project.invocation(command), &files.split(' ').map(str::to_owned).collect::<Vec<_>>())
    };
    assert_eq!(
        selected(
            "mypy && pytest -m 'not slow' tests",
            "tests/test_a.py tests/test_gone.py src/a.py ../test_x.py"
        )
        .unwrap(),
        "mypy && pytest -m 'not slow' --verbosity=1 --maxfail=0 -rfE ./tests/test_a.py"
    );
    for helper in ["conftest.py", "tests/data.json", "tests/test_base.py", "fixtures/test_x.py"] {
        assert_eq!(selected("pytest", &format!("tests/test_a.py {helper}")), None, "{helper}");
    }
    for command in [
        "pytest other",
        "pytest --ignore tests",
        "pytest --unknown tests",
        "pytest $A",
        "tox",
        "pytest && jest",
    ] {
        assert_eq!(selected(command, "tests/test_a.py"), None, "{command}");
    }
    assert!(selected("node --test test/*.js", "test/a.js").is_some());
    assert_eq!(selected("node --test", "test/a.js test/setup.js"), None);
    assert_eq!(selected("mocha", "test/a.js"), None);
}
