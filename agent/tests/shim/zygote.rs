//! Tests the zygote. Shims must keep running without it. A "fenced" runner is one whose processes are killed when its shim dies;
//! the shim's parent, the guardian, sees to that.

use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};
use stratavore_agent::shim::fence::descendants::{Stat, all_pids};
use stratavore_needs as needs;

use crate::support::{Fixture, end, shell, until};

/// Finds the fixture's zygote: a child of this process with the fixture's directory in its command line. The parent is checked
/// because a new fork of the zygote has the same command line at first.
fn zygote(fixture: &Fixture) -> Option<i32> {
    let root = fixture.path().to_string_lossy().into_owned();
    all_pids().into_iter().find(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).into_owned();
        let is_our_child =
            || Stat::read(*pid).is_some_and(|stat| u32::try_from(stat.parent) == Ok(std::process::id()));
        line.starts_with("stratavore-shim\0zygote\0") && line.contains(&root) && is_our_child()
    })
}

fn command_line(pid: i32) -> String {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap();
    String::from_utf8_lossy(&line).trim_end_matches('\0').to_owned()
}

fn kill(pid: i32) {
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
}

fn is_alive(pid: i32) -> bool {
    Stat::read(pid).is_some_and(|stat| stat.is_alive())
}

#[tokio::test]
async fn a_shim_is_forked_and_names_its_runner_in_its_command_line() {
    let fixture = Fixture::new();
    let client = fixture.start(shell("exec sleep 1000", true)).await;
    let shim = fixture.identity().pid;
    assert_eq!(command_line(shim), format!("stratavore-shim\0shim\0{}-1.42", fixture.runner));
    let mut parent = shim;
    let zygote = zygote(&fixture).expect("a zygote");
    while parent > 1 && parent != zygote {
        parent = Stat::read(parent).unwrap().parent;
    }
    assert_eq!(parent, zygote, "the shim is not a descendant of the zygote");
    client.stop(true, "").await.unwrap();
    end(&client).await;
}

#[tokio::test]
async fn searching_for_the_agent_by_name_finds_no_shim() {
    if needs::lacks(needs::program("pgrep").and_then(|_| needs::program("pidof"))) {
        return;
    }
    let fixture = Fixture::new();
    let client = fixture.start(shell("exec sleep 1000", true)).await;
    let identity = fixture.identity();
    let find_pids = |program: &str, arguments: &[&str]| {
        let output = std::process::Command::new(program).args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<i32>>()
    };
    let guardian = Stat::read(identity.pid).unwrap().parent;
    for (program, arguments) in [
        ("pidof", &["stratavore-agent"][..]),
        ("pgrep", &["stratavore-agen"]),
        ("pgrep", &["-f", "stratavore-agent"]),
    ] {
        let pids = find_pids(program, arguments);
        assert!(!pids.contains(&identity.pid) && !pids.contains(&guardian), "{program} {arguments:?}");
    }
    client.stop(true, "").await.unwrap();
    end(&client).await;
}

#[tokio::test]
async fn p11_a_runner_outlives_its_zygote_and_stays_fenced() {
    let fixture = Fixture::new();
    let client = fixture.start(shell("exec sleep 1000", true)).await;
    let (shim, child) = (fixture.identity().pid, fixture.identity().child);
    let zygote = zygote(&fixture).expect("a zygote");
    kill(zygote);
    until("the zygote is gone", || !is_alive(zygote)).await;
    assert!(is_alive(shim) && is_alive(child));
    assert_eq!(client.observation().state(), stratavore_proto::v1::RunnerState::Running);
    let fenced = fixture.identity().fence != "weak";
    if fenced {
        kill(shim);
        until("the tree is gone", || !is_alive(child)).await;
    } else {
        client.stop(true, "").await.unwrap();
        end(&client).await;
    }
}

#[tokio::test]
async fn a_dead_zygote_is_replaced_and_runners_start_without_one() {
    let fixture = Fixture::new();
    fixture.launcher.warm_up().await;
    until("there is a zygote", || zygote(&fixture).is_some()).await;
    let first = zygote(&fixture).expect("a zygote");
    kill(first);
    until("the zygote is gone", || !is_alive(first)).await;
    let client = fixture.start(shell("exit 7", true)).await;
    assert_eq!(end(&client).await.exit.unwrap().code, Some(7));
    assert!(zygote(&fixture).is_some_and(|second| second != first));
    client.request_exit().await.unwrap();

    let other = Fixture::new();
    // A socket cannot be bound at the path of a directory.
    std::fs::create_dir(other.path().join("s/zygote.sock")).unwrap();
    let client = other.start(shell("exit 8", true)).await;
    assert_eq!(end(&client).await.exit.unwrap().code, Some(8));
    assert_eq!(zygote(&other), None);
    client.request_exit().await.unwrap();
}

#[tokio::test]
async fn the_zygote_ends_with_its_agent() {
    let fixture = Fixture::new();
    fixture.launcher.warm_up().await;
    until("there is a zygote", || zygote(&fixture).is_some()).await;
    let zygote = zygote(&fixture).expect("a zygote");
    let begun = Instant::now();
    drop(fixture);
    until("the zygote is gone", || !is_alive(zygote)).await;
    assert!(begun.elapsed().as_secs() < 30);
}
