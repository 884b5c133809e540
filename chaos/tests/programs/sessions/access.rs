//! Tests of a user's access to a session's work tree with `exec`, `cp` and `forward`, and of which directory each session works
//! in.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::processes::with_argument;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::spawned::Spawned;

use super::IDLE;

#[test]
fn exec_cp_and_forward_work_through_any_node() {
    let farm = SessionFarm::start(Plan::default().nodes(3), 1);
    farm.project("web");
    farm.running("web", &["--workspace", "scratch"], &IDLE);
    for node in 0..3 {
        let ran = farm
            .cli_through(node, &["exec", "web-1", "--", "sh", "-c", "cat; echo out; echo err >&2; exit 3"])
            .exits(3);
        assert_eq!((ran.stdout.as_str(), ran.stderr.as_str()), ("out\n", "err\n"));
    }
    let mut shell = farm.terminal(&["exec", "web-1"], 20, 70);
    shell.shows("#");
    let marker = format!("{}.{}", 1_000_000, shell.pid());
    shell.type_bytes(format!("stty size; sleep {marker}\r").as_bytes());
    shell.shows("20 70");
    eventually_true("the command to run", SOON, || !with_argument(&marker).is_empty());
    shell.signal(rustix::process::Signal::TERM);
    shell.wait();
    eventually_true("the command to end with the person's connection", SOON, || {
        with_argument(&marker).is_empty()
    });

    let odd_name = "-a $(b) 'c'";
    std::fs::write(
        farm.work().join(odd_name),
        (0..3_000_000_u32).map(|n| (n % 251) as u8).collect::<Vec<_>>(),
    )
    .unwrap();
    farm.laptop("chmod 755 ./-a*");
    farm.cli(&["cp", &format!("./{odd_name}"), "web-1:new/"]).ok();
    farm.cli(&["cp", &format!("web-1:new/{odd_name}"), "back"]).ok();
    farm.cli(&["cp", "web-1:absent", "back"]).refused(1, &["no such file"]);
    farm.laptop("cmp ./-a* back; test -x back");

    // The hosts of this farm share the test's loopback.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = farm.cli_command(&[
        "forward",
        "web-1",
        &server.local_addr().unwrap().port().to_string(),
        "-o",
        "json",
    ]);
    let forward = Spawned::start("forward", &mut command, &farm.path("logs/forward"));
    let printed: serde_json::Value = eventually("its address", SOON, || serde_json::from_str(&forward.log()));
    let mut client = TcpStream::connect(printed["address"].as_str().unwrap()).unwrap();
    client.write_all(b"question").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    let (mut served, mut received) = (server.accept().unwrap().0, String::new());
    served.read_to_string(&mut received).unwrap();
    served.write_all(b", answer").unwrap();
    drop(served);
    client.read_to_string(&mut received).unwrap();
    assert_eq!(received, "question, answer");
}

#[test]
fn a_developer_forwards_only_to_ports_on_which_the_session_listens() {
    stratavore_needs::require_programs(&["python3"]);
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.project("web");
    let serve = "exec python3 -m http.server --bind 127.0.0.1 $PORT";
    farm.running("web", &["--workspace", "scratch"], &["sh", "-c", serve]);
    let context = crate::roles::person(&farm, "bob", "--as developer");
    let forward = |port: &str| {
        let mut command =
            farm.cli_command_as(&context, &["forward", "web-1", &format!("0:{port}"), "-o", "json"]);
        let forward = Spawned::start("forward", &mut command, &farm.path(&format!("logs/forward-{port}")));
        let printed: serde_json::Value =
            eventually("its address", SOON, || serde_json::from_str(&forward.log()));
        (forward, printed["address"].as_str().unwrap().to_owned())
    };

    let (_own, address) = forward(farm.beside("web-1", "echo $PORT").trim());
    eventually_true("the session's server to answer", SOON, || {
        let (mut client, mut answer) = (TcpStream::connect(&address).unwrap(), String::new());
        client.write_all(b"GET / HTTP/1.0\r\n\r\n").ok();
        client.read_to_string(&mut answer).ok();
        answer.contains("200 OK")
    });

    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let (other, address) = forward(&server.local_addr().unwrap().port().to_string());
    let _client = TcpStream::connect(address).unwrap();
    eventually_true("the refusal", SOON, || other.log().contains("only an operator"));
    server.set_nonblocking(true).unwrap();
    assert!(server.accept().is_err());
}

#[test]
fn the_first_session_works_in_the_directory_and_the_next_in_a_worktree_unless_it_asks() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    farm.laptop(&format!("cp -a . {}", farm.disk(0).join("work").display()));
    farm.cli(&["new", "web", "--agent", "claude"]).ok();
    for flags in [&["--chat"][..], &["--chat"], &["--chat", "--workspace", "path"]] {
        farm.running("web", flags, &[]);
    }
    let branches = ["web-1", "web-2", "web-3"].map(|name| farm.beside(name, "git branch --show-current"));
    assert_eq!(branches, ["main\n", "stratavore/web-2\n", "main\n"]);
    farm.cli(&["rewind", "web-1", "--to", "0"]).refused(5, &["web-3 works in that directory"]);
    let plain = farm.launch("web", &["--agent", "command"], &["claude", "-p", "plain"]);
    assert!(plain["session"].is_null() && plain["on_disconnect"] == "keep", "{plain}");
    farm.cli(&["kill", "all"]).ok();
    farm.cli(&["sessions", "delete", "web-1", "web-2", "web-3"]).ok();
    let sessions = farm.agents[0].data.join("sessions");
    eventually_true("the host to forget them", SOON, || sessions.read_dir().unwrap().count() == 0);
    assert!(farm.disk(0).join("work/README").exists(), "a person's directory is never removed");
}
