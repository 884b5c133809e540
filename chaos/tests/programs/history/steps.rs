//! Kills the leader at each step of exporting an event to Postgres and RabbitMQ, and checks that another node continues.

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;

use super::checks::Stage;

/// The steps of exporting an event, in order.
const STEPS: [&str; 6] = ["CursorMoved", "Projected", "Committed", "Published", "Confirmed", "Marked"];

#[test]
fn p27_p28_a_leader_that_dies_between_any_two_steps_loses_and_doubles_nothing() {
    let mut stage = Stage::start(Plan::default().nodes(3));
    stage.farm.project("demo");
    stage.launches(1);
    stage.agrees();
    for step in STEPS {
        let doomed = stage.farm.follower();
        stage.farm.stop_node_at(doomed);
        stage.farm.nodes[doomed].dies_at_step = Some(format!("{step}:2"));
        stage.farm.start_node_at(doomed);
        let id = stage.farm.node_id(doomed);
        stage.farm.cli(&["cluster", "transfer-leader", &id]).ok();
        // The leader's crash must not make any launch fail.
        eventually_true(&format!("the leader to die at {step}"), SOON, || {
            stage.launches(1);
            !stage.farm.nodes[doomed].is_running()
        });
        stage.launches(1);
        stage.agrees();
        stage.farm.nodes[doomed].dies_at_step = None;
        stage.farm.start_node_at(doomed);
        stage.farm.await_voters(3);
    }
}
