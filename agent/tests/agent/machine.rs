//! Tests the agent when its machine changes around it: a data directory restored from a backup, a command from another login, a
//! shutdown, and read-only or full disks.

use std::process::Command;

use rustix::process::Signal;
use stratavore_needs as needs;
use stratavore_proto::v1;
use stratavore_proto::v1::RunnerState::{Running, Terminated};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use crate::full_disk::SmallDisk;
use crate::support::{Farm, alive, lacks_fence, order, program, run_order, stop, unique_id, until, within};

/// Returns a file, and a script that appends a line to it and then sleeps.
fn start_counting_script(farm: &Farm) -> (std::path::PathBuf, String) {
    let count = farm.dir.path().join(unique_id());
    let script = format!("echo started >> {}; exec sleep 1000", count.display());
    (count, script)
}

fn start_count(count: &std::path::Path) -> usize {
    std::fs::read_to_string(count).unwrap_or_default().lines().count()
}

/// Marks the order as one for a runner that the cluster has already seen running.
fn ran(order: v1::DesiredRunner) -> v1::DesiredRunner {
    v1::DesiredRunner { ran: true, ..order }
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

#[tokio::test]
async fn p02_a_restored_data_directory_starts_nothing_a_second_time() {
    let farm = Farm::joined().await;
    let backup = farm.dir.path().join("backup");
    copy(&farm.data_dir(), &backup);
    let (live, dead) = (unique_id(), unique_id());
    let ((count, script), (other, other_script)) =
        (start_counting_script(&farm), start_counting_script(&farm));
    let orders = vec![run_order(&live, 10, &script), run_order(&dead, 11, &other_script)];
    let (agent, mut control) = farm.agent_with(11, orders.clone()).await;
    let (mut first, mut second) = (None, None);
    while first.is_none() || second.is_none() {
        for report in within("both runners are running", control.next_reports()).await {
            let slot = if report.runner == live { &mut first } else { &mut second };
            if report.state() == Running {
                *slot = Some(report);
            }
        }
    }
    until("both commands run", || start_count(&count) + start_count(&other) == 2).await;
    agent.kill().await;
    let (running, gone) = (first.unwrap(), second.unwrap());
    if lacks_fence(&gone) {
        return;
    }
    // Kill one runner's shim while no agent runs, so that nothing records the runner's end.
    let shim = std::fs::read_to_string(farm.runner_dir(&dead, 11).join("shim.json")).unwrap();
    let shim: serde_json::Value = serde_json::from_str(&shim).unwrap();
    let shim = i32::try_from(shim["pid"].as_i64().unwrap()).unwrap();
    rustix::process::kill_process(rustix::process::Pid::from_raw(shim).unwrap(), Signal::KILL).unwrap();
    until("the runner's process is gone", || !alive(gone.pid)).await;
    std::fs::remove_dir_all(farm.data_dir()).unwrap();
    copy(&backup, &farm.data_dir());

    let _agent = farm.agent();
    let mut again = farm.gateway.accept().await;
    let listed: Vec<_> =
        again.hello.runners.iter().map(|report| (report.runner.as_str(), report.pid)).collect();
    assert_eq!(listed, [(live.as_str(), running.pid)], "the hello lists only the runner that is still alive");
    again.welcome(12, orders.into_iter().map(ran).collect()).await;
    let lost = again.observe("a report on the dead runner", |report| report.runner == dead).await;
    assert_eq!((lost.state(), lost.reason.as_str()), (v1::RunnerState::Failed, "shim_lost"));
    assert!(lost.rev > gone.rev, "the report's revision is higher than the last one the cluster received");
    again.send_desired(13, vec![order(&live, 10, v1::Want::Stop, None)]).await;
    again.wait_for_state(&live, Terminated).await;
    assert!(!alive(running.pid), "the stop order ends the original process");
    assert_eq!((start_count(&count), start_count(&other)), (1, 1));
}

#[tokio::test]
async fn a_stop_from_another_login_finds_the_agent() {
    let farm = Farm::joined().await;
    let elsewhere = tempfile::tempdir().unwrap();
    let mut agent = farm.agent();
    let _control = farm.gateway.accept().await;
    let data_dir = farm.data_dir();
    let mut stop = program(&["stop", "--runners", "--data-dir", data_dir.to_str().unwrap()]);
    let stopped = stop.env("XDG_RUNTIME_DIR", elsewhere.path()).output();
    let stopped = within("the stop command exits", stopped).await.unwrap();
    assert!(stopped.status.success(), "{}", String::from_utf8_lossy(&stopped.stderr));
    assert!(agent.ended().await.success());
}

#[tokio::test]
async fn a_stop_reaches_an_agent_that_is_just_starting() {
    let farm = Farm::joined().await;
    // Act as a starting agent, which takes the lock first and opens its control socket a moment later.
    let lock = std::fs::File::create(farm.data_dir().join("LOCK")).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let data_dir = farm.data_dir();
    let stopping = tokio::spawn(async move { stop(&data_dir, &[]).await });
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    let listener = tokio::net::UnixListener::bind(farm.data_dir().join("agent.sock")).unwrap();
    let (stream, _) =
        within("the stop command connects to the control socket", listener.accept()).await.unwrap();
    let mut connection = tokio::io::BufReader::new(stream);
    let mut order = String::new();
    connection.read_line(&mut order).await.unwrap();
    assert_eq!(order, "\"leave\"\n");
    connection.write_all(b"taken\n").await.unwrap();
    drop((lock, connection));
    let stopped = stopping.await.unwrap();
    assert!(stopped.status.success(), "{}", String::from_utf8_lossy(&stopped.stderr));
}

#[tokio::test]
async fn on_a_read_only_file_system_sessions_can_be_stopped() {
    let farm = Farm::joined().await;
    let runner = unique_id();
    let (agent, mut control) = farm.agent_with(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    let running = control.wait_for_state(&runner, Running).await;
    agent.kill().await;
    // Make the directory read-only in a private mount namespace, since open files prevent remounting the whole file system.
    let script = "mount --bind \"$1\" \"$1\" && mount -o remount,ro,bind \"$1\" || exit 77; exec \"$2\" stop --runners --data-dir \"$1\"";
    let mut stop = Command::new("unshare");
    stop.args(["--mount", "sh", "-c", script, "sh"]).arg(farm.data_dir());
    let output = stop.arg(env!("CARGO_BIN_EXE_stratavore-agent")).output().unwrap();
    if output.status.code() == Some(77)
        || !output.status.success() && rustix::process::geteuid().as_raw() != 0
    {
        needs::not_tested("this user cannot mount");
        return;
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(!alive(running.pid));
}

#[tokio::test]
async fn on_shutdown_the_agent_reports_its_stopped_runners_before_it_exits() {
    let farm = Farm::joined().await;
    let runner = unique_id();
    let (mut agent, mut control) = farm.agent_with(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    control.wait_for_state(&runner, Running).await;
    let data_dir = farm.data_dir();
    let stopping = tokio::spawn(async move { stop(&data_dir, &["--runners", "--shutdown"]).await });
    let ended = control.wait_for_state(&runner, Terminated).await;
    assert_eq!(ended.reason, "host_shutdown");
    assert!(agent.is_running(), "the agent waits for the acknowledgement");
    control.acknowledge(&ended).await;
    assert!(agent.ended().await.success());
    assert!(stopping.await.unwrap().status.success());
}

#[tokio::test]
async fn old_output_is_deleted_when_the_disk_is_nearly_full() {
    let Some(disk) = SmallDisk::mount() else {
        needs::not_tested("this user cannot mount a tmpfs");
        return;
    };
    let farm = Farm::joined_in(tempfile::tempdir_in(disk.path()).unwrap()).await;
    let flood = "head -c 7450000 /dev/zero | tr '\\0' x";
    let (_agent, mut control) = farm.agent_with(10, vec![]).await;
    let mut ended = Vec::new();
    for index in [11, 12] {
        let runner = unique_id();
        control.send_desired(index, vec![run_order(&runner, index, flood)]).await;
        let end = control.wait_for_state(&runner, Terminated).await;
        control.acknowledge(&end).await;
        ended.push(farm.runner_dir(&runner, index));
    }
    control
        .serve_until("the oldest output is deleted", until("its directory is gone", || !ended[0].exists()))
        .await;
    let runner = unique_id();
    control.send_desired(13, vec![run_order(&runner, 13, "exec sleep 1000")]).await;
    control.wait_for_state(&runner, Running).await;
}
