//! Tests a restore or forced recovery, which creates a new incarnation of the cluster, while the original is still
//! serving (rule P1 in docs/internals/protocol.md). The original keeps its quorum, hosts and runners, and an unnecessary recovery
//! is refused.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{Agent, LocalFarm, Plan, text};
use stratavore_chaos::network::Network;
use stratavore_chaos::processes::is_alive;
use stratavore_chaos::ran::{Ran, run};

const RECOVER: [&str; 2] = ["--accept-loss", "--lost-quorum"];

/// Reads the agent's record of which cluster it trusts.
fn trust(agent: &Agent) -> Value {
    let trust = fs::read_to_string(agent.data.join("trust.json")).unwrap_or_default();
    serde_json::from_str(&trust).unwrap_or_default()
}

fn recover(farm: &LocalFarm, at: usize) -> Ran {
    run(farm.node_command(at, "recover").args(RECOVER))
}

fn log_of(farm: &LocalFarm, at: usize) -> String {
    farm.nodes[at].process.as_ref().expect("a started node").log()
}

#[test]
fn p1_a_recovery_is_refused_while_the_others_can_serve() {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    farm.project("demo");
    farm.kill_node_at(1);
    assert_ne!(farm.leader(), 1);
    recover(&farm, 1)
        .refused(5, &["the quorum is not lost", "reported by", "stratavored run", "cluster remove"]);
    farm.kill_node_at(0);
    recover(&farm, 1).refused(5, &["the quorum is not lost", "would form one", "stratavored run"]);
    farm.start_node_at(1);
    farm.project("still-there");
    // Without the other nodes the quorum really is lost. After an interrupted recovery the node must refuse to start.
    farm.kill_node_at(1);
    farm.kill_node_at(2);
    let unfinished = farm.nodes[1].data.join("recovering");
    eventually("a recovery to be killed midway", SOON, || {
        let mut recovery = farm.node_command(1, "recover").args(RECOVER).spawn().expect("start a recovery");
        while !unfinished.exists() && recovery.try_wait().expect("poll the recovery").is_none() {
            std::thread::yield_now();
        }
        recovery.kill().ok();
        recovery.wait().expect("wait for the recovery");
        if unfinished.exists() { Ok(()) } else { Err("it was through") }
    });
    farm.run_node_at_to_end(1).exits(10).says(&[
        "half recovered",
        "run the recovery again",
        "--accept-loss --lost-quorum",
    ]);
    recover(&farm, 1).ok();
    farm.start_node_at(1);
    farm.cli_through(1, &["new", "alone", "--path", "/tmp"]).ok();
}

#[test]
fn p1_recovering_a_cut_off_node_alone_leaves_the_old_cluster_running() {
    if !Network::is_possible() {
        eprintln!("not tested: needs root and ip");
        return;
    }
    let mut farm = Plan::default().nodes(3).agents(1).networked().start();
    farm.project("demo");
    let first = farm.running("demo", &[], &["sleep", "1000000"]);
    let cut = farm.follower();
    let others: Vec<usize> = (0..3).filter(|at| *at != cut).collect();
    let place = farm.nodes[cut].place.clone().expect("a place on the network");
    let network = farm.network.as_ref().expect("a network");
    network.cut(&place);
    farm.kill_node_at(cut);
    let later = farm.running("demo", &[], &["sleep", "1000000"]);
    let alive = [farm.pid_of(&first), farm.pid_of(&later)];

    recover(&farm, cut).ok();
    farm.spawn_node(cut);
    eventually_true("the cut node to lead its own cluster", SOON, || {
        log_of(&farm, cut).matches("node started").count() == 2
    });
    farm.network.as_ref().expect("a network").heal(&place);
    eventually("the others to hear that they are removed", SOON, || {
        let logged = others.iter().any(|at| log_of(&farm, *at).contains("has a quorum and keeps running"));
        if logged { Ok(()) } else { Err("not heard yet") }
    });
    // A restarted agent knows all three, and one of them has a higher incarnation.
    farm.kill_agent(0);
    farm.spawn_agent(0);
    starts_through(&farm, others[0], "host-0");
    assert_eq!(trust(&farm.agents[0])["incarnation"], 1);
    for at in &others {
        assert!(farm.nodes[*at].is_running(), "node {at} has ended:\n{}", log_of(&farm, *at));
        let runners = farm.cli_through(*at, &["runners", "-o", "json"]).ok().items("RunnerList");
        assert_eq!(runners.len(), 3, "{runners:?}");
    }
    assert!(alive.iter().all(|pid| is_alive(*pid)), "a runner died");
}

/// Runs `cluster snapshot`, and waits until every agent trusts the node that a restore of this backup would create.
fn backup(farm: &LocalFarm) -> PathBuf {
    let file = farm.path("backup");
    farm.cli(&["cluster", "snapshot", &file.to_string_lossy()]).ok();
    let nodes = farm.nodes.len();
    eventually_true("the agents to know the backup's node", SOON, || {
        farm.agents.iter().all(|agent| trust(agent)["trusted"].as_array().map_or(0, Vec::len) > nodes)
    });
    file
}

#[test]
fn p30_a_backup_that_is_restored_while_a_quorum_serves_takes_no_host_away() {
    let mut farm = Plan::default().nodes(3).agents(2).start();
    farm.project("demo");
    let starts = farm.path("starts");
    let script = format!("echo $STRATAVORE_RUNNER_ID >>{}; exec sleep 1000000", starts.display());
    let flags = |host| ["--host", host, "--on-disconnect", "stop"];
    let pids = HOSTS.map(|host| farm.pid_of(&farm.running("demo", &flags(host), &["sh", "-c", &script])));
    let file = backup(&farm);

    // The first node's machine is lost, and somebody restores the backup there although the other two serve.
    farm.kill_node_at(0);
    fs::rename(farm.node_data(), farm.path("lost")).expect("lose a disk");
    farm.try_restore(&file, &[]).ok();
    farm.start_node();
    for at in 0..2 {
        farm.kill_agent(at);
        farm.spawn_agent(at);
    }
    HOSTS.into_iter().for_each(|host| starts_through(&farm, 1, host));
    assert!(
        farm.agents.iter().all(|agent| trust(agent)["incarnation"] == 1),
        "a host switched to the restored cluster"
    );
    let started = || fs::read_to_string(&starts).expect("what the runners wrote").lines().count();
    assert_eq!(started(), 2, "something was started twice");
    assert!(pids.iter().all(|pid| is_alive(*pid)), "a runner died");

    // Without the old quorum, the backup is all that is left.
    farm.kill_node_at(1);
    farm.kill_node_at(2);
    eventually_true("both hosts to follow the restored node", 2 * SOON, || {
        farm.agents.iter().all(|agent| trust(agent)["incarnation"] == 2)
    });
    HOSTS.into_iter().for_each(|host| starts_through(&farm, 0, host));
    eventually_true("the gate to open", SOON, || {
        !farm.cli_through(0, &["status"]).ok().stdout.contains("gate:")
    });
    assert!(pids.iter().all(|pid| is_alive(*pid)), "a runner died");
    assert_eq!(started(), 2, "something was started twice");
}

const HOSTS: [&str; 2] = ["host-0", "host-1"];

/// Checks that the host belongs to the node's cluster, by launching a runner on it through that node.
#[track_caller]
fn starts_through(farm: &LocalFarm, node: usize, host: &str) {
    let launch = ["launch", "demo", "--host", host, "--detach", "-o", "json", "--", "sleep", "1000000"];
    let id = text(&farm.cli_through(node, &launch).ok().items("RunnerList")[0], "id");
    eventually(&format!("{host} to start a runner for node {node}"), SOON, || {
        let runners = farm.cli_through(node, &["runners", "-o", "json"]);
        if runners.code != Some(0) {
            return Err(runners.to_string());
        }
        let runner = runners.items("RunnerList").into_iter().find(|runner| runner["id"] == id.as_str());
        match runner {
            Some(runner) if runner["state"] == "running" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}
