//! Tests a planned stop of the last nodes (rule P13 in docs/internals/protocol.md). The stop switches on maintenance mode, which
//! extends the runners' holds, and the first stable quorum switches it off. If no runner would end, the stop does not
//! wait.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Lease, LocalFarm, Plan, text};
use stratavore_chaos::processes::is_alive;

/// Without maintenance, runners would outlive the nodes by `hold_ms` at most. Renewals are infrequent, so that the test
/// notices whether the stop waits for them.
const LEASE: Lease = Lease { ttl_ms: 8_000, renew_ms: 1_500, kill_grace_ms: 1_000, hold_ms: 9_000 };

/// Sends SIGTERM to all of `nodes` at once, then waits for each to exit.
fn stop(farm: &mut LocalFarm, nodes: &[usize]) {
    for at in nodes {
        farm.nodes[*at].process.as_ref().expect("a started node").signal(Signal::TERM);
    }
    for at in nodes {
        let status = farm.nodes[*at].process.as_mut().expect("a started node").wait();
        assert!(status.success(), "node {at} ended with {status}");
    }
}

fn logs(farm: &LocalFarm, nodes: &[usize]) -> String {
    nodes.iter().map(|at| farm.nodes[*at].process.as_ref().expect("a started node").log()).collect()
}

fn maintenance(farm: &LocalFarm) -> Option<Value> {
    let ran = farm.cli(&["cluster", "status", "-o", "json"]);
    (ran.code == Some(0)).then(|| ran.json()["cluster"]["maintenance_until"].clone())
}

fn assert_outlives_its_hold(pid: i32) {
    let stopped = Instant::now();
    let beyond_hold = Duration::from_millis(LEASE.hold_ms + LEASE.ttl_ms / 2);
    while stopped.elapsed() < beyond_hold {
        assert!(is_alive(pid), "the runner ended {:?} after the nodes stopped", stopped.elapsed());
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn p13_a_planned_stop_of_all_nodes_ends_no_runner_and_maintenance_ends_after_the_restart() {
    let mut farm = Plan::default().nodes(3).agents(2).lease(LEASE).start();
    farm.project("demo");
    farm.await_deadlines();
    let flags = ["--host", "host-0", "--on-disconnect", "stop"];
    let runner = farm.running("demo", &flags, &["sleep", "100000"]);
    let (pid, before) = (farm.pid_of(&runner), farm.runner(&runner));

    stop(&mut farm, &[0, 1, 2]);
    assert!(
        logs(&farm, &[0, 1, 2]).contains("this stop leaves no quorum"),
        "no node noticed the loss of quorum"
    );
    assert_outlives_its_hold(pid);
    (0..3).for_each(|at| farm.spawn_node(at));
    (0..3).for_each(|at| farm.await_node_at(at));
    eventually("maintenance to end", SOON, || match maintenance(&farm) {
        Some(Value::Null) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let after = farm.await_runner(&runner, "running");
    assert_eq!((&after["pid"], &after["epoch"]), (&before["pid"], &before["epoch"]));
    let changes = farm.events().into_iter().filter(|event| event["type"] == "cluster.maintenance");
    let reasons: Vec<String> = changes.map(|event| text(&event, "reason")).collect();
    assert!(
        reasons.len() >= 2 && reasons.last().is_some_and(|last| last.starts_with("for 0 ms")),
        "{reasons:?}"
    );
}

/// The leader waits a second for the frozen node's status. The others have then said that they stay, and are stopped before it asks
/// them to lead.
#[test]
fn p13_a_leader_keeps_renewing_leases_if_the_others_begin_to_stop_just_after_it() {
    let mut farm = Plan::default().nodes(5).agents(2).lease(LEASE).start();
    farm.project("demo");
    farm.await_deadlines();
    let flags = ["--host", "host-0", "--on-disconnect", "stop"];
    let runner = farm.running("demo", &flags, &["sleep", "100000"]);
    let pid = farm.pid_of(&runner);
    let leader = farm.leader();
    let gateway = farm.gateway("host-0");
    let frozen = (0..5).find(|at| ![leader, gateway].contains(at)).expect("a third node");
    let others = Vec::from_iter((0..5).filter(|at| ![leader, frozen].contains(at)));

    farm.freeze_node(frozen);
    farm.nodes[leader].process.as_ref().expect("a started node").signal(Signal::TERM);
    std::thread::sleep(Duration::from_millis(300));
    stop(&mut farm, &others);
    assert!(farm.nodes[leader].process.as_mut().expect("a started node").wait().success());

    assert!(logs(&farm, &[leader]).contains("this stop leaves no quorum"), "the leader did not wait");
    assert_outlives_its_hold(pid);
}

#[test]
fn p13_a_stop_that_ends_no_runner_sets_no_maintenance_and_manual_maintenance_is_kept() {
    let mut farm = Plan::default().nodes(1).agents(2).lease(LEASE).start();
    farm.project("demo");
    farm.await_deadlines();
    let kept = farm.running("demo", &["--host", "host-0"], &["sleep", "100000"]);
    // Until its first report is acknowledged, even a `keep` runner would be stopped after one lease (P10).
    farm.await_runner(&kept, "running");
    stop(&mut farm, &[0]);
    assert!(!logs(&farm, &[0]).contains("this stop leaves no quorum"), "no runner would have ended");
    farm.start_node_at(0);
    assert!(!farm.events().iter().any(|event| event["type"] == "cluster.maintenance"));

    farm.running("demo", &["--host", "host-0", "--on-disconnect", "stop"], &["sleep", "100000"]);
    farm.cli(&["cluster", "maintenance", "--for", "20m"]).ok();
    stop(&mut farm, &[0]);
    assert!(logs(&farm, &[0]).contains("this stop leaves no quorum"));
    farm.start_node_at(0);
    // The loop that would end maintenance set by a node checks once a second.
    let restarted = Instant::now();
    while restarted.elapsed() < Duration::from_secs(4) {
        assert!(
            maintenance(&farm).is_none_or(|until| until.is_string()),
            "maintenance set by a user was ended"
        );
        std::thread::sleep(Duration::from_millis(200));
    }
    let changes = farm.events().into_iter().filter(|event| event["type"] == "cluster.maintenance");
    assert_eq!(changes.count(), 1, "maintenance was set once, and not ended");
}
