//! Tests that a restartable runner starts again when an outage, a shutdown or a drain ended it, rather than its command
//! or a user.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Lease, LocalFarm, Plan, text};
use stratavore_chaos::processes::is_alive;
use stratavore_chaos::ran::run;

/// Short, so that the tests need not wait for minutes; the proportions are those of the defaults.
const LEASE: Lease = Lease { ttl_ms: 3_000, renew_ms: 500, kill_grace_ms: 1_000, hold_ms: 6_000 };

const STOP: [&str; 2] = ["--on-disconnect", "stop"];

/// Starts two hosts with time-limited leases and one restartable runner. Returns the cluster, the runner's id and its
/// current record.
fn with_restartable_work() -> (LocalFarm, String, Value) {
    let farm = Plan::default().agents(2).lease(LEASE).start();
    farm.project("demo");
    farm.await_deadlines();
    let runner = farm.running("demo", &STOP, &["sleep", "100000"]);
    let before = farm.runner(&runner);
    (farm, runner, before)
}

fn await_restart(farm: &LocalFarm, runner: &str, before: &Value) -> Value {
    farm.await_runner_that(runner, "to run again", |r| {
        r["state"] == "running" && r["epoch"] != before["epoch"]
    })
}

#[test]
fn a_runner_restarts_after_an_outage_of_all_nodes_that_exceeds_its_hold() {
    let (mut farm, runner, before) = with_restartable_work();
    let pid = farm.pid_of(&runner);
    farm.kill_node();
    eventually_true("the process to be killed when its hold expires", SOON, || !is_alive(pid));
    farm.start_node();
    let after = await_restart(&farm, &runner, &before);
    assert_eq!(after["restarts"], 1, "{after}");
    farm.cli(&["kill", &runner]).ok();
}

#[test]
fn a_runner_moves_to_another_host_after_a_clean_shutdown() {
    let (mut farm, runner, before) = with_restartable_work();
    let host = text(&before, "host");
    let at = farm.agents.iter().position(|agent| agent.name == host).unwrap();
    let mut command = farm.command(&farm.binaries().agent());
    command.arg("stop").arg("--data-dir").arg(&farm.agents[at].data).args(["--runners", "--shutdown"]);
    run(&mut command).ok();
    assert!(farm.agents[at].process.as_mut().unwrap().wait().success());
    let after = await_restart(&farm, &runner, &before);
    assert_ne!(after["host"], before["host"], "{after}");
    farm.cli(&["kill", &runner]).ok();
}

#[test]
fn draining_moves_a_runner_and_repeats_no_finished_job() {
    let (farm, runner, before) = with_restartable_work();
    let host = text(&before, "host");
    let done = text(&farm.launch("demo", &STOP, &["true"]), "id");
    farm.await_runner(&done, "terminated");
    farm.cli(&["hosts", "drain", &host]).ok();
    let after = await_restart(&farm, &runner, &before);
    assert_ne!(after["host"], before["host"], "{after}");
    assert_eq!(farm.runner(&done)["restarts"], 0);
    farm.cli(&["kill", &runner]).ok();
}

#[test]
fn a_missing_directory_is_an_error_at_once_and_restartable_work_waits_for_it() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let missing = farm.path("later");
    let workdir = ["--workdir", missing.to_str().unwrap()];
    let keep_runner = text(&farm.launch("demo", &workdir, &["sleep", "100000"]), "id");
    let failed = farm.await_runner(&keep_runner, "failed");
    assert_eq!(failed["exit"]["reason"], "workdir_missing", "{failed}");

    let flags = [&workdir[..], &STOP[..]].concat();
    let runner = text(&farm.launch("demo", &flags, &["sleep", "100000"]), "id");
    let waits = |r: &Value| r["state"] == "pending" && r["reason"] == "restart_backoff";
    let waiting = farm.await_runner_that(&runner, "to wait for its directory", waits);
    assert!(text(&waiting["last_exit"], "reason").starts_with("workdir_missing"), "{waiting}");
    fs::create_dir(&missing).unwrap();
    farm.await_runner(&runner, "running");
    farm.cli(&["kill", &runner]).ok();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(farm.runner(&runner)["state"], "terminated", "a runner that a user killed must not restart");
}
