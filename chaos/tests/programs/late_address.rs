//! Tests that a node which starts before its network address exists waits for the address.

use std::path::Path;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::network::Network;

/// Runs `ip` in the node's network namespace.
fn ip(farm: &LocalFarm, arguments: &[&str]) -> String {
    let network = farm.network.as_ref().expect("a networked farm");
    let place = farm.nodes[0].place.as_ref().expect("a place in the network");
    let output = network.command(place, Path::new("ip")).args(arguments).output().expect("run ip");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_node_waits_for_an_address_that_comes_later() {
    if !Network::is_possible() {
        return eprintln!("not tested: an address that goes and comes needs root");
    }
    let mut farm = Plan::default().agents(0).networked().start();
    farm.stop_node_at(0);
    let shown = ip(&farm, &["-o", "-4", "address", "show", "scope", "global"]);
    let words: Vec<&str> = shown.split_whitespace().collect();
    let [_, interface, _, address, ..] = words[..] else { panic!("no address in {shown}") };
    ip(&farm, &["address", "del", address, "dev", interface]);

    farm.spawn_node(0);
    let node = farm.nodes[0].process.as_ref().expect("a started node");
    let is_waiting = || node.log().contains("waiting for the address");
    eventually_true("the node to wait for its address", SOON, is_waiting);
    ip(&farm, &["address", "add", address, "dev", interface]);
    farm.await_node();
    farm.cli_until_ok(&["status"]);
    farm.stop_node_at(0);
}
