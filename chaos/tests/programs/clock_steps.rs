//! Tests wall clocks that are stepped while their nodes run (rule P4 in docs/internals/protocol.md).

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::wall_clock::SteppedClock;

use crate::clocks::events_ahead_ms;

const HOUR_S: i64 = 3600;

/// Records an event, and returns whether the cluster's time has gone with a step.
#[track_caller]
fn has_jumped(farm: &LocalFarm) -> bool {
    farm.cli_until_ok(&["cluster", "maintenance", "--end"]);
    events_ahead_ms(farm) > HOUR_S * 500
}

fn start_with(farm: &mut LocalFarm, node: usize, clock: &SteppedClock) {
    farm.environment = clock.environment().map(|(name, value)| (name.into(), value.into())).into();
    farm.spawn_node(node);
    farm.environment.clear();
}

#[test]
fn p4_the_cluster_time_follows_a_step_of_most_clocks_and_of_no_single_one() {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    let clocks = ["a", "b", "c"].map(|name| SteppedClock::create(farm.root(), name));
    (0..3).for_each(|node| farm.kill_node_at(node));

    // Two nodes that have never heard the third have no median. One of them leads.
    (0..2).for_each(|node| start_with(&mut farm, node, &clocks[node]));
    (0..2).for_each(|node| farm.await_node_at(node));
    for clock in &clocks[..2] {
        assert!(!has_jumped(&farm));
        clock.set_ahead(HOUR_S);
        assert!(!has_jumped(&farm), "the time went with one of two clocks");
        clock.set_ahead(0);
    }

    // A node that has noticed its wrong clock has had time to be asked by the others, who then remember that clock.
    start_with(&mut farm, 2, &clocks[2]);
    farm.await_node_at(2);
    for (node, clock) in clocks.iter().enumerate() {
        clock.set_ahead(HOUR_S);
        eventually_true("the node to report its clock", SOON, || {
            assert!(!has_jumped(&farm), "the time went with the clock of node {node}");
            let log = farm.nodes[node].process.as_ref().expect("a started node").log();
            log.contains("differs from the other voters' clocks")
        });
        clock.set_ahead(0);
    }

    clocks.iter().for_each(|clock| clock.set_ahead(HOUR_S));
    eventually_true("the time to follow all three clocks", SOON, || has_jumped(&farm));
}
