//! Tests lease deadlines with real processes and the kernel's clock. The shim must end the runner's whole process tree by its
//! deadline, even without an agent. A grant from the cluster can only extend a deadline, unless it is a "bounding" grant; a
//! deadline of 0 means none. Prefixes such as `p11_` name rules in docs/internals/protocol.md.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};
use stratavore_agent::runner::{Adoption, Client, FencePreference, StartError};
use stratavore_agent::shim::wire::{Lease, SetLease};
use stratavore_needs as needs;
use stratavore_proto::v1::RunnerState;

use super::support::*;

const REASON: &str = "lease_expired";

/// Long enough for a runner to start on a busy machine, and short enough to wait for.
const TIME_TO_DEADLINE: Duration = Duration::from_secs(6);

fn now() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(u64::try_from(time.tv_sec).unwrap(), u32::try_from(time.tv_nsec).unwrap())
}

fn ns(at: Duration) -> u64 {
    u64::try_from(at.as_nanos()).unwrap()
}

fn fixture_with_deadline(fence: FencePreference, deadline: Duration) -> Fixture {
    let mut fixture = Fixture::with_fence(fence);
    fixture.lease = Lease { deadline_ns: ns(deadline), ..Default::default() };
    // KILL is sent one second before the deadline. The grace period is longer, so a graceful stop is tried first.
    fixture.kill_grace = Duration::from_secs(3);
    fixture
}

fn only_later(deadline_ns: u64) -> SetLease {
    SetLease { deadline_ns, ..Default::default() }
}

fn earlier_or_later(deadline_ns: u64) -> SetLease {
    SetLease { deadline_ns, lower: true, ..Default::default() }
}

fn fences() -> impl Iterator<Item = FencePreference> {
    let strong = [FencePreference::Cgroup, FencePreference::PidNamespace];
    strong.into_iter().filter(|fence| super::tree::is_available(*fence))
}

/// A script that ignores TERM, INT and HUP, and starts a daemon in another Unix session.
fn signal_ignoring_script(tag: &str) -> String {
    format!("{}; trap '' TERM INT HUP; while :; do sleep 1; done", super::tree::daemonise(tag))
}

#[tokio::test]
async fn p11_a_suspended_shim_and_its_tree_are_killed_at_the_deadline() {
    for fence in fences() {
        let fixture = fixture_with_deadline(fence, Duration::ZERO);
        let tag = format!("deadline-{}", fresh_id());
        let client = fixture.start(shell(&signal_ignoring_script(&tag), true)).await;
        until("the daemon runs", || !pids_with_tag(&tag).is_empty()).await;
        let shim = fixture.identity().pid;
        // Set the deadline only now, so that a slow start cannot use it up.
        let deadline = now() + TIME_TO_DEADLINE;
        assert_eq!(client.set_lease(earlier_or_later(ns(deadline))).await.unwrap().deadline_ns, ns(deadline));
        kill_process(Pid::from_raw(shim).unwrap(), Signal::STOP).unwrap();
        until("the tree is gone", || pids_with_tag(&tag).is_empty()).await;
        let late =
            now().checked_sub(deadline).expect("a suspended shim's tree must not die before the deadline");
        eprintln!("deadline_to_dead_{fence:?} {} ms", late.as_millis());
        drop(client);
        match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
            Adoption::ShimLost(end) => {
                assert_eq!((end.state(), end.reason.as_str()), (RunnerState::Failed, REASON))
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn p11_the_stop_signals_end_a_runner_before_the_deadline() {
    for (fence, script, wanted) in [
        (
            FencePreference::Auto,
            "trap 'exit 9' INT TERM; while :; do sleep 0.1; done".to_owned(),
            (Some(9), None),
        ),
        (
            FencePreference::Auto,
            "trap '' INT TERM HUP; while :; do sleep 0.1; done".to_owned(),
            (None, Some(9)),
        ),
    ] {
        let deadline = now() + TIME_TO_DEADLINE;
        let fixture = fixture_with_deadline(fence, deadline);
        let client = fixture.start(shell(&script, false)).await;
        let end = end(&client).await;
        let exit = end.exit.clone().unwrap();
        assert_eq!((end.state(), end.reason.as_str()), (RunnerState::Terminated, REASON));
        assert_eq!((exit.code, exit.signal), wanted);
        assert!(now() < deadline, "the shim itself must report the exit before the deadline");
        client.request_exit().await.unwrap();
    }
}

#[tokio::test]
async fn p11_a_frozen_tree_is_thawed_and_ended() {
    if !super::tree::is_available(FencePreference::Cgroup) {
        return;
    }
    let fixture = fixture_with_deadline(FencePreference::Cgroup, now() + TIME_TO_DEADLINE);
    let ready = fixture.path().join("ready");
    let script = format!("trap 'exit 9' INT TERM; : > {}; while :; do sleep 0.1; done", ready.display());
    let client = fixture.start(shell(&script, false)).await;
    until("the shell has set its signal trap", || ready.exists()).await;
    let freeze = fixture.identity().cgroup.join("cgroup.freeze");
    if std::fs::write(&freeze, "1").is_err() {
        needs::not_tested(&format!("{} cannot be written", freeze.display()));
        return;
    }
    let exit = end(&client).await.exit.unwrap();
    assert_eq!(
        (exit.code, exit.reason.as_str()),
        (Some(9), REASON),
        "the thawed shell must run its signal trap"
    );
}

#[tokio::test]
async fn p5_a_deadline_can_be_extended_and_still_applies_after_the_client_is_gone() {
    let deadline = now() + TIME_TO_DEADLINE;
    let fixture = fixture_with_deadline(FencePreference::Auto, deadline);
    let client = fixture.start(shell("exec sleep 1000", false)).await;
    // The stop sequence begins one grace period before this, which is still after the first deadline.
    let later = ns(deadline + Duration::from_secs(5));
    assert_eq!(client.set_lease(only_later(later)).await.unwrap().deadline_ns, later);
    assert_eq!(
        client.set_lease(only_later(ns(deadline))).await.unwrap().deadline_ns,
        later,
        "an ordinary grant never shortens the deadline"
    );
    drop(client);
    // Another connection, as after an agent's restart, finds the same deadline.
    let Adoption::Live(client) = fixture.launcher.adopt(&fixture.dir()).await.unwrap() else {
        panic!("the shim is dead")
    };
    assert_eq!(client.lease().unwrap().deadline_ns, later);
    assert_eq!(end(&client).await.reason, REASON);
    assert!(ns(now()) < later && now() > deadline);
}

#[tokio::test]
async fn p13_a_bounding_grant_lowers_the_deadline_and_an_unbounded_one_removes_it() {
    let fixture = Fixture::new();
    let client = fixture.start(shell("exec sleep 1000", false)).await;
    let soon = ns(now() + TIME_TO_DEADLINE);
    assert_eq!(client.set_lease(only_later(soon)).await.unwrap().deadline_ns, 0);
    assert_eq!(client.set_lease(earlier_or_later(soon)).await.unwrap().deadline_ns, soon);
    assert_eq!(client.set_lease(only_later(0)).await.unwrap().deadline_ns, 0);
    assert_eq!(client.set_lease(earlier_or_later(soon)).await.unwrap().deadline_ns, soon);
    assert_eq!(end(&client).await.reason, REASON);
}

#[tokio::test]
async fn p10_a_start_too_close_to_its_deadline_executes_nothing() {
    let fixture = fixture_with_deadline(FencePreference::Auto, now() + Duration::from_millis(500));
    let marker = fixture.path().join("executed");
    let script = format!("echo yes > {}", marker.display());
    match fixture.try_start(shell(&script, false)).await {
        Err(StartError::Shim(message)) => assert!(message.contains("deadline"), "{message}"),
        other => panic!("{other:?}"),
    }
    assert!(!marker.exists());
    // The command never ran, so no exit was recorded, and the start can be retried with another deadline.
    let Fixture { launcher, .. } = &fixture;
    let mut spec = fixture.spec(shell(&script, false));
    spec.lease.deadline_ns = 0;
    let client = launcher.start(&fixture.dir(), spec).await.unwrap();
    let end = end(&client).await;
    assert!(marker.exists(), "{end:?}");
}

/// Starts a task that appends to the file `ticks`, also when it gets a signal, and gives it a deadline that has almost come.
async fn task_near_its_deadline(fence: FencePreference, prelude: &str) -> (Fixture, Client, Duration) {
    let mut fixture = fixture_with_deadline(fence, Duration::ZERO);
    fixture.lease.freezes = true;
    fixture.kill_grace = TIME_TO_DEADLINE;
    let tick = format!("echo >>{}", fixture.path().join("ticks").display());
    let script = format!("{prelude} trap '{tick}; exit 9' INT TERM; while :; do {tick}; sleep 0.05; done");
    let client = fixture.start(shell(&script, false)).await;
    until("the first tick", || ticks(&fixture) > 0).await;
    let deadline = now() + TIME_TO_DEADLINE;
    client.set_lease(earlier_or_later(ns(deadline))).await.unwrap();
    (fixture, client, deadline)
}

fn ticks(fixture: &Fixture) -> u64 {
    fixture.path().join("ticks").metadata().map_or(0, |file| file.len())
}

#[tokio::test]
async fn p31_a_frozen_task_runs_again_only_when_it_is_thawed() {
    if !super::tree::is_available(FencePreference::Cgroup) {
        return;
    }
    let (mut tasks, mut last_deadline) = (Vec::new(), now());
    for event in ["thaw", "thaw while paused", "grant", "stop", "shutdown", "death of the shim"] {
        let (fixture, client, deadline) = task_near_its_deadline(FencePreference::Cgroup, "").await;
        last_deadline = deadline;
        tasks.push((event, fixture, client));
    }
    tokio::time::sleep(last_deadline.saturating_sub(now())).await;
    let before = Vec::from_iter(tasks.iter().map(|(_, fixture, _)| ticks(fixture)));

    for ((event, fixture, client), before) in tasks.into_iter().zip(before) {
        // Neither the end of a pause nor the host agent's own thaw lets it run.
        client.set_paused(true).await.unwrap();
        client.set_paused(event == "thaw while paused").await.unwrap();
        fixture.launcher.set_frozen(&fixture.dir(), false).unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(ticks(&fixture), before, "{event}");

        let grant = only_later(ns(now() + Duration::from_hours(1)));
        let (shim, thaw) =
            (Pid::from_raw(fixture.identity().pid).unwrap(), SetLease { may_thaw: true, ..grant });
        match event {
            "thaw" => _ = client.set_lease(thaw).await.unwrap(),
            "thaw while paused" => {
                client.set_lease(thaw).await.unwrap();
                tokio::time::sleep(Duration::from_millis(300)).await;
                assert_eq!(ticks(&fixture), before);
                client.set_paused(false).await.unwrap();
            }
            "grant" => _ = client.set_lease(grant).await.unwrap(),
            "stop" => client.stop(false, "stopped").await.unwrap(),
            "shutdown" => kill_process(shim, Signal::TERM).unwrap(),
            _ => kill_process(shim, Signal::KILL).unwrap(),
        }
        if event.starts_with("thaw") {
            until("it runs again", || ticks(&fixture) > before).await;
            client.stop(false, "stopped").await.unwrap();
            assert_eq!(end(&client).await.exit.unwrap().code, Some(9), "{event}");
            continue;
        }
        let cgroup = fixture.identity().cgroup;
        until("its processes are gone", || !cgroup.exists()).await;
        assert_eq!(ticks(&fixture), before, "{event}");
        if event != "death of the shim" {
            assert_eq!(end(&client).await.reason, REASON, "{event}");
        }
    }
}

#[tokio::test]
async fn p31_a_task_that_cannot_be_frozen_whole_is_stopped() {
    for fence in fences() {
        // With a cgroup, the task leaves it for the root of the hierarchy.
        let escape =
            "echo $$ >$(awk '$3 == \"cgroup2\" { print $2; exit }' /proc/mounts)/cgroup.procs || exit;";
        let prelude = if matches!(fence, FencePreference::Cgroup) { escape } else { "" };
        let (_fixture, client, _) = task_near_its_deadline(fence, prelude).await;
        let exit = end(&client).await.exit.unwrap();
        assert_eq!((exit.code, exit.reason.as_str()), (Some(9), REASON), "{fence:?}");
    }
}
