//! Property tests of leases (rules P5, P10, P13 in docs/protocol.md). The network delays, reorders, repeats and loses messages, the
//! agent crashes, and the clocks differ by 1 %. Whenever the leader may *fence* a runner (declare it dead and start it elsewhere), the
//! runner must really be dead.
//!
//! The agent renews the host's lease periodically, and the leader answers each renewal with a *grant*. Each grant gives every runner a
//! deadline, at which its *shim* (the process that owns its terminal) kills it. Without contact with the leader, a `stop` runner is
//! stopped after a time called its *hold*, and a `keep` runner keeps running. Grants belong to a *host epoch*, one admission of the
//! host to the cluster.
//!
//! During maintenance, grants extend (*widen*) all holds. For a cluster's only host they are *unbounded*: they set no deadline at all.
//! When either condition ends, a *bounding* grant shortens the deadlines again. The host is *bounded* once its shims have confirmed that.

use proptest::prelude::*;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::deadline::Deadline;
use super::lease_harness::{Harness, LEASE_MS, MS};
use super::on_tick;
use super::world::key;
use crate::epoch::{Epoch, RunnerKey};

/// Speeds of the host's clock, in thousandths of the leader's.
const EXACT_CLOCK: u64 = 1000;
const SLOW_CLOCK: u64 = 990;

/// The kinds of grant that a test begins with.
const UNBOUNDED: bool = true;
const BOUNDED: bool = false;

/// The kinds of runner.
const KEEP: bool = true;
const STOP: bool = false;

/// One step of a test. A `usize` selects one of the pending starts, deadlines or messages.
#[derive(Debug, Clone)]
enum Action {
    /// This many milliseconds pass.
    Advance(u64),
    /// The agent's timer fires.
    Tick,
    /// Launches a runner: whether it is a `keep` runner, and its hold in milliseconds.
    Launch(bool, u64),
    /// A shim that the agent has asked for starts.
    Start(usize),
    /// A new deadline reaches its shim.
    DeliverDeadline(usize),
    /// The agent sends the reports about its runners.
    Report,
    ToLeader(usize),
    DuplicateToLeader(usize),
    LoseToLeader(usize),
    ToHost(usize),
    DuplicateToHost(usize),
    LoseToHost(usize),
    Crash,
    /// Another host joins, so grants are no longer unbounded.
    SecondHost,
    /// Maintenance begins (true) or ends.
    Maintenance(bool),
}

fn action() -> impl Strategy<Value = Action> {
    let n = any::<usize>;
    prop_oneof![
        6 => (1..9_000u64).prop_map(Action::Advance),
        1 => (9_000..90_000u64).prop_map(Action::Advance),
        8 => Just(Action::Tick),
        2 => (any::<bool>(), LEASE_MS..120_000).prop_map(|(keep, hold)| Action::Launch(keep, hold)),
        3 => n().prop_map(Action::Start),
        6 => n().prop_map(Action::DeliverDeadline),
        3 => Just(Action::Report),
        8 => n().prop_map(Action::ToLeader),
        1 => n().prop_map(Action::DuplicateToLeader),
        1 => n().prop_map(Action::LoseToLeader),
        8 => n().prop_map(Action::ToHost),
        1 => n().prop_map(Action::DuplicateToHost),
        1 => n().prop_map(Action::LoseToHost),
        1 => Just(Action::Crash),
        1 => Just(Action::SecondHost),
        1 => any::<bool>().prop_map(Action::Maintenance),
    ]
}

fn take<T>(from: &mut Vec<T>, n: usize) -> Option<T> {
    (!from.is_empty()).then(|| n % from.len()).map(|at| from.remove(at))
}

/// Performs one action, and then asserts that every runner that the leader may fence is dead.
fn play(harness: &mut Harness, action: Action) {
    match action {
        Action::Advance(ms) => harness.advance(ms),
        Action::Tick => {
            let now_ns = harness.host_now_ns;
            harness.input(|core, out| on_tick(core, now_ns, out));
        }
        Action::Launch(keep, hold_ms) => harness.launch(keep, hold_ms),
        Action::Start(n) => harness.start(n),
        Action::DeliverDeadline(n) => harness.deliver_deadline(n),
        Action::Report => harness.report(),
        Action::ToLeader(n) => {
            if let Some(message) = take(&mut harness.to_leader, n) {
                harness.deliver_to_leader(&message);
            }
        }
        Action::DuplicateToLeader(n) => {
            if let Some(message) = (!harness.to_leader.is_empty())
                .then(|| harness.to_leader[n % harness.to_leader.len()].clone())
            {
                harness.deliver_to_leader(&message);
            }
        }
        Action::LoseToLeader(n) => drop(take(&mut harness.to_leader, n)),
        Action::ToHost(n) => {
            if let Some(message) = take(&mut harness.to_host, n) {
                harness.deliver(message);
            }
        }
        Action::DuplicateToHost(n) => {
            if let Some(message) =
                (!harness.to_host.is_empty()).then(|| harness.to_host[n % harness.to_host.len()].clone())
            {
                harness.deliver(message);
            }
        }
        Action::LoseToHost(n) => drop(take(&mut harness.to_host, n)),
        Action::Crash => harness.crash(),
        Action::SecondHost => harness.leader.unbounded = false,
        Action::Maintenance(on) => {
            if !harness.leader.unbounded && harness.leader.widened != on {
                harness.leader.widened = on;
                // Each change begins a numbered bounding phase. Until the host confirms that number, its deadlines may still be extended.
                harness.phases += 1;
                harness.leader.bounding = Some(harness.phases);
            }
        }
    }
    harness.check();
}

#[test]
fn p13_a_runner_starting_as_maintenance_ends_gets_a_normal_deadline_before_the_host_counts_as_bounded() {
    use Action::{Advance, Launch, Maintenance, Start, Tick, ToHost, ToLeader};
    let mut harness = Harness::new(SLOW_CLOCK, BOUNDED);
    // The runner gets its deadline from an extended grant, and its shim starts after the bounding grant has arrived.
    let widened = [Maintenance(true), Advance(1), Tick, Advance(1), ToLeader(0), Maintenance(false)];
    let overlapping = [
        Advance(2100),
        Tick,
        ToHost(0),
        Launch(STOP, LEASE_MS),
        Advance(2100),
        ToLeader(0),
        ToHost(0),
        Start(0),
    ];
    for action in widened.into_iter().chain(overlapping).chain([Tick, ToLeader(0)]) {
        play(&mut harness, action);
    }
    for _ in 0..60 {
        harness.advance(5_000);
        harness.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1024, ..ProptestConfig::default() })]

    #[test]
    fn p5_p10_p13_a_runner_that_may_be_fenced_is_dead(
        rate in 990..=1010u64,
        unbounded in any::<bool>(),
        actions in proptest::collection::vec(action(), 1..160),
    ) {
        let mut harness = Harness::new(rate, unbounded);
        for action in actions {
            play(&mut harness, action);
        }
        // And then the host is cut off permanently.
        for _ in 0..60 {
            harness.advance(5_000);
            harness.check();
        }
    }

    /// No runner dies in an outage that is shorter than its hold, and the host becomes bounded.
    #[test]
    fn p13_runners_survive_an_outage_shorter_than_their_hold(
        launches in proptest::collection::vec((any::<bool>(), LEASE_MS..120_000), 1..8),
        outage_ms in 0..60_000u64,
    ) {
        let mut harness = Harness::new(EXACT_CLOCK, UNBOUNDED);
        for (keep, hold_ms) in launches {
            harness.launch(keep, hold_ms.max(75_000));
            for _ in 0..3 {
                round(&mut harness);
            }
        }
        harness.leader.unbounded = false;
        for _ in 0..4 {
            round(&mut harness);
        }
        prop_assert_eq!(harness.leader.bounding, None, "the leader counts the host as bounded");
        harness.advance(outage_ms);
        for _ in 0..4 {
            round(&mut harness);
        }
        prop_assert_eq!((harness.died, harness.shims.len()), (0, harness.placed.len()));
    }
}

/// Plays one renewal period in which every message arrives.
fn round(harness: &mut Harness) {
    play(harness, Action::Advance(2_000));
    play(harness, Action::Tick);
    for _ in 0..3 {
        while !harness.starts.is_empty() {
            play(harness, Action::Start(0));
        }
        while !harness.pending_deadlines.is_empty() {
            play(harness, Action::DeliverDeadline(0));
        }
        play(harness, Action::Report);
        while !harness.to_leader.is_empty() {
            play(harness, Action::ToLeader(0));
        }
        while !harness.to_host.is_empty() {
            play(harness, Action::ToHost(0));
        }
    }
}

/// Returns a harness with one running runner, and the key of that runner.
fn started(keep: bool, hold_ms: u64, unbounded: bool) -> (Harness, RunnerKey) {
    let mut harness = Harness::new(EXACT_CLOCK, unbounded);
    harness.launch(keep, hold_ms);
    round(&mut harness);
    let key = harness.shims.keys().next().unwrap().clone();
    (harness, key)
}

#[test]
fn p5_a_stop_runner_lives_for_its_hold_and_a_kept_one_for_ever() {
    let (harness, key) = started(STOP, 100_000, BOUNDED);
    // The cluster acknowledged the runner within the round, so its deadline follows from its hold and not from the lease. 1 % is taken
    // off for the difference between the clocks.
    assert_eq!(harness.shims[&key].deadline.ns(), harness.host_now_ns + 99_000 * MS);
    let (harness, key) = started(KEEP, 100_000, BOUNDED);
    assert_eq!(harness.shims[&key].deadline, Deadline::NEVER);
}

#[test]
fn p10_until_its_first_report_is_acknowledged_a_runner_lives_for_one_lease_only() {
    for keep in [false, true] {
        let mut harness = Harness::new(EXACT_CLOCK, BOUNDED);
        harness.launch(keep, 100_000);
        assert!(harness.starts.is_empty(), "without a grant there is no deadline to start with");
        play(&mut harness, Action::Tick);
        play(&mut harness, Action::ToLeader(0));
        play(&mut harness, Action::ToHost(0));
        assert_eq!(harness.starts.len(), 1);
        let (_, _, deadline) = &harness.starts[0];
        assert_eq!(deadline.ns(), harness.host_now_ns + LEASE_MS * 99 / 100 * MS);
        play(&mut harness, Action::Start(0));
        // More grants arrive, but the runner's reports are lost, so none is acknowledged.
        for _ in 0..5 {
            play(&mut harness, Action::Advance(2_000));
            play(&mut harness, Action::Tick);
            harness.to_leader.retain(|message| matches!(message, ToNode::Renewal(_)));
            while !harness.to_leader.is_empty() {
                play(&mut harness, Action::ToLeader(0));
            }
            play(&mut harness, Action::ToHost(0));
            play(&mut harness, Action::DeliverDeadline(0));
        }
        let shim = harness.shims.values().next().unwrap();
        assert_eq!(shim.deadline.ns(), harness.host_now_ns + LEASE_MS * 99 / 100 * MS);
    }
}

#[test]
fn p10_a_start_of_another_host_epoch_waits() {
    let mut harness = Harness::new(EXACT_CLOCK, UNBOUNDED);
    round(&mut harness);
    let key = key(99, Epoch::new(1, 99));
    let order = |host_epoch| v1::DesiredRunner {
        runner: key.runner().into(),
        epoch: Some(key.epoch().into()),
        want: v1::Want::Run.into(),
        start: Some(v1::RunnerStart {
            host_epoch: Some(v1::Epoch { incarnation: 1, index: host_epoch }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let desired = |index, host_epoch| v1::Desired {
        index: Some(v1::Epoch { incarnation: 1, index }),
        runners: vec![order(host_epoch)],
        ..Default::default()
    };
    // The host's own epoch is 1, so the order for epoch 7 must wait.
    harness.deliver(FromNode::Desired(desired(99, 7)));
    play(&mut harness, Action::Tick);
    assert!(harness.starts.is_empty());
    harness.deliver(FromNode::Desired(desired(100, 1)));
    play(&mut harness, Action::Advance(2_000));
    play(&mut harness, Action::Tick);
    while !harness.to_leader.is_empty() {
        play(&mut harness, Action::ToLeader(0));
    }
    while !harness.to_host.is_empty() {
        play(&mut harness, Action::ToHost(0));
    }
    assert_eq!(harness.starts.len(), 1);
}

#[test]
fn p13_an_unbounded_grant_that_arrives_after_the_bounding_grant_changes_no_deadline() {
    let (mut harness, key) = started(STOP, 100_000, UNBOUNDED);
    assert_eq!(harness.shims[&key].deadline, Deadline::NEVER);
    play(&mut harness, Action::Advance(2_000));
    play(&mut harness, Action::Tick);
    harness.to_leader.retain(|message| matches!(message, ToNode::Renewal(_)));
    play(&mut harness, Action::ToLeader(0));
    let late = harness.to_host.remove(0);
    harness.leader.unbounded = false;
    round(&mut harness);
    let bounded = harness.shims[&key].deadline;
    assert!(bounded.is_finite());
    harness.deliver(late);
    assert!(harness.pending_deadlines.is_empty());
    round(&mut harness);
    assert!(harness.shims[&key].deadline.is_finite());
    assert_eq!(harness.leader.bounding, None);
}
