//! Tests that `kill` ends every process of a runner, including those that daemonise or ignore signals.

use std::path::Path;
use std::time::Duration;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::processes::with_argument;

/// A word that no other process of the machine has among its arguments.
fn unique() -> String {
    format!("tree-{}", uuid::Uuid::new_v4().simple())
}

/// Returns a script that daemonises `probe hold WORD` twice, in `/`, with an empty environment and closed streams,
/// ignoring termination signals. The script then keeps running and ignores the same signals.
fn daemonising_script(probe: &Path, word: &str) -> String {
    let probe = probe.display();
    format!(
        "trap '' TERM INT HUP QUIT
         cd /
         (setsid env -i sh -c '(trap \"\" TERM INT HUP QUIT; setsid env -i {probe} hold {word} <&- >&- 2>&- &)' &)
         exec {probe} hold {word}"
    )
}

fn count(word: &str) -> usize {
    with_argument(word).len()
}

/// Launches `daemonising_script`, waits for both of its processes, and returns the runner's id.
fn escaped(farm: &LocalFarm, flags: &[&str], word: &str) -> String {
    let script = daemonising_script(&farm.binaries().probe(), word);
    let runner = farm.running("demo", flags, &["sh", "-c", &script]);
    eventually_true("command and daemon to run", SOON, || count(word) >= 2);
    runner
}

#[test]
fn kill_ends_a_daemonised_child_that_ignores_signals_and_has_no_environment() {
    let farm = LocalFarm::start();
    farm.project("demo");
    for flags in [&[][..], &["--no-tty"]] {
        let word = unique();
        let runner = escaped(&farm, flags, &word);
        farm.cli(&["kill", &runner]).ok();
        assert_eq!(count(&word), 0, "kill returned before the tree was gone ({flags:?})");
        let ended = farm.runner(&runner);
        assert_eq!(ended["state"], "terminated", "{ended}");
    }
}

#[test]
fn force_needs_no_grace_period() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let word = unique();
    let runner = escaped(&farm, &[], &word);
    let kill = farm.cli(&["kill", &runner, "--force"]).ok();
    assert_eq!(count(&word), 0);
    assert!(kill.took < Duration::from_secs(30), "{kill}");
    assert_eq!(
        farm.runner(&runner)["exit"]["signal"],
        9,
        "a command that ignores signals is ended by SIGKILL"
    );
}

#[test]
fn processes_that_restart_each_other_are_gone_too() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let word = unique();
    let probe = farm.binaries().probe();
    // Two loops that ignore signals, each in its own session, each restarting `probe hold` as soon as one dies.
    let watcher = format!("trap \"\" TERM INT HUP; while :; do {} hold {word}; done", probe.display());
    let script = format!(
        "(setsid env -i sh -c '{watcher}' &); (setsid env -i sh -c '{watcher}' &); exec sleep 100000"
    );
    let runner = farm.running("demo", &[], &["sh", "-c", &script]);
    eventually_true("both watchers to run", SOON, || count(&word) >= 2);
    farm.cli(&["kill", &runner]).ok();
    assert_eq!(count(&word), 0);
    // The watcher loops must be gone too, or they would restart the probes.
    let remaining = with_argument(&watcher);
    assert!(remaining.is_empty(), "watchers left: {remaining:?}");
}

#[test]
fn processes_left_by_a_finished_command_are_killed() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let word = unique();
    let probe = farm.binaries().probe();
    let script = format!("(setsid env -i {} hold {word} <&- >&- 2>&- &); sleep 0.3; exit 7", probe.display());
    let runner = farm.launch("demo", &[], &["sh", "-c", &script]);
    let id = stratavore_chaos::farm::text(&runner, "id");
    let ended = farm.await_runner(&id, "terminated");
    assert_eq!(ended["exit"]["code"], 7, "{ended}");
    assert_eq!(count(&word), 0, "the exit was reported before all processes were killed (P15)");
}

#[test]
fn a_tree_is_gone_although_agent_and_node_died_before_the_kill() {
    let mut farm = LocalFarm::start();
    farm.project("demo");
    let word = unique();
    let runner = escaped(&farm, &[], &word);
    farm.kill_agent(0);
    farm.kill_node();
    farm.start_node();
    farm.start_agent(0);
    farm.cli_until_ok(&["kill", &runner]);
    assert_eq!(count(&word), 0);
}

#[test]
fn the_process_tree_is_killed_when_its_shim_dies() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let word = unique();
    let runner = escaped(&farm, &[], &word);
    let described = farm.cli(&["describe", &runner]).ok().stdout;
    let weak = described.lines().any(|l| l.split_whitespace().eq(["fence", "weak"]));
    let shims: Vec<i32> = farm.shims().iter().map(|p| p.pid).collect();
    assert!(!shims.is_empty(), "no shim found");
    for shim in shims {
        stratavore_chaos::processes::signal(shim, rustix::process::Signal::KILL);
    }
    let ended =
        farm.await_runner_that(&runner, "to end", |r| r["state"] == "failed" || r["state"] == "terminated");
    assert_eq!(ended["exit"]["reason"], "shim_lost", "{ended}");
    if weak {
        // P11: without cgroup v2 and PID namespaces an escaped process outlives its shim, and the host reports a weak fence.
        // Kill the remaining processes that this test started.
        for left in with_argument(&word) {
            stratavore_chaos::processes::signal(left.pid, rustix::process::Signal::KILL);
        }
        return eprintln!("not tested: this host's fence is weak (stratavore doctor says why)");
    }
    eventually_true("the tree to be gone", SOON, || count(&word) == 0);
}
