//! Tests that nodes which restart at new addresses, several at once, find each other again and record the new addresses
//! (rule P21 in docs/internals/protocol.md).

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ports::Ports;

/// Kills all nodes and restarts each on its ports in `to`.
fn move_to(farm: &mut LocalFarm, to: [Ports; 3], flags: &[String]) {
    (0..3).for_each(|at| farm.kill_node_at(at));
    for (at, ports) in to.into_iter().enumerate() {
        farm.nodes[at].ports = ports;
        farm.spawn_node_with(at, &[&ports.flags(), flags].concat());
    }
}

/// Waits until all nodes are voters again and the cluster shows their new addresses.
fn await_reunion(farm: &LocalFarm) {
    let mut expected: Vec<String> = farm.nodes.iter().map(|node| node.endpoint()).collect();
    expected.sort();
    eventually("the cluster to know the new addresses", 2 * SOON, || {
        let ran = farm.cli(&["cluster", "status", "-o", "json"]);
        if ran.code != Some(0) {
            return Err(ran.to_string());
        }
        let nodes = ran.items("NodeList");
        let all_back = nodes.iter().all(|node| node["reachable"] == true && node["voter"] == true);
        let mut shown: Vec<&str> = nodes.iter().filter_map(|node| node["address"].as_str()).collect();
        shown.sort_unstable();
        if all_back && shown == expected { Ok(()) } else { Err(ran.stdout) }
    });
    farm.cli(&["projects"]).ok();
}

fn three() -> LocalFarm {
    let farm = Plan::default().nodes(3).agents(0).start();
    farm.project("demo");
    farm
}

#[test]
fn p21_nodes_that_swap_addresses_find_each_other() {
    let mut farm = three();
    let [a, b, c] = [0, 1, 2].map(|at| farm.nodes[at].ports);
    move_to(&mut farm, [b, a, c], &[]);
    await_reunion(&farm);
    move_to(&mut farm, [a, c, b], &[]);
    await_reunion(&farm);
}

#[test]
fn p21_a_node_that_starts_late_is_found_at_an_address_that_another_has_given_up() {
    let mut farm = three();
    let [a, b, c] = [0, 1, 2].map(|at| farm.nodes[at].ports);
    (0..3).for_each(|at| farm.kill_node_at(at));
    let start = |farm: &mut LocalFarm, at: usize, ports: Ports| {
        farm.nodes[at].ports = ports;
        farm.spawn_node_with(at, &ports.flags());
    };
    let given_up = farm.nodes[2].endpoint();
    start(&mut farm, 0, b);
    start(&mut farm, 2, a);
    eventually("the two to register their addresses", 2 * SOON, || {
        let ran = farm.cli(&["cluster", "status", "-o", "json"]);
        if ran.code == Some(0) && !ran.stdout.contains(&given_up) { Ok(()) } else { Err(ran.to_string()) }
    });
    start(&mut farm, 1, c);
    await_reunion(&farm);
}

#[test]
fn p21_two_nodes_at_new_addresses_are_found_by_the_third() {
    let mut farm = three();
    let unmoved = farm.leader();
    (0..3).filter(|at| *at != unmoved).for_each(|at| farm.kill_node_at(at));
    // Append log entries that only this node has. The others then cannot be elected, so this node must find them.
    drop(farm.cli_through(unmoved, &["--timeout", "2s", "new", "late", "--path", "/tmp"]));
    let to = [0, 1, 2].map(|at| if at == unmoved { farm.nodes[at].ports } else { Ports::free() });
    move_to(&mut farm, to, &[]);
    await_reunion(&farm);
}

#[test]
fn p21_nodes_that_all_got_new_addresses_find_each_other_with_the_peers_flag() {
    let mut farm = three();
    let new = [(); 3].map(|()| Ports::free());
    let peers = new.map(|ports| format!("127.0.0.1:{}", ports.raft)).join(",");
    move_to(&mut farm, new, &["--peers".to_owned(), peers]);
    await_reunion(&farm);
}

#[test]
fn p21_an_advertised_address_is_kept_for_the_next_start() {
    let mut farm = three();
    let moved = farm.follower();
    farm.kill_node_at(moved);
    farm.nodes[moved].address = [127, 0, 0, 2].into();
    farm.spawn_node_with(moved, &["--advertise".to_owned(), "127.0.0.2".to_owned()]);
    await_reunion(&farm);
    farm.kill_node_at(moved);
    farm.start_node_at(moved);
    await_reunion(&farm);
}
