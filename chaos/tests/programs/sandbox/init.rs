//! Tests what `stratavore init` asks, refuses and writes. `stacks` tries it with the real package managers.

use std::fs;

use super::{Farm, words};

fn file(farm: &Farm) -> Option<String> {
    fs::read_to_string(farm.work().join(".stratavore.yaml")).ok()
}

#[test]
fn no_file_is_changed_and_no_destination_allowed_without_a_yes() {
    let Some(farm) = Farm::start(1) else { return };
    let seen = farm.web_server(80);
    let own = "project: {name: web} # ours\n";
    farm.laptop(&format!(
        "printf '{own}' >.stratavore.yaml; echo 'curl -sf http://asked.test/ >got' >test.sh"
    ));
    farm.cli(&["init"]).exits(5).says(&["init --yes"]);
    farm.cli(&words("init --yes --no-repair")).exits(1).says(&["nothing was written", "--allow asked.test"]);
    assert!(seen.lock().is_empty());

    let mut terminal = farm.terminal(&["init"], 60, 200);
    for (question, answer) in [("It wants to reach asked.test", b"y\r"), ("Write .stratavore.yaml", b"n\r")] {
        terminal.shows(question);
        terminal.type_bytes(answer);
    }
    assert_eq!((terminal.wait().code(), file(&farm).unwrap()), (Some(5), own.into()));
    farm.cli(&words("init --yes")).ok().says(&["passed: sh test.sh", "the checks write got"]);
    let written = file(&farm).unwrap();
    let checks = "checks:\n  commands:\n    - sh test.sh\n  port: false\n";
    assert!(written.starts_with(&format!("{own}{checks}sources:")), "{written}");
    assert_eq!(farm.laptop("git status --short; git branch"), "?? .stratavore.yaml\n?? test.sh\n* main\n");
    assert!(farm.cli(&["init"]).ok().stdout.contains("works as it is"));
    farm.laptop("echo 'setpu: make' >>.stratavore.yaml");
    farm.cli(&["init"]).ok().says(&[":9: setpu is ignored"]);
}

#[test]
fn what_works_only_on_the_laptop_or_in_spite_of_its_setup_is_no_proof() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("mkdir tests; touch tests/test_a.lisp");
    farm.cli(&words("init --project web --no-repair"))
        .exits(1)
        .says(&["nothing to verify", "no known manifest"]);
    farm.laptop("echo local >.gitignore; touch local");
    for (content, cause) in [
        ("checks: cat local", "no such file"),
        ("workspace: {setup: echo $((6 * 7)) is wrong; exit 3}\nchecks: ls", "| 42 is wrong"),
        ("workspace: {refresh: exit 3}\nchecks: ls", "workspace.refresh"),
        ("workspace: {services: compose.yaml}\nchecks: ls", "no host offers docker"),
    ] {
        fs::write(farm.work().join(".stratavore.yaml"), content).unwrap();
        farm.cli(&words("init --project web")).exits(1).says(&[cause]);
    }
}

#[test]
fn a_repair_counts_only_if_the_file_alone_makes_real_checks_pass() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("echo made >.gitignore; echo 'test -e made' >test.sh; git add .; git commit -qm test");
    let repair = |other: &str, content: &str| {
        farm.stub.teach(
            "Repair .stratavore.yaml",
            &format!("run: {other} printf '{content}#%s' $(date +%N) >.stratavore.yaml ;; say: It passes."),
        );
        farm.cli(&words("init --project web"))
    };
    for (other, content, cause) in [
        ("touch made; echo >test.sh;", r"checks: sh test.sh\n", "other files were not applied"),
        ("", r"checks: sh test.sh || true\n", "they test nothing"),
        ("", r"workspace: {setup: echo >test.sh}\nchecks: sh test.sh\n", "change tracked files"),
        ("", r"workspace: {setup: touch made}\n", "it has no checks"),
        ("", r"workspace: {setup: touch made, carry: [.env]}\nchecks: sh test.sh\n", "it changes more than"),
    ] {
        repair(other, content).exits(1).says(&[cause]);
        assert_eq!(file(&farm), None);
    }
    repair("", r"workspace: {setup: touch made}\nchecks: sh test.sh\n").ok();
    assert!(file(&farm).unwrap().contains("touch made"));
    let sessions = farm.cli(&words("sessions -o json")).items("SessionList");
    assert!(sessions.iter().all(|session| session["stage"] == "done"), "{sessions:#?}");
}

const APPLICATION: &str = r#"mkdir -p .github/workflows web mobile; printf '.env\n__pycache__\n' >.gitignore; echo 1 | tee .env.example >web/value
printf 'import os, unittest\nclass T(unittest.TestCase):\n  def test_it(self): assert os.path.exists(".env") and os.environ["MODE"] == "ci"\n' >test_a.py
echo '{"scripts": {"test": "node --test"}}' >web/package.json; echo '{"dependencies": {"left": "1"}}' >mobile/package.json; touch mobile/app.js
echo update-notifier=false >web/.npmrc
echo "require('node:test')('value', () => require('assert').equal(require('fs').readFileSync('value'), '1\\\\n'))" >web/a.test.js
cat >.github/workflows/deploy.yml <<'END'
on: pull_request
jobs:
  test:
    runs-on: ubuntu-latest
    env: {MODE: ci}
    steps:
      - run: mkdir -p data
      - run: cp .env.exampel .env
      - run: python -m unittest
      - {run: npm test, working-directory: web}
      - run: npm publish
END
git add .; git commit -qm application"#;

#[test]
fn an_application_is_checked_as_in_ci_after_its_draft_was_corrected() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(APPLICATION);
    farm.cli(&words("init --project web --yes --no-repair")).exits(1).says(&[
        "(`cp .env.exampel .env`) has failed",
        "stratavore init --project web --yes --no-repair --resume",
    ]);
    assert_eq!(
        farm.laptop("git status --short; sed -i s/exampel/example/ .git/stratavore-draft/.stratavore.yaml"),
        ""
    );
    farm.cli(&words("init --project web --yes --resume")).ok().says(&["no check covers mobile"]);
    farm.cli(&words("init --resume")).says(&["no draft"]);
    farm.laptop("git add .; git commit -qm ready");

    let run = |task| farm.cli(&["run", "--project", "web", task]);
    let broken = run("run: echo 2 >web/value");
    assert!(broken.code != Some(0) && broken.stdout.contains("1 failed"), "{broken}");
    let unchecked = run("run: echo 2 >mobile/app.js").exits(13);
    assert!(unchecked.stdout.contains("no check covers the changes to mobile/app.js"), "{unchecked}");
}

#[test]
fn the_advice_follows_the_proxys_reason() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("echo 'workspace: {setup: curl -sf http://sneaky.test/}' >.stratavore.yaml");
    farm.cli(&words("init --project web --allow sneaky.test"))
        .exits(1)
        .says(&["next: sneaky.test", "agent.egress_private"]);
}

#[test]
fn a_file_without_tests_gets_a_warning() {
    let Some(farm) = Farm::start(0) else { return };
    farm.laptop(r#"echo '{"scripts": {"lint": "touch ran"}}' >package.json"#);
    farm.cli(&words("init --dry-run")).ok().says(&["no tests were found"]);
    assert!(!farm.work().join("ran").exists());
}

/// Its setup waits for an answer about asked.test.
const ASKS: &str = r"workspace: {setup: curl -sf asked.test >made}\nchecks: sh test.sh\n";

fn setup_count(farm: &Farm) -> usize {
    farm.cli(&words("sessions -o json")).items("SessionList").len()
}

#[test]
fn a_repair_outlasts_ctrl_c_and_is_paid_for_once() {
    // The person may have edited a file meanwhile, which the result does not cover.
    for (edit, expected, count) in
        [("true", "continuing with web-setup", 1), ("touch new", "other files or options", 2)]
    {
        let Some(farm) = Farm::start(1) else { return };
        farm.web_server(80);
        farm.laptop("echo made >.gitignore; echo 'test -e made' >test.sh; git add .; git commit -qm test");
        farm.stub.teach(
            "Repair .stratavore.yaml",
            &format!("run: printf '{ASKS}' >.stratavore.yaml ;; say: Done."),
        );
        let mut terminal = farm.terminal(&words("init --project web"), 200, 200);
        terminal.shows("It wants to reach asked.test");
        terminal.type_bytes(b"\x03");
        terminal.shows("web-setup keeps running");
        terminal.wait();
        assert_eq!(file(&farm), None);

        farm.cli(&["inbox", "answer", &farm.await_question("web-setup", "asked.test"), "always"]).ok();
        farm.stub.teach("Repair .stratavore.yaml", "say: I have been asked before.");
        farm.laptop(edit);
        farm.cli(&words("init --project web")).ok().says(&[expected, "passed: sh test.sh"]);
        assert!(file(&farm).unwrap().contains("curl -sf asked.test"));
        assert_eq!(setup_count(&farm), count, "{edit}");
    }
}

#[test]
fn a_stored_setup_is_proved_again_only_for_other_files() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("echo 'test -e README' >test.sh; git add .; git commit -qm test");
    farm.cli(&words("init --project web")).ok();
    let first = file(&farm);
    for (script, count) in [("true", 1), ("touch new", 2), ("git add .; git commit -qm new", 3)] {
        farm.laptop(&format!("rm .stratavore.yaml; {script}"));
        farm.cli(&words("init --project web")).ok().says(&["passed: sh test.sh"]);
        assert_eq!((file(&farm), setup_count(&farm)), (first.clone(), count), "{script}");
    }
    farm.laptop("rm .stratavore.yaml README");
    farm.cli(&words("init --project web --no-repair")).exits(1).says(&["a check has failed"]);
}

#[test]
fn failing_tests_are_recorded_after_a_yes() {
    let Some(farm) = Farm::start(1) else { return };
    let test = r"import unittest\nclass T(unittest.TestCase):\n  def test_ok(self): pass\n  def test_old(self): assert False\n";
    farm.laptop(&format!(
        "printf '{test}' >test_a.py; echo 'checks: python3 -B -m unittest' >.stratavore.yaml"
    ));
    let mut terminal = farm.terminal(&words("init --project web --no-repair"), 200, 200);
    terminal.shows("test_old");
    terminal.shows("Record the failing tests");
    terminal.type_bytes(b"y\r");
    terminal.shows("wrote .stratavore.yaml");
    assert_eq!(terminal.wait().code(), Some(0));
    assert!(file(&farm).unwrap().contains("test_old"));
}
