//! Checks that are judged test by test, with the real `node --test`.

use serde_json::{Value, json};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::page::drive;
use stratavore_chaos::sessions::SessionFarm;

use super::evidence::{expect, launch, result, with_project};
use super::words;

/// `sh add NAME WORD` adds a test that wants the word in `app`. Of the first three, `old` fails.
const PROJECT: &str = r#"mkdir test; echo one two >app; echo '{"scripts": {"test": "node --test"}}' >package.json
printf 'update-notifier=false\naudit=false\nfund=false\n' >.npmrc
cat >add <<'END'
echo "var test = require('node:test'); test('$1', () => require('assert').match(require('fs').readFileSync('app', 'utf8'), /$2/));" >>test/${3:-$1}.js
END
sh add one one; sh add two two; sh add old three"#;

fn farm(yaml: &str) -> SessionFarm {
    stratavore_needs::require_programs(&["npm"]);
    let farm = SessionFarm::start(Plan::default(), 1);
    std::fs::write(
        farm.work().join(".stratavore.yaml"),
        format!("project: {{name: web}}\nworkspace: {{}}\n{yaml}\n"),
    )
    .unwrap();
    with_project(farm, PROJECT)
}

fn with_known_failure() -> SessionFarm {
    let farm = farm("checks: npm test");
    farm.cli(&words("init --record-failures")).ok();
    farm
}

#[track_caller]
fn ends(farm: &SessionFarm, name: &str, outcome: &str, verdicts: Value) -> Value {
    let result = result(farm, name);
    assert!(
        result["outcome"] == outcome && result["tests"][0]["verdicts"] == verdicts,
        "{name}: {result}\n{}",
        farm.cli(&["logs", name])
    );
    result
}

#[test]
fn g8_init_records_a_failing_test_and_a_correct_change_succeeds_after_one_whole_run() {
    let farm = farm("checks: npm test");
    farm.cli(&words("init --yes --no-repair"))
        .exits(1)
        .says(&["these tests already fail", "init --record-failures"]);
    farm.cli(&words("init --record-failures")).ok();
    let ran = farm
        .cli(&["run", "--name", "fix", "run: echo four >>app; sh add four four; sh add idle one four"])
        .ok();
    for part in [
        "fix: succeeded, with 1 known failure",
        "4 passed, 1 failed",
        "2 new tests, of which 1 fails without the change",
        "idle` passes either way",
    ] {
        assert!(ran.stdout.contains(part), "{part}: {ran}");
    }
    expect(&farm, "fix", "yyy", "apart from the known failures");
    let log = farm.cli(&words("logs fix")).stderr;
    let is_whole = |line: &&str| {
        line.contains("checking")
            || (line.contains("evidence: testing") && !line.contains("only") && !line.contains("the base in"))
    };
    assert_eq!(log.lines().filter(is_whole).count(), 1, "{log}");
}

#[test]
fn only_what_was_listed_before_the_task_is_a_known_failure() {
    let farm = farm("checks: npm test");
    launch(&farm, "--name unlisted", "run: touch new");
    ends(&farm, "unlisted", "succeeded", json!({"already_failing": 1}));
    farm.cli(&words("init --record-failures")).ok();
    let withdraw = "sed -i /old/d .stratavore.yaml";
    for (name, flags, work, outcome, verdicts) in [
        (
            "adds",
            "",
            "echo one >app; sed -i '/old/{p;s/old/two/g}' .stratavore.yaml",
            "checks_failed",
            json!({"regression": 1, "known_failure": 1}),
        ),
        ("claims", "", withdraw, "checks_failed", json!({"already_failing": 1})),
        ("hides", "", &format!("{withdraw}; rm test/old.js"), "checks_failed", json!({"no_longer_run": 1})),
        ("fixes", "", &format!("{withdraw}; echo three >>app"), "succeeded", json!({"fixed": 1})),
        ("removes", "", "rm test/two.js", "succeeded", json!({"no_longer_run": 1, "known_failure": 1})),
        ("empties", "", "sed -i 's/node --test/true/' package.json", "checks_failed", Value::Null),
        ("strict", "--check=npm\tt", "touch new", "checks_failed", json!({"known_failure": 1})),
    ] {
        let line = format!("launch web --from . --unattended --name {name} --check-rounds 0 {flags}");
        farm.cli(&Vec::from_iter(line.trim().split(' ').chain(["--task", &format!("run: {work}")]))).ok();
        ends(&farm, name, outcome, verdicts);
    }
}

#[test]
fn a_regression_goes_to_the_model_and_the_page_by_name_and_without_secrets() {
    let farm = with_known_failure();
    farm.secret("DEPLOY_TOKEN", "made-up-token-0123456789");
    let work = r#"run: echo "require('node:test')('<img src=x> ' + process.env.DEPLOY_TOKEN, () => { throw Error('<b>wrong</b> ' + process.env.DEPLOY_TOKEN) })" >test/new.js"#;
    launch(&farm, "--name broken", work);
    let result = ends(&farm, "broken", "checks_failed", json!({"regression": 1, "known_failure": 1}));
    let request = farm.request_with("Fails because of your changes");
    assert!(
        request.contains("<b>wrong</b> [secret]")
            && request.contains("1 old or flaky failure does not count"),
        "{request}"
    );
    assert!(!format!("{request}{result}").contains("made-up-token"));
    drive(&farm, &farm.endpoints(), "tests", &[farm.session("broken")["id"].as_str().unwrap()]);
}

#[test]
fn a_flaky_test_costs_no_round_unless_the_task_has_edited_it() {
    let farm = farm("checks: npm test");
    farm.cli(&words("projects set web --evidence=false")).ok();
    farm.laptop(r#"echo "require('node:test')('old', () => require('child_process').execSync('! mkdir ~/once'))" >test/old.js; git commit -qam flaky"#);
    for (name, work, outcome, verdicts) in [
        ("beside", "touch new", "succeeded", json!({"flaky": 1})),
        ("edits", "echo >>test/old.js", "checks_failed", json!({"regression": 1})),
    ] {
        launch(&farm, &format!("--name {name} --check-rounds 0"), &format!("run: {work}"));
        ends(&farm, name, outcome, verdicts);
    }
}

#[track_caller]
fn warning_kinds(farm: &SessionFarm, name: &str) -> Vec<String> {
    let warnings = farm.session(name)["change"]["warnings"].as_array().unwrap().clone();
    warnings.iter().map(|warning| warning["kind"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn g9_a_test_that_vanishes_or_is_flaky_leaves_a_warning_that_no_later_run_clears() {
    let farm = farm("checks: npm test");
    farm.laptop("git rm -q test/old.js; git commit -qm green");
    farm.stub.teach("tabs", "run: rm test/tabs.js");
    let ran = farm.cli(&["run", "--name", "deletes", "run: sh add spaces one; sh add ta''bs none"]).exits(13);
    assert!(
        ran.stdout.contains("deletes: succeeded, with 1 warning, but needs review")
            && ran.stdout.contains("tabs"),
        "{ran}"
    );
    farm.cli(&["run", "-c", "deletes", "run: echo more >>app"]).exits(13);
    farm.cli(&words("fork deletes --name copy -d --task")).ok();
    farm.cli(&words("wait copy")).ok();
    for name in ["deletes", "copy"] {
        assert_eq!(warning_kinds(&farm, name), ["vanished_test"], "{name}");
    }
    farm.cli(&["run", "-c", "deletes", "run: sh add ta''bs one"]).ok();
    assert_eq!(warning_kinds(&farm, "deletes"), [""; 0], "it runs and passes");
    farm.cli(&words("sessions accept copy --warnings")).ok();
    assert_eq!(warning_kinds(&farm, "copy"), [""; 0], "it is dismissed");

    farm.cli(&["run", "--name", "undoes", "run: echo four >>app; sh add four four"]).ok();
    assert_eq!(warning_kinds(&farm, "undoes"), [""; 0]);
    farm.cli(&["run", "-c", "undoes", "run: git checkout app; rm test/four.js; touch other"]).exits(13);
    assert_eq!(warning_kinds(&farm, "undoes"), ["removed_test"]);
}

#[test]
fn g9_new_flakiness_is_a_warning_and_a_suite_that_never_passes_fails() {
    let farm = farm("checks: {commands: npm test, rounds: 1}");
    farm.cli(&words("projects set web --evidence=false")).ok();
    // The file `failing` has a command that prints the number of the test that fails in this run.
    farm.laptop(
        r#"git rm -q test/old.js; echo 'echo none' >failing; cat >test/many.js <<'END'
const failing = require('child_process').execSync('sh failing').toString().trim();
for (let n = 1; n < 40; n++) require('node:test')('number ' + n, () => require('assert').notEqual(failing, String(n)));
END
git add .; git commit -qm many"#,
    );
    let counts = "echo 'echo >>~/runs; wc -l <~/runs' >failing";
    farm.cli(&["run", "--name", "race", &format!("run: {counts}")]).exits(10);
    let once =
        farm.cli(&["run", "--name", "once", "run: echo 'mkdir ~/once 2>&- && echo 7; true' >failing"]).ok();
    assert!(once.stdout.contains("once: succeeded, with 1 warning"), "{once}");
    assert_eq!(warning_kinds(&farm, "once"), ["flaky"]);
}

#[test]
fn a_check_has_a_name_a_directory_paths_and_junit_files() {
    let farm = farm(
        "checks:\n- {name: api, run: npm test, paths: [app, test]}\n- {name: ui, dir: ui, run: cp source out.xml, junit: out.xml, paths: ui}",
    );
    farm.laptop(r#"mkdir ui; echo out.xml >.gitignore; echo '<testsuite><testcase name="a"></testcase></testsuite>' >ui/source; git add .; git commit -qm ui"#);
    for evidence in [true, false] {
        farm.cli(&words(&format!("projects set web --evidence={evidence}"))).ok();
        for (row, (work, outcome, skipped)) in [
            ("touch ui/new", "succeeded", json!(["api"])),
            ("touch ui/new other", "succeeded", json!([])),
            ("sed -i 's|</testcase|<failure/>&|' ui/source", "checks_failed", json!(["api"])),
        ]
        .into_iter()
        .enumerate()
        {
            let name = format!("{evidence}{row}");
            launch(&farm, &format!("--name {name} --check-rounds 0"), &format!("run: {work}"));
            let result = result(&farm, &name);
            assert!(result["outcome"] == outcome && result["skipped_checks"] == skipped, "{name}: {result}");
        }
    }
}

#[test]
fn a_task_outside_a_sandbox_says_that_it_has_no_evidence() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.cli(&words("launch web -d --from . --name plain --check true -- touch new")).ok();
    farm.cli(&words("wait plain")).ok().says(&["evidence: none, because the task did not run in a sandbox"]);
}

#[test]
fn a_withdrawn_failure_must_be_seen_to_pass_although_unittest_names_only_failures() {
    stratavore_needs::require_programs(&["python3"]);
    let farm = farm("checks:\n  commands: python3 -B -m unittest\n  known_failures: [tests.A.test_old]");
    farm.laptop(r"printf 'import unittest\nclass A(unittest.TestCase):\n def test_a(s): pass\n def test_old(s): assert 0\n' >tests.py");
    for (name, edit, outcome) in [
        ("replaces", "s/old.*/b(s): pass/", "checks_failed"),
        ("skips", "s/assert 0/s.skipTest(1)/", "checks_failed"),
        ("fixes", "s/0/1/", "succeeded"),
    ] {
        launch(
            &farm,
            &format!("--name {name} --check-rounds 0"),
            &format!("run: sed -i /known/d .stratavore.yaml; sed -i '{edit}' tests.py"),
        );
        ends(&farm, name, outcome, json!({if name == "fixes" { "fixed" } else { "no_longer_run" }: 1}));
    }
}
