//! Tests that unread data blocks nothing else: runners' output, input that a program does not read, and logs.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::Signal;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::processes::signal;

/// About half the capacity of a Linux pipe. A pipe may be full below its nominal capacity, because writes can leave
/// pages partly empty.
const MUCH_OF_A_PIPE: u64 = 32 * 1024;

/// Readers of each kind. Together they more than fill any window that their streams could share.
const READERS: usize = 12;
const TYPISTS: usize = 6;

/// The number of lease renewals that the test waits for.
const RENEWALS: usize = 5;

/// Processes that are killed with the test.
struct Stuck(Vec<Child>);

impl Drop for Stuck {
    fn drop(&mut self) {
        for child in &mut self.0 {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

/// Builds a CLI command for a node chosen round-robin by `number`. A node that is not the host's gateway relays through it.
fn client(farm: &LocalFarm, number: usize, arguments: &[&str]) -> Command {
    let endpoint = farm.nodes[number % farm.nodes.len()].endpoint();
    let mut command = farm.cli_command_as(&farm.admin_context(), &["--cluster", &endpoint]);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

fn is_full(pipe: &impl AsFd) {
    eventually("a full pipe", SOON, || match rustix::io::ioctl_fionread(pipe.as_fd()) {
        Ok(bytes) if bytes > MUCH_OF_A_PIPE => Ok(()),
        held => Err(format!("{held:?}")),
    });
}

fn host(farm: &LocalFarm) -> serde_json::Value {
    let hosts = farm.cli_until_ok(&["hosts", "-o", "json"]).items("HostList");
    hosts.into_iter().find(|host| host["name"] == "host-0").expect("the host")
}

fn term(farm: &LocalFarm) -> Option<u64> {
    let nodes = farm.node_statuses().expect("cluster status");
    nodes.iter().filter_map(|(_, node)| node["term"].as_u64()).max()
}

/// Checks that the host renews its lease, which is the only way that the remaining time can grow.
fn is_renewed(farm: &LocalFarm) {
    let mut before = i64::MAX;
    eventually("a renewal", SOON, || {
        let left = host(farm)["lease_ms_left"].as_i64().unwrap_or(0);
        if left > std::mem::replace(&mut before, left) { Ok(()) } else { Err(left) }
    });
}

#[test]
fn a_client_that_stops_reading_delays_no_other_client() {
    // Two hosts, because the lease of a cluster's only host is unbounded.
    let farm = Plan::default().nodes(3).agents(2).start();
    farm.project("demo");
    let here = ["--host", "host-0"];
    let loud = farm.running("demo", &here, &["sh", "-c", "seq 2000000; exec sleep 100000"]);
    let quiet = farm.running("demo", &here, &["sh", "-c", "echo here I am; exec sleep 100000"]);
    let (gateway, first_term) = (text(&host(&farm), "gateway"), term(&farm));

    // `logs R | less`, left open.
    let mut stuck = Stuck(Vec::new());
    for reader in 0..READERS {
        let child = client(&farm, reader, &["logs", &loud]).stdout(Stdio::piped()).spawn();
        stuck.0.push(child.expect("start a client"));
    }
    let pipes: Vec<&ChildStdout> = stuck.0.iter().filter_map(|child| child.stdout.as_ref()).collect();
    pipes.into_iter().for_each(is_full);
    // Programs that read nothing of what is typed.
    for typist in 0..TYPISTS {
        let deaf = farm.running("demo", &["--host", "host-0", "--no-tty"], &["sleep", "100000"]);
        let zeroes = File::open("/dev/zero").expect("open /dev/zero");
        let child = client(&farm, typist, &["attach", &deaf]).stdin(zeroes).spawn();
        stuck.0.push(child.expect("start a client"));
    }

    for _ in 0..RENEWALS {
        is_renewed(&farm);
        for node in 0..farm.nodes.len() {
            let shown = farm.cli_through(node, &["screen", &quiet]).ok();
            assert!(shown.stdout.contains("here I am"), "{shown}");
        }
    }
    // On a machine that is paused for seconds there is an election, after which hosts move too.
    let kept = text(&host(&farm), "gateway") == gateway || term(&farm) > first_term;
    assert!(kept, "the agent treated its connection as dead and changed gateway");
}

/// Starts a program whose stderr is never read, and makes it log more than a pipe holds.
fn with_unread_log(mut command: Command) -> Child {
    // Include the libraries' trace output.
    command.env("STRATAVORE_LOG__LEVEL", "trace,openraft=trace").stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(Stdio::piped()).spawn().expect("start a program")
}

fn pid(program: &Child) -> i32 {
    i32::try_from(program.id()).expect("a process id")
}

#[test]
fn a_log_that_nobody_reads_stops_neither_node_nor_agent() {
    let mut farm = LocalFarm::start();
    farm.project("demo");
    farm.agents[0].process.as_mut().expect("the agent").stop();
    farm.stop_node_at(0);

    let mut node = with_unread_log(farm.node_command(0, "run"));
    let mut agent = with_unread_log(farm.agent_command(0));
    is_full(node.stderr.as_ref().expect("its log"));
    is_full(agent.stderr.as_ref().expect("its log"));
    farm.await_host("host-0", "ready");
    for _ in 0..20 {
        farm.cli(&["kill", &farm.running("demo", &[], &["sleep", "100000"]), "--force"]).ok();
    }

    // A reader that resumes is told how much it missed, and gets all of the final output.
    let log = BufReader::new(node.stderr.take().expect("its log"));
    let reading = std::thread::spawn(move || log.lines().map_while(Result::ok).collect::<Vec<_>>());
    for program in [&agent, &node] {
        signal(pid(program), Signal::TERM);
    }
    assert!(agent.wait().expect("wait for the agent").success());
    assert!(node.wait().expect("wait for the node").success());
    let lines = reading.join().expect("read its log");
    for wanted in ["lines of this log are missing here", "node stopped"] {
        assert!(lines.iter().any(|line| line.contains(wanted)), "{wanted}: not in {} lines", lines.len());
    }
}
