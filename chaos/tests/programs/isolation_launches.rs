//! Tests of hosts whose agent runs as root. Forks and scheduled launches with `--isolation user` must run under the person's own
//! account, and the host's own processes must be the last that the kernel kills when memory runs out.

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::text;
use stratavore_chaos::ran::run;

use super::isolation::{bob_runs, farm};
use super::roles::words;

#[test]
fn a_fork_with_isolation_runs_under_the_persons_account_although_its_parent_does_not() {
    let Some(farm) = farm() else { return };
    let parent = farm.chat(&words("--host host-0"));
    farm.turn(&parent, "run: id -u >parent-uid");
    let line = format!("fork {parent} --isolation user --host host-0 --name branch -m");
    farm.cli(&[&words(&line)[..], &["run: id -u >fork-uid"]].concat()).ok();
    farm.await_turn("branch", 2);
    assert_eq!(farm.beside("branch", "cat parent-uid; echo $USER"), "0\nsv-admin\n");
    let uid = farm.beside("branch", "cat fork-uid");
    assert!(uid != "0\n" && uid == farm.beside("branch", "id -u"), "{uid}");
}

#[test]
fn a_scheduled_launch_with_isolation_runs_under_the_account_of_the_person_who_scheduled_it() {
    let Some(farm) = farm() else { return };
    let script = "echo $USER $(id -u)";
    let line = "launch web --at 1s --isolation user --name later --no-tty --host host-0 --workdir / -- sh -c";
    run(&mut farm.cli_command_as(&farm.path("bob.yaml"), &[&words(line)[..], &[script]].concat())).ok();
    let runner = eventually("the schedule to fire", SOON, || {
        farm.runners().into_iter().find(|runner| runner["name"] == "later").ok_or("no runner yet")
    });
    let id = text(&runner, "id");
    farm.await_runner(&id, "terminated");
    let account = farm.cli(&["logs", &id]).ok().stdout;
    assert!(account.starts_with("sv-bob ") && account != "sv-bob 0\n", "{account}");
    assert_eq!(account, bob_runs(&farm, "--isolation user", script));
}

#[test]
fn the_agent_a_shim_and_the_model_proxy_have_a_low_oom_score_where_the_machine_allows_it() {
    let Some(farm) = farm() else { return };
    // Lowering the score needs a capability that even root lacks in many containers. There, a process keeps the score it inherited.
    let expected = farm.laptop("echo -900 >/proc/$$/oom_score_adj || true; cat /proc/$$/oom_score_adj");
    if expected != "-900\n" {
        eprintln!(
            "tested in part: no process may lower its oom_score_adj here, so only the inherited one is checked"
        );
    }
    farm.chat(&words("--isolation user --host host-0"));
    let read =
        |pid: i32, file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let named = |name: &str| -> Vec<i32> {
        let pids = farm.processes().into_iter().map(|process| process.pid);
        pids.filter(|pid| read(*pid, "comm").trim() == name).collect()
    };
    for (what, pids) in [
        ("agent", vec![farm.agent_pid(0)]),
        ("shim", named("stratavore-shm")),
        ("proxy", named("stratavore-prx")),
    ] {
        assert!(!pids.is_empty(), "no {what} is running");
        for pid in pids {
            assert_eq!(read(pid, "oom_score_adj"), expected, "{what} {pid}");
        }
    }
}
