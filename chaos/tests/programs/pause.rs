//! Tests `stratavore pause` and `unpause`. Sandboxes and containers are in `sandbox/pause.rs`.

use std::time::Duration;

use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Lease, LocalFarm, Plan};
use stratavore_chaos::processes;
use stratavore_chaos::rest::{Answer, Rest};
use stratavore_chaos::sessions::SessionFarm;

use super::roles::words;

/// Prints from a child of the command.
pub(super) const TICKS: [&str; 3] =
    ["sh", "-c", "trap 'exit 9' INT TERM; (while :; do echo tick; sleep 0.05; done) & wait"];

fn output_length(farm: &LocalFarm, runner: &str) -> usize {
    farm.cli_until_ok(&["logs", runner]).stdout.matches("tick").count()
}

#[track_caller]
fn assert_stands_still(farm: &LocalFarm, runner: &str) {
    // What was printed just before the pause may still be on its way.
    std::thread::sleep(Duration::from_millis(300));
    let before = output_length(farm, runner);
    std::thread::sleep(Duration::from_millis(700));
    assert_eq!(output_length(farm, runner), before);
}

#[track_caller]
fn await_ticks(farm: &LocalFarm, runner: &str) {
    let before = output_length(farm, runner);
    eventually_true("more output", SOON, || output_length(farm, runner) > before);
}

/// For a runner of [`TICKS`], which is left paused.
#[track_caller]
pub(super) fn assert_pauses(farm: &LocalFarm, runner: &str) {
    for (command, state) in [("pause", "paused"), ("unpause", "running"), ("pause", "paused")] {
        if command == "pause" {
            await_ticks(farm, runner);
        }
        assert_eq!(farm.cli(&[command, runner, "-o", "json"]).ok().items("RunnerList")[0]["state"], state);
    }
    assert_stands_still(farm, runner);
}

#[test]
fn a_pause_outlasts_the_agent_and_ends_with_unpause_restart_or_kill() {
    let mut farm = LocalFarm::start();
    farm.project("web");
    let id = farm.running("web", &[], &TICKS);
    assert_pauses(&farm, &id);
    let kinds = farm.events().into_iter().map(|event| event["type"].clone());
    let kinds: Vec<_> = kinds.filter(|kind| kind == "runner.paused" || kind == "runner.resumed").collect();
    assert_eq!(kinds, ["runner.paused", "runner.resumed", "runner.paused"]);
    farm.cli(&words("send web-1 hello")).refused(5, &["web-1 is paused", "stratavore unpause web-1"]);
    farm.terminal(&["attach", "web-1"], 24, 120).receives("which is paused");

    farm.kill_agent(0);
    farm.start_agent(0);
    assert_stands_still(&farm, &id);
    let rest = Rest::certified(&farm, &farm.admin_context(), false);
    Answer::to(rest.request("PUT".parse().unwrap(), "runners/web-1/pause").json(&json!({"paused": false})))
        .ok();
    await_ticks(&farm, &id);

    farm.cli(&words("pause web-1")).ok();
    farm.cli(&words("restart web-1")).ok();
    farm.await_runner_that(&id, "to run again", |runner| {
        runner["restarts"] == 1 && runner["state"] == "running"
    });
    await_ticks(&farm, &id);
    farm.cli(&words("pause web-1")).ok();
    farm.cli(&words("kill web-1")).ok();
    assert_eq!(farm.runner(&id)["exit"]["code"], 9, "the trap has run");
    farm.cli(&words("pause web-1")).refused(5, &["is terminated"]);

    farm.cli(&words("launch web --detach --name waits --label nowhere=yes -- true")).ok();
    farm.cli(&words("pause waits")).refused(5, &["has not started"]);
}

#[test]
fn a_paused_runner_reaches_its_time_limit() {
    let farm = LocalFarm::start();
    farm.project("web");
    let id = farm.running("web", &words("--max-runtime 15s"), &TICKS);
    farm.cli(&["pause", &id]).ok();
    assert_eq!(farm.await_runner(&id, "terminated")["reason"], "max_runtime");
}

#[test]
fn p11_a_paused_runner_is_fenced_and_starts_elsewhere_only_after_unpause() {
    let lease = Lease { ttl_ms: 6000, renew_ms: 500, kill_grace_ms: 500, hold_ms: 8000 };
    let mut farm = Plan::default().agents(2).lease(lease).start();
    farm.project("web");
    let id = farm.running("web", &words("--on-disconnect stop"), &TICKS);
    let (runner, pid) = (farm.runner(&id), farm.pid_of(&id));
    if farm.await_deadlines().iter().any(|host| host["fence"] == "weak") {
        return eprintln!("not tested: what is placed on a host without a fence is never replaced");
    }
    farm.cli(&["pause", &id]).ok();
    farm.kill_agent(usize::from(runner["host"] == "host-1"));
    assert_eq!(farm.await_runner(&id, "pending")["reason"], "paused");
    assert!(!processes::is_alive(pid));
    assert!(farm.cli(&["explain", &id]).ok().stdout.contains("starts again after"));
    farm.cli(&["unpause", &id]).ok();
    assert_ne!(farm.await_runner(&id, "running")["host"], runner["host"]);
}

#[test]
fn a_message_to_a_paused_session_waits_and_a_move_is_refused() {
    let farm = SessionFarm::start(Plan::default(), 2);
    farm.repository();
    let name = farm.chat(&[]);
    farm.cli(&["pause", &name]).ok();
    assert_eq!(farm.session(&name)["state"], "paused");
    farm.cli(&["send", &name, "run: echo plum >fruit\n"]).ok().says(&["is paused", "the message waits"]);
    farm.cli(&["move", &name, "--to", &format!("host-{}", 1 - farm.host_of(&name))])
        .refused(5, &["is paused"]);
    assert_eq!(farm.beside(&name, "sleep 1; ls"), "README\n");
    farm.cli(&["unpause", &name]).ok();
    farm.await_turn(&name, 1);
    assert_eq!(farm.beside(&name, "cat fruit"), "plum\n");
}

#[test]
fn a_runner_in_a_persons_account_is_paused() {
    let Some(farm) = super::isolation::farm_of(SessionFarm::start) else { return };
    assert_pauses(&farm, &farm.running("web", &words("--isolation user --workdir /"), &TICKS));
}
