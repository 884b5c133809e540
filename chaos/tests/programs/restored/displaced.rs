//! A session rests in the backup, and runs again when the cluster is lost. It is resumed before its host has said so.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::signal;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::assert_has;

/// The command that starts the session again after the backup. A restart keeps the runner that the backup knows.
#[derive(Clone, Copy)]
enum Start {
    Resume,
    Restart,
}

/// What that run is doing when the session is resumed.
#[derive(Clone, Copy, PartialEq)]
enum Activity {
    Idle,
    Working,
    /// Its turn outlasts the two minutes that a start waits for an upload.
    WorkingLong,
}

/// Where the resumed session runs.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    SameHost,
    OtherHost,
    /// The first host returns only after the session has continued without it.
    OtherHostFirst,
}

fn resumed_while_it_runs(start: Start, activity: Activity, place: Place) {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    farm.repository();
    let name = farm.chat(&[]);
    farm.turn(&name, "say: rhubarb");
    let at = farm.host_of(&name);
    let other = format!("host-{}", 1 - at);
    farm.rest(&name);
    farm.cli(&["hosts", "cordon", &other]).ok();
    farm.cli(&["cluster", "snapshot", "../backup"]).ok();

    // Runners that are placed together share their epoch, and only one of these may be stopped.
    let own = format!("host-{at}");
    farm.cli(&["hosts", "cordon", &own]).ok();
    let bystander = text(&farm.launch("web", &["--workdir", "/"], &["sleep", "1000"]), "id");
    match start {
        Start::Resume => farm.cli(&["resume", &name, "--detach"]).ok(),
        Start::Restart => farm.cli(&["restart", &name]).ok(),
    };
    farm.cli(&["hosts", "uncordon", &own]).ok();
    let earlier = text(&farm.await_session(&name, "idle", |session| session["state"] == "idle"), "runner");
    assert_eq!(farm.runner(&earlier)["epoch"], farm.runner(&bystander)["epoch"]);
    farm.turn(&name, "run: echo sorrel >plant");
    if activity != Activity::Idle {
        let gate = farm.path("gate");
        farm.say(
            &name,
            &format!("run: until test -e {}; do sleep 0.1; done; echo chard >>plant", gate.display()),
        );
        farm.request_with("chard");
    }
    let agent = farm.agent_pid(at);
    signal(agent, Signal::STOP);
    farm.kill_node();
    fs::remove_dir_all(farm.node_data()).unwrap();
    farm.try_restore(&farm.path("backup"), &[]).ok();
    farm.start_node();

    let mut resume = vec!["resume", &name, "--detach", "-m", "say: after the restore"];
    if place != Place::SameHost {
        farm.cli_until_ok(&["hosts", "uncordon", &other]);
        farm.await_host(&other, "ready");
        resume.extend(["--host", &other]);
    }
    farm.cli_until_ok(&resume);
    if place == Place::OtherHostFirst {
        assert_has(&farm.request_with("after the restore"), "did not answer");
    }
    signal(agent, Signal::CONT);

    if place != Place::OtherHostFirst {
        if activity != Activity::Idle {
            let reason = match (place, activity) {
                (Place::OtherHost, Activity::Working) => "waiting: ".into(),
                _ => format!("runner {earlier} is still running the session"),
            };
            eventually_true("the reason for waiting", TIMEOUT + Duration::from_secs(120), || {
                let runner = text(&farm.session(&name), "runner");
                farm.runners().iter().any(|runner| runner["id"] == *earlier && runner["state"] == "running")
                    && farm.cli(&["logs", &runner]).stdout.contains(&reason)
            });
            fs::write(farm.disk(at).join("gate"), "").unwrap();
        }
        let request = farm.request_with("after the restore");
        assert!(request.contains("sorrel") && !request.contains("did not answer"), "{request}");
        let expected = if activity != Activity::Idle { "sorrel\nchard\n" } else { "sorrel\n" };
        assert_eq!(farm.beside(&name, "cat plant"), expected);
    } else {
        farm.await_session(&name, "with its late work", |session| session["kept_apart"] == true);
    }
    eventually_true("the earlier runner to be killed", TIMEOUT, || {
        let runners = farm.runners();
        let has = |id: &str, state: &str| {
            runners.iter().any(|runner| runner["id"] == id && runner["state"] == state)
        };
        has(&earlier, "terminated") && has(&bystander, "running")
    });
    farm.turn(&name, "say: it goes on");
}

#[test]
fn s1_an_idle_run_makes_room_on_its_own_host() {
    resumed_while_it_runs(Start::Resume, Activity::Idle, Place::SameHost);
}

#[test]
fn s1_an_idle_run_hands_its_work_to_another_host() {
    resumed_while_it_runs(Start::Resume, Activity::Idle, Place::OtherHost);
}

#[test]
fn s1_a_working_run_finishes_its_turn_first_on_its_own_host() {
    resumed_while_it_runs(Start::Resume, Activity::Working, Place::SameHost);
}

#[test]
fn s1_a_working_run_finishes_its_turn_before_another_host_continues() {
    resumed_while_it_runs(Start::Resume, Activity::Working, Place::OtherHost);
}

#[test]
fn s1_a_long_turn_is_stored_before_another_host_continues() {
    resumed_while_it_runs(Start::Resume, Activity::WorkingLong, Place::OtherHost);
}

#[test]
fn s1_a_restarted_runner_makes_room_too() {
    resumed_while_it_runs(Start::Restart, Activity::Idle, Place::SameHost);
}

#[test]
fn s1_a_run_whose_host_returns_late_is_stopped_in_the_middle_of_its_turn() {
    resumed_while_it_runs(Start::Resume, Activity::Working, Place::OtherHostFirst);
}
