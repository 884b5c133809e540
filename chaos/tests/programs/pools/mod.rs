//! Tests hosts on demand, with the example commands of `deploy/pools`.

mod bad_input;
mod podman;
mod spot;

use std::fs;
use std::path::Path;

use serde_json::Value;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::sessions::SessionFarm;

use super::roles::words;

fn example(name: &str) -> String {
    Path::new("../deploy/pools").join(name).canonicalize().unwrap().display().to_string()
}

/// Sets the pool `cloud`. Its command notes each call, and runs `script` in the farm's directory with the call in `$1` and the order
/// in `$2`. There, `machine "$@"` is `local.sh`.
#[track_caller]
fn set_pool(farm: &LocalFarm, options: &str, script: &str) {
    let (root, programs) = (farm.root().display(), Binaries::directory());
    let script = format!(
        "cd {root}; PATH={}:$PATH; echo \"$1 $2\" >>calls; echo \"${{STRATAVORE_TOKEN##*.}}\" >>secrets\n\
         machine() {{ {} {root}/machines \"$@\"; }}\n{script}",
        programs.display(),
        example("local.sh")
    );
    farm.cli(&[&words(&format!("pools set cloud {options} -- sh -c"))[..], &[&script, "provider"]].concat())
        .ok();
}

/// The orders for which the pool's command has been called with `call`.
fn calls(farm: &LocalFarm, call: &str) -> Vec<String> {
    let all = fs::read_to_string(farm.path("calls")).unwrap_or_default();
    all.lines().filter_map(|line| Some(line.strip_prefix(call)?.trim().to_owned())).collect()
}

#[track_caller]
fn await_orders(farm: &LocalFarm, states: &[&str]) -> Vec<Value> {
    eventually(&format!("orders that are {states:?}"), SOON * 3, || {
        let orders = farm.cli_until_ok(&words("pools orders -o json")).items("OrderList");
        if orders.iter().map(|order| &order["state"]).eq(states) {
            Ok(orders)
        } else {
            Err(format!("{orders:?}"))
        }
    })
}

/// Waits until the command prints `part`, on stdout or stderr.
#[track_caller]
fn await_words(farm: &LocalFarm, line: &str, part: &str) {
    eventually(&format!("{line} to say {part:?}"), SOON, || {
        let ran = farm.cli(&words(line));
        if ran.stdout.contains(part) || ran.stderr.contains(part) { Ok(()) } else { Err(ran) }
    });
}

/// Checks the logs, the events, the state and every process's arguments.
#[track_caller]
fn assert_no_token_is_shown(farm: &LocalFarm) {
    let logs =
        farm.path("logs").read_dir().unwrap().map(|log| fs::read_to_string(log.unwrap().path()).unwrap());
    let printed = ["events --no-follow -o json", "cluster export", "pools -o json", "audit list -o json"]
        .map(|line| farm.cli_until_ok(&words(line)).stdout);
    let arguments = farm.processes().into_iter().map(|process| process.arguments.join(" "));
    let shown: String = logs.chain(printed).chain(arguments).collect();
    let secrets = fs::read_to_string(farm.path("secrets")).unwrap();
    assert_ne!(secrets.trim(), "");
    assert!(secrets.split_whitespace().all(|secret| !shown.contains(secret)));
}

#[test]
fn a_local_cluster_grows_from_no_host_and_a_removed_pool_leaves_nothing() {
    let mut farm = LocalFarm::empty();
    farm.environment
        .push(("PATH".into(), format!("{}:/usr/bin:/bin", Binaries::directory().display()).into()));
    farm.up(&words("--agents 0")).ok();
    let (work, machines) = (farm.work(), farm.path("machines"));
    for line in [
        format!("pools set local --max 5 --slots 1 -- {} {}", example("local.sh"), machines.display()),
        format!("new demo --path {}", work.display()),
        "launch demo --count 2 --detach -- sleep 1".into(),
        "wait demo-1 --propagate-exit --timeout 2m".into(),
        "wait demo-2 --propagate-exit --timeout 2m".into(),
        "pools remove local --wait --timeout 2m".into(),
    ] {
        farm.bare(&words(&line)).ok();
    }
    assert_eq!(farm.bare(&words("hosts -o json")).ok().items("HostList"), [] as [Value; 0]);
    assert_eq!(machines.read_dir().unwrap().count(), 0);
    farm.bare(&words("down --purge")).ok();
    farm.leaves_no_process();
}

#[test]
fn each_order_is_called_once_through_the_death_of_the_leader() {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    farm.project("web");
    set_pool(
        &farm,
        "--max 5 --slots 2 --idle 1s",
        r#"until [ -e gate ]; do echo waiting; sleep 0.1; done; machine "$@""#,
    );
    farm.cli(&words("quotas set web max-runners 4")).ok();
    farm.cli(&words("launch web --count 9 --detach -- sleep 1000")).ok();
    eventually_true("two calls", SOON, || calls(&farm, "create").len() == 2);
    await_words(&farm, "explain web-1", "a host is on order from pool cloud");

    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);
    await_orders(&farm, &["ordered"; 2]);
    fs::write(farm.path("gate"), "").unwrap();
    await_orders(&farm, &["serving"; 2]);
    eventually_true("four runners", SOON, || {
        farm.runners().iter().filter(|runner| runner["state"] == "running").count() == 4
    });
    assert_no_token_is_shown(&farm);

    farm.cli_until_ok(&words("kill --project web --yes"));
    await_orders(&farm, &[]);
    let [mut created, mut removed] = ["create", "remove"].map(|call| calls(&farm, call));
    created.sort();
    removed.sort();
    // Only a removal may be repeated.
    removed.dedup();
    assert_eq!((created.len(), &created), (2, &removed));
}

#[test]
fn a_session_outlives_its_machine_and_resumes_on_a_new_one() {
    let farm = SessionFarm::start(Plan::default(), 0);
    fs::create_dir(farm.path("bin")).unwrap();
    std::os::unix::fs::symlink(Binaries::scripted(), farm.path("bin/claude")).unwrap();
    farm.repository();
    set_pool(&farm, "--idle 1s", r#"PATH=$PWD/bin:$PATH STRATAVORE_AGENT__PROGRAMS=git machine "$@""#);
    let name = farm.chat(&[]);
    let first = text(&farm.turn(&name, "run: echo plum >fruit"), "host");
    farm.beside(&name, "echo pear >>fruit");
    farm.cli(&["kill", &name]).ok();
    await_orders(&farm, &[]);

    farm.cli(&["resume", &name, "--detach"]).ok();
    assert_ne!(
        farm.await_session(&name, "idle", |session| session["state"] == "idle")["host"],
        first.as_str()
    );
    assert_eq!(farm.beside(&name, "cat fruit"), "plum\npear\n");
}
