//! Tests a node whose state rows were altered on disk. Comparing digests with the other nodes detects this (rule P24 in
//! docs/internals/protocol.md). The node is then quarantined: it still replicates the log and votes, but serves nothing until it
//! has copied another node's state.

use std::path::PathBuf;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::http;
use stratavore_chaos::processes::is_alive;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::survival;

const HOST: &str = "host-0";

/// `stratavore-sim alter-row` on the data of node `at`.
fn alter(farm: &LocalFarm, at: usize, flags: &[&str]) -> Ran {
    let mut command = farm.command(&farm.binaries().sim());
    command.arg("alter-row").arg("--data-dir").arg(&farm.nodes[at].data);
    run(command.args(flags))
}

/// Blocks the path where node `at` has to create its next state database, so that it stays quarantined until the obstacle is removed.
fn obstruct(farm: &LocalFarm, at: usize) -> PathBuf {
    let state = farm.nodes[at].data.join("state");
    let active = std::fs::read_to_string(state.join("ACTIVE")).expect("the pointer to the state database");
    let number: u64 = active.trim().trim_start_matches("db-").parse().expect("a numbered database");
    let obstacle = state.join(format!("db-{}", number + 1));
    std::fs::write(&obstacle, "in the way").expect("put something in the way");
    obstacle
}

/// Makes the node that the host is connected to the leader.
fn leading_gateway(farm: &LocalFarm) -> usize {
    let gateway = farm.gateway(HOST);
    let id = farm.node_id(gateway);
    eventually("the gateway to lead", SOON, || {
        drop(farm.cli(&["cluster", "transfer-leader", &id]));
        if farm.leader() == gateway { Ok(()) } else { Err("another one leads") }
    });
    gateway
}

fn gateways(farm: &LocalFarm, through: usize) -> Vec<Value> {
    let hosts = farm.cli_through(through, &["hosts", "-o", "json"]);
    if hosts.code == Some(0) { hosts.items("HostList") } else { Vec::new() }
}

#[test]
fn p24_altered_rows_are_found_by_the_comparison_quarantined_and_rebuilt_from_a_peer() {
    survival::each_round(rows_that_fit_their_digest_are_altered);
}

fn rows_that_fit_their_digest_are_altered() {
    let mut farm = Plan::default().nodes(3).agents(2).start();
    farm.project("demo");
    let runner = farm.running("demo", &["--host", HOST], &["sleep", "100000"]);
    let pid = farm.pid_of(&runner);
    let bad = leading_gateway(&farm);
    let bad_id = farm.node_id(bad);
    let attempt = alter(&farm, bad, &[]);
    assert!(
        attempt.code != Some(0) && attempt.stderr.contains("in use"),
        "must refuse while the node runs: {attempt}"
    );
    farm.kill_node_at(bad);
    assert!(alter(&farm, bad, &["--fit-digest"]).ok().stdout.contains("demo"));
    let obstacle = obstruct(&farm, bad);
    farm.spawn_node(bad);
    eventually("the node to be quarantined", 2 * SOON, || {
        if farm.metric(bad, "stratavore_quarantined")? == 1.0 { Ok(()) } else { Err("it serves".to_owned()) }
    });
    let leader = farm.await_another_leader(bad);

    is_shown_and_serves_nothing(&farm, bad, leader);
    // It no longer acts as a gateway: its former agent finds another node, and the runner keeps running.
    farm.kill_agent(0);
    farm.start_agent(0);
    eventually("the host to be connected elsewhere", SOON, || {
        let hosts = gateways(&farm, leader);
        let elsewhere = |host: &Value| host["state"] == "ready" && host["gateway"] != bad_id.as_str();
        if hosts.len() == 2 && hosts.iter().all(elsewhere) { Ok(()) } else { Err(format!("{hosts:?}")) }
    });
    assert!(is_alive(pid));
    // It cannot lead, but still replicates the log and votes: without it there would be no majority now.
    farm.cli(&["cluster", "transfer-leader", &bad_id]).refused(5, &["may not lead"]);
    let other = (0..3).find(|at| *at != bad && *at != leader).expect("a third node");
    farm.kill_node_at(other);
    let accepted = farm.launch("demo", &["--name", "by-two"], &["true"]);
    farm.await_runner(&text(&accepted, "id"), "terminated");
    farm.start_node_at(other);
    assert_eq!(farm.metric(bad, "stratavore_quarantined"), Ok(1.0));
    assert_eq!(farm.metric(bad, "stratavore_state_rebuilds_total"), Ok(0.0));

    std::fs::remove_file(obstacle).expect("remove the obstacle");
    assert_recovers(&mut farm, bad);
    assert_events_report(&farm, &bad_id);
    assert_eq!(farm.pid_of(&runner), pid);
    farm.cli_until_ok(&["cluster", "transfer-leader", &bad_id]);
    assert_eq!(farm.launch("demo", &[], &["true"])["project"], "demo");
}

fn is_shown_and_serves_nothing(farm: &LocalFarm, bad: usize, healthy: usize) {
    let shown = eventually("status to show it", SOON, || {
        let node = farm.node_as_shown(bad, healthy)?;
        if node["quarantined"].is_string() { Ok(node) } else { Err(node.to_string()) }
    });
    assert!(text(&shown, "quarantined").contains("digest"), "{shown}");
    for through in [bad, healthy] {
        let table = farm.cli_through(through, &["cluster", "status"]).ok();
        assert!(table.stdout.contains("alarm: node") && table.stdout.contains("is quarantined"), "{table}");
    }
    assert_eq!(http::get(farm.nodes[bad].ports.metrics, "/readyz").expect("an answer").0, 503);
    let refused = |arguments: &[&str]| {
        let arguments = [&["--timeout", "2s"], arguments].concat();
        farm.cli_through(bad, &arguments).refused(8, &["quarantined"]);
    };
    refused(&["projects"]);
    refused(&["runners", "--stale"]);
    refused(&["events", "--since", "0", "--no-follow"]);
    refused(&["token", "list"]);
    refused(&["launch", "demo", "--detach", "--", "true"]);
    // A client that also has the other nodes' endpoints gets correct answers.
    let paths = farm.cli(&["projects", "-o", "json"]).ok().items("ProjectList");
    assert!(paths.iter().all(|project| !text(project, "path").contains("altered")), "{paths:?}");
}

/// Checks that the event log reports the incident in order.
fn assert_events_report(farm: &LocalFarm, bad_id: &str) {
    eventually("the events", SOON, || {
        let start = format!("node {bad_id}: ");
        let about = |event: &Value| event["reason"].as_str().is_some_and(|reason| reason.starts_with(&start));
        let events = farm.events();
        let types: Vec<_> =
            events.iter().filter(|event| about(event)).map(|event| text(event, "type")).collect();
        if types == ["node.quarantined", "node.rebuilt"] { Ok(()) } else { Err(format!("{types:?}")) }
    });
}

fn assert_recovers(farm: &mut LocalFarm, bad: usize) {
    eventually("the node to serve again", 2 * SOON, || {
        if farm.metric(bad, "stratavore_quarantined")? == 0.0 {
            Ok(())
        } else {
            Err("quarantined".to_owned())
        }
    });
    farm.await_node_at(bad);
    assert_eq!(farm.metric(bad, "stratavore_state_rebuilds_total"), Ok(1.0));
    farm.await_equal_states(&[0, 1, 2]);
    let paths = farm.cli_through(bad, &["projects", "--stale", "-o", "json"]).ok().items("ProjectList");
    assert!(paths.iter().all(|project| !text(project, "path").contains("altered")), "{paths:?}");
    assert_eq!(farm.node_as_shown(bad, bad).map(|node| node["quarantined"].clone()), Ok(Value::Null));
    let log = farm.nodes[bad].process.as_ref().expect("a started node").log();
    for message in ["quarantined", "the state was rebuilt from a peer", "the quarantine is over"] {
        assert!(log.contains(message), "the log does not say {message:?}:\n{log}");
    }
}

#[test]
fn p24_rows_that_do_not_match_their_digest_are_detected_at_startup_and_never_served() {
    survival::each_round(rows_are_altered);
}

fn rows_are_altered() {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    farm.project("demo");
    let bad = farm.follower();
    farm.kill_node_at(bad);
    alter(&farm, bad, &[]).ok();
    farm.spawn_node(bad);
    // No answer may contain the altered row, not even right after startup.
    eventually_true("an answer", SOON, || {
        let ran = farm.cli_through(bad, &["--timeout", "1s", "projects", "--stale", "-o", "json"]);
        assert!(!ran.stdout.contains("altered"), "{ran}");
        ran.code == Some(0)
    });
    assert_recovers(&mut farm, bad);
}

/// Its log is intact, and it is the only running node that has every accepted entry.
#[test]
fn p24_a_quarantined_node_replicates_entries_that_only_it_has() {
    survival::each_round(only_a_quarantined_node_has_it_all);
}

fn only_a_quarantined_node_has_it_all() {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    farm.project("demo");
    let leader = farm.leader();
    let [bad, late] = [1, 2].map(|step| (leader + step) % 3);
    farm.kill_node_at(bad);
    alter(&farm, bad, &[]).ok();
    let obstacle = obstruct(&farm, bad);
    farm.spawn_node(bad);
    eventually("the node to be quarantined", 2 * SOON, || {
        if farm.metric(bad, "stratavore_quarantined")? == 1.0 { Ok(()) } else { Err("it serves".to_owned()) }
    });
    farm.kill_node_at(late);
    farm.cli_until_ok(&["new", "accepted", "--path", &farm.work().to_string_lossy()]);
    farm.kill_node_at(leader);
    farm.spawn_node(late);
    eventually("the lagging node to serve every accepted change", 2 * SOON, || {
        let ran = farm.cli_through(late, &["--timeout", "2s", "projects", "-o", "json"]);
        if ran.code == Some(0) && ran.stdout.contains("accepted") { Ok(()) } else { Err(ran.to_string()) }
    });
    assert_eq!(farm.launch("demo", &[], &["true"])["project"], "demo");
    assert_eq!(
        farm.metric(bad, "stratavore_quarantined"),
        Ok(1.0),
        "it must still be quarantined after leading"
    );
    farm.start_node_at(leader);
    std::fs::remove_file(obstacle).expect("remove the obstacle");
    assert_recovers(&mut farm, bad);
}

#[test]
fn alter_row_says_why_it_alters_nothing() {
    let farm = LocalFarm::empty();
    let missing = alter(&farm, 0, &[]);
    assert!(missing.code == Some(1) && missing.stderr.contains("holds no cluster"), "{missing}");
    farm.init_node();
    let empty = alter(&farm, 0, &[]);
    assert!(empty.code == Some(1) && empty.stderr.contains("no project"), "{empty}");
}
