//! A session whose start fails because of its host.

use std::fs;
use std::os::unix::fs::symlink;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm};
use stratavore_chaos::spawned::Spawned;

/// Runs a task that prefers `host`, and returns its ended runner.
fn task(farm: &SessionFarm, host: &str, prompt: &str) -> serde_json::Value {
    let flags = ["--from", ".", "--isolation=process", "--prefer", &format!("host:{host}")];
    let id = text(&farm.launch("web", &flags, &[&CLAUDE[..], &["-p", prompt]].concat()), "id");
    let waited = farm.cli(&["wait", &id, "--propagate-exit", "--timeout", "2m"]);
    let runner = farm.runner(&id);
    assert_eq!(waited.code == Some(0), runner["exit"]["code"] == 0, "{waited}");
    runner
}

#[test]
fn a_task_runs_once_on_the_next_host_and_fails_when_none_is_left() {
    let farm = SessionFarm::start(Plan::default(), 2);
    farm.repository();
    let broken_git = |at| format!("ln -s /bin/false ../disk-{at}/bin/git");
    farm.laptop(&broken_git(0));
    let runner = task(&farm, "host-0", "run: echo once >>count");
    assert_eq!(
        (&runner["host"], &runner["restarts"], &runner["exit"]["code"]),
        (&"host-1".into(), &1.into(), &0.into()),
        "{runner}"
    );
    assert_eq!(farm.beside("web-1", "cat README count"), "first\nonce\n");
    assert!(farm.events().iter().all(|event| event["type"] != "session.failed"));
    assert_eq!(farm.said("web-1", "transcript", "person"), ["run: echo once >>count"]);

    farm.laptop(&broken_git(1));
    let runner = task(&farm, "host-0", "say: never");
    assert_eq!((&runner["restarts"], &runner["exit"]["code"]), (&1.into(), &125.into()), "{runner}");
    assert!(farm.events().iter().any(|event| event["type"] == "session.failed"));
    let logs = farm.cli(&["logs", "web-2"]).ok().to_string();
    assert!(logs.contains("the session cannot start"), "{logs}");
}

#[test]
fn a_host_without_git_is_an_alarm_and_comes_last_until_git_is_installed() {
    let mut farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let bin = farm.path("bare-bin");
    fs::create_dir(&bin).unwrap();
    symlink(Binaries::scripted(), bin.join("claude")).unwrap();
    let data = farm.path("bare");
    farm.join_agent("bare", &data);
    farm.agents[1].process =
        Some(Spawned::start("bare", farm.agent_command(1).env("PATH", &bin), &farm.path("logs/bare.log")));
    farm.await_host("bare", "ready");
    for _ in 0..2 {
        assert_eq!(farm.host_of(&farm.chat(&[])), 0);
    }
    assert!(farm.runners().iter().all(|runner| runner["restarts"] == 0));
    let has_alarm = || farm.cli(&["doctor"]).stdout.contains("host bare has no git");
    assert!(has_alarm());
    symlink("/usr/bin/git", bin.join("git")).unwrap();
    eventually_true("the alarm to end", 2 * SOON, || !has_alarm());

    let lacks_lfs = || {
        let report = farm.cli(&["doctor"]).stdout;
        report.lines().any(|line| line.contains("git-lfs") && line.contains("bare"))
    };
    assert!(lacks_lfs());
    symlink("/bin/true", bin.join("git-lfs")).unwrap();
    eventually_true("the warning to end", 2 * SOON, || !lacks_lfs());
}
