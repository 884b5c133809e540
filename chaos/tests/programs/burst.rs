//! A host gets only as many tasks as it can carry.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

#[test]
fn a_task_waits_while_another_computes_and_starts_when_that_waits_or_is_paused() {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.environment.push(("STRATAVORE_AGENT__BUSY_TASKS".into(), "1".into()));
    farm.add_host();
    farm.project("web");
    let launch = |name| {
        let script = "while [ ! -e enough ]; do :; done; sleep 3000";
        drop(farm.launch("web", &["--workspace", "scratch", "--name", name], &["nice", "sh", "-c", script]));
    };
    let await_running = |name| farm.await_session(name, "running", |session| session["state"] == "running");
    ["a", "b", "c"].into_iter().for_each(launch);
    await_running("a");
    std::thread::sleep(std::time::Duration::from_secs(3));
    let why = farm.cli(&["explain", "b"]).ok().stdout;
    assert!(why.contains("are busy with other tasks") && why.contains("has 1 of 1 tasks"), "{why}");

    farm.beside("a", "touch enough");
    await_running("b");
    assert!(farm.cli(&["explain", "c"]).ok().stdout.contains("are busy with other tasks"));
    farm.cli(&["pause", "b"]).ok();
    await_running("c");

    // A busy host is no reason to leave a tree behind.
    farm.rest("a");
    farm.add_host();
    farm.cli(&["resume", "a", "--detach"]).ok();
    let why = farm.cli(&["explain", "a"]).ok().stdout;
    assert!(why.contains("host-0 has the session's files or was requested, but is busy"), "{why}");
    farm.beside("c", "touch enough");
    assert_eq!(farm.await_session("a", "running", |session| session["state"] == "running")["host"], "host-0");
}

#[test]
fn a_burst_does_not_gather_behind_the_build_of_its_environment() {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.environment.push(("STRATAVORE_AGENT__BUSY_TASKS".into(), "1".into()));
    farm.add_host();
    farm.laptop("echo 'workspace: {setup: sleep 3000}' >.stratavore.yaml");
    farm.repository();
    farm.project("web");
    farm.cli(&[
        "launch",
        "web",
        "--from",
        ".",
        "--isolation",
        "sandbox",
        "--count",
        "3",
        "--detach",
        "--",
        "true",
    ])
    .ok();
    eventually_true("one to wait for the other", TIMEOUT, || {
        ["web-1", "web-2"]
            .iter()
            .any(|name| farm.cli(&["logs", name]).stdout.contains("another session's build"))
    });
    std::thread::sleep(std::time::Duration::from_secs(3));
    let why = farm.cli(&["explain", "web-3"]).ok().stdout;
    assert!(why.contains("are busy with other tasks"), "{why}");
}
