//! Tests adoption. A restarted agent "adopts" a runner by reading the runner's directory and reconnecting to its shim, or by
//! finding out how it ended.

use std::io::{Read, Write};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use stratavore_agent::runner::{AdoptError, Adoption, FencePreference};
use stratavore_agent::shim::fence::descendants::{Stat, signal_all};
use stratavore_agent::shim::identity::Identity;
use stratavore_proto::v1;
use stratavore_proto::v1::RunnerState;

use super::support::*;

/// The environment variable that gives `an_agent_that_dies` its directory.
const DIR_VARIABLE: &str = "SHIM_TEST_PLACE";

/// Not a test: `the_runner_outlives_the_process_that_started_it` runs this in a child process as its agent. It starts a runner
/// and then kills itself with SIGKILL.
#[tokio::test]
#[ignore = "the body of another test's helper process"]
async fn an_agent_that_dies() {
    let Some(path) = std::env::var_os(DIR_VARIABLE) else { return };
    let fixture = Fixture::new();
    let sockets = std::path::Path::new(&path).join("s");
    std::fs::create_dir_all(&sockets).unwrap();
    let launcher = stratavore_agent::runner::Launcher::new(
        stratavore_agent::runner::HostCapabilities::default(),
        sockets,
    )
    .with_program(program());
    let script =
        "n=0; while [ $n -lt 20000 ]; do echo line $n; n=$((n+1)); done; read go; echo went; exit 42";
    let dir = std::path::Path::new(&path).join("runner");
    launcher.start(&dir, fixture.spec(shell(script, true))).await.unwrap();
    signal_all(&[i32::try_from(std::process::id()).unwrap()], Signal::KILL);
}

#[tokio::test]
async fn the_runner_outlives_the_process_that_started_it() {
    let fixture = Fixture::new();
    let helper = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "adoption::an_agent_that_dies", "--ignored", "--nocapture"])
        .env(DIR_VARIABLE, fixture.path())
        .output()
        .unwrap();
    assert!(!helper.status.success(), "the helper should have been killed: {helper:?}");
    let Adoption::Live(client) = fixture.launcher.adopt(&fixture.dir()).await.unwrap() else {
        panic!("the shim did not survive its agent")
    };
    assert_eq!(client.observation().state(), RunnerState::Running);
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    viewer.until_text("line 19999").await;
    client.send_input(b"\n".to_vec(), false, "test").await.unwrap();
    let exit = viewer.until_exit().await;
    assert_eq!(exit.code, Some(42));
    let text = viewer.text();
    let numbers: Vec<u32> =
        text.lines().filter_map(|line| line.strip_prefix("line ")?.trim_end().parse().ok()).collect();
    assert_eq!(numbers, (0..20000).collect::<Vec<_>>());
    client.request_exit().await.unwrap();
}

#[tokio::test]
async fn a_killed_shim_is_reported_as_lost_and_its_processes_are_killed() {
    for fence in [FencePreference::Weak, FencePreference::Auto] {
        let fixture = Fixture::with_fence(fence);
        let tag = format!("lost-{}", fresh_id());
        // The script ignores the SIGHUP that it gets when the terminal closes.
        let client = fixture
            .start(shell(
                &format!("trap '' HUP; sh -c 'trap \"\" HUP; while :; do sleep 1; done' x {tag}"),
                true,
            ))
            .await;
        until("the script runs", || !pids_with_tag(&tag).is_empty()).await;
        let watch = client.watch();
        signal_all(&[fixture.identity().pid], Signal::KILL);
        until("the client notices the shim's death", || watch.has_changed().is_err()).await;
        let observation = match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
            Adoption::ShimLost(observation) => observation,
            other => panic!("{other:?}"),
        };
        assert_eq!(observation.reason, "shim_lost");
        assert_eq!(observation.state(), RunnerState::Failed);
        assert_eq!(pids_with_tag(&tag), Vec::<i32>::new());
        assert!(observation.rev > 4, "the revision must be higher than any that the shim reported");
        match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
            Adoption::Exited(again) => assert_eq!(again, observation),
            other => panic!("{other:?}"),
        }
    }
}

/// Kills the shim with a signal, as a forced stop does when the socket is unusable. Returns the runner's final report.
async fn ended_by_force(fixture: &Fixture) -> v1::Observation {
    assert!(
        fixture.launcher.signal_shim(&fixture.dir(), true).unwrap(),
        "the shim should still have been alive"
    );
    match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
        Adoption::ShimLost(observation) => observation,
        other => panic!("{other:?}"),
    }
}

/// Asserts that the shim does not respond, for the reason `why`, that its runner is still reported as running, and that a forced
/// stop still ends it.
async fn assert_unresponsive_and_kill(fixture: &Fixture, why: &str) {
    let identity = fixture.identity();
    match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
        Adoption::Unresponsive { observation, cause } => {
            assert_eq!((observation.state(), observation.rev), (RunnerState::Running, 2));
            assert!(cause.contains(why), "{cause}");
        }
        other => panic!("{other:?}"),
    }
    assert!(Stat::read(identity.pid).unwrap().is_alive() && Stat::read(identity.child).unwrap().is_alive());
    assert_eq!(ended_by_force(fixture).await.reason, "shim_lost");
    assert!(Stat::read(identity.child).is_none_or(|stat| !stat.is_alive()));
}

#[tokio::test]
async fn a_suspended_shim_is_left_alive_until_a_stop_is_requested() {
    let fixture = Fixture::new();
    drop(fixture.start(command(&["sleep", "1000"], true)).await);
    signal_all(&[fixture.identity().pid], Signal::STOP);
    assert_unresponsive_and_kill(&fixture, "did not answer").await;
}

#[tokio::test]
async fn a_shim_without_sockets_is_left_alive_until_a_stop_is_requested() {
    let fixture = Fixture::new();
    drop(fixture.start(command(&["sleep", "1000"], true)).await);
    fixture.wait_for_second_socket().await;
    std::fs::remove_file(fixture.identity().socket).unwrap();
    std::fs::remove_file(fixture.dir().join("sock")).unwrap();
    assert_unresponsive_and_kill(&fixture, "socket").await;
}

#[tokio::test]
async fn a_shim_of_another_protocol_is_left_alive_until_a_stop_is_requested() {
    use stratavore_agent::shim::wire::{Refused, frame, kind};
    let fixture = Fixture::new();
    drop(fixture.start(command(&["sleep", "1000"], true)).await);
    fixture.wait_for_second_socket().await;
    let socket = fixture.identity().socket;
    for socket_path in [&socket, &fixture.dir().join("sock")] {
        std::fs::remove_file(socket_path).unwrap();
    }
    let fake_shim = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        let refused = Refused { code: "protocol".into(), message: "this shim speaks protocol 7 to 9".into() };
        for mut stream in fake_shim.incoming().flatten() {
            // Read the hello first: closing with unread data resets the connection, which could lose the reply.
            let read = stream.read(&mut [0; 64]).unwrap();
            assert!(read > 0);
            stream.write_all(&frame(kind::REFUSED, &refused)).unwrap();
        }
    });
    assert_unresponsive_and_kill(&fixture, "this shim speaks protocol 7 to 9").await;
}

#[tokio::test]
async fn a_runner_stays_reachable_after_a_logout_empties_the_runtime_directory() {
    let fixture = Fixture::new();
    let running = fixture.start(shell("read line; echo got $line; read line", true)).await;
    fixture.wait_for_second_socket().await;
    std::fs::remove_dir_all(fixture.path().join("s")).unwrap();
    // Both the running agent and the next one must still reach the shim.
    let mut viewer = Viewer::open(&running, raw_from(0)).await;
    adopted(&fixture).await.send_input(b"hello\n".to_vec(), true, "test").await.unwrap();
    viewer.until_text("got hello").await;
    running.stop(true, "").await.unwrap();
    end(&running).await;
}

#[tokio::test]
async fn a_runner_started_after_a_logout_runs_and_is_reachable() {
    let fixture = Fixture::new();
    fixture.launcher.warm_up().await;
    std::fs::remove_dir_all(fixture.path().join("s")).unwrap();
    let client = fixture.start(shell("exit 7", false)).await;
    assert_eq!(end(&client).await.exit.unwrap().code, Some(7));
}

async fn adopted(fixture: &Fixture) -> stratavore_agent::runner::Client {
    match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
        Adoption::Live(client) => client,
        other => panic!("{other:?}"),
    }
}

/// A dead runner's pid may have been reused by another process, whose session then looks like the runner's.
#[tokio::test]
async fn a_process_that_reuses_a_dead_runners_pid_is_not_killed() {
    let fixture = Fixture::new();
    let client = fixture.start(command(&["sleep", "1000"], true)).await;
    let mut identity = fixture.identity();
    signal_all(&[identity.pid], Signal::KILL);
    until("the command is dead", || Stat::read(identity.child).is_none_or(|stat| !stat.is_alive())).await;
    drop(client);
    // Start times have a resolution of a hundredth of a second; no pid is reused within that time.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let mut unrelated = Command::new("setsid").args(["sleep", "1000"]).spawn().unwrap();
    identity.child = i32::try_from(unrelated.id()).unwrap();
    until("the unrelated process is a session leader", || {
        Stat::read(identity.child).is_some_and(|stat| stat.session == identity.child)
    })
    .await;
    identity.write(&fixture.dir()).unwrap();
    match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
        Adoption::ShimLost(observation) => assert_eq!(observation.reason, "shim_lost"),
        other => panic!("{other:?}"),
    }
    assert!(unrelated.try_wait().unwrap().is_none(), "an unrelated process was killed");
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
}

#[tokio::test]
async fn another_boot_id_is_reported_as_a_reboot() {
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.dir()).unwrap();
    let identity = Identity {
        protocol: 1,
        runner: fixture.runner.clone(),
        incarnation: 1,
        index: 42,
        pid: 1,
        start_ticks: 1,
        child: 2,
        child_ticks: 3,
        boot_id: "another boot".into(),
        socket: fixture.path().join("gone.sock"),
        fence: "weak".into(),
        cgroup: Default::default(),
        started_at_unix_ms: 1,
    };
    identity.write(&fixture.dir()).unwrap();
    match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
        Adoption::ShimLost(observation) => assert_eq!(observation.reason, "host_rebooted"),
        other => panic!("{other:?}"),
    }
    // Remove the made-up identity, so that dropping the fixture does not try to kill its pid.
    std::fs::remove_dir_all(fixture.dir()).unwrap();
}

#[tokio::test]
async fn an_empty_runner_directory_counts_as_never_started() {
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.dir()).unwrap();
    assert!(matches!(fixture.launcher.adopt(&fixture.dir()).await.unwrap(), Adoption::Empty));
    let client = fixture.start(command(&["true"], false)).await;
    assert_eq!(end(&client).await.exit.unwrap().code, Some(0));
}

/// Creates an empty agent data directory called `name` within the fixture.
fn data(fixture: &Fixture, name: &str) -> std::path::PathBuf {
    let root = fixture.path().join(name);
    std::fs::create_dir_all(root.join("runners")).unwrap();
    root
}

#[tokio::test]
async fn adopting_from_a_copy_of_a_running_agents_directory_is_refused() {
    let mut fixture = Fixture::new();
    let root = data(&fixture, "data");
    fixture.dir = root.join(format!("runners/{}-1.42", fixture.runner));
    let client = fixture.start(command(&["sleep", "1000"], true)).await;
    let lock = std::fs::File::create(root.join("LOCK")).unwrap();
    lock.lock().unwrap();
    let copy = fixture.path().join("copy");
    let copied = Command::new("cp").arg("-r").arg(&root).arg(&copy).status().unwrap();
    assert!(copied.success());
    let pid = fixture.identity().pid;
    match fixture.launcher.adopt(&copy.join("runners").join(fixture.dir.file_name().unwrap())).await {
        Err(AdoptError::Copied { pid: reported }) => assert_eq!(reported, pid),
        other => panic!("{other:?}"),
    }
    assert!(Stat::read(pid).unwrap().is_alive());
    client.stop(true, "").await.unwrap();
    assert_eq!(end(&client).await.state(), RunnerState::Terminated);
}

#[tokio::test]
async fn runners_are_adopted_after_the_data_directory_moves_to_another_disk() {
    let mut fixture = Fixture::new();
    let root = data(&fixture, "data");
    fixture.dir = root.join(format!("runners/{}-1.42", fixture.runner));
    let script = "echo before; read line; echo after $line; exit 5";
    let client = fixture.start(shell(script, false)).await;
    let mut viewer = Viewer::open(&client, raw_from(0)).await;
    viewer.until_text("before").await;
    drop((viewer, client));
    let (old, new) = (fixture.path().join("old"), fixture.path().join("new"));
    assert!(Command::new("cp").arg("-a").arg(&root).arg(&new).status().unwrap().success());
    std::fs::rename(&root, &old).unwrap();
    std::fs::rename(&new, &root).unwrap();

    let client = adopted(&fixture).await;
    client.send_input(b"all\n".to_vec(), false, "test").await.unwrap();
    let ended = end(&client).await;
    assert_eq!(ended.exit.as_ref().unwrap().code, Some(5));
    stratavore_agent::runner::store_exit_record(&fixture.dir(), &ended).unwrap();
    client.request_exit().await.unwrap();
    // The exit record and the log must be readable without the old directory.
    std::fs::remove_dir_all(&old).unwrap();
    match fixture.launcher.adopt(&fixture.dir()).await.unwrap() {
        Adoption::Exited(again) => assert_eq!(again.exit, ended.exit),
        other => panic!("{other:?}"),
    }
    let mut chunks =
        stratavore_agent::runner::read_logs(&fixture.dir(), v1::ReadLogsRequest::default(), None);
    let mut text = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        text.extend(chunk.unwrap().data);
    }
    assert_eq!(String::from_utf8(text).unwrap(), "before\nafter all\n");
}

#[tokio::test]
async fn a_shim_is_adopted_without_its_lock_file() {
    let fixture = Fixture::new();
    drop(fixture.start(command(&["sleep", "1000"], true)).await);
    std::fs::remove_file(fixture.dir().join("shim.lock")).unwrap();
    let client = adopted(&fixture).await;
    assert_eq!(client.observation().state(), RunnerState::Running);
    client.stop(true, "").await.unwrap();
    end(&client).await;
}

#[tokio::test]
async fn a_runner_missing_from_a_restored_data_directory_is_recovered() {
    let mut fixture = Fixture::new();
    let runners = data(&fixture, "data").join("runners");
    fixture.dir = runners.join(format!("{}-1.42", fixture.runner));
    drop(fixture.start(command(&["sleep", "1000"], true)).await);
    let pid = fixture.identity().pid;
    std::fs::remove_dir_all(&runners).unwrap();
    std::fs::create_dir(&runners).unwrap();
    fixture.launcher.recover_stray_shims(&runners);
    assert_eq!(fixture.identity().pid, pid);
    let client = adopted(&fixture).await;
    client.stop(true, "").await.unwrap();
    assert_eq!(end(&client).await.state(), RunnerState::Terminated);
}
