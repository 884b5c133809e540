//! Tests that a wrong clock on any one machine causes no refusals, and that a cluster whose time is days ahead can be
//! repaired (rule P4 in docs/internals/protocol.md).

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::run;
use stratavore_chaos::wall_clock;

use crate::clocks::events_ahead_ms;

const DAYS_3_S: i64 = 3 * 24 * 3600;

/// The command line's note after it has retried with the cluster's time.
const NOTE: &str = "note: this machine's clock is";

/// Briefly stops the other nodes until the host has connected to `node`.
fn connect_through(farm: &LocalFarm, host: &str, node: usize) {
    for _ in 0..20 {
        let present = farm.gateway(host);
        if present == node {
            return;
        }
        farm.freeze_node(present);
        let left = || if farm.gateway(host) == present { Err("it stays".to_owned()) } else { Ok(()) };
        eventually("the host to go to another node", SOON, left);
        farm.thaw_node(present);
    }
    panic!("{host} does not go to node {node}");
}

#[test]
fn p4_a_gateway_whose_clock_is_days_ahead_does_not_shift_cluster_time_or_block_requests() {
    let mut farm = Plan::default().nodes(3).agents(1).start();
    farm.project("demo");
    let wrong = farm.follower();
    farm.stop_node_at(wrong);
    farm.nodes[wrong].clock_ahead_s = DAYS_3_S;
    farm.start_node_at(wrong);
    let host = farm.agents[0].name.clone();
    connect_through(&farm, &host, wrong);
    let runner = farm.running("demo", &[], &["sleep", "100000"]);
    farm.cli(&["kill", &runner]).ok();
    farm.await_runner(&runner, "terminated");
    for through in 0..3 {
        farm.cli_through(through, &["launch", "demo", "--detach", "--", "true"]).ok();
    }
    let moved = events_ahead_ms(&farm);
    assert!(moved.abs() < 60_000, "the cluster's time is {moved} ms ahead");
}

#[test]
fn p4_a_cluster_days_ahead_accepts_new_requests_and_its_clock_can_be_reset() {
    let mut farm = LocalFarm::empty();
    farm.init_node();
    farm.nodes[0].clock_ahead_s = DAYS_3_S;
    farm.start_node();
    farm.cli(&["new", "ahead", "--path", "/tmp"]).ok().says(&[NOTE]);
    farm.stop_node_at(0);
    farm.nodes[0].clock_ahead_s = 0;
    farm.start_node();
    farm.cli(&["new", "still-ahead", "--path", "/tmp"]).ok().says(&[NOTE]);
    // For a request id that the user chose, it is unknown whether the request was done before.
    let chosen = uuid::Uuid::now_v7().to_string();
    let request = ["new", "chosen", "--path", "/tmp", "--request-id", &chosen];
    farm.cli(&request).refused(5, &["this machine's clock", "cluster clock reset"]);
    farm.cli(&["cluster", "clock", "reset"]).ok();
    let moved = events_ahead_ms(&farm);
    assert!(moved.abs() < 60_000, "the cluster's time is {moved} ms ahead");
    let after_reset = farm.cli(&["new", "cured", "--path", "/tmp"]).ok();
    assert!(!after_reset.stderr.contains(NOTE), "{after_reset}");
}

#[test]
fn p4_a_client_whose_clock_is_days_off_retries_with_the_clusters_time() {
    let farm = LocalFarm::start();
    for (name, ahead) in [("ahead", DAYS_3_S), ("behind", -DAYS_3_S)] {
        let mut new = farm.cli_command(&["new", name, "--path", "/tmp"]);
        run(new.envs(wall_clock::ahead_by(ahead, farm.root()))).ok().says(&[NOTE, name]);
    }
    assert!(events_ahead_ms(&farm).abs() < 60_000);
}

#[test]
fn a_wrong_clock_is_not_taken_for_another_cluster_at_a_login() {
    let farm = LocalFarm::start();
    for (name, ahead) in [("behind", -DAYS_3_S), ("ahead", 400 * 86_400)] {
        let mut login = farm.bare_command(&[
            "login",
            "--name",
            name,
            "--server",
            &farm.nodes[0].join_server(),
            "--token-file",
        ]);
        run(login.arg(farm.token("user", &[])).envs(wall_clock::ahead_by(ahead, farm.root()))).ok();
    }
}
