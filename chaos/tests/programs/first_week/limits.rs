//! Tests resource limits: long commands, many readers, unread output and a full process table.

use std::process::Stdio;

use rustix::process::Signal;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::{api, processes};
use stratavore_proto::v1::runner_service_client::RunnerServiceClient;
use stratavore_proto::v1::terminal_service_client::TerminalServiceClient;
use stratavore_proto::v1::{ReadLogsRequest, RunnerFilter, WatchRunnersRequest};

use super::{farm, words};

#[test]
fn a_command_with_maximum_length_arguments_runs_through_every_node_and_can_be_listed() {
    let farm = Plan::default().nodes(3).start();
    farm.project("web");
    let long = "x".repeat(128 * 1024 - 1);
    let command = [&["sh", "-c", "echo $# ${#1}", &long, &long, &long][..], &["file"; 3000]].concat();
    for node in &farm.nodes {
        let line = format!("--cluster {} launch web --count 4 -o json --", node.endpoint());
        let launched = run(farm.cli_command_as(&farm.admin_context(), &words(&line)).args(&command)).ok();
        let runner = text(&launched.items("RunnerList")[0], "id");
        assert_eq!(farm.cli(&["logs", "-f", &runner]).ok().stdout, "3002 131071\n");
    }
    assert_eq!(farm.runners().len(), 12);
    run(farm.cli_command(&words("launch web --")).args([&long; 5]))
        .refused(2, &["more than 524288", "into a file"]);
}

#[test]
fn readers_of_logs_leave_room_for_terminals() {
    let farm = Plan::default().nodes(3).start();
    farm.project("web");
    let runner = farm.running("web", &[], &["sh", "-c", "echo ready; exec cat"]);
    let other = farm.nodes[(farm.gateway("host-0") + 1) % 3].endpoint();
    let runtime = api::runtime();
    let readers = runtime.block_on(async {
        let mut client =
            TerminalServiceClient::new(api::connect_to(&farm.admin_context(), other).await.unwrap());
        let mut readers = Vec::new();
        for _ in 0..192 {
            let request = ReadLogsRequest { runner: runner.clone(), follow: true, ..Default::default() };
            let mut stream = client.read_logs(request).await.unwrap().into_inner();
            stream.message().await.unwrap();
            readers.push(stream);
        }
        readers
    });
    farm.cli(&["logs", "-f", &runner]).refused(6, &["192 streams"]);
    farm.cli(&["send", &runner, "typed"]).ok();
    farm.terminal(&["attach", &runner], 24, 80).shows("typed");
    assert_eq!(farm.cli(&["logs", &runner]).ok().stdout, "ready\ntyped");
    drop(readers);
}

#[test]
fn a_watch_starts_with_live_runners_and_includes_those_that_ended_before_a_reconnect() {
    let farm = farm();
    let first_state = |ended_after_unix_ms| {
        api::runtime().block_on(async {
            let mut client = RunnerServiceClient::new(api::connect(&farm.admin_context()).await.unwrap());
            let filter = Some(RunnerFilter { include_ended: true, ..Default::default() });
            let stream = client.watch_runners(WatchRunnersRequest { filter, ended_after_unix_ms }).await;
            stream.unwrap().into_inner().message().await.unwrap().unwrap()
        })
    };
    farm.cli(&words("launch web --count 2 -- cat")).ok();
    farm.cli(&words("kill web-1")).ok();
    let first = first_state(u64::MAX);
    farm.cli(&words("kill web-2")).ok();
    for state in [first_state(first.ended_after_unix_ms), first] {
        assert_eq!(state.runners.iter().map(|runner| &runner.name).collect::<Vec<_>>(), ["web-2"]);
    }
    assert_eq!(first_state(0).runners.len(), 2);
}

#[test]
fn a_client_whose_output_nobody_reads_can_be_ended() {
    let farm = farm();
    farm.running("web", &[], &["sh", "-c", "seq 100000; exec cat"]);
    let cases = [
        ("logs -f web-1", Signal::INT),
        ("attach web-1 --from-start", Signal::TERM),
        ("logs -f web-1", Signal::HUP),
    ];
    let clients = cases.map(|(line, signal)| {
        let client =
            farm.cli_command(&words(line)).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let unread = || rustix::io::ioctl_fionread(client.stdout.as_ref().unwrap()).unwrap();
        let mut before = 0;
        eventually_true("a full pipe", SOON, || {
            std::mem::replace(&mut before, unread()) == before && before > 32 * 1024
        });
        processes::signal(client.id().try_into().unwrap(), signal);
        (client, signal)
    });
    for (mut client, signal) in clients {
        let status =
            eventually("the client to exit", SOON, || client.try_wait().unwrap().ok_or("still running"));
        assert_eq!(status.code(), Some(128 + signal.as_raw()));
    }
}

#[test]
fn a_full_process_table_is_reported_and_kill_still_works() {
    let farm = farm();
    farm.running("web", &[], &["cat"]);
    // The process limit applies to the real user id and never to root. So change only the real user id: the effective
    // one is still needed to read the files.
    let drop_root = if rustix::process::geteuid().is_root() {
        "setpriv --ruid nobody --bounding-set=-sys_resource,-sys_admin"
    } else {
        "env"
    };
    let run_limited = |command: std::process::Command| {
        run(farm
            .command("env".as_ref())
            .args(words(drop_root))
            .args(["prlimit", "--nproc=1"])
            .arg(command.get_program())
            .args(command.get_args()))
    };
    for command in [farm.node_command(0, "run"), farm.agent_command(0), farm.bare_command(&["up"])] {
        run_limited(command).refused(1, &["limit of processes", "ulimit -u"]);
    }
    let by_name = format!("localhost:{}", farm.ports().grpc);
    run_limited(farm.cli_command(&["--cluster", &by_name, "kill", "web-1"])).ok();
}
