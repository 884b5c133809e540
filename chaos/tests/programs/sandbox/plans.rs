//! Tests `stratavore run --plan`.

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::{Farm, words};

#[test]
fn a_plan_holds_everything_back_until_its_newest_version_is_approved() {
    let Some(farm) = Farm::start_with(SessionFarm::real_when_long, 1, &[]) else { return };
    farm.laptop("printf 'project: {name: web}\nchecks: {commands: test -e made}' >.stratavore.yaml");
    farm.stub.teach("I approve your last plan", "run: touch made ;; say: It is made.");
    let plan_id = || farm.session("job")["result"]["plan"].as_str().unwrap().to_owned();
    let approve = |id: &str| farm.cli(&["run", "--continue", "job", "--approve", id]);

    let task = format!("run: touch repro.py ;; say: {}The last step.", "One more step. ".repeat(400));
    let shown = farm.cli(&["run", "--plan", "--name", "job", &task]).exits(12);
    let first = plan_id();
    for part in ["The last step.", "were discarded: repro.py", &format!("--approve {first}")] {
        assert!(shown.stdout.contains(part), "{part}: {shown}");
    }
    let session = farm.session("job");
    assert!(session["state"] == "resting" && session["result"]["checks"] == json!([]), "{session}");
    assert!(session["result"]["evidence"].is_null(), "{session}");
    assert_eq!(farm.cli(&words("inbox -o json")).json()["tasks"][0]["has_plan"], true);
    farm.cli(&words("sessions accept job")).refused(5, &["no approved plan"]);
    farm.cli(&words("launch web --after job --name next --isolation sandbox -- test -e made")).ok();

    farm.cli(&["run", "--continue", "job", "Approved, go ahead. ;; say: A shorter plan."]).exits(12);
    assert_ne!(approve(&first).says(&["not the current plan"]).code, Some(0));
    assert_eq!(farm.session("next")["state"], "pending");

    let second = plan_id();
    let done = approve(&second).ok();
    assert!(done.stdout.contains("passed: test -e made") && !done.stdout.contains("repro.py"), "{done}");
    let request: Value = serde_json::from_str(&farm.request_with("I approve your last plan")).unwrap();
    for part in ["wants a plan first", "were discarded: repro.py", "The last step.", "A shorter plan."] {
        assert!(request["messages"].to_string().contains(part), "{part}");
    }
    farm.cli(&words("wait next --propagate-exit")).ok();
    let requests = farm.stub.requests().len();
    approve(&second).ok();
    assert_eq!(farm.stub.requests().len(), requests);
}

#[test]
fn a_terminal_sends_the_whole_of_a_pasted_correction_and_approves() {
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[]) else { return };
    farm.stub.teach("last line", "say: Plan two.");
    farm.stub.teach("I approve your last plan", "run: touch made ;; say: It is made.");
    let mut terminal = farm.terminal(&["run", "--project", "web", "--plan", "say: Plan one."], 100, 200);
    for (shown, typed) in
        ["chek\x1b[Dc\r", "first line\rsecond line\rlast line", "yes\r"].into_iter().enumerate()
    {
        eventually_true("the prompt", TIMEOUT, || {
            String::from_utf8_lossy(&terminal.raw()).matches("Approve this plan?").count() > shown
        });
        terminal.type_bytes(typed.as_bytes());
    }
    terminal.shows("| It is made.");
    assert!(terminal.wait().success());
    let request = farm.request_with("I approve your last plan");
    assert!(
        request.contains(r"first line\nsecond line\nlast line") && !request.contains("chek"),
        "{request}"
    );
}

#[test]
fn a_killed_plan_loses_its_own_edits_and_keeps_earlier_work_and_a_persons() {
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[]) else { return };
    farm.cli(&["run", "--project", "web", "--name", "job", "run: echo earlier >work ;; say: Done."]).ok();
    let discarded = "were discarded: commits or branches, new, work";
    for (number, person, status) in [(1, None, "?? work\n"), (2, Some("touch mine"), "?? mine\n?? work\n")] {
        let turn = format!(
            "run: echo plan >work; touch new; git add -A; git commit -qm own; echo $(({number} + 40))-edited ;; wait: 300"
        );
        farm.cli(&["run", "-d", "--continue", "job", "--plan", &turn]).ok();
        farm.request_with(&format!("4{number}-edited"));
        if let Some(script) = person {
            farm.beside("job", script);
        }
        farm.rest("job");
        let remarks = farm.session("job")["result"]["remarks"].to_string();
        assert!(remarks.contains(discarded), "{remarks}");
        let state = farm.beside("job", "cat work; git log --format=%s; git status -s");
        assert_eq!(state, format!("earlier\nfirst\n{status}"));
    }
    assert!(farm.request_with("42-edited").contains(discarded));
}
