//! Tests that a local cluster's Postgres and RabbitMQ are private: each of their ports is on loopback.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::LocalFarm;

/// Returns the address and port of each TCP socket on which a process listens, in the hex format of `/proc/net/tcp`.
fn listening(pid: i32) -> BTreeSet<String> {
    let links = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let own: BTreeSet<String> = links
        .filter_map(|link| std::fs::read_link(link.path()).ok())
        .filter_map(|to| Some(to.to_str()?.strip_prefix("socket:[")?.trim_end_matches(']').to_owned()))
        .collect();
    let tables = ["tcp", "tcp6"].map(|table| std::fs::read_to_string(format!("/proc/{pid}/net/{table}")));
    let lines: Vec<String> = tables.into_iter().flatten().collect();
    let sockets =
        lines.iter().flat_map(|table| table.lines()).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let listens = |fields: &Vec<&str>| fields.len() > 9 && fields[3] == "0A" && own.contains(fields[9]);
    sockets.filter(listens).map(|fields| fields[1].to_owned()).collect()
}

fn is_loopback(socket: &str) -> bool {
    socket.starts_with("0100007F:") || socket.starts_with("00000000000000000000000001000000:")
}

/// Puts an `epmd` on the PATH whose first run starts a different server, to simulate another program taking the port.
fn lose_the_first_port_of_epmd(farm: &mut LocalFarm) {
    stratavore_needs::require_programs(&["python3", "rabbitmq-server", "psql"]);
    let path = std::env::var("PATH").expect("PATH");
    let script = farm.path("bin/epmd");
    let other = "import socket, sys\nport = socket.create_server(('127.0.0.1', int(sys.argv[1])))\n\
                 while True: port.accept()[0].close()";
    let text = format!(
        "#!/bin/sh\nPATH='{path}'\nmkdir \"$0.once\" 2>/dev/null && exec /usr/bin/python3 -c \"{other}\" \"$4\"\nexec epmd \"$@\"\n"
    );
    std::fs::create_dir(farm.path("bin")).expect("a directory");
    std::fs::write(&script, text).expect("write the script");
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))
        .expect("make the script executable");
    farm.environment.push(("PATH".into(), format!("{}:{path}", farm.path("bin").display()).into()));
}

#[test]
fn local_postgres_and_rabbitmq_listen_on_loopback_only() {
    let mut farm = LocalFarm::empty();
    lose_the_first_port_of_epmd(&mut farm);
    let up = farm.up(&["--with-postgres", "--with-rabbitmq"]).ok();
    assert!(up.stderr.contains("trying again with other ports"), "{}", up.stderr);
    let psql = up.stderr.lines().find_map(|line| line.strip_prefix("Postgres: ")).expect("a line for psql");
    stratavore_chaos::ran::run(farm.command("sh".as_ref()).args(["-c", &format!("{psql} -w -c 'SELECT 1'")]))
        .ok();
    let servers_file = farm.path("home/.local/state/stratavore/local/servers.json");
    let servers: Value =
        serde_json::from_slice(&std::fs::read(servers_file).expect("read servers.json")).expect("JSON");
    let mut seen = 0;
    for process in ["/postgres/process", "/rabbitmq/process", "/rabbitmq/names"] {
        let pid = servers.pointer(process).and_then(|process| process["pid"].as_i64()).expect("a process");
        let pid = i32::try_from(pid).expect("a process id");
        let sockets =
            eventually("a port", SOON, || Some(listening(pid)).filter(|all| !all.is_empty()).ok_or(pid));
        assert!(sockets.iter().all(|socket| is_loopback(socket)), "{process}: {sockets:?}");
        seen += sockets.len();
    }
    assert!(seen >= 4, "RabbitMQ has a port for Erlang besides its own");
    farm.bare(&["down", "--purge"]).ok();
}
