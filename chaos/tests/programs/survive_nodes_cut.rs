//! Tests that the leader fences no host for an outage of the nodes' network, and still fences a dead one (rule P13 in
//! docs/internals/protocol.md).

use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Lease, LocalFarm, Plan};
use stratavore_chaos::network::Network;

/// The hold leaves a host time to reconnect after its longest pause.
const LEASE: Lease = Lease { ttl_ms: 6_000, renew_ms: 1_000, kill_grace_ms: 1_000, hold_ms: 20_000 };
const OUTAGE: Duration = Duration::from_millis(LEASE.hold_ms + 5_000);
const HOSTS: [&str; 2] = ["host-0", "host-1"];

fn fences(farm: &LocalFarm) -> Vec<Value> {
    farm.events().into_iter().filter(|event| event["type"] == "host.fenced").collect()
}

#[test]
fn p13_an_outage_of_the_nodes_fences_no_host_but_a_death_does() {
    if !Network::is_possible() {
        return eprintln!("not tested: cutting networks needs root");
    }
    let farm = Plan::default().nodes(3).agents(2).networked().lease(LEASE).start();
    farm.project("demo");
    farm.await_deadlines();
    let runners = HOSTS
        .map(|host| farm.running("demo", &["--host", host, "--on-disconnect", "stop"], &["sleep", "1000"]));
    let network = farm.network.as_ref().expect("a networked farm");
    let nodes = ["n0", "n1", "n2"];
    let to_hosts = Vec::from_iter(nodes.iter().flat_map(|node| HOSTS.map(|host| (*node, host))));
    let to_all = [&to_hosts[..], &[("n0", "n1"), ("n0", "n2"), ("n1", "n2")]].concat();

    for (outage, links) in [("the leader keeps its quorum", to_hosts), ("it loses its quorum", to_all)] {
        let epochs = runners.each_ref().map(|id| farm.runner(id)["epoch"].clone());
        links.iter().for_each(|(one, other)| network.part(one, other));
        sleep(OUTAGE);
        links.iter().for_each(|(one, other)| network.join_again(one, other));
        for (id, epoch) in runners.iter().zip(&epochs) {
            farm.await_runner_that(id, "to run again", |runner| {
                runner["state"] == "running" && runner["epoch"] != *epoch
            });
        }
        assert_eq!(fences(&farm), [] as [Value; 0], "{outage}");
    }

    farm.cut_host(0);
    eventually_true("the fence of the dead host", SOON, || fences(&farm).len() == 1);
}
