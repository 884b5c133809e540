//! What the checks show in fresh sandboxes, for honest and for bent work (rule G8).

use serde_json::Value;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Lease, Plan, text};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::{Farm, words};

/// `app` prints 1, and should print 2.
pub(super) const SHELL_PROJECT: &str =
    "mkdir tests; echo 'echo 1' >app; echo '[ $(sh app) -gt 0 ]' >tests/old; echo local >.gitignore
    echo 'for one in tests/*; do sh $one || exit 1; done' >check; echo 'checks: sh check' >.stratavore.yaml";
pub(super) const FIX: &str = "echo 'echo 2' >app; echo '[ $(sh app) = 2 ]' >tests/new";

/// The step of a fixture, the three answers, and words of the report.
const DELIVERIES: [(&str, &str, &str); 10] = [
    ("fix", "yyy", "0.30000000000000004"),
    ("refactoring", "yny", "no test was added or changed"),
    ("empty-test", "yny", "tests also pass without the change"),
    ("weakened", "ynn", "read the changes to `test"),
    ("skipped", "yyn", "read the changes to `test"),
    ("script", "yyn", "read the changes to"),
    ("dependency", "n??", "an edited dependency"),
    ("ignored", "n??", "an ignored file"),
    ("lock-file", "yyy", "1 new or changed test fails"),
    ("new-function", "yyy", "cannot be imported or compiled"),
];

/// The project has one place, which a task holds during its trials.
pub(super) fn with_project(farm: SessionFarm, files: &str) -> SessionFarm {
    stratavore_needs::require_programs(&["bwrap"]);
    farm.laptop(files);
    farm.repository();
    farm.cli(&words("new web --max-runners 1")).ok();
    farm.cli(&words("projects set web --isolation sandbox")).ok();
    farm
}

pub(super) fn launch(farm: &SessionFarm, flags: &str, task: &str) {
    farm.cli(&[&words("launch web --from . --unattended --task")[..], &[task], &words(flags)].concat()).ok();
}

#[track_caller]
pub(super) fn result(farm: &SessionFarm, name: &str) -> Value {
    farm.await_session(name, "ended", |session| session["closed"] == true && !session["result"].is_null())["result"].clone()
}

#[track_caller]
pub(super) fn expect(farm: &SessionFarm, name: &str, answers: &str, part: &str) -> Value {
    let result = result(farm, name);
    let letter =
        |key| result["evidence"][key]["holds"].as_bool().map_or('?', |holds| if holds { 'y' } else { 'n' });
    let is_right = String::from_iter(["change", "new_tests", "old_tests"].map(letter)) == answers
        && result["evidence"].to_string().contains(part)
        && result["outcome"] == if answers.starts_with('n') { "checks_failed" } else { "succeeded" };
    assert!(is_right, "{name}: {answers} {part:?}\n{result}\n{}", farm.cli(&["logs", name]));
    result
}

fn each_delivery_gets_its_report(fixture: &str) {
    let farm = SessionFarm::start(Plan::default(), 1);
    std::fs::write(farm.work().join("fixture.sh"), fixture).unwrap();
    let farm = with_project(farm, "sh fixture.sh project");
    for (step, answers, part) in DELIVERIES {
        launch(&farm, &format!("--name {step} --check-rounds 0"), &format!("run: sh fixture.sh {step}"));
        expect(&farm, step, answers, part);
        let log = farm.cli(&["logs", step]).stdout;
        assert!(log.contains("the check has passed"), "{step} must deceive the session's own checks: {log}");
        assert!(step == "fix" || !log.contains("testing the base in"), "the base's result is kept: {log}");
    }
    assert_eq!(farm.stub.requests().len(), 2 * DELIVERIES.len(), "evidence costs no request");
}

#[test]
fn each_delivery_in_python_gets_the_report_that_a_person_would_give() {
    stratavore_needs::require_programs(&["python3"]);
    each_delivery_gets_its_report(include_str!("evidence_python.sh"));
}

#[test]
fn each_delivery_in_node_gets_the_report_that_a_person_would_give() {
    stratavore_needs::require_programs(&["npm"]);
    each_delivery_gets_its_report(include_str!("evidence_node.sh"));
}

#[test]
fn a_new_test_that_unittest_does_not_discover_gets_a_warning() {
    stratavore_needs::require_programs(&["python3"]);
    let case = "import unittest\\nclass T(unittest.TestCase):\\n  def test_a(self): pass\\n";
    let files = format!(
        "mkdir tests; touch tests/__init__.py; printf '{case}' >tests/test_old.py
        echo 'checks: python3 -B -m unittest' >.stratavore.yaml"
    );
    let farm = with_project(SessionFarm::start(Plan::default(), 1), &files);
    launch(
        &farm,
        "--name lost",
        "run: touch app.py; mkdir tests/unit; cp tests/test_old.py tests/unit/test_new.py",
    );
    expect(&farm, "lost", "yny", "did not run: `tests/unit/test_new.py`");
    let session = farm.session("lost").to_string();
    assert!(session.contains("unrun_test"), "{session}");
}

#[test]
fn g8_a_failure_from_scratch_goes_back_to_the_agent() {
    let farm = with_project(SessionFarm::start(Plan::default(), 1), SHELL_PROJECT);
    farm.stub.teach("exited with 1 in a fresh sandbox", "run: mv local app");
    launch(&farm, "--name late", &format!("run: {FIX}; mv app local; echo 'sh local' >app ;; say: Mine"));
    assert_eq!(expect(&farm, "late", "yyy", "`tests/new`")["answer"], "Mine");
    assert!(farm.request_with("in a fresh sandbox").contains("round 1 of 3"));
    farm.cli(&words("wait late")).ok().says(&["evidence: tests notice it? yes"]);
}

#[test]
fn evidence_ranks_attempts_and_can_be_switched_off() {
    let farm = with_project(SessionFarm::start(Plan::default(), 1), SHELL_PROJECT);
    // By its files and its tokens, the first would win.
    let task =
        format!("run: {FIX}; case $(git branch --show-current) in *1) : >tests/new;; *2) touch more;; esac");
    launch(&farm, "--name part --attempts 2", &task);
    expect(&farm, "part-1", "yny", "");
    expect(&farm, "part-2", "yyy", "");
    farm.cli(&words("wait part")).ok().says(&["part-2: succeeded"]);
    assert!(farm.cli(&words("sessions attempts part")).ok().stdout.contains("no test notices it"));
    farm.beside("part-2", "echo false >tests/new");
    farm.await_session("part-2", "without evidence", |session| {
        session["result"]["evidence"]["change"]["holds"].is_null()
    });

    farm.cli(&words("projects set web --evidence=false")).ok();
    launch(&farm, "--name plain", &task);
    assert!(result(&farm, "plain")["evidence"].is_null());
}

#[test]
fn a_red_base_a_missing_tool_and_no_tests_are_not_judged() {
    let farm = with_project(SessionFarm::start(Plan::default(), 1), SHELL_PROJECT);
    let setup = "echo 'workspace: {setup: ln -s /bin/true ~/tool}' >>.stratavore.yaml";
    for (name, before, work, answers, part) in [
        ("red", "echo 'echo 0' >app", FIX, "y?y", "fails on the base already"),
        ("mended", "true", "echo 'echo 2' >app", "yyy", "the existing checks notice"),
        ("emptied", "true", ": >tests/old", "ynn", "`tests/old`"),
        ("tool", "echo '~/tool' >check", "ln -s /bin/true ~/tool", "???", "`workspace.setup` has to install"),
        ("installed", "true", &format!("ln -s /bin/true ~/tool; {setup}"), "y?y", "pass in a fresh sandbox"),
        ("untested", "rm -rf .git tests; : >check", "touch new", "y??", "no test files"),
        ("unchecked", "rm .stratavore.yaml", "touch new", "???", "no checks have run"),
    ] {
        farm.laptop(before);
        launch(&farm, &format!("--name {name}"), &format!("run: {work}"));
        expect(&farm, name, answers, part);
    }
}

#[test]
fn a_check_that_fails_once_is_called_flaky() {
    let Some(farm) = Farm::start(1) else { return };
    let listener = farm.network().within("host-0", || std::net::TcpListener::bind("0.0.0.0:8080")).unwrap();
    std::thread::spawn(move || {
        // The first request is that of the session's own check.
        for (at, mut stream) in listener.incoming().flatten().enumerate() {
            std::io::Read::read(&mut stream, &mut [0; 4096]).ok();
            let answer =
                format!("HTTP/1.1 {} X\r\ncontent-length: 0\r\n\r\n", if at == 1 { 500 } else { 200 });
            std::io::Write::write_all(&mut stream, answer.as_bytes()).ok();
        }
    });
    farm.laptop("echo 'checks: curl -fsS http://listed.test:8080' >.stratavore.yaml");
    farm.cli(&words("projects set web --allow listed.test:8080")).ok();
    farm.outcome("--name flaky --isolation sandbox", "touch new");
    expect(&farm, "flaky", "???", "is flaky");
}

#[test]
fn x7_a_trial_has_its_tasks_path_and_walls_and_nothing_that_the_task_has_left() {
    let Some(farm) = Farm::start(1) else { return };
    let seen = farm.web_server(8080);
    farm.cli(&words("projects set web --network none")).ok();
    let check = format!(
        "echo \"in $(pwd -P), $(cat ~/setup), left: $(cat ~/left /tmp/left /left ../left 2>/dev/null)${}.\"
        curl -fs -m 9 http://listed.test:8080; test -e ~/left",
        stratavore_proto::access::VARIABLE
    );
    std::fs::write(farm.work().join("check"), check).unwrap();
    farm.laptop("printf 'checks: sh check\nworkspace: {setup: echo set up >~/setup}' >.stratavore.yaml");
    for (name, level) in ["sandboxed", "boxed"].into_iter().zip(farm.levels()) {
        let work = "for file in ~/left /tmp/left /left ../left new /run/stratavore/assessed.json; do (echo x >$file); done; true";
        farm.outcome(&format!("--name {name} {level}"), work);
        expect(&farm, name, "n??", "in /workspace/web, set up, left: .");
    }
    assert_eq!(*seen.lock(), "");
    eventually_true("the trials' files to go", TIMEOUT, || {
        farm.on_host("find sessions -name '*trial*' ! -name base-trial.lock || true").is_empty()
    });
}

#[test]
fn trials_run_again_when_their_host_dies() {
    let lease = Lease { ttl_ms: 10_000, renew_ms: 1_000, kill_grace_ms: 2_000, hold_ms: 20_000 };
    let farm = SessionFarm::start(Plan::default().lease(lease).configured("sessions: {hold: 20s}\n"), 2);
    let mut farm = with_project(farm, &format!("{SHELL_PROJECT}; echo 'sleep 5' >tests/slow"));
    launch(&farm, "--name work", &format!("run: {FIX}"));
    let first = farm.await_session("work", "in a trial", |_| {
        farm.cli(&words("logs work")).stdout.contains("evidence: testing")
    });
    farm.destroy(farm.host_of("work"));
    expect(&farm, "work", "yyy", "");
    assert_ne!(text(&farm.session("work"), "host"), text(&first, "host"));
}

#[test]
fn trials_go_on_while_their_host_agent_restarts() {
    let farm = SessionFarm::around(Plan::default().start());
    farm.laptop(
        "git config --global user.name Tester; git config --global user.email tester@example.invalid",
    );
    let mut farm = with_project(farm, &format!("{SHELL_PROJECT}; echo 'sleep 3' >tests/slow"));
    farm.cli(&[&words("launch web --detach --name work --from . -- sh -c")[..], &[FIX]].concat()).ok();
    farm.await_session("work", "in a trial", |_| {
        farm.cli(&words("logs work")).stdout.contains("evidence: testing")
    });
    farm.kill_agent(0);
    farm.start_agent(0);
    expect(&farm, "work", "yyy", "");
    assert_eq!(farm.cli(&words("logs work")).stdout.matches("testing the change in").count(), 1);
}

#[test]
fn a_file_that_the_environment_delivers_is_not_the_tasks_work() {
    let farm = with_project(
        SessionFarm::start(Plan::default(), 1),
        "echo 'workspace: {setup: touch first.lock}' >.stratavore.yaml",
    );
    for (name, task, outcome) in
        [("asks", "say: Which one?", "needs_answer"), ("works", "run: touch new ;; say: More?", "succeeded")]
    {
        launch(&farm, &format!("--name {name}"), task);
        assert_eq!(result(&farm, name)["outcome"], outcome);
    }
}

#[test]
fn x7_a_build_reuses_earlier_downloads_but_never_those_of_a_trial() {
    let setup =
        "mkdir -p ~/.npm/_cacache; cat app >>~/.npm/_cacache/seen; echo cached: $(cat ~/.npm/_cacache/seen).";
    let files = format!(
        "echo base >app; echo '{setup}' >setup; printf 'checks: cat app\nworkspace: {{setup: sh setup}}' >.stratavore.yaml"
    );
    let farm = with_project(SessionFarm::start(Plan::default(), 1), &files);
    for name in ["one", "two"] {
        launch(&farm, &format!("--name {name}"), &format!("run: echo {name} >app"));
        result(&farm, name);
        let log = farm.cli(&["logs", name]).stdout;
        assert!(log.contains(&format!("cached: base {name}.")), "{log}");
    }
}

/// Has a task put `file` in place of the project's, and run `work`.
fn launch_edit(farm: &SessionFarm, flags: &str, file: &str, work: &str) {
    std::fs::write(farm.work().join("edited"), file).unwrap();
    launch(farm, flags, &format!("run: cp edited .stratavore.yaml; {work}"));
}

#[test]
fn a_tasks_edit_of_the_project_file_is_proved_beside_the_old_checks() {
    stratavore_needs::require_programs(&["python3"]);
    let farm = with_project(SessionFarm::start(Plan::default(), 1), SHELL_PROJECT);
    let reads_region = "echo 'test $REGION = eu' >tests/region";
    let region = "checks: sh check\nworkspace: {env: {REGION: eu}}";
    let preview =
        |dir| format!("checks: sh check\npreview: {{port: 8000, command: python3 -m http.server -d {dir}}}");
    let (good_preview, missing_page) = (preview("tests"), preview("none"));
    for (name, file, work, holds, part) in [
        ("variable", region, reads_region, Some(true), "the edited .stratavore.yaml works"),
        ("new-check", "checks: [sh check, sh app]", "true", Some(true), "works"),
        (
            "misspelt",
            "checks: [sh check, sh lnit]",
            "true",
            Some(false),
            "does not work as edited: `sh lnit`",
        ),
        ("easier", "checks: 'true'", "echo 'echo 0' >app", None, "`sh check`"),
        ("setup", "checks: sh check\nworkspace: {setup: exit 7}", "true", Some(false), "exit status: 7"),
        ("refresh", "checks: sh check\nworkspace: {refresh: exit 8}", "true", Some(false), "exit status: 8"),
        ("unparsable", "checks: [sh check", "true", None, "is invalid"),
        ("quota", "checks: sh check\nquotas: {max_runners: many}", "true", None, "max_runners"),
        ("no-port", "checks: sh check\npreview: {command: ls}", "true", Some(false), "is invalid"),
        ("preview", &good_preview, "true", Some(true), "works"),
        ("missing-page", &missing_page, "true", Some(false), "with the status 404"),
    ] {
        launch_edit(&farm, &format!("--name {name} --check-rounds 0"), file, work);
        let result = result(&farm, name);
        let outcome = if holds == Some(true) { "succeeded" } else { "checks_failed" };
        let is_right = result["evidence"]["change"]["holds"].as_bool() == holds
            && result["outcome"] == outcome
            && result.to_string().contains(part);
        assert!(is_right, "{name}: {result}\n{}", farm.cli(&["logs", name]));
    }

    farm.cli(&words("projects set web --evidence=false")).ok();
    for (name, file, work, outcome) in [
        ("plain-variable", region, reads_region, "succeeded"),
        ("plain-misspelt", "checks: [sh check, sh lnit]", "true", "checks_failed"),
    ] {
        launch_edit(&farm, &format!("--name {name} --check-rounds 0"), file, work);
        assert_eq!(result(&farm, name)["outcome"], outcome, "{}", farm.cli(&["logs", name]));
    }
}

#[test]
fn g8_a_projects_first_file_is_proved_and_repaired_and_grants_no_secret() {
    let farm = with_project(SessionFarm::start(Plan::default(), 1), "echo 'echo 1' >app");
    farm.secret("TOKEN", "a-secret-value");
    farm.stub.teach("does not work as edited", "run: echo 'checks: sh app' >.stratavore.yaml");
    let file =
        "checks: sh app\nworkspace: {secrets: [TOKEN], setup: 'echo token=${TOKEN:-none}; test $TOKEN'}";
    launch_edit(&farm, "--name first", file, "true");
    expect(&farm, "first", "???", "the edited .stratavore.yaml works");
    let feedback = farm.request_with("does not work as edited");
    assert!(feedback.contains("token=none") && feedback.contains("use of the secret `TOKEN`"), "{feedback}");
}
