//! Tests of how the supervisor handles a fence (rule P3 in docs/internals/protocol.md) and a failover to another node (rule P17). The
//! *supervisor* is the part of the host agent that starts and stops runners.
//!
//! After a long silence of the host, the leader ends the host epoch with a fence. A *hello* is the host agent's first message on
//! a connection to a node.
//!
//! `World` simulates the host and the cluster. Its `core` is the supervisor, and each `step` carries out one effect that the
//! supervisor has asked for. The epoch in a `RunnerKey` is unrelated to the host epoch.

use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::world::World;
use super::{Effect, FailoverCause};
use crate::epoch::RunnerKey;

/// Tells the supervisor to start the runners that `World::launch` has added to the simulated cluster. The `Desired` message lists
/// runners that the cluster wants on this host, either in full or, as here, as changes to the previous list.
fn deliver_start_orders(world: &mut World) {
    let is_full_list = false;
    let desired = world.desired_set(is_full_list);
    world.deliver(FromNode::Desired(desired));
}

/// A connected host on which `count` runners are running.
fn world_with_runners(count: usize) -> (World, Vec<RunnerKey>) {
    let mut world = World::new();
    world.connect();
    let keys: Vec<_> = (0..count).map(|_| world.launch()).collect();
    deliver_start_orders(&mut world);
    while world.step() {}
    // `running_epochs` returns the `RunnerKey` of each running runner.
    assert_eq!(world.running_epochs().len(), count);
    (world, keys)
}

#[test]
fn p3_a_fence_kills_the_runners_it_covers_and_the_others_keep_running() {
    let (mut world, keys) = world_with_runners(2);
    // The host learns of a fence from a `Refused` message with the code "fenced".
    let covered = v1::RunnerEpoch { runner: keys[0].runner_id().into(), epoch: Some(keys[0].epoch().into()) };
    let refused = v1::Refused { code: "fenced".into(), covered: vec![covered], ..Default::default() };
    world.deliver(FromNode::Refused(refused));
    let is_forced = world.effects.iter().any(|effect| matches!(effect, Effect::Stop { force: true, .. }));
    assert!(is_forced, "a fenced runner is killed without a grace period");
    while world.step() {}
    assert_eq!(world.running_epochs().into_iter().collect::<Vec<_>>(), keys[1..]);
    assert!(world.core.begin_renewal(world.now_ns).is_none(), "an ended host epoch is not renewed");
    let next_connection_id = 9;
    let hello = world.core.hello(next_connection_id);
    assert_eq!(hello.host_epoch, None);
    let dead: Vec<_> = hello.runners.iter().filter(|report| report.reason == "host_fenced").collect();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].runner, keys[0].runner_id());
}

#[test]
fn p3_a_runner_that_is_fenced_before_it_starts_is_never_started() {
    let mut world = World::new();
    world.connect();
    let key = world.launch();
    deliver_start_orders(&mut world);
    let covered = v1::RunnerEpoch { runner: key.runner_id().into(), epoch: Some(key.epoch().into()) };
    let refused = v1::Refused { code: "fenced".into(), covered: vec![covered], ..Default::default() };
    world.deliver(FromNode::Refused(refused));
    while world.step() {}
    assert!(world.execution_counts.is_empty() && world.running_epochs().is_empty());
}

#[test]
fn p17_the_code_of_a_go_away_message_decides_the_failover_cause() {
    // With `GoAway`, a node asks the host agent to connect to another node.
    for (code, cause) in [("no_leader", FailoverCause::NoLeader), ("stopping", FailoverCause::NodeStopping)] {
        let (mut world, _) = world_with_runners(0);
        world.deliver(FromNode::GoAway(v1::GoAway { code: code.into(), ..Default::default() }));
        let is_failover_requested = world
            .effects
            .iter()
            .any(|effect| matches!(effect, Effect::Failover(request) if request.cause == cause));
        assert!(is_failover_requested, "{code}");
    }
}

#[test]
fn p17_a_go_away_message_for_a_replaced_connection_causes_no_failover() {
    let (mut world, _) = world_with_runners(0);
    // The code "replaced" means that this host has already opened a newer connection.
    world.deliver(FromNode::GoAway(v1::GoAway { code: "replaced".into(), ..Default::default() }));
    assert!(!world.effects.iter().any(|effect| matches!(effect, Effect::Failover(_))), "{:?}", world.effects);
}

#[test]
fn p17_a_hello_on_a_second_connection_keeps_the_reports_queued_for_the_first() {
    let (mut world, keys) = world_with_runners(1);
    // The supervisor queues its reports about runners until they are sent to the node. Empty that queue.
    while world.core.take_queued_reports().is_some() {}
    world.end_runner(&keys[0], "exited");
    // The supervisor builds a hello for a second connection, but that connection never replaces the first.
    let second_connection_id = 7;
    drop(world.core.hello(second_connection_id));
    let reports = world
        .core
        .take_queued_reports()
        .expect("the report of the exit is still queued for the first connection");
    assert_eq!(reports.runners[0].reason, "exited");
}
