//! Property tests of leases (rules P5, P10, P13 in docs/internals/protocol.md). The tests check that a runner is really dead whenever the
//! leader is allowed to fence it. The tests delay, reorder, repeat and lose messages, crash the host agent, and let the host's
//! clock run up to 1 % faster or slower than the leader's.
//!
//! The host agent renews the lease periodically, and the leader answers each renewal with a *grant*. From each grant the host
//! agent derives a deadline for every runner. At that deadline, the runner is killed by its shim. Without contact with the
//! leader, a `stop` runner is killed after its hold, and a `keep` runner keeps running.
//!
//! There are two special kinds of grant. During announced maintenance of the cluster, grants are *extended*: they extend all
//! holds. If the cluster has only one host, grants are *unbounded*: they set no deadlines.
//!
//! When grants return to normal, the shims still have extended deadlines or none. So a numbered *bounding phase* begins, in which
//! the leader marks its grants as *bounding* and the host agent shortens the deadlines. The host then confirms the phase's number,
//! and from then on counts as *bounded*. The leader fences runners only on a bounded host.
//!
//! The leader chooses the phase's number in advance, as soon as grants become extended or unbounded. It keeps the number in its
//! field `bounding_phase` until the host confirms it. So that field is `None` only for a bounded host.
//!
//! The code under test is the *supervisor*, the part of the host agent that manages runners. A [`Harness`] simulates the leader,
//! the network and the shims around it.

use proptest::prelude::*;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::deadline::Deadline;
use super::lease_harness::{Harness, LEASE_MS, NS_PER_MS};
use super::on_tick;
use super::world::runner_key;
use crate::epoch::{Epoch, RunnerKey};

/// Speeds of the host's clock, in thousandths of the speed of the leader's clock.
const EXACT_CLOCK: u64 = 1000;
const SLOW_CLOCK: u64 = 990;

/// Values for an `unbounded` parameter. With `UNBOUNDED`, a test begins with unbounded grants. With `BOUNDED`, it begins with
/// normal grants and a host that counts as bounded.
const UNBOUNDED: bool = true;
const BOUNDED: bool = false;

/// Values for a `keep` parameter, which selects the kind of runner.
const KEEP: bool = true;
const STOP: bool = false;

/// One step of a test. A `usize` field selects one of the pending shims, deadlines or messages: it is an index that wraps around.
#[derive(Debug, Clone)]
enum Action {
    /// This many milliseconds pass.
    Advance(u64),
    /// The host agent's timer fires.
    Tick,
    /// A runner is launched. The fields say whether it is a `keep` runner, and give its hold in milliseconds.
    Launch(bool, u64),
    /// A shim starts. The host agent requested it earlier.
    StartShim(usize),
    /// A new deadline reaches its shim.
    DeliverDeadline(usize),
    /// The host agent sends its reports on the state of its runners.
    SendReports,
    DeliverToLeader(usize),
    /// A message is delivered but also stays pending, so that it can arrive again.
    DuplicateToLeader(usize),
    LoseMessageToLeader(usize),
    DeliverToHost(usize),
    DuplicateToHost(usize),
    LoseMessageToHost(usize),
    CrashHostAgent,
    /// Another host joins, so grants are no longer unbounded.
    SecondHostJoins,
    /// Maintenance begins (true) or ends.
    Maintenance(bool),
}

fn any_action() -> impl Strategy<Value = Action> {
    let index = any::<usize>;
    prop_oneof![
        6 => (1..9_000u64).prop_map(Action::Advance),
        1 => (9_000..90_000u64).prop_map(Action::Advance),
        8 => Just(Action::Tick),
        2 => (any::<bool>(), LEASE_MS..120_000).prop_map(|(keep, hold)| Action::Launch(keep, hold)),
        3 => index().prop_map(Action::StartShim),
        6 => index().prop_map(Action::DeliverDeadline),
        3 => Just(Action::SendReports),
        8 => index().prop_map(Action::DeliverToLeader),
        1 => index().prop_map(Action::DuplicateToLeader),
        1 => index().prop_map(Action::LoseMessageToLeader),
        8 => index().prop_map(Action::DeliverToHost),
        1 => index().prop_map(Action::DuplicateToHost),
        1 => index().prop_map(Action::LoseMessageToHost),
        1 => Just(Action::CrashHostAgent),
        1 => Just(Action::SecondHostJoins),
        1 => any::<bool>().prop_map(Action::Maintenance),
    ]
}

/// Removes the element at index `n` modulo the length. Returns `None` if the list is empty.
fn remove_nth<T>(from: &mut Vec<T>, n: usize) -> Option<T> {
    (!from.is_empty()).then(|| n % from.len()).map(|at| from.remove(at))
}

/// Performs one action, and then asserts that every runner that the leader is allowed to fence is dead.
fn perform(harness: &mut Harness, action: Action) {
    match action {
        Action::Advance(ms) => harness.advance(ms),
        Action::Tick => {
            let now_ns = harness.host_now_ns;
            harness.drive_supervisor(|supervisor, effects| on_tick(supervisor, now_ns, effects));
        }
        Action::Launch(keep, hold_ms) => harness.launch(keep, hold_ms),
        Action::StartShim(n) => harness.start_shim(n),
        Action::DeliverDeadline(n) => harness.deliver_deadline(n),
        Action::SendReports => harness.queue_reports(),
        Action::DeliverToLeader(n) => {
            if let Some(message) = remove_nth(&mut harness.to_leader, n) {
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
        Action::LoseMessageToLeader(n) => drop(remove_nth(&mut harness.to_leader, n)),
        Action::DeliverToHost(n) => {
            if let Some(message) = remove_nth(&mut harness.to_host, n) {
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
        Action::LoseMessageToHost(n) => drop(remove_nth(&mut harness.to_host, n)),
        Action::CrashHostAgent => harness.crash(),
        Action::SecondHostJoins => harness.leader.unbounded = false,
        Action::Maintenance(on) => {
            if !harness.leader.unbounded && harness.leader.is_extended != on {
                harness.leader.is_extended = on;
                // The host must stop counting as bounded before it gets an extended grant. So the leader sets a new
                // `bounding_phase` when maintenance begins, as well as when it ends. The host learns the number only after the end.
                harness.bounding_phase_count += 1;
                harness.leader.bounding_phase = Some(harness.bounding_phase_count);
            }
        }
    }
    harness.assert_fenceable_runners_are_dead();
}

#[test]
fn p13_a_runner_that_starts_as_maintenance_ends_gets_a_normal_deadline_before_the_host_counts_as_bounded() {
    use Action::{Advance, DeliverToHost, DeliverToLeader, Launch, Maintenance, StartShim, Tick};
    let mut harness = Harness::new(SLOW_CLOCK, BOUNDED);
    // The runner gets its deadline from an extended grant, and its shim starts after the bounding grant has arrived.
    let issue_extended_grant =
        [Maintenance(true), Advance(1), Tick, Advance(1), DeliverToLeader(0), Maintenance(false)];
    let start_runner_late = [
        Advance(2100),
        Tick,
        DeliverToHost(0),
        Launch(STOP, LEASE_MS),
        Advance(2100),
        DeliverToLeader(0),
        DeliverToHost(0),
        StartShim(0),
    ];
    for action in issue_extended_grant.into_iter().chain(start_runner_late).chain([Tick, DeliverToLeader(0)])
    {
        perform(&mut harness, action);
    }
    for _ in 0..60 {
        harness.advance(5_000);
        harness.assert_fenceable_runners_are_dead();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1024, ..ProptestConfig::default() })]

    #[test]
    fn p5_p10_p13_a_runner_is_dead_whenever_the_leader_is_allowed_to_fence_it(
        clock_rate in 990..=1010u64,
        unbounded in any::<bool>(),
        actions in proptest::collection::vec(any_action(), 1..160),
    ) {
        let mut harness = Harness::new(clock_rate, unbounded);
        for action in actions {
            perform(&mut harness, action);
        }
        // From here on, no message is delivered.
        for _ in 0..60 {
            harness.advance(5_000);
            harness.assert_fenceable_runners_are_dead();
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
                run_renewal_round(&mut harness);
            }
        }
        harness.leader.unbounded = false;
        for _ in 0..4 {
            run_renewal_round(&mut harness);
        }
        prop_assert_eq!(harness.leader.bounding_phase, None, "the leader should count the host as bounded");
        harness.advance(outage_ms);
        for _ in 0..4 {
            run_renewal_round(&mut harness);
        }
        // No shim has expired, and every launched runner (`placed`) still has its shim.
        prop_assert_eq!((harness.expired_shims, harness.shims.len()), (0, harness.placed.len()));
    }
}

/// Simulates one renewal of the lease, during which every message arrives.
fn run_renewal_round(harness: &mut Harness) {
    perform(harness, Action::Advance(2_000));
    perform(harness, Action::Tick);
    for _ in 0..3 {
        while !harness.pending_starts.is_empty() {
            perform(harness, Action::StartShim(0));
        }
        while !harness.pending_deadlines.is_empty() {
            perform(harness, Action::DeliverDeadline(0));
        }
        perform(harness, Action::SendReports);
        while !harness.to_leader.is_empty() {
            perform(harness, Action::DeliverToLeader(0));
        }
        while !harness.to_host.is_empty() {
            perform(harness, Action::DeliverToHost(0));
        }
    }
}

/// Returns a harness with one running runner, and the key of that runner.
fn harness_with_runner(keep: bool, hold_ms: u64, unbounded: bool) -> (Harness, RunnerKey) {
    let mut harness = Harness::new(EXACT_CLOCK, unbounded);
    harness.launch(keep, hold_ms);
    run_renewal_round(&mut harness);
    let key = harness.shims.keys().next().unwrap().clone();
    (harness, key)
}

#[test]
fn p5_a_stop_runner_lives_for_its_hold_and_a_keep_runner_has_no_deadline() {
    let (harness, key) = harness_with_runner(STOP, 100_000, BOUNDED);
    // The deadline is one hold away, minus 1 % to allow for a slow host clock. (It was only one lease away until the leader
    // acknowledged the runner's first report, which happened in `harness_with_runner`.)
    assert_eq!(harness.shims[&key].deadline.ns(), harness.host_now_ns + 99_000 * NS_PER_MS);
    let (harness, key) = harness_with_runner(KEEP, 100_000, BOUNDED);
    assert_eq!(harness.shims[&key].deadline, Deadline::NEVER);
}

#[test]
fn p10_until_its_first_report_is_acknowledged_a_runner_lives_for_one_lease_only() {
    for keep in [false, true] {
        let mut harness = Harness::new(EXACT_CLOCK, BOUNDED);
        harness.launch(keep, 100_000);
        assert!(
            harness.pending_starts.is_empty(),
            "a shim must not start before a grant has provided its deadline"
        );
        perform(&mut harness, Action::Tick);
        perform(&mut harness, Action::DeliverToLeader(0));
        perform(&mut harness, Action::DeliverToHost(0));
        assert_eq!(harness.pending_starts.len(), 1);
        let (_, _, deadline) = &harness.pending_starts[0];
        assert_eq!(deadline.ns(), harness.host_now_ns + LEASE_MS * 99 / 100 * NS_PER_MS);
        perform(&mut harness, Action::StartShim(0));
        // More grants arrive, but the runner's reports are lost, so none is acknowledged.
        for _ in 0..5 {
            perform(&mut harness, Action::Advance(2_000));
            perform(&mut harness, Action::Tick);
            harness.to_leader.retain(|message| matches!(message, ToNode::Renewal(_)));
            while !harness.to_leader.is_empty() {
                perform(&mut harness, Action::DeliverToLeader(0));
            }
            perform(&mut harness, Action::DeliverToHost(0));
            perform(&mut harness, Action::DeliverDeadline(0));
        }
        let shim = harness.shims.values().next().unwrap();
        assert_eq!(shim.deadline.ns(), harness.host_now_ns + LEASE_MS * 99 / 100 * NS_PER_MS);
    }
}

/// The cluster's incarnation is always 1 here.
#[test]
fn p10_a_start_request_for_another_host_epoch_is_not_executed() {
    let mut harness = Harness::new(EXACT_CLOCK, UNBOUNDED);
    run_renewal_round(&mut harness);
    let key = runner_key(99, Epoch::new(1, 99));
    let start_request = |host_epoch| v1::DesiredRunner {
        runner: key.runner_id().into(),
        epoch: Some(key.epoch().into()),
        want: v1::Want::Run.into(),
        start: Some(v1::RunnerStart {
            host_epoch: Some(v1::Epoch { incarnation: 1, index: host_epoch }),
            ..Default::default()
        }),
        ..Default::default()
    };
    // `Desired` is the message that tells a host which runners it should run.
    let desired_runners = |log_index, host_epoch| v1::Desired {
        index: Some(v1::Epoch { incarnation: 1, index: log_index }),
        runners: vec![start_request(host_epoch)],
        ..Default::default()
    };
    // The host's current epoch is 1, so the request for host epoch 7 must not start a shim.
    harness.deliver(FromNode::Desired(desired_runners(99, 7)));
    perform(&mut harness, Action::Tick);
    assert!(harness.pending_starts.is_empty());
    harness.deliver(FromNode::Desired(desired_runners(100, 1)));
    perform(&mut harness, Action::Advance(2_000));
    perform(&mut harness, Action::Tick);
    while !harness.to_leader.is_empty() {
        perform(&mut harness, Action::DeliverToLeader(0));
    }
    while !harness.to_host.is_empty() {
        perform(&mut harness, Action::DeliverToHost(0));
    }
    assert_eq!(harness.pending_starts.len(), 1);
}

#[test]
fn p13_an_unbounded_grant_that_arrives_after_the_bounding_grant_changes_no_deadline() {
    let (mut harness, key) = harness_with_runner(STOP, 100_000, UNBOUNDED);
    assert_eq!(harness.shims[&key].deadline, Deadline::NEVER);
    perform(&mut harness, Action::Advance(2_000));
    perform(&mut harness, Action::Tick);
    harness.to_leader.retain(|message| matches!(message, ToNode::Renewal(_)));
    perform(&mut harness, Action::DeliverToLeader(0));
    let late_grant = harness.to_host.remove(0);
    harness.leader.unbounded = false;
    run_renewal_round(&mut harness);
    let bounded_deadline = harness.shims[&key].deadline;
    assert!(bounded_deadline.is_finite());
    harness.deliver(late_grant);
    assert!(harness.pending_deadlines.is_empty());
    run_renewal_round(&mut harness);
    assert!(harness.shims[&key].deadline.is_finite());
    assert_eq!(harness.leader.bounding_phase, None);
}
