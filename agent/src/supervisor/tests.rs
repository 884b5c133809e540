//! Tests of the supervisor, the agent's decision logic. Each has one fixed sequence of events. `World` simulates the host and the
//! cluster: `step` carries out one of the supervisor's effects, and `exchange_reports` has the cluster receive and acknowledge
//! its reports. A prefix such as `p8` in a test's name is a rule in docs/internals/protocol.md.
//!
//! A *set* (`Desired`) is a node's list of the runners that should run or stop on this host, and each item is an *order*. A *full*
//! set lists all of the host's runners. A *hello* is the agent's first message on a connection, and a *grant* is the answer to a
//! lease renewal.

use stratavore_proto::v1;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::world::{Dir, World, identity, runner_key};
use super::{Core, Effect, HaltCause, Inventory, LinkEvent, STARTS_MAX, on_link};
use crate::epoch::Epoch;

/// The kinds of set, for `World::desired`.
const FULL: bool = true;
const PARTIAL: bool = false;

const NO_FORCE: bool = false;
const DISK_FULL: bool = true;

fn connected() -> World {
    let mut world = World::new();
    world.connect();
    world
}

/// Delivers the cluster's current orders, and carries out all effects that follow.
fn run_all(world: &mut World) {
    let desired = world.desired_set(PARTIAL);
    world.deliver(FromNode::Desired(desired));
    while world.step() {}
}

#[test]
fn all_runners_start_even_beyond_the_limit_on_concurrent_starts() {
    let mut world = connected();
    let keys: Vec<_> = (0..3 * STARTS_MAX).map(|_| world.launch()).collect();
    run_all(&mut world);
    assert_eq!(world.running_epochs().len(), keys.len());
}

#[test]
fn an_end_is_reported_until_acknowledged_and_only_then_reaped() {
    let mut world = connected();
    let key = world.launch();
    run_all(&mut world);
    world.disconnect();
    world.end_runner(&key, "exited");
    world.crash();
    world.connect();
    assert_eq!(world.placements[&key].ended.as_ref().unwrap().reason, "exited");
    while world.step() {}
    assert!(matches!(world.dirs[&key], Dir::Ended { acknowledged: true, .. }));
}

/// The cluster needs this report even for a runner that an operator has ended by force (rule P15).
#[test]
fn p8_the_end_of_a_runner_that_is_no_longer_wanted_is_still_reported() {
    let mut world = connected();
    let key = world.launch();
    let never_sent = world.launch();
    world.set_want(&never_sent, v1::Want::Gone, NO_FORCE);
    run_all(&mut world);
    world.set_want(&key, v1::Want::Gone, NO_FORCE);
    run_all(&mut world);
    assert!(world.running_epochs().is_empty());
    world.exchange_reports();
    for key in [key, never_sent] {
        assert_eq!(world.placements[&key].ended.as_ref().unwrap().reason, "not_wanted");
    }
}

#[test]
fn p14_an_old_full_set_does_not_stop_a_newer_runner() {
    let mut world = connected();
    let mut old_set = world.desired_set(FULL);
    let key = world.launch();
    run_all(&mut world);
    old_set.runners.clear();
    world.deliver(FromNode::Desired(old_set));
    while world.step() {}
    assert!(world.running_epochs().contains(&key));
}

#[test]
fn p14_a_newer_full_set_stops_the_runners_it_does_not_list() {
    let mut world = connected();
    let key = world.launch();
    run_all(&mut world);
    world.placements.clear();
    world.index += 1;
    let set = world.desired_set(FULL);
    world.deliver(FromNode::Desired(set));
    while world.step() {}
    assert!(!world.running_epochs().contains(&key));
}

#[test]
fn p14_a_restored_cluster_does_not_kill_runners_it_does_not_know() {
    let mut world = connected();
    let key = world.launch();
    run_all(&mut world);
    world.placements.clear();
    world.incarnation = 2;
    world.index = 1;
    world.connect();
    while world.step() {}
    assert!(world.running_epochs().contains(&key), "the unknown runner keeps running as an orphan");
    let gone = v1::DesiredRunner {
        runner: key.runner_id().into(),
        epoch: Some(key.epoch().into()),
        want: v1::Want::Gone.into(),
        ..Default::default()
    };
    let index = Some(v1::Epoch { incarnation: 2, index: 2 });
    world.deliver(FromNode::Desired(v1::Desired { index, full: false, runners: vec![gone], more: false }));
    while world.step() {}
    assert!(world.running_epochs().is_empty());
}

#[test]
fn p1_an_older_incarnation_is_refused() {
    let mut world = connected();
    world.incarnation = 2;
    world.index = 5;
    run_all(&mut world);
    world.incarnation = 1;
    world.index = 99;
    let key = world.launch();
    run_all(&mut world);
    assert!(!world.running_epochs().contains(&key));
    let welcome = v1::Welcome { protocol: 1, incarnation: 1, ..Default::default() };
    assert!(world.core.check_welcome(&welcome).unwrap_err().contains("incarnation"));
}

#[test]
fn a_runner_stopped_before_its_start_is_reported_as_ended() {
    let mut world = connected();
    let key = world.launch();
    world.set_want(&key, v1::Want::Stop, NO_FORCE);
    run_all(&mut world);
    world.exchange_reports();
    let end = world.placements[&key].ended.clone().unwrap();
    assert_eq!((end.state(), end.reason.as_str()), (v1::RunnerState::Terminated, "stopped"));
    assert!(world.execution_counts.is_empty());
}

#[test]
fn repeated_stops_are_sent_once_without_force_and_once_with_it() {
    let mut world = connected();
    let key = world.launch();
    run_all(&mut world);
    for force in [false, false, true, true] {
        world.set_want(&key, v1::Want::Stop, force);
        let desired = world.desired_set(PARTIAL);
        world.deliver(FromNode::Desired(desired));
    }
    let sent: Vec<bool> = world
        .effects
        .iter()
        .filter_map(|effect| if let Effect::Stop { force, .. } = effect { Some(*force) } else { None })
        .collect();
    assert_eq!(sent, [false, true]);
}

#[test]
fn a_set_in_several_frames_takes_effect_with_its_last_frame() {
    let mut world = connected();
    while world.step() {}
    let first = world.launch();
    let second = world.launch();
    let whole = world.desired_set(FULL);
    for (position, key) in [&first, &second].into_iter().enumerate() {
        let mut part = whole.clone();
        part.index = Some(world.position().into());
        part.runners.retain(|order| order.runner == key.runner_id());
        part.more = position == 0;
        world.deliver(FromNode::Desired(part));
        assert_eq!(world.core.seen() == world.position(), position == 1);
        assert_eq!(world.step(), position == 1, "nothing is started before the set is complete");
    }
    while world.step() {}
    assert_eq!(world.running_epochs().len(), 2);
}

#[test]
fn a_full_disk_postpones_starts_and_reports_why() {
    let mut world = connected();
    world.set_disk_full(DISK_FULL);
    let key = world.launch();
    run_all(&mut world);
    assert_eq!(world.core.report(&key).unwrap().reason, "disk_full");
    assert!(world.durable_seen < key.epoch(), "the index on disk stays below a postponed start");
    world.set_disk_full(!DISK_FULL);
    while world.step() {}
    assert!(world.running_epochs().contains(&key));
}

#[test]
fn a_start_that_keeps_failing_becomes_a_failed_launch() {
    let mut world = connected();
    let key = world.launch();
    world.start_failure = Some("no processes".into());
    run_all(&mut world);
    for _ in 0..10 {
        world.tick(2_000_000_000);
        while world.step() {}
    }
    world.exchange_reports();
    let end = world.placements[&key].ended.clone().unwrap();
    assert_eq!((end.state(), end.reason.as_str()), (v1::RunnerState::Failed, "start_failed: no processes"));
}

#[test]
fn the_hello_of_a_full_host_fits_one_frame_however_long_its_reports_are() {
    let long = "x".repeat(5000);
    let ended = |n: u64| v1::Observation {
        runner: format!("{n:010}"),
        epoch: Some(v1::Epoch { incarnation: 1, index: 1 << 40 }),
        rev: 1 << 40,
        state: v1::RunnerState::Failed.into(),
        pid: u32::MAX,
        reason: long.clone(),
        log_end: 1 << 40,
        started_at_unix_ms: 1 << 41,
        ended_at_unix_ms: 1 << 41,
        fence: "cgroup".into(),
        exit: Some(v1::Exit {
            reason: long.clone(),
            leftovers: vec![long.clone(); 99],
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut world = World::new();
    let inventory = Inventory { reports: (0..4000).map(ended).collect(), ..Inventory::default() };
    world.core = Core::new(identity(), inventory);
    let hello = v1::AgentMessage { message: Some(v1::agent_message::Message::Hello(world.core.hello(1))) };
    let mut frame = bytes::BytesMut::new();
    stratavore_proto::frame::encode(&hello, &mut frame).unwrap();
}

#[test]
fn removal_stops_everything_and_ends_the_agent() {
    let mut world = connected();
    world.launch();
    run_all(&mut world);
    world.deliver(FromNode::Removed(v1::Removed { reason: "by admin".into() }));
    while world.step() {}
    assert_eq!((world.exit_cause, world.running_epochs().len()), (Some(HaltCause::Removed), 0));
    let mut revoked = World::new();
    let mut out = vec![];
    on_link(&mut revoked.core, LinkEvent::Revoked, 0, &mut out);
    assert_eq!(out, [Effect::Exit(HaltCause::Removed)]);
}

#[test]
fn unanswered_renewals_trigger_failovers_at_doubling_intervals() {
    let mut world = connected();
    for _ in 0..20 {
        world.tick(2_000_000_000);
    }
    let failovers = world.effects.iter().filter(|effect| matches!(effect, Effect::Failover(_))).count();
    assert_eq!(failovers, 4, "failovers happen after 2, 4, 8 and 16 unanswered renewals");
}

#[test]
fn an_acknowledged_end_is_reported_again_if_the_cluster_has_lost_it() {
    let mut world = connected();
    let key = world.launch();
    run_all(&mut world);
    world.end_runner(&key, "exited");
    world.exchange_reports();
    while world.step() {}
    let reported = world.placements.get_mut(&key).unwrap().ended.take().unwrap();
    run_all(&mut world);
    world.exchange_reports();
    assert!(world.placements[&key].ended.is_none(), "only a full set triggers a new report");
    let full = world.desired_set(FULL);
    world.deliver(FromNode::Desired(full));
    while world.step() {}
    world.exchange_reports();
    assert_eq!(world.placements[&key].ended.as_ref(), Some(&reported));
    assert_eq!(world.execution_counts[&key], 1);
}

#[test]
fn p5_a_grant_is_accepted_only_if_it_echoes_a_renewal_that_was_sent() {
    let mut world = connected();
    world.tick(1);
    let renewal = world.effects.iter().find_map(|effect| match effect {
        Effect::Send(message) => match &**message {
            v1::agent_message::Message::Renewal(renewal) => Some(renewal.clone()),
            _ => None,
        },
        _ => None,
    });
    let mut foreign = renewal.clone().unwrap();
    foreign.boot_id = "another".into();
    world.now_ns += 5_000_000;
    world.deliver(FromNode::Grant(v1::Grant {
        renewal: Some(foreign),
        unbounded: false,
        ..Default::default()
    }));
    assert_eq!(world.core.last_rtt_us(), 0);
    let mut invented = renewal.clone().unwrap();
    // `b0_ns` is the time at which the renewal was built.
    invented.b0_ns -= 1;
    world.deliver(FromNode::Grant(v1::Grant { renewal: Some(invented), ..Default::default() }));
    assert_eq!(world.core.last_rtt_us(), 0, "the grant is ignored because no renewal was sent at that time");
    world.deliver(FromNode::Grant(v1::Grant { renewal, unbounded: false, ..Default::default() }));
    assert_eq!(world.core.last_rtt_us(), 5_000);
}

#[test]
fn unusable_orders_are_ignored() {
    let mut world = connected();
    let mut desired = world.desired_set(PARTIAL);
    desired.index = Some(v1::Epoch { incarnation: 1, index: 50 });
    desired.runners = vec![
        // In turn: an invalid id, no epoch, an unknown `want`, and an epoch above the set's index.
        v1::DesiredRunner { runner: "../../etc".into(), ..Default::default() },
        v1::DesiredRunner { runner: "0000000001".into(), epoch: None, ..Default::default() },
        v1::DesiredRunner {
            runner: "0000000001".into(),
            epoch: Some(v1::Epoch { incarnation: 1, index: 3 }),
            want: 77,
            ..Default::default()
        },
        v1::DesiredRunner {
            runner: "0000000001".into(),
            epoch: Some(v1::Epoch { incarnation: 1, index: 99 }),
            want: v1::Want::Run.into(),
            start: Some(v1::RunnerStart::default()),
            ..Default::default()
        },
    ];
    world.deliver(FromNode::Desired(desired));
    while world.step() {}
    assert!(world.running_epochs().is_empty());
    assert!(
        world.core.report(&runner_key(1, Epoch::new(1, 99))).is_none(),
        "a set cannot start an epoch above its own index"
    );
}
