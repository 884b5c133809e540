//! Tests that no process of a runner survives its end. The shim kills the whole process tree by means of a fence: a cgroup, a
//! PID namespace, or, as the weak fallback, a search for descendants. The prefix `p11_` names a rule in docs/internals/protocol.md.

use stratavore_agent::runner::FencePreference;
use stratavore_agent::shim::fence::descendants;
use stratavore_needs as needs;
use stratavore_proto::v1::RunnerState;

use super::support::*;

/// A worst-case daemon: forked twice, in its own session, with a clean environment, ignoring TERM, HUP and INT. It is found from
/// outside by its last argument.
pub(crate) fn daemonise(tag: &str) -> String {
    let script = "trap \"\" TERM HUP INT; while :; do sleep 1; done";
    format!(
        "(setsid env -i sh -c '(setsid sh -c \"{}\" deaf {tag} </dev/null >/dev/null 2>&1 &)' &)",
        script.replace('"', "\\\"")
    )
}

fn tag() -> String {
    format!("tree-{}", fresh_id())
}

async fn assert_stop_kills_tree(fence: FencePreference, force: bool) {
    let fixture = Fixture::with_fence(fence);
    let tag = tag();
    let client = fixture.start(shell(&format!("{}; exec sleep 1000", daemonise(&tag)), true)).await;
    until("the daemon runs", || !pids_with_tag(&tag).is_empty()).await;
    client.stop(force, "").await.unwrap();
    let ended = end(&client).await;
    assert_eq!(pids_with_tag(&tag), Vec::<i32>::new(), "{}", ended.fence);
    let exit = ended.exit.unwrap();
    assert_eq!(exit.leftovers, Vec::<String>::new());
    assert_eq!((ended.state, exit.reason.as_str()), (RunnerState::Terminated.into(), "stopped"));
    let wanted = match fence {
        FencePreference::Auto | FencePreference::AnyStrong => ended.fence.as_str(),
        FencePreference::Cgroup => "cgroup",
        FencePreference::PidNamespace => "pidns",
        FencePreference::Weak => "weak",
    };
    assert_eq!(ended.fence, wanted);
}

/// Whether this host lets us use that fence; prints a notice if not.
pub(crate) fn is_available(fence: FencePreference) -> bool {
    let features = stratavore_agent::runner::HostCapabilities::prepare(SCOPE).features();
    let has = |name: &str| features.iter().any(|feature| feature == name);
    let is_available = match fence {
        FencePreference::Cgroup => has("cgroup2"),
        FencePreference::PidNamespace => has("pidns") || has("userns"),
        _ => true,
    };
    if !is_available {
        needs::not_tested(&format!("this host has no {fence:?} for this user (features {features:?})"));
    }
    is_available
}

#[tokio::test]
async fn a_daemon_that_ignores_signals_is_killed_under_every_fence() {
    let fences = [
        FencePreference::Weak,
        FencePreference::Auto,
        FencePreference::Cgroup,
        FencePreference::PidNamespace,
    ];
    for fence in fences.into_iter().filter(|fence| is_available(*fence)) {
        for force in [false, true] {
            assert_stop_kills_tree(fence, force).await;
        }
    }
}

#[tokio::test]
async fn remaining_processes_are_killed_when_the_command_exits() {
    for fence in [FencePreference::Weak, FencePreference::Auto, FencePreference::PidNamespace] {
        if !is_available(fence) {
            continue;
        }
        let fixture = Fixture::with_fence(fence);
        let tag = tag();
        let script = format!(
            "{}; while ! grep -q deaf /proc/*/cmdline 2>/dev/null; do :; done; exit 3",
            daemonise(&tag)
        );
        let client = fixture.start(shell(&script, false)).await;
        let ended = end(&client).await;
        assert_eq!(pids_with_tag(&tag), Vec::<i32>::new());
        assert_eq!(
            ended.exit.unwrap().code,
            Some(3),
            "killing the other processes must not change the exit code"
        );
    }
}

#[tokio::test]
async fn an_interrupt_stops_a_program_that_handles_it() {
    let fixture = Fixture::new();
    let client = fixture
        .start(shell("trap 'echo bye; exit 9' INT; echo up; while :; do sleep 0.05; done", true))
        .await;
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    viewer.until_text("up").await;
    client.stop(false, "host_stopped").await.unwrap();
    let exit = viewer.until_exit().await;
    assert!(viewer.text().contains("bye"));
    assert_eq!((exit.code, exit.reason.as_str()), (Some(9), "host_stopped"));
    let revision = end(&client).await.rev;
    assert_eq!(revision, 4, "one revision per state: starting, running, stopping, terminated");
}

#[tokio::test]
async fn the_exit_is_recorded_once_and_never_changes() {
    let fixture = Fixture::new();
    // Ignores the interrupt and is ended by TERM: the tree is gone halfway through the stop sequence.
    let client = fixture.start(shell("trap '' INT; echo up; exec sleep 1000", false)).await;
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    viewer.until_text("up").await;
    client.stop(false, "").await.unwrap();
    let ended = end(&client).await;
    // Wait until every later step of the stop sequence would have run, including KILL and its timeout.
    let waited = std::time::Instant::now();
    until("time passes", || waited.elapsed().as_millis() > 6500).await;
    let record = stratavore_agent::shim::exit::read(&fixture.dir()).unwrap().unwrap().observation.unwrap();
    for seen in [client.observation(), record] {
        assert_eq!(
            (seen.rev, seen.ended_at_unix_ms, seen.exit),
            (ended.rev, ended.ended_at_unix_ms, ended.exit.clone())
        );
    }
}

#[tokio::test]
async fn an_idle_interactive_shell_stops_without_a_kill() {
    let fixture = Fixture::new();
    let client = fixture.start(command(&["bash", "--norc", "-i"], true)).await;
    let mut viewer = Viewer::open(&client, sized(24, 80)).await;
    viewer.type_in("echo re''ady\n").await;
    viewer.until_text("ready").await;
    client.stop(false, "").await.unwrap();
    let exit = viewer.until_exit().await;
    assert_ne!(exit.signal, Some(9), "{exit:?}");
}

#[tokio::test]
async fn the_death_of_the_shim_kills_a_fenced_tree() {
    for fence in [FencePreference::Cgroup, FencePreference::PidNamespace] {
        if !is_available(fence) {
            continue;
        }
        let fixture = Fixture::with_fence(fence);
        let tag = tag();
        let client = fixture.start(shell(&format!("{}; exec sleep 1000", daemonise(&tag)), true)).await;
        until("the daemon runs", || !pids_with_tag(&tag).is_empty()).await;
        descendants::signal_all(&[fixture.identity().pid], rustix::process::Signal::KILL);
        // No agent reconnects to the runner, so the fence alone must kill the tree.
        until("the tree dies with its shim", || pids_with_tag(&tag).is_empty()).await;
        drop(client);
    }
}

/// A command that runs as root can leave its control group. It must still die with the shim.
#[tokio::test]
async fn p11_the_death_of_the_shim_kills_what_has_left_its_control_group() {
    if !is_available(FencePreference::Cgroup) {
        return;
    }
    let fixture = Fixture::with_fence(FencePreference::Cgroup);
    let (tag, left) = (tag(), fixture.path().join("left"));
    let escape = format!(
        "root=$(awk '$3 == \"cgroup2\" {{ print $2; exit }}' /proc/mounts); echo $$ >$root/cgroup.procs && : >{}",
        left.display()
    );
    let client =
        fixture.start(shell(&format!("{escape}; {}; exec sleep 1000", daemonise(&tag)), false)).await;
    let child = fixture.identity().child;
    until("the daemon runs", || !pids_with_tag(&tag).is_empty()).await;
    if !left.exists() {
        needs::not_tested("this user cannot leave a control group");
        return;
    }
    descendants::signal_all(&[fixture.identity().pid], rustix::process::Signal::KILL);
    until("the tree dies with its shim", || {
        let is_alive = descendants::Stat::read(child).is_some_and(|stat| stat.is_alive());
        pids_with_tag(&tag).is_empty() && !is_alive
    })
    .await;
    drop(client);
}

#[tokio::test]
async fn memory_limits_are_enforced_where_the_host_supports_them() {
    let features = stratavore_agent::runner::HostCapabilities::prepare(SCOPE).features();
    if !features.iter().any(|feature| feature == "limit-memory") {
        needs::not_tested("this host cannot limit memory for this user");
        return;
    }
    let fixture = Fixture::new();
    let start = stratavore_proto::v1::RunnerStart {
        memory_bytes: 48 * 1024 * 1024,
        ..shell("exec tail /dev/zero", false)
    };
    let client = fixture.start(start).await;
    let ended = end(&client).await;
    let exit = ended.exit.unwrap();
    assert!(exit.oom_killed, "{exit:?}");
    assert_eq!((ended.state, exit.reason.as_str()), (RunnerState::Failed.into(), "oom"));
}

#[tokio::test]
async fn a_host_shutdown_ends_the_runner_and_is_recorded_as_the_reason() {
    let fixture = Fixture::new();
    let client = fixture.start(command(&["sleep", "1000"], true)).await;
    let shim = fixture.identity().pid;
    descendants::signal_all(&[shim], rustix::process::Signal::TERM);
    let ended = end(&client).await;
    assert_eq!(ended.reason, "host_shutdown");
    // No agent will collect the exit any more: it is on disk, and the shim does not delay shutdown.
    until("the shim exits", || !descendants::Stat::read(shim).is_some_and(|stat| stat.is_alive())).await;
    assert_eq!(stratavore_agent::shim::exit::read(&fixture.dir()).unwrap().unwrap().observation, Some(ended));
}
