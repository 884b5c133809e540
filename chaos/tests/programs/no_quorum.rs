//! Tests that attached terminals keep working when the cluster has lost its quorum but client, node and host can still
//! reach each other.

use rustix::process::Signal;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::processes;

#[test]
fn an_attached_terminal_keeps_working_without_a_quorum() {
    let mut farm = Plan::default().nodes(3).start();
    farm.project("demo");
    let attached = farm.running("demo", &[], &["sh", "-c", "echo ready; exec cat"]);
    let ending = farm.running("demo", &[], &["sleep", "100000"]);
    let pid = farm.pid_of(&ending);
    let gateway = farm.gateway("host-0");
    let others: Vec<usize> = (0..3).filter(|node| *node != gateway).collect();
    let endpoint = farm.nodes[gateway].endpoint();
    let attach = farm.cli_command_as(&farm.admin_context(), &["--cluster", &endpoint, "attach", &attached]);
    let client = farm.terminal_of(&attach, 24, 80);
    // Wait until the client is attached. Until then, the local terminal would echo the input itself.
    client.shows("ready");
    client.type_bytes(b"with a quorum\r");
    client.shows("with a quorum");

    others.iter().for_each(|node| farm.kill_node_at(*node));
    // The agent's report of this exit cannot be committed yet. It must not be dropped or break any connection.
    processes::signal(pid, Signal::KILL);
    let is_waiting = || {
        let gateway = farm.nodes[gateway].process.as_ref().expect("a started node");
        gateway.log().contains("reports of agents wait")
    };
    eventually_true("the gateway to log that the report waits for a quorum", SOON, is_waiting);
    client.type_bytes(b"without one\r");
    client.shows("without one");

    others.iter().for_each(|node| farm.start_node_at(*node));
    farm.await_runner_that(&ending, "to have ended", |runner| runner["ended_at"].is_string());
    client.type_bytes(b"with one again\r");
    client.shows("with one again");
}
