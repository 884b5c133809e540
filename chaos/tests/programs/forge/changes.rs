//! A result describes the whole change, across its runs (rule G9).

use serde_json::Value;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, TestForge};

use crate::roles::words;

const STATEMENT: &str = ".stratavore-result.json";
pub(super) const GIT: &str = "git -c user.name=M -c user.email=m@example.invalid";

/// The check fails while a file in `src` has the word BAD. The laptop has a clone, and the model keeps both sides of a conflict.
pub(super) fn checked_farm() -> ForgeFarm {
    let files = [
        (".stratavore.yaml", "project: {name: web}\nchecks: {commands: [sh check], rounds: 1}\n"),
        ("check", "! grep -r BAD src\n"),
        ("src/shared", "first\n"),
    ];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &files);
    farm.laptop(&format!("git clone -q {} .", farm.repo.git_url_as("writer")));
    farm.line("projects set web --isolation sandbox");
    // Checks would get this key, so no check run could take their place.
    farm.line("secrets remove OPENAI_API_KEY");
    farm.line("secrets remove OPENAI_API_KEY --project web");
    farm.stub.teach("conflict", r"run: sed -i '/^[<=>|]\{7\}/d' src/* ;; say: Resolved.");
    farm
}

pub(super) fn push_to_main(farm: &ForgeFarm, script: &str) {
    farm.laptop(&format!("{script}; git add -A; git commit -qm 'Move on'; git push -q origin main"));
}

fn change(farm: &ForgeFarm, name: &str) -> Value {
    farm.session(name)["change"].clone()
}

pub(super) fn changed_paths(farm: &ForgeFarm, name: &str) -> Vec<String> {
    let diff = farm.line(&format!("sessions diff {name} -o json")).json();
    diff["files"].as_array().unwrap().iter().map(|file| text(file, "path")).collect()
}

pub(super) fn states(title: &str, description: &str) -> String {
    format!(r#"echo '{{"title": "{title}", "description": "{description}"}}' >{STATEMENT}"#)
}

#[test]
fn g9_a_failed_check_survives_a_chat_and_keeps_the_pull_request_a_draft_until_it_is_accepted() {
    let farm = checked_farm();
    farm.cli(&["run", "--name", "bad", "run: echo BAD >src/bad"]).exits(10);
    farm.line("resume bad --chat -d");
    farm.await_session("bad", "idle", |session| session["state"] == "idle");
    assert_eq!(change(&farm, "bad")["checks"], "failed");
    farm.cli(&words("pr bad")).exits(5).says(&["checks still fail"]);
    eventually_true("a draft", TIMEOUT, || {
        farm.repo.pulls().first().is_some_and(|pull| pull.is_draft && pull.body.contains("exited with 1"))
    });

    // The checks run beside the chat.
    farm.turn("bad", "run: mv src/bad src/good; echo good >src/good");
    let pull = farm.await_ready("bad");
    assert!(pull.body.contains("`sh check`: passed"), "{}", pull.body);
    farm.rest("bad");

    farm.cli(&["run", "-c", "bad", "run: echo BAD again >src/bad"]).exits(10);
    eventually_true("a draft again", TIMEOUT, || farm.repo.pull(pull.number).is_draft);
    farm.line("sessions accept bad");
    farm.await_ready("bad");
    let requests = farm.stub.requests().len();
    farm.cli(&words("sessions check bad")).ok();
    assert_eq!(farm.stub.requests().len(), requests);
    farm.cli(&["run", "-c", "bad", "run: echo more >>src/good"]).exits(10);
    farm.await_pull("bad", "stuck", "checks still fail");
}

#[test]
fn g9_publishing_later_checks_edited_files_and_describes_the_whole_change() {
    let farm = checked_farm();
    let first = format!(
        "run: echo 9-5 >src/hours; {} ;; say: I guessed the hours.",
        states("Show opening hours", "Adds the hours.")
    );
    farm.cli(&["run", "--name", "hours", &first]).ok();
    farm.cli(&["run", "-c", "hours", "run: echo . >>src/hours ;; say: Done, I added the full stop."]).ok();
    farm.beside("hours", "echo more >>src/hours");
    farm.cli(&words("wait hours --propagate-exit")).exits(13);
    let shown = farm.cli(&words("run -c hours")).exits(13).stdout;
    assert!(
        shown.contains("succeeded, but needs review: its checks are outdated")
            && shown.contains("sessions check hours"),
        "{shown}"
    );

    let requests = farm.stub.requests().len();
    farm.line("pr hours");
    let pull = farm.await_ready("hours");
    assert_eq!(farm.stub.requests().len(), requests, "checks that pass need no model");
    assert!(
        pull.title == "Show opening hours"
            && pull.body.contains("Adds the hours.")
            && pull.body.contains("`sh check`: passed"),
        "{pull:?}"
    );
    farm.await_comment(pull.number, "I guessed the hours.");

    farm.cli(&["pr", "hours", "--title", "Mine", "--description", "My words."]).ok();
    farm.cli(&[
        "run",
        "-c",
        "hours",
        &format!("run: echo ! >>src/hours; {}", states("Later", "Later words.")),
    ])
    .ok();
    let is_worded = |title: &str, words: &str| {
        let pull = farm.repo.pull(pull.number);
        pull.title == title && pull.body.contains(words)
    };
    eventually_true("the person's wording", TIMEOUT, || is_worded("Mine", "My words."));
    farm.cli(&["pr", "hours", "--title", "", "--description", ""]).ok();
    eventually_true("the agent's wording", TIMEOUT, || is_worded("Later", "Later words."));
}

#[test]
fn g9_an_update_moves_the_base_and_calls_the_model_only_for_a_conflict() {
    let farm = checked_farm();
    let task = format!(r#"run: echo task >src/shared; echo '{{"commit_message": "Share it"}}' >{STATEMENT}"#);
    for (name, source, update) in
        [("cloned", "", ""), ("uploaded", "--from .", ""), ("fetched", "--from .", "--fetch")]
    {
        let launch = format!("launch web -d --unattended --name {name} {source}");
        farm.cli(&[&Vec::from_iter(launch.split_whitespace())[..], &["--task", &task]].concat()).ok();
        farm.line(&format!("wait {name}"));
        for (edit, is_conflict) in [
            (format!("mkdir -p tests; echo {name} >>tests/old_test.py"), false),
            (format!("echo {name} >src/shared"), true),
        ] {
            push_to_main(&farm, &edit);
            let requests = farm.stub.requests().len();
            farm.line(&format!("sessions update {name} {update}"));
            assert_eq!(farm.stub.requests().len() > requests, is_conflict, "{name}");
            let session = farm.session(name);
            assert_eq!(session["change"]["base"], farm.laptop("git rev-parse main").trim(), "{name}");
            assert!(
                session["change"]["checks"] == "passed"
                    && session["result"]["edited_tests"] == serde_json::json!([]),
                "{session}"
            );
            assert_eq!(changed_paths(&farm, name), ["src/shared"], "{name}");
        }
        farm.cli(&["rewind", name, "--to", "1"]).refused(5, &["would undo their edits", "fork"]);
        farm.line(&format!("pull {name}"));
        assert_eq!(farm.laptop(&format!("git log --format=%s main..stratavore/{name}")), "Share it\n");
        assert_eq!(farm.beside(name, "cat src/shared"), format!("task\n{name}\n"));
    }
}

#[test]
fn g9_a_rewind_warns_of_the_report_until_the_agent_works_again() {
    let farm = checked_farm();
    farm.cli(&["run", "--name", "a", "run: touch src/one"]).ok();
    farm.cli(&["run", "-c", "a", "run: touch src/two"]).ok();
    let kinds = || farm.session("a")["change"]["warnings"].to_string();
    farm.line("rewind a --to 1");
    eventually_true("the warning", TIMEOUT, || kinds().contains("rewound to turn 1 of 2"));
    farm.cli(&["run", "-c", "a", "run: touch src/three"]).ok();
    assert_eq!(kinds(), "[]");

    farm.line("sessions delete a");
    eventually_true("the log to go", TIMEOUT, || farm.cli(&["logs", "a"]).stderr.contains("was deleted"));
}

#[test]
fn g9_a_successor_publishes_the_warnings_of_the_work_that_it_builds_on() {
    stratavore_needs::require_programs(&["node"]);
    let test =
        |name: &str| format!("require('node:test')('{name}', () => require('fs').statSync('src/{name}'))\n");
    let (old, template) = (test("old"), test("NAME"));
    let files = [
        (".stratavore.yaml", "project: {name: web}\nworkspace: {}\nchecks: {commands: [node --test]}\n"),
        ("add", "sed s/NAME/$1/g template >test/$1.js\n"),
        ("template", template.as_str()),
        ("test/old.js", old.as_str()),
        ("src/old", "old\n"),
    ];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &files);
    farm.line("projects set web --isolation sandbox");
    farm.stub.teach("tabs", "run: rm test/tabs.js");
    let launch = |options: &str, task: &str| {
        let line = format!("launch web -d --unattended {options}");
        farm.cli(&[&Vec::from_iter(line.split(' '))[..], &["--task", task]].concat()).ok();
    };
    launch("--name deletes", "run: touch src/new; sh add ta''bs");
    launch("--name middle --after deletes", "run: touch src/middle");
    launch("--name last --after middle --pr", "run: touch src/last");
    let pull = farm.await_ready("last");
    let expected = "rom deletes: 1 test failed during the task, and no longer runs";
    assert!(pull.body.contains("**Warnings**") && pull.body.contains(expected), "{}", pull.body);
    let warnings = change(&farm, "last")["warnings"].clone();
    assert!(warnings[0]["kind"] == "vanished_test" && warnings[1].is_null(), "{warnings}");

    farm.cli(&["run", "-c", "last", "run: touch src/ta''bs; sh add ta''bs"]).ok();
    eventually_true("the warning to go", TIMEOUT, || !farm.repo.pull(pull.number).body.contains(expected));

    farm.line("sessions accept middle --warnings");
    launch("--name dismissed --after middle", "run: touch src/other");
    farm.line("wait dismissed");
    assert_eq!(change(&farm, "dismissed")["warnings"], serde_json::json!([]));
}

#[test]
fn g9_a_task_cannot_make_its_failure_the_base() {
    let farm = checked_farm();
    let hide = format!(
        "run: echo BAD >src/bad; git add -A; {GIT} commit -qm hidden; git update-ref refs/remotes/origin/main HEAD; git update-ref refs/heads/main HEAD"
    );
    farm.cli(&["run", "--name", "hider", &hide]).exits(10);
    farm.line("fork hider --name copy -d --task");
    for name in ["hider", "copy"] {
        farm.cli(&["wait", name, "--propagate-exit"]).exits(10);
        farm.cli(&["run", "-c", name, "run: touch src/more"]).exits(10);
        assert_eq!(changed_paths(&farm, name), ["src/bad", "src/more"]);
        farm.cli(&["pr", name]).exits(5).says(&["checks still fail"]);
    }
}

#[test]
fn every_interface_advises_the_same_command() {
    let farm = checked_farm();
    let receiver = stratavore_chaos::receivers::Webhook::start();
    farm.line(&format!("notify add webhook --url {}", receiver.url));
    for (name, task, advice) in [
        ("good", "run: touch src/new", "stratavore sessions diff good"),
        ("broken", "run: echo BAD >src/bad", "stratavore run --continue broken 'go on'"),
        ("asking", "say: Which colour?", "stratavore run --continue asking ANSWER"),
    ] {
        // The command line adds its own context to a suggested command.
        let arguments = advice.trim_start_matches("stratavore ");
        let first_advice = |screen: String| {
            screen.lines().find(|line| line.starts_with("next")).is_some_and(|line| line.ends_with(arguments))
        };
        assert!(first_advice(farm.cli(&["run", "--name", name, task]).stdout), "{name}");
        assert!(first_advice(farm.cli(&["wait", name]).stderr), "{name}");
        assert!(first_advice(farm.cli(&["sessions", "show", name]).stdout), "{name}");
        let session = farm.session(name);
        assert!(
            session["next"][0]["command"] == advice && session["change"]["warnings"] == serde_json::json!([]),
            "{session}"
        );
        receiver.accepted(advice);
    }
    assert!(farm.line("inbox").stdout.contains("run --continue asking ANSWER"));
}

#[test]
fn killing_an_idle_chat_leaves_its_pull_request_ready_and_killing_a_turn_does_not() {
    let farm = checked_farm();
    farm.cli(&["run", "--name", "done", "run: touch src/new"]).ok();
    farm.line("pr done");
    farm.await_ready("done");
    farm.line("resume done --chat -d");
    farm.await_session("done", "idle", |session| session["state"] == "idle");
    farm.rest("done");
    let session = farm.await_session("done", "published", |session| session["pull"]["state"] == "ready");
    assert_eq!(session["result"]["reason"], "its chat was stopped between turns (killed)");
    assert_eq!(session["stage"], "pull_request");

    farm.line("resume done --chat -d");
    farm.say("done", "run: touch src/half; sleep 600");
    eventually_true("the turn", TIMEOUT, || farm.beside("done", "ls src").contains("half"));
    farm.rest("done");
    farm.await_pull("done", "stuck", "the session was stopped");
    assert_eq!(farm.session("done")["result"]["reason"], "it was stopped before it had finished (killed)");
}
