//! Tests that a pause reaches every process of a runner under every fence, and that it can be undone.

use std::path::Path;
use std::time::Duration;

use stratavore_agent::runner::{Client, FencePreference};
use stratavore_proto::v1::RunnerState;

use super::support::*;

fn fences() -> impl Iterator<Item = FencePreference> {
    let all = [FencePreference::Weak, FencePreference::Cgroup, FencePreference::PidNamespace];
    all.into_iter().filter(|fence| super::tree::is_available(*fence))
}

fn length(file: &Path) -> u64 {
    file.metadata().map_or(0, |file| file.len())
}

async fn set_paused(client: &Client, paused: bool) {
    client.set_paused(paused).await.unwrap();
    let wanted = if paused { RunnerState::Paused } else { RunnerState::Running };
    until("the shim reports the new state", || client.observation().state() == wanted).await;
}

#[tokio::test]
async fn a_daemon_stands_still_and_a_stop_still_runs_the_trap() {
    for fence in fences() {
        let fixture = Fixture::with_fence(fence);
        let ticks = fixture.path().join("ticks");
        let daemon = format!("(setsid sh -c 'while :; do echo >>{}; sleep 0.01; done' &)", ticks.display());
        let script = format!("trap 'exit 9' INT TERM; {daemon}; while :; do sleep 0.1; done");
        let client = fixture.start(shell(&script, false)).await;
        let mut seen = 0;
        for _ in 0..2 {
            set_paused(&client, false).await;
            until("the daemon writes", || length(&ticks) > seen).await;
            set_paused(&client, true).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
            seen = length(&ticks);
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert_eq!(length(&ticks), seen, "{fence:?}");
        }
        client.stop(false, "").await.unwrap();
        assert_eq!(end(&client).await.exit.unwrap().code, Some(9), "{fence:?}");
    }
}

#[tokio::test]
async fn the_job_of_an_interactive_shell_stays_in_the_foreground() {
    for fence in fences() {
        let fixture = Fixture::with_fence(fence);
        let client = fixture.start(command(&["bash", "--norc", "-i"], true)).await;
        let mut viewer = Viewer::open(&client, sized(24, 80)).await;
        viewer.type_in("sh -c 'echo $((6 * 7)); read word; echo \"got $word\"'\n").await;
        viewer.until_text("42").await;
        for paused in [true, false, true, false] {
            set_paused(&client, paused).await;
        }
        viewer.type_in("plum\n").await;
        viewer.until_text("got plum").await;
        client.stop(true, "").await.unwrap();
        end(&client).await;
    }
}
