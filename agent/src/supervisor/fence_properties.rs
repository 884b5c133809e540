//! Tests of how the supervisor handles a fence (rule P3 in docs/protocol.md) and a failover to another node (rule P17).
//!
//! A *fence* is the leader's declaration, after a long silence of this host, that certain runners are dead; the fence *covers* those
//! runners. It ends the *host epoch*, the period for which the host's lease could be renewed. A *link* is a connection to a node, and a
//! *hello* is the agent's first message on it. `World` simulates the host and the cluster; its `core` is the
//! supervisor, and each `step` carries out one effect that the supervisor has asked for.

use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::world::World;
use super::{Effect, FailoverCause};
use crate::epoch::RunnerKey;

/// A connected host on which `count` runners are running.
fn world_with_runners(count: usize) -> (World, Vec<RunnerKey>) {
    let mut world = World::new();
    world.connect();
    let keys: Vec<_> = (0..count).map(|_| world.launch()).collect();
    let is_full_list = false;
    let desired = world.desired(is_full_list);
    world.deliver(FromNode::Desired(desired));
    while world.step() {}
    assert_eq!(world.live().len(), count);
    (world, keys)
}

#[test]
fn p3_a_fence_kills_the_runners_it_covers_and_the_others_keep_running() {
    let (mut world, keys) = world_with_runners(2);
    let covered = v1::RunnerEpoch { runner: keys[0].runner().into(), epoch: Some(keys[0].epoch().into()) };
    let refused = v1::Refused { code: "fenced".into(), covered: vec![covered], ..Default::default() };
    world.deliver(FromNode::Refused(refused));
    let is_forced = world.effects.iter().any(|effect| matches!(effect, Effect::Stop { force: true, .. }));
    assert!(is_forced, "a fenced runner is killed without a grace period");
    while world.step() {}
    assert_eq!(world.live().into_iter().collect::<Vec<_>>(), keys[1..]);
    assert!(world.core.renewal(world.now_ns).is_none(), "an ended host epoch is not renewed");
    let next_connection = 9;
    let hello = world.core.hello(next_connection);
    assert_eq!(hello.host_epoch, None);
    let dead: Vec<_> = hello.runners.iter().filter(|report| report.reason == "host_fenced").collect();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].runner, keys[0].runner());
}

#[test]
fn p3_a_start_that_a_fence_covers_never_happens() {
    let mut world = World::new();
    world.connect();
    let key = world.launch();
    let is_full_list = false;
    let desired = world.desired(is_full_list);
    world.deliver(FromNode::Desired(desired));
    let covered = v1::RunnerEpoch { runner: key.runner().into(), epoch: Some(key.epoch().into()) };
    let refused = v1::Refused { code: "fenced".into(), covered: vec![covered], ..Default::default() };
    world.deliver(FromNode::Refused(refused));
    while world.step() {}
    assert!(world.executed.is_empty() && world.live().is_empty());
}

#[test]
fn p17_the_code_of_a_go_away_message_decides_the_failover_cause() {
    for (code, kind) in [("no_leader", FailoverCause::NoLeader), ("stopping", FailoverCause::NodeStopping)] {
        let (mut world, _) = world_with_runners(0);
        world.deliver(FromNode::GoAway(v1::GoAway { code: code.into(), ..Default::default() }));
        let requested = world
            .effects
            .iter()
            .any(|effect| matches!(effect, Effect::Failover(request) if request.kind == kind));
        assert!(requested, "{code}");
    }
}

#[test]
fn p17_a_replaced_link_causes_no_further_failover() {
    let (mut world, _) = world_with_runners(0);
    world.deliver(FromNode::GoAway(v1::GoAway { code: "replaced".into(), ..Default::default() }));
    assert!(!world.effects.iter().any(|effect| matches!(effect, Effect::Failover(_))), "{:?}", world.effects);
}

#[test]
fn p17_a_hello_on_a_second_link_keeps_the_reports_queued_for_the_first() {
    let (mut world, keys) = world_with_runners(1);
    while world.core.take_observed().is_some() {}
    world.exit(&keys[0], "exited");
    // The agent sends a hello on a second link, which is never established.
    let second_connection = 7;
    drop(world.core.hello(second_connection));
    let observed = world.core.take_observed().expect("the present link still reports it");
    assert_eq!(observed.runners[0].reason, "exited");
}
