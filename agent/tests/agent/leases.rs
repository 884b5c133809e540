//! Tests which runners the real agent ends when it loses contact with the cluster, and by when. The agent renews a lease, and each
//! answer (a grant) extends the deadline that a `stop` runner's shim enforces. A `keep` runner has no deadline. The only host of a
//! cluster gets "unbounded" grants without a deadline, and a "bounding" grant brings deadlines back. Prefixes such as `p11_` name
//! rules in docs/internals/protocol.md.

use std::time::Duration;

use stratavore_proto::v1;
use stratavore_proto::v1::RunnerState::{Running, Terminated};
use stratavore_proto::v1::node_message::Message as NodeMessageKind;
use tokio::time::Instant;

use crate::support::{Control, Farm, alive, epoch, lacks_fence, run_order, unique_id, until, within};

/// The lease: long compared with the 3 s that stopping a runner may take and with delays on a busy machine, but shorter than the test
/// timeout.
const LEASE: Duration = Duration::from_secs(9);

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap()
}

fn order_with_lease(runner: &str, index: u64, keep: bool) -> v1::DesiredRunner {
    let mut order = run_order(runner, index, "exec sleep 1000");
    let start = order.start.as_mut().unwrap();
    (start.keep, start.hold_ms, start.host_epoch) = (keep, millis(LEASE), Some(epoch(1)));
    order
}

/// Starts a `stop` and a `keep` runner under grants with deadlines, and acknowledges that both run.
async fn start_stop_and_keep_runners(
    farm: &Farm,
) -> (crate::support::Agent, Control, v1::Observation, v1::Observation) {
    let (stop, keep) = (unique_id(), unique_id());
    let agent = farm.agent();
    let mut control = farm.gateway.accept().await;
    control.grants = v1::Grant::default();
    control.lease_ms = millis(LEASE);
    control.welcome(11, vec![order_with_lease(&stop, 10, false), order_with_lease(&keep, 11, true)]).await;
    let (mut stop_runs, mut keep_runs) = (None, None);
    while stop_runs.is_none() || keep_runs.is_none() {
        for report in within("both runners are running", control.next_reports()).await {
            if report.state() == Running {
                control.acknowledge(&report).await;
                let slot = if report.runner == stop { &mut stop_runs } else { &mut keep_runs };
                *slot = Some(report);
            }
        }
    }
    control.grant_renewals(3).await;
    (agent, control, stop_runs.unwrap(), keep_runs.unwrap())
}

/// Asserts that `stop` dies within one lease of `since`, and that `keep` is still alive after that.
async fn stop_dies_and_keep_lives(since: Instant, stop: &v1::Observation, keep: &v1::Observation) {
    until("the stop runner is dead", || !alive(stop.pid)).await;
    let after = since.elapsed();
    eprintln!("last_grant_to_dead {} ms of {}", after.as_millis(), LEASE.as_millis());
    assert!(after <= LEASE, "{after:?}");
    tokio::time::sleep_until(since + LEASE + Duration::from_secs(1)).await;
    assert!(alive(keep.pid));
}

#[tokio::test]
async fn p11_with_the_agent_killed_stop_dies_by_the_deadline_and_keep_lives() {
    let farm = Farm::joined().await;
    let (agent, _control, stop, keep) = start_stop_and_keep_runners(&farm).await;
    if lacks_fence(&stop) {
        return;
    }
    let since = Instant::now();
    agent.kill().await;
    stop_dies_and_keep_lives(since, &stop, &keep).await;
    let _agent = farm.agent();
    let again = farm.gateway.accept().await;
    let reason = |runner: &str| {
        let listed = again.hello.runners.iter().find(|report| report.runner == runner).unwrap();
        (listed.state(), listed.reason.clone())
    };
    assert_eq!(reason(&stop.runner), (Terminated, "lease_expired".into()));
    assert_eq!(reason(&keep.runner).0, Running);
}

#[tokio::test]
async fn p5_without_grants_stop_dies_by_the_deadline_and_keep_lives() {
    let farm = Farm::joined().await;
    let (_agent, control, stop, keep) = start_stop_and_keep_runners(&farm).await;
    if lacks_fence(&stop) {
        return;
    }
    let since = Instant::now();
    control.connection.close(0u32.into(), b"cut off");
    stop_dies_and_keep_lives(since, &stop, &keep).await;
}

#[tokio::test]
async fn p3_a_fence_kills_the_covered_runners_and_no_others() {
    let farm = Farm::joined().await;
    let (_agent, mut control, stop, keep) = start_stop_and_keep_runners(&farm).await;
    let covered = vec![v1::RunnerEpoch { runner: stop.runner.clone(), epoch: stop.epoch }];
    let refused = v1::Refused { code: "fenced".into(), message: "the host epoch has ended".into(), covered };
    control.send(NodeMessageKind::Refused(refused)).await;
    let reconnected = within("a hello reports the stop runner as terminated", async {
        loop {
            let mut again = farm.gateway.accept().await;
            assert_eq!(again.hello.host_epoch, None);
            let dead =
                |report: &v1::Observation| report.runner == stop.runner && report.state() == Terminated;
            if again.hello.runners.iter().any(dead) {
                break again;
            }
            // A real node refuses like this while the agent still reports a covered runner as running.
            let covered = vec![v1::RunnerEpoch { runner: stop.runner.clone(), epoch: stop.epoch }];
            let refused = v1::Refused { code: "covered_alive".into(), covered, ..Default::default() };
            again.send(NodeMessageKind::Refused(refused)).await;
        }
    })
    .await;
    assert!(!alive(stop.pid) && alive(keep.pid));
    let reasons: Vec<_> = reconnected.hello.runners.iter().map(|report| report.reason.as_str()).collect();
    assert!(reasons.contains(&"host_fenced"), "{reasons:?}");
}

#[tokio::test]
async fn p13_after_unbounded_grants_the_agent_confirms_when_all_shims_have_a_deadline() {
    let farm = Farm::joined().await;
    let (_agent, mut control, stop, keep) = start_stop_and_keep_runners(&farm).await;
    if lacks_fence(&stop) {
        return;
    }
    control.grants = v1::Grant { unbounded: true, ..Default::default() };
    control.grant_renewals(3).await;
    assert_eq!(control.renewals.last().unwrap().bounded_phase, 0);
    control.grants = v1::Grant { bounding: true, phase: 7, ..Default::default() };
    within("the agent confirms that every shim has a deadline", async {
        while control.renewals.last().unwrap().bounded_phase != 7 {
            control.grant_renewals(1).await;
        }
    })
    .await;
    // Ordinary grants follow. The `stop` runner ends only when the node stops answering.
    control.grants = v1::Grant::default();
    control.grant_renewals(3).await;
    let since = Instant::now();
    control.connection.close(0u32.into(), b"cut off");
    stop_dies_and_keep_lives(since, &stop, &keep).await;
}
