//! A scenario that performs each kind of user action once. Compatibility tests record what a release stores, sends and
//! prints during it, and check later versions against that record. This file has what the first release offered;
//! [`super::sessions`] has what the second added, [`super::automation`] the third, [`super::team`] the fourth,
//! [`super::unattended`] the fifth and [`super::changes`] the sixth. A later release adds steps, and takes none away.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::Value;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually, eventually_true};
use crate::farm::{LocalFarm, text};
use crate::ran::{Ran, run};
use crate::sessions::SessionFarm;

use super::shapes::Shapes;

/// Project names that the first release allowed and that later became command names.
pub const LIKE_COMMANDS: [&str; 4] = ["sessions", "budget", "export", "config"];

/// A command that runs until it is killed.
const ENDLESS: [&str; 2] = ["sleep", "1000000"];

/// The scenario's hosts, named after what happens to them.
pub const HOSTS: [&str; 5] = ["stays", "drained", "silent", "leaves", "dead"];

/// What was observed during the scenario.
#[derive(Debug, Default)]
pub struct Seen {
    /// Fields of everything printed with `-o json`.
    pub shapes: Shapes,
    /// Exit codes, each with the case that produced it.
    pub codes: BTreeSet<String>,
    /// Fields of what REST and MCP have answered.
    pub answers: Shapes,
    /// Fields and headers of what was sent to message services.
    pub notifications: Shapes,
    /// The URL of the webhook channel that stays, and its signing secret.
    pub webhook: [String; 2],
}

/// Returns a node's address. No other test uses this range, so the recorded data can later be reopened at the same
/// address.
pub(super) fn address(node: u8) -> IpAddr {
    [127, 83, 0, node].into()
}

/// Joins and starts another node at its own address, and returns its index.
#[track_caller]
fn add_node(farm: &mut LocalFarm, number: u8) -> usize {
    let at = farm.prepare_node();
    farm.nodes[at].address = address(number);
    let token = farm.token("node", &[]);
    farm.try_join_node(at, &token).ok();
    farm.start_node_at(at);
    at
}

/// Returns a farm with nothing started, whose hosts will find the scripted agent.
pub(super) fn empty(programs: &Binaries) -> SessionFarm {
    let mut farm = SessionFarm::around(LocalFarm::empty());
    farm.use_programs(programs);
    let bin = farm.path("bin");
    std::fs::create_dir(&bin).expect("make a directory");
    std::os::unix::fs::symlink(Binaries::scripted(), bin.join("claude")).expect("install the scripted agent");
    // Hosts store their PATH, so it must say nothing about the machine that records.
    farm.environment.push(("PATH".into(), format!("{}:/usr/local/bin:/usr/bin:/bin", bin.display()).into()));
    farm
}

/// Writes the nodes' configuration: `sections`, and the farm's directory `archive` as the archive of sessions.
pub fn configure(farm: &LocalFarm, sections: &str) {
    let archive = farm.path("archive");
    std::fs::create_dir_all(&archive).expect("make the archive's directory");
    configure_without_archive(
        farm,
        &format!("{sections}sessions:\n  archive: file://{}\n", archive.display()),
    );
}

/// Like [`configure`], for a cluster whose backups must contain its sessions.
pub fn configure_without_archive(farm: &LocalFarm, sections: &str) {
    // Fewer heartbeats, as in every other farm of debug builds. In the file, they do not show among the recorded defaults.
    let text = format!("{sections}raft:\n  heartbeat_ms: 300\n");
    std::fs::write(farm.configuration(), text).expect("write the configuration");
}

/// Starts a cluster of three nodes and all [`HOSTS`] from `programs`, with `sections` as its configuration.
///
/// # Panics
/// When it does not come up.
#[must_use]
#[track_caller]
pub fn found(programs: &Binaries, sections: &str) -> SessionFarm {
    let mut farm = empty(programs);
    configure(&farm, sections);
    farm.nodes[0].address = address(1);
    farm.init_node();
    farm.start_node();
    add_node(&mut farm, 2);
    add_node(&mut farm, 3);
    farm.await_voters(3);
    for (at, host) in HOSTS.iter().enumerate() {
        let data = farm.path(&format!("a{at}"));
        farm.join_agent(host, &data);
        farm.start_agent(at);
    }
    farm
}

/// A cluster with [`HOSTS`], Postgres and RabbitMQ that runs the scenario.
#[derive(Debug)]
pub struct Life<'a> {
    pub(super) farm: &'a mut SessionFarm,
    pub(super) seen: Seen,
}

impl<'a> Life<'a> {
    /// Runs the whole scenario and returns what it observed. Runners that are still running are left running.
    ///
    /// # Panics
    /// When a command has an unexpected result.
    #[track_caller]
    pub fn live(farm: &'a mut SessionFarm) -> Seen {
        let mut life = Self { farm, seen: Seen::default() };
        life.projects();
        life.runners_that_end();
        life.runners_that_stay();
        life.people();
        life.second_release();
        life.hosts();
        life.nodes();
        life.read_only_commands();
        life.refusals();
        life.seen
    }

    /// Runs a command that has to succeed, and records the fields that it prints.
    #[track_caller]
    pub(super) fn run_and_record(&mut self, command: &str, arguments: &[&str]) -> Ran {
        let line: Vec<&str> =
            ["-o", "json"].into_iter().chain(command.split(' ')).chain(arguments.iter().copied()).collect();
        self.record(command, self.farm.cli(&line).ok())
    }

    #[track_caller]
    pub(super) fn record(&mut self, command: &str, ran: Ran) -> Ran {
        if let Err(error) = self.seen.shapes.add(command, &ran.stdout) {
            panic!("stdout is not JSON ({error}): {ran}");
        }
        ran
    }

    /// Checks that a command exited with `code`, and records the code under the description `what`.
    #[track_caller]
    pub(super) fn ended(&mut self, ran: Ran, code: u8, what: &str) {
        ran.exits(code.into());
        self.seen.codes.insert(format!("{what}: {code}"));
    }

    #[track_caller]
    fn launch(&mut self, name: &str, flags: &[&str], command: &[&str]) {
        let line = [&["web", "--detach", "--name", name], flags, &["--"], command].concat();
        self.run_and_record("launch", &line);
    }

    /// Waits until the runner `name` is in `state`.
    #[track_caller]
    fn await_state(&self, name: &str, state: &str) -> Value {
        eventually(&format!("{name} to be {state}"), SOON, || {
            let runners = self.farm.runners();
            let runner =
                runners.into_iter().find(|runner| runner["name"] == name).ok_or("it is not listed")?;
            if runner["state"] == state { Ok(runner) } else { Err(runner.to_string()) }
        })
    }

    fn projects(&mut self) {
        let web = ["web", "--path", "/tmp", "--max-runners", "40", "--"];
        self.run_and_record("new", &[&web[..], &ENDLESS].concat());
        for name in LIKE_COMMANDS {
            self.run_and_record("new", &[name, "--path", "/tmp"]);
        }
        self.run_and_record("new", &["narrow", "--path", "/tmp", "--max-runners", "2"]);
        self.run_and_record("quotas set", &["narrow", "max-runners", "1"]);
        for command in ["projects", "quotas", "quotas list"] {
            self.run_and_record(command, &[]);
        }
    }

    fn runners_that_end(&mut self) {
        self.launch("well", &["-e", "COLOUR=green"], &["sh", "-c", "echo it went well"]);
        self.launch("badly", &["--no-tty"], &["sh", "-c", "echo it went badly >&2; exit 3"]);
        self.launch("crashed", &["--workdir", "/"], &["sh", "-c", "kill -SEGV $$"]);
        self.launch("missing", &[], &["/no/such/program"]);
        self.launch("nowhere", &["--workdir", "/no/such/directory"], &ENDLESS);
        self.launch("again", &["--restart", "on-failure"], &["sh", "-c", "echo once more; exit 7"]);
        self.launch("killed", &[], &ENDLESS);
        self.await_state("killed", "running");
        self.run_and_record("kill", &["killed"]);
        for name in ["well", "badly", "crashed", "missing", "nowhere", "again"] {
            self.run_and_record("wait", &[name]);
        }
        let ran = self.farm.cli(&["wait", "badly", "--propagate-exit"]);
        self.ended(ran, 3, "wait --propagate-exit, as the command did");
    }

    fn runners_that_stay(&mut self) {
        let here = ["--host", HOSTS[0]];
        let with = |flags: &[&'static str]| [&here[..], flags].concat();
        self.launch("kept", &with(&[]), &["sh", "-c", "echo it lives; exec sleep 1000000"]);
        let stop = ["--no-tty", "--on-disconnect", "stop", "--hold", "60s", "-e", "KEY=value"];
        self.launch("stopped", &with(&stop), &ENDLESS);
        self.launch("sized", &with(&["--slots", "3", "--cpu", "100m", "--memory", "64M"]), &ENDLESS);
        self.launch("steady", &with(&["--restart", "always"]), &ENDLESS);
        self.launch("restarted", &with(&[]), &ENDLESS);
        self.launch("waits", &["--label", "never=yes"], &ENDLESS);
        for name in ["kept", "stopped", "sized", "steady", "restarted"] {
            self.await_state(name, "running");
        }
        self.run_and_record("restart", &["restarted"]);
        self.await_state("restarted", "running");
        let two = ["narrow", "--count", "2", "--detach", "--host", HOSTS[0], "--"];
        self.run_and_record("launch", &[&two[..], &ENDLESS].concat());
        self.run_and_record("send", &["kept", "typed", "--key", "enter"]);
        eventually_true("output to be stored", SOON, || {
            self.farm.cli(&["logs", "kept"]).ok().stdout.contains("it lives")
        });
        for (command, arguments) in [
            ("runners", &["--all"][..]),
            ("runners", &["--stale"][..]),
            ("describe", &["kept"][..]),
            ("screen", &["kept"][..]),
            ("explain", &["kept"][..]),
            ("explain", &["waits"][..]),
            ("wait", &["kept", "--for", "running"][..]),
        ] {
            self.run_and_record(command, arguments);
        }
    }

    /// Logs in a second user, who launches a runner, then creates and revokes tokens.
    fn people(&mut self) {
        let token = self.farm.token("user", &["--ttl", "120s"]);
        let servers = self.farm.nodes[0].join_server();
        let login = |farm: &LocalFarm, name: &str| {
            let mut command =
                farm.bare_command(&["login", "--server", &servers, "--name", name, "--token-file"]);
            run(command.arg(&token))
        };
        login(self.farm, "second").ok();
        let again = login(self.farm, "third");
        self.ended(again, 4, "a login with a token that was used");
        self.farm
            .bare(&["--context", "second", "launch", "web", "--detach", "--name", "theirs", "--", "true"])
            .ok();
        self.run_and_record("wait", &["theirs"]);
        self.run_and_record("token create", &["--role", "host", "--label", "zone=a"]);
        let tokens = self.run_and_record("token list", &[]).items("TokenList");
        let unused = tokens.iter().find(|token| token["state"] == "unused").expect("an unused token");
        self.run_and_record("token revoke", &[&text(unused, "id")]);
        self.run_and_record("token create", &["--role", "node", "--ttl", "300s"]);
    }

    fn hosts(&mut self) {
        let [_, drained, silent, leaves, dead] = HOSTS;
        self.run_and_record("hosts label", &[drained, "gpu=yes", "zone=a"]);
        for (host, name) in
            [(drained, "moves"), (silent, "astray"), (silent, "given-up"), (leaves, "goes"), (dead, "lost")]
        {
            self.launch(name, &["--host", host], &ENDLESS);
            self.await_state(name, "running");
        }
        for host in [silent, dead] {
            let at = HOSTS.iter().position(|name| *name == host).expect("a host");
            self.farm.kill_agent(at);
        }
        self.run_and_record("hosts cordon", &[drained]);
        self.run_and_record("hosts uncordon", &[drained]);
        self.run_and_record("hosts drain", &[drained]);
        self.run_and_record("hosts remove", &[leaves, "--force"]);
        for name in ["astray", "given-up", "lost"] {
            self.await_state(name, "lost");
        }
        self.run_and_record("runners declare-dead", &["given-up", "--yes"]);
        self.run_and_record("hosts declare-dead", &[dead, "--yes"]);
        self.run_and_record("hosts", &["--all"]);
    }

    /// One node joins, another leaves, the control plane has a planned outage, and a backup is made.
    fn nodes(&mut self) {
        let leaving = self.farm.follower();
        let id = self.farm.node_id(leaving);
        add_node(self.farm, 4);
        // Refused until the new node has all sessions.
        self.record("cluster remove", self.farm.cli_until_ok(&["-o", "json", "cluster", "remove", &id]));
        let mut removed = self.farm.nodes.remove(leaving);
        removed.process.as_mut().expect("a started node").wait();
        self.farm.await_voters(3);
        self.run_and_record("cluster transfer-leader", &[]);
        self.run_and_record("cluster maintenance", &["--for", "10m"]);
        self.run_and_record("cluster maintenance", &["--end"]);
        self.run_and_record("cluster finalize", &[]);
        // The removal replaces the CA. The recorded login then trusts only the new one, so the backup must have it.
        eventually_true("the CA to be replaced", SOON, || {
            self.farm.events().iter().any(|event| event["type"] == "cluster.ca_changed")
        });
        let backup = self.farm.path("backup");
        self.run_and_record("cluster snapshot", &[&backup.to_string_lossy()]);
    }

    fn read_only_commands(&mut self) {
        for command in [
            "status",
            "status --stale",
            "cluster status",
            "hosts list",
            "events --no-follow",
            "history",
            "audit list",
            "audit verify",
            "health",
            "health --verbose",
            "test api",
            "context list",
            "version",
        ] {
            self.run_and_record(command, &[]);
        }
    }

    fn refusals(&mut self) {
        let refused: [(u8, &str, &[&str]); 10] = [
            (2, "an unknown flag", &["status", "--no-such-flag"]),
            (2, "an impossible value", &["launch", "web", "--count", "0"]),
            (2, "a project with the name of a command", &["new", "status"]),
            (3, "a runner that is not there", &["kill", "no-such-runner"]),
            (3, "a project that is not there", &["launch", "no-such-project", "--detach"]),
            (3, "a host that is not there", &["hosts", "cordon", "no-such-host"]),
            (5, "a project that is there", &["new", "web", "--path", "/tmp"]),
            (6, "a launch over the quota, with --no-queue", &["launch", "narrow", "--detach", "--no-queue"]),
            (
                6,
                "a launch that fits nowhere, with --no-queue",
                &["launch", "web", "-d", "--no-queue", "--label", "no=no"],
            ),
            (8, "a wait that is over", &["--timeout", "1s", "wait", "kept"]),
        ];
        for (code, what, line) in refused {
            let ran = self.farm.cli(line);
            self.ended(ran, code, what);
        }
        // A port that is bound and not listened on refuses every connection.
        let socket = tokio::net::TcpSocket::new_v4().expect("make a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("bind a port");
        let dead = socket.local_addr().expect("the socket's address").to_string();
        let arguments = ["--cluster", &dead, "--timeout", "3s", "status"];
        let ran = run(&mut self.farm.cli_command_as(&self.farm.admin_context(), &arguments));
        self.ended(ran, 7, "nodes that do not answer");
    }
}
