//! Tests of an idle host, one without runners: how often it sends messages, and how it starts its first runner.
//!
//! The agent renews the host's lease periodically, and the leader answers each renewal with a *grant*. A grant may allow an idle host
//! to pause its renewals for `idle_renew_ms`. A runner is started with a *deadline*, at which it is killed unless further grants
//! arrive.

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;

use super::lease_harness::NS_PER_MS;
use super::world::{identity, runner_key};
use super::{
    Core, Effect, Effects, Inventory, LinkEvent, RunnerEvent, on_link, on_message, on_runner, on_tick,
};
use crate::epoch::Epoch;

/// The pause that the grants in these tests allow.
const IDLE_MS: u32 = 10_000;

/// A supervisor with the default lease (15 s) and renewal period (2 s), whose first renewal was granted at time 0 with `idle_renew_ms`.
fn granted_core(idle_renew_ms: u32) -> Core {
    let mut core = Core::new(identity(), Inventory::default());
    let welcome = v1::Welcome { host_epoch: Some(Epoch::new(1, 2).into()), ..Default::default() };
    on_link(&mut core, LinkEvent::Up(Box::new(welcome)), 0, &mut Effects::new());
    let first = renewal(&tick(&mut core, 0));
    grant(&mut core, first, idle_renew_ms, 0);
    core
}

/// Runs the supervisor's timer at time `ms`, and returns the effects that it asks for.
fn tick(core: &mut Core, ms: u64) -> Effects {
    let mut out = Effects::new();
    on_tick(core, ms * NS_PER_MS, &mut out);
    out
}

/// The renewal that these effects send, if any.
fn renewal(out: &Effects) -> Option<v1::Renewal> {
    out.iter().find_map(|effect| match effect {
        Effect::Send(message) => match &**message {
            ToNode::Renewal(renewal) => Some(renewal.clone()),
            _ => None,
        },
        _ => None,
    })
}

/// Delivers a grant for `renewal` at time `ms`.
fn grant(core: &mut Core, renewal: Option<v1::Renewal>, idle_renew_ms: u32, ms: u64) -> Effects {
    let mut out = Effects::new();
    let grant = v1::Grant { renewal, idle_renew_ms, ..Default::default() };
    on_message(core, FromNode::Grant(grant), ms * NS_PER_MS, &mut out);
    out
}

/// Delivers a start request at time `ms`, and reports that the runner's directory was created.
fn request_start(core: &mut Core, ms: u64) -> Effects {
    let (key, mut out) = (runner_key(1, Epoch::new(1, 5)), Effects::new());
    let runners = vec![v1::DesiredRunner {
        runner: key.runner_id().into(),
        epoch: Some(key.epoch().into()),
        want: v1::Want::Run.into(),
        start: Some(v1::RunnerStart { kill_grace_ms: 3_000, ..Default::default() }),
        ..Default::default()
    }];
    let desired = v1::Desired { index: Some(key.epoch().into()), runners, ..Default::default() };
    on_message(core, FromNode::Desired(desired), ms * NS_PER_MS, &mut out);
    on_runner(core, &key, RunnerEvent::IntentRecorded, &mut out);
    out
}

/// The deadline of the started runner, in ms.
fn spawn_deadline_ms(out: &Effects) -> Option<u64> {
    out.iter().find_map(|effect| match effect {
        Effect::Spawn { deadline, .. } => Some(deadline.ns() / NS_PER_MS),
        _ => None,
    })
}

/// The times, in ms, at which the host sends anything during one minute, if each renewal is granted at once.
fn send_times(idle_renew_ms: u32) -> Vec<u64> {
    let mut core = granted_core(idle_renew_ms);
    let sends = |ms: &u64| {
        let out = tick(&mut core, *ms);
        grant(&mut core, renewal(&out), idle_renew_ms, *ms);
        !out.is_empty()
    };
    (500..=60_000).step_by(500).filter(sends).collect()
}

#[test]
fn p5_an_idle_host_renews_only_as_often_as_its_grant_asks() {
    assert_eq!(send_times(IDLE_MS), [10_000, 20_000, 30_000, 40_000, 50_000, 60_000]);
    assert_eq!(send_times(0).len(), 30, "such a grant allows no pause");
}

#[test]
fn p17_an_idle_host_that_gets_no_answer_fails_over_within_its_lease() {
    let mut core = granted_core(IDLE_MS);
    let fails_over =
        |ms: &u64| tick(&mut core, *ms).iter().any(|effect| matches!(effect, Effect::Failover(_)));
    assert_eq!((500..60_000).step_by(500).find(fails_over), Some(14_000));
}

#[test]
fn p10_an_idle_host_starts_a_runner_at_once_under_its_current_lease_and_renews() {
    let mut core = granted_core(IDLE_MS);
    assert_eq!(spawn_deadline_ms(&request_start(&mut core, 7_000)), Some(14_850));
    assert!(core.next_tick_ns() <= 7_000 * NS_PER_MS);
    let next = renewal(&tick(&mut core, 7_000));
    grant(&mut core, next, IDLE_MS, 7_000);
    assert_eq!(
        core.next_tick_ns(),
        9_000 * NS_PER_MS,
        "a host with a runner does not pause, even if the grant allows it"
    );
}

#[test]
fn p10_with_little_of_its_lease_left_an_idle_host_renews_first() {
    let mut core = granted_core(IDLE_MS);
    assert_eq!(spawn_deadline_ms(&request_start(&mut core, 9_000)), None);
    let next = renewal(&tick(&mut core, 9_000));
    assert_eq!(spawn_deadline_ms(&grant(&mut core, next, 0, 9_050)), Some(23_850));
}
