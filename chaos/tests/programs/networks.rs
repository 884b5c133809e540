//! Tests clusters on restrictive networks: without UDP, behind an HTTP proxy, and without IPv4.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::network::Network;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::spawned::Spawned;

const HOST: &str = "host-0";
const PASSWORD: &str = "correct-horse";

/// Enough output to fill many datagrams.
const LINES: usize = 20_000;

fn network(farm: &mut LocalFarm) -> &mut Network {
    farm.network.as_mut().expect("a networked farm")
}

#[track_caller]
fn await_transport(farm: &LocalFarm, transport: &str) {
    eventually(&format!("the host to be connected over {transport}"), SOON, || {
        let ran = farm.cli_until_ok(&["hosts", "-o", "json"]);
        let hosts = ran.items("HostList");
        if hosts[0]["state"] == "ready" && hosts[0]["transport"] == transport {
            Ok(())
        } else {
            Err(ran.stdout)
        }
    });
}

#[track_caller]
fn runs_a_command(farm: &LocalFarm) {
    let runner = text(&farm.launch("demo", &[], &["seq", &LINES.to_string()]), "id");
    farm.await_runner(&runner, "terminated");
    let output = farm.cli_until_ok(&["logs", &runner]).stdout;
    let numbers: Vec<usize> = output.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    assert!(
        numbers.iter().copied().eq(1..=LINES),
        "{} of {LINES} lines, or in the wrong order",
        numbers.len()
    );
}

/// Starts tinyproxy on a machine of its own, for the user `ann`. The farm ends it.
fn start_proxy(farm: &mut LocalFarm) -> (Spawned, SocketAddr) {
    let (place, ip) = network(farm).join("proxy");
    let address = SocketAddr::new(ip, Ports::free().grpc);
    let file = farm.path("tinyproxy.conf");
    let settings = format!("Listen {ip}\nPort {}\nBasicAuth ann {PASSWORD}\n", address.port());
    std::fs::write(&file, settings).expect("write the proxy's configuration");
    let mut command = farm.command_at(Some(&place), Path::new("tinyproxy"));
    let proxy =
        Spawned::start("tinyproxy", command.arg("-d").arg("-c").arg(&file), &farm.path("logs/proxy.log"));
    eventually("the proxy to listen", SOON, || TcpStream::connect(address).map(drop));
    (proxy, address)
}

#[test]
fn a_host_uses_tcp_while_udp_is_blocked() {
    if !Network::is_possible() {
        return eprintln!("not tested: firewalls need root");
    }
    let mut farm = Plan::default().networked().start();
    farm.project("demo");
    await_transport(&farm, "udp");
    let sleeper = farm.running("demo", &[], &["sleep", "3600"]);
    let pid = farm.pid_of(&sleeper);

    network(&mut farm).drop_arriving("n0", "meta l4proto udp");
    await_transport(&farm, "tcp");
    let table = farm.cli(&["hosts"]).ok().stdout;
    assert!(table.contains("TRANSPORT") && table.contains("tcp"), "{table}");
    runs_a_command(&farm);

    // Both ends find each other again, although UDP has never worked for the new process.
    farm.kill_agent(0);
    farm.start_agent(0);
    await_transport(&farm, "tcp");
    runs_a_command(&farm);
    farm.kill_node();
    farm.start_node();
    await_transport(&farm, "tcp");
    runs_a_command(&farm);

    network(&mut farm).remove_firewall("n0");
    farm.kill_agent(0);
    farm.start_agent(0);
    await_transport(&farm, "udp");
    farm.await_runner(&sleeper, "running");
    assert_eq!(farm.pid_of(&sleeper), pid);
}

#[test]
fn a_host_joins_and_works_through_an_http_proxy() {
    if !Network::is_possible() {
        return eprintln!("not tested: firewalls need root");
    }
    let mut farm = Plan::default().agents(0).networked().start();
    farm.project("demo");
    let (_proxy, address) = start_proxy(&mut farm);
    let from_node = format!("ip saddr {}", farm.nodes[0].address);
    network(&mut farm).join(HOST);
    network(&mut farm).drop_arriving(HOST, &from_node);
    let data = farm.path("a0");

    farm.environment
        .push(("STRATAVORE_AGENT__HTTP_PROXY".into(), format!("http://ann:mistyped@{address}").into()));
    let refused =
        farm.try_join(HOST, &data, &farm.token("host", &[]), &[]).exits(7).says(&["user and password"]);
    assert!(!refused.stderr.contains("mistyped"), "{refused}");
    farm.environment.pop();

    farm.environment.push(("HTTPS_PROXY".into(), format!("http://ann:{PASSWORD}@{address}").into()));
    farm.join_agent(HOST, &data);
    farm.start_agent(0);
    await_transport(&farm, "tcp-proxy");
    runs_a_command(&farm);
    assert!(!farm.agents[0].process.as_ref().expect("a started agent").log().contains(PASSWORD));
}

#[test]
fn a_proxy_of_the_environment_that_does_not_work_is_bypassed() {
    if !Network::is_possible() {
        return eprintln!("not tested: firewalls need root");
    }
    let mut farm = Plan::default().agents(0).networked().start();
    network(&mut farm).drop_arriving("n0", "meta l4proto udp");
    // Nothing listens on the host's own loopback interface.
    farm.environment.push(("HTTPS_PROXY".into(), "http://127.0.0.1:3128".into()));
    let data = farm.path("a0");
    farm.join_agent(HOST, &data);
    farm.start_agent(0);
    await_transport(&farm, "tcp");
}

#[test]
fn a_node_whose_tcp_port_is_taken_starts_and_binds_it_later() {
    let mut farm = Plan::default().agents(0).start();
    farm.stop_node_at(0);
    let address = farm.nodes[0].quic();
    let holder = TcpListener::bind(address).expect("take the port");
    farm.start_node();
    let data = farm.path("a0");
    farm.join_agent(HOST, &data);
    farm.start_agent(0);
    let node = farm.nodes[0].process.as_ref().expect("a started node");
    eventually_true("the node's warning", SOON, || node.log().contains("over UDP only"));
    drop(holder);
    eventually("the node to take the port", SOON, || TcpStream::connect(address).map(drop));
}

#[test]
fn a_cluster_works_without_ipv4() {
    if !Network::is_possible() {
        return eprintln!("not tested: network namespaces need root");
    }
    let mut farm = Plan::default().nodes(3).ipv6_only().start();
    assert!(farm.nodes.iter().all(|node| node.address.is_ipv6()));
    farm.project("demo");
    runs_a_command(&farm);

    network(&mut farm).drop_arriving(HOST, "meta l4proto udp");
    await_transport(&farm, "tcp");
    runs_a_command(&farm);
}
