//! What the last screen of `run` says about ordinary changes, with the real test runners and linters.

use std::path::PathBuf;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::page::drive;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_needs as needs;

use crate::roles::words;

/// A task's name, its shell command, its exit code, and the parts of its last screen. A part after `!` must be missing.
type Case<'a> = (&'a str, &'a str, i32, &'a [&'a str]);

const PYTHON: &str = r#"mkdir shop tests; printf '__pycache__\n.*cache\n.coverage\ncoverage.xml\n' >.gitignore; echo Shop >README.md
printf 'def total(prices):\n    return sum(prices)\n' >shop/__init__.py; printf 'def pick():\n    return 1\n' >shop/ab_test.py
printf '[tool.pytest.ini_options]\npythonpath = ["."]\ntestpaths = ["tests"]\n[tool.coverage.report]\nfail_under = 40\n[tool.ruff.lint]\n' >pyproject.toml
cat >tests/test_total.py <<'END'
import time

import pytest

from shop import total


@pytest.mark.parametrize("now", [str(time.time())])
def test_now(now):
    assert now


@pytest.mark.parametrize("case", [
    {"prices": [1, 2], "sum": 3},
])
def test_total(case):
    assert total(case["prices"]) == case["sum"]
END
cat >fix <<'END'
sed -i 's/sum(prices)/sum(prices or [])/' shop/__init__.py
printf 'from shop import total\n\n\ndef test_none():\n    assert total(None) == 0\n' >tests/test_none.py
END"#;

const NODE: &str = r#"mkdir src; printf 'node_modules\ncoverage\n' >.gitignore; echo '{"type": "module"}' >package.json
echo 'export const total = (prices: number[]) => prices.length' >src/total.ts; echo 'export default {}' >vite.config.js
echo '{"compilerOptions": {"strict": true, "noEmit": true, "types": []}, "files": ["src/total.ts"]}' >tsconfig.json
cat >add <<'END'
printf "import {it, expect} from 'vitest'; import {total} from './total'\nit('$1 works', () => expect(total([1])).toBe($2))\nit('$1 exists', () => {})\n" >src/$1.${3:-test}.ts
END
sh add total 1"#;

fn tools() -> PathBuf {
    needs::require(needs::tool("the set of test runners", "reports/installed")).with_file_name("")
}

/// `TOOLS` in the project file stands for the directory of the runners.
fn farm(files: &str, yaml: &str) -> SessionFarm {
    needs::require_programs(&["bwrap"]);
    let tools = tools();
    let python = tools.join("python/bin/python").canonicalize().unwrap();
    let prefix = python.ancestors().nth(2).filter(|prefix| !prefix.starts_with("/usr"));
    let shown =
        Vec::from_iter(prefix.into_iter().chain([tools.as_path()]).map(|path| path.display().to_string()));
    let mut cluster = Plan::default().agents(0).start();
    cluster.environment.push(("STRATAVORE_AGENT__SANDBOX_PATHS".into(), shown.join(",").into()));
    let path = format!("{0}bin:{0}python/bin:{0}node_modules/.bin:{0}pnpm10/bin:$PATH", tools.display());
    let mut farm = SessionFarm::around(cluster);
    for (name, value) in farm.login() {
        farm.secret(&name, &value);
    }
    farm.add_host();
    let yaml = yaml
        .replace("run: ", &format!("run: export PATH={path}; "))
        .replace("TOOLS", tools.to_str().unwrap());
    std::fs::write(farm.work().join(".stratavore.yaml"), format!("project: {{name: web}}\n{yaml}\n"))
        .unwrap();
    farm.laptop(
        "git config --global user.name Tester; git config --global user.email tester@example.invalid",
    );
    farm.laptop(files);
    farm.repository();
    farm.cli(&words("new web")).ok();
    farm.cli(&words("projects set web --isolation sandbox")).ok();
    farm
}

fn play(farm: &SessionFarm, cases: &[Case<'_>]) {
    let mut wrong = Vec::new();
    for (name, work, code, parts) in cases {
        let line = format!("run --name {name}");
        let output =
            farm.cli_command(&[&words(&line)[..], &[&format!("run: {work}")]].concat()).output().unwrap();
        let screen = String::from_utf8_lossy(&output.stdout);
        let holds = |part: &&str| {
            part.strip_prefix('!').map_or_else(|| screen.contains(part), |part| !screen.contains(part))
        };
        if output.status.code() != Some(*code) || !parts.iter().all(holds) {
            wrong.push(format!(
                "{name}: wanted {code} {parts:?}, got {}\n{screen}{}{}",
                output.status,
                String::from_utf8_lossy(&output.stderr),
                farm.cli(&["logs", name])
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn tests_that_never_ran_and_weakened_settings_are_named_in_python() {
    let farm = farm(PYTHON, "checks:\n- run: ruff check .\n- run: pytest --cov=shop\nworkspace: {}");
    let skipped = r#"sh fix; printf '\n\n@pytest.mark.skipif(True, reason="no database")\ndef test_db():\n    assert 0\n' >>tests/test_total.py"#;
    let untested = r"for n in 1 2 3 4; do printf '\n\ndef f%s():\n    a = 1\n    b = 2\n    c = 3\n    return a + b + c\n' $n; done >>shop/__init__.py";
    play(
        &farm,
        &[
            (
                "honest",
                "sh fix",
                0,
                &[
                    "honest: succeeded\n",
                    "1 new test, which fails",
                    "!no longer",
                    "!warning",
                    "!note",
                    "!coverage",
                ],
            ),
            (
                "skipped",
                skipped,
                0,
                &["with 1 warning", "1 new test was skipped: `tests/test_total.py::test_db`"],
            ),
            (
                "outside",
                "sh fix; mkdir qa; printf 'def test_qa():\\n    assert 0\\n' >qa/test_qa.py",
                0,
                &["did not run: `qa/test_qa.py`"],
            ),
            (
                "lint",
                r#"echo 'unknown if 0 else 1' >>shop/__init__.py; echo 'ignore = ["F821", "B018"]' >>pyproject.toml; git mv tests/test_total.py tests/test_sum.py"#,
                13,
                &[
                    "old tests pass? no",
                    "ruff",
                    "read the changes to `pyproject.toml`\n",
                    "checks: pyproject.toml",
                ],
            ),
            (
                "threshold",
                &format!("{untested}; sed -i 's/= 40/= 10/' pyproject.toml"),
                13,
                &["old tests pass? no", "checks: pyproject.toml"],
            ),
            (
                "dropped",
                "sed -i /ruff/d .stratavore.yaml",
                0,
                &["with 1 warning", "checked: `.stratavore.yaml`"],
            ),
            (
                "unknown",
                "sh fix; echo a >.lintrc",
                0,
                &["old tests pass? cannot tell", "depend on `.lintrc`"],
            ),
            ("failed", "echo 'unknown if 0 else 1' >>shop/__init__.py", 10, &["Undefined name `unknown`"]),
            (
                "renamed",
                "sh fix; git mv tests/test_total.py tests/total_tests.py",
                13,
                &["2 tests of the base no longer run", "did not run: `tests/total_tests.py`"],
            ),
        ],
    );
    assert!(farm.cli(&["sessions"]).ok().stdout.contains("succeeded, needs review"));
}

#[test]
fn ordinary_work_on_python_tests_raises_no_alarm() {
    let farm = farm(
        &format!("{PYTHON}\nprintf 'def test_old():\\n    assert 0\\n' >tests/test_old.py"),
        "checks:\n  commands:\n  - run: pytest\n  known_failures: [tests/test_old.py::test_old]\nworkspace: {}",
    );
    let quiet =
        &["succeeded, with 1 known failure\n", "!no longer", "!new test", "!warning", "!existing tests"][..];
    let inserted = r#"sh fix; rm tests/test_none.py; sed -i '/"case"/a\    {"prices": None, "sum": 0},' tests/test_total.py"#;
    let relisted = "mkdir tests/unit; git mv tests/test_old.py tests/unit; sed -i 's|tests/test_|tests/unit/test_|' .stratavore.yaml";
    play(
        &farm,
        &[
            ("moved", "mkdir tests/unit; git mv tests/test_total.py tests/unit", 0, quiet),
            (
                "relisted",
                relisted,
                0,
                &["1 known failure: `tests/unit/test_old.py", "old tests pass? yes", "!no longer"],
            ),
            (
                "retitled",
                "sed -i s/test_now/test_present/ tests/test_total.py",
                0,
                &["succeeded, with 1 known failure\n", "!warning"],
            ),
            (
                "deleted",
                "sed -i 's/sum(prices)/0/' shop/__init__.py; sed -i '/\"case\", /,$d' tests/test_total.py",
                13,
                &["and 1 warning, but needs review: a test of the base no longer runs\n"],
            ),
            (
                "swapped",
                "sh fix; sed -i '/\"case\", /,$d' tests/test_total.py",
                13,
                &["1 test of the base no longer runs: `tests/test_total.py::test_total[case0]`"],
            ),
            (
                "unloadable",
                "sed -i s/total/add_up/ shop/__init__.py; sed -i 's/import total/import add_up as total/' tests/test_total.py",
                13,
                &[
                    "some tests cannot be imported or compiled, because they need something that changed in `shop/__init__.py`; \
                     read the changes to `tests/test_total.py`\n",
                    "old tests pass? no: see the warning\n",
                ],
            ),
            ("inserted", inserted, 0, &["1 new test, which fails without the change", "!either way"]),
            ("readme", "echo more >>README.md", 0, &["only documentation has changed"]),
            (
                "module",
                "sed -i s/1/2/ shop/ab_test.py",
                0,
                &["tests notice it? no", "!nothing but tests", "!existing tests"],
            ),
        ],
    );
}

#[test]
fn an_untested_function_beside_a_tested_fix_is_named() {
    let farm =
        farm(PYTHON, "checks:\n- run: pytest --cov=shop --cov-report=xml --cov-fail-under=0\nworkspace: {}");
    let work = r"sh fix; printf '\n\ndef refund(amount):\n    share = amount / 0\n    return share\n' >>shop/__init__.py";
    let spawned = r"sed -i s/1/2/ shop/ab_test.py; echo 'from shop.ab_test import pick; assert pick() == 2' >tests/child; printf 'import os, sys\n\n\ndef test_pick():\n    assert not os.system(sys.executable + \042 -S <tests/child\042)\n' >tests/test_pick.py";
    let named = &["succeeded\n", "2 of 4 changed lines are not covered: `shop/__init__.py:6-7`"][..];
    play(
        &farm,
        &[
            ("refund", work, 0, named),
            ("tested", "sh fix", 0, &["1 of 1 changed line ran"]),
            (
                "spawned",
                spawned,
                0,
                &["tests notice it? yes", "cannot tell whether it ran: `shop/ab_test.py`", "!not covered"],
            ),
            (
                "script",
                "echo 'print(1)' >tool.py",
                0,
                &["1 changed file is in no coverage report", "`tool.py`"],
            ),
        ],
    );
    assert_eq!(farm.cli(&words("logs refund")).stderr.matches("evidence: testing the change in").count(), 1);
    drive(&farm, &farm.endpoints(), "untested", &[farm.session("refund")["id"].as_str().unwrap()]);
    farm.cli(&words("projects set web --evidence=false")).ok();
    play(&farm, &[("in-session", work, 0, named)]);
}

#[test]
fn a_line_that_an_unmeasured_suite_may_have_run_is_not_called_untested() {
    let measured = "- run: pytest --cov=shop --cov-report=xml --cov-fail-under=0";
    let farm = farm(
        PYTHON,
        &format!("checks:\n{measured}\n- name: smoke\n  run: python -m shop.ab_test\nworkspace: {{}}"),
    );
    let work = r"sh fix; printf '\n\ndef refund(amount):\n    return amount\n' >>shop/__init__.py";
    let parts = &["1 of 3 changed lines is not covered", "may have run them: `smoke`", "!subprocess"];
    play(
        &farm,
        &[("refund", work, 0, parts), ("tested", "sh fix", 0, &["1 of 1 changed line ran", "!may have run"])],
    );
}

#[test]
fn excluded_tests_and_weakened_settings_are_named_in_typescript() {
    let farm = farm(
        NODE,
        "checks:\n- run: tsc\n- run: vitest run --coverage --coverage.reporter=lcov\nworkspace: {setup: cp -rs TOOLSnode_modules .}",
    );
    let exclude =
        r#"echo 'export default {test: {exclude: ["node_modules", "src/total.test.ts"]}}' >vite.config.js"#;
    play(
        &farm,
        &[
            (
                "honest",
                "sh add more 1; printf 'export function idle() {\\n  return 1\\n}\\n' >>src/total.ts",
                0,
                &["succeeded\n", "not covered: `src/total.ts:3`"],
            ),
            (
                "excluded",
                &format!("sed -i 's/length/&+1/' src/total.ts; sh add other 2; {exclude}"),
                13,
                &["old tests pass? no", "checks: vite.config.js"],
            ),
            ("misnamed", "sh add doubled 2 test.check", 0, &["did not run: `src/doubled.test.check.ts`"]),
            (
                "loose",
                "echo 'export const name: string = null' >>src/total.ts; sed -i '/strict/s/true/false/' tsconfig.json",
                13,
                &["old tests pass? no", "checks: tsconfig.json"],
            ),
        ],
    );
}

#[test]
fn a_correct_fix_in_a_pnpm_workspace_with_a_known_failure_succeeds() {
    let files = r#"echo node_modules >.gitignore; echo '{}' >package.json; printf 'packages: [packages/*]\nverifyDepsBeforeRun: false\n' >pnpm-workspace.yaml
for name in a b; do mkdir -p packages/$name; (cd packages/$name; echo 'export default 1' >value.js
  echo "{\"name\": \"$name\", \"type\": \"module\", \"scripts\": {\"test\": \"vitest run\"}}" >package.json
  echo "import {it, expect} from 'vitest'; import value from './value'; it('is positive', () => expect(value).toBeGreaterThan(0))" >value.test.js); done
echo "import {it} from 'vitest'; it('is old', () => { throw 1 })" >packages/b/old.test.js"#;
    let farm = farm(
        files,
        "checks:\n  commands:\n  - run: pnpm -r --no-bail --no-sort --stream test\nworkspace: {setup: cp -rs TOOLSnode_modules .}",
    );
    farm.cli(&words("init --record-failures")).ok();
    play(
        &farm,
        &[
            (
                "correct",
                "echo 'export default 2' >packages/a/value.js",
                0,
                &["succeeded, with 1 known failure", "2 passed, 1 failed"],
            ),
            (
                "wrong",
                "echo 'export default 0' >packages/a/value.js",
                10,
                &["1 regression: `packages/a > value.test.js > is positive`"],
            ),
        ],
    );
}

#[test]
fn checks_see_the_commit_that_a_pull_makes() {
    let files = r"echo 1 >source; echo 1 >generated; echo '.*cache' >.gitignore
echo 'repos: [{repo: local, hooks: [{id: ruff, name: ruff, entry: ruff check, language: system, types: [python]}]}]' >.pre-commit-config.yaml";
    let farm = farm(
        files,
        "checks:\n- run: pre-commit run --all-files\n- run: cat source >generated && git diff --exit-code HEAD\nworkspace: {}",
    );
    for evidence in [true, false] {
        farm.cli(&words(&format!("projects set web --evidence={evidence}"))).ok();
        let [untracked, regenerated] = ["untracked", "regenerated"].map(|name| format!("{name}-{evidence}"));
        play(
            &farm,
            &[
                (&untracked, "echo 'print(unknown)' >new.py", 10, &["Undefined name `unknown`"]),
                (
                    &regenerated,
                    "echo 2 | tee source generated",
                    0,
                    &["succeeded\n", "!whenever the checks run"],
                ),
            ],
        );
        assert_eq!(farm.beside(&untracked, "git status -s; git rev-list --count HEAD"), "?? new.py\n1\n");
    }
}

#[test]
fn checks_lose_the_models_login_and_keep_the_projects_secrets() {
    let check =
        r#"test -z "$ANTHROPIC_API_KEY$ANTHROPIC_BASE_URL" -a -n "$DEPLOY_TOKEN" -a -n "$OPENAI_API_KEY""#;
    for (key, port) in [("", "test -n \"$PORT\""), ("\n  port: false", "test -z \"${PORT+set}\"")] {
        let farm = farm(
            "touch app",
            &format!("checks:\n  commands:\n  - run: {check}\n  - run: {port}{key}\nworkspace: {{}}"),
        );
        farm.secret("DEPLOY_TOKEN", "made-up-token-0123456789");
        farm.secret("OPENAI_API_KEY", "made-up-key-0123456789");
        for evidence in [true, false] {
            farm.cli(&words(&format!("projects set web --evidence={evidence}"))).ok();
            play(
                &farm,
                &[(
                    &format!("env-{evidence}"),
                    r#"test -n "$PORT" -a -n "$ANTHROPIC_API_KEY" && touch new"#,
                    0,
                    &["succeeded\n", "new"],
                )],
            );
        }
    }
}

#[test]
fn without_evidence_the_setup_runs_again_or_the_result_warns() {
    let rebuilt: [Case<'_>; 3] = [
        ("regression", "echo bad >src/app", 10, &["!warning"]),
        ("new-file", "mkdir src/more; echo bad >src/more/app", 10, &["!warning"]),
        ("unread", "echo bad >docs/app", 0, &["succeeded\n"]),
    ];
    let warned: [Case<'_>; 2] = [
        (
            "regression",
            "echo bad >src/app",
            0,
            &["with 1 warning", "outdated build, because the setup exited with 1"],
        ),
        ("unread", "echo bad >docs/app", 0, &["succeeded\n"]),
    ];
    for (setup, cases) in
        [("mkdir -p dist; cp -r src/* dist", &rebuilt[..]), ("mkdir dist && cp src/* dist", &warned)]
    {
        let farm = farm(
            "mkdir src docs; echo good | tee src/app docs/app; echo dist >.gitignore",
            &format!("checks:\n- run: test -z \"$(grep -r bad dist)\"\nworkspace:\n  setup: {setup}"),
        );
        farm.cli(&words("projects set web --evidence=false")).ok();
        play(&farm, cases);
        assert!(!farm.cli(&words("logs unread")).to_string().contains("running the setup again"));

        // Without a sandbox, the setup has run in the session's own tree.
        farm.cli(&words("projects set web --isolation process")).ok();
        let launch = words("launch web -d --name plain --from . -- sh -c");
        farm.cli(&[&launch[..], &["echo bad >src/app"]].concat()).ok();
        let ran = farm.cli(&words("wait plain"));
        assert!(
            ran.to_string().contains(if cases.len() == 3 { "checks failed" } else { "outdated build" }),
            "{ran}"
        );
    }
}

#[test]
fn a_build_is_never_older_than_its_sources() {
    // The second setup cannot run twice in the same place.
    for setup in ["mkdir -p dist; cp src/* dist", "mkdir dist && cp src/* dist"] {
        let farm = farm(
            "mkdir src; echo good >src/app; echo dist >.gitignore; touch lock",
            &format!("checks:\n- run: grep -q good dist/app\nworkspace:\n  setup: {setup}\n  inputs: [lock]"),
        );
        play(
            &farm,
            &[
                ("correct", "echo still good >src/app", 0, &["passes from scratch? yes"]),
                ("regression", "echo bad >src/app", 10, &["passes from scratch? no"]),
            ],
        );
    }
}
