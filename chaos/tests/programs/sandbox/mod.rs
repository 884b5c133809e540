//! Tests `--isolation sandbox` and `container`. Each host has its own files, processes and network namespace, and every server that
//! a test aims at is one that the test has started in there.

mod agents;
mod defaults;
mod disk;
mod docker;
mod egress;
mod environments;
mod escapes;
mod evidence;
mod files;
mod freshness;
mod git;
mod git_https;
mod history;
mod images;
mod init;
mod inside;
mod languages;
mod large_trees;
mod left_out;
mod nginx;
mod page;
mod pause;
mod personal;
mod plain;
mod plans;
mod redirection;
mod remedies;
mod repositories;
mod run;
mod second_opinion;
mod servers;
mod suites;
mod test_reports;
mod toolchains;

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::{fs, thread};

use parking_lot::Mutex;
use serde_json::Value;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::network::Network;
use stratavore_chaos::podman::Podman;
use stratavore_chaos::ran::Ran;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_needs as needs;

use super::roles::words;

/// The operator lists the first address, and not the second.
const HOSTS: &str =
    "127.0.0.1 localhost\n127.0.0.2 listed.test asked.test other.test git.test\n127.0.0.3 sneaky.test\n";

const WAITS: &str = "echo has started; exec sleep 3000";

/// A farm with the project `web`, whose list is empty.
struct Farm {
    farm: SessionFarm,
    podman: Podman,
    /// Has podman's shared store, which the hosts could not see below the farm's root.
    _store: tempfile::TempDir,
}

impl std::ops::Deref for Farm {
    type Target = SessionFarm;

    fn deref(&self) -> &SessionFarm {
        &self.farm
    }
}

/// What a server has been sent.
type Seen = Arc<Mutex<String>>;

impl Farm {
    fn start(hosts: usize) -> Option<Self> {
        Self::start_with(SessionFarm::start, hosts, &[])
    }

    /// `settings` are further variables of the hosts.
    fn start_with(
        start: fn(Plan, usize) -> SessionFarm,
        hosts: usize,
        settings: &[(&str, &str)],
    ) -> Option<Self> {
        if !Network::is_possible() {
            eprintln!("not tested: hosts with networks of their own need root");
            return None;
        }
        needs::require_programs(&["bwrap", "curl"]);
        let (mut farm, store) =
            (start(Plan::default().networked(), 0), tempfile::tempdir_in("/tmp").unwrap());
        let podman = Podman::new(store.path());
        fs::create_dir_all(store.path().join("graph")).unwrap();
        let variables = podman.environment_of_hosts(&farm.path("podman"));
        let settings =
            [("STRATAVORE_AGENT__EGRESS_PRIVATE", "127.0.0.2")].into_iter().chain(settings.iter().copied());
        farm.environment
            .extend(variables.into_iter().chain(settings.map(|(name, value)| (name.into(), value.into()))));
        farm.repository();
        (0..hosts).for_each(|_| add_host(&mut farm));
        farm.project("web");
        farm.cli(&words("quotas set web max-runners 20")).ok();
        farm.cli(&words("projects set web --disallow @detected")).ok();
        Some(Self { farm, podman, _store: store })
    }

    /// The options for each of the two levels.
    fn levels(&self) -> [String; 2] {
        ["--isolation sandbox".into(), format!("--image {}", self.podman.import_base())]
    }

    fn network(&self) -> &Network {
        self.farm.network.as_ref().unwrap()
    }

    /// A command in the network of host-0.
    fn at_host(&self, program: impl AsRef<Path>) -> Command {
        self.command_at(Some("host-0"), program.as_ref())
    }

    /// Answers every request to this port of host-0 with "hello".
    fn web_server(&self, port: u16) -> Seen {
        let (listener, seen) = (
            self.network().within("host-0", || TcpListener::bind(("0.0.0.0", port))).unwrap(),
            Seen::default(),
        );
        let log = Arc::clone(&seen);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let head =
                    BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                *log.lock() += &head.map(|line| line + "\n").collect::<String>();
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\nconnection: close\r\n\r\nhello\n")
                    .ok();
            }
        });
        seen
    }

    /// The name server of host-0, which knows no name.
    fn name_server(&self) -> Seen {
        let (socket, seen) =
            (self.network().within("host-0", || UdpSocket::bind("127.0.0.3:53")).unwrap(), Seen::default());
        let (log, mut query) = (Arc::clone(&seen), [0; 512]);
        thread::spawn(move || {
            while let Ok((length, from)) = socket.recv_from(&mut query) {
                *log.lock() += &String::from_utf8_lossy(&query[..length]);
                // The flags of the answer "no such name".
                query[2..4].copy_from_slice(&[0x81, 0x83]);
                socket.send_to(&query[..length], from).ok();
            }
        });
        seen
    }

    /// Starts a session that only waits, in a copy of the laptop's files.
    #[track_caller]
    fn idle(&self, name: &str, flags: &str) {
        self.cli(&words(&format!("launch web -d --name {name} --from . {flags} -- sleep 3000"))).ok();
        self.await_session(name, "running", |session| session["state"] == "running");
    }

    /// Launches a session that only waits. `line` begins with the project. Returns the notes of its start, once that is complete.
    #[track_caller]
    fn started(&self, name: &str, line: &str) -> String {
        let line = format!("launch {line} -d --name {name} -- sh -c");
        self.cli(&[&words(&line)[..], &[WAITS]].concat()).ok();
        self.await_start(name)
    }

    /// For a session that runs [`WAITS`].
    #[track_caller]
    fn await_start(&self, name: &str) -> String {
        self.await_session(name, "started", |session| {
            let output = self.cli(&["logs", session["runner"].as_str().unwrap_or(name)]).stdout;
            output.trim_end().ends_with("has started")
        });
        let is_complete = |session: &Value| {
            let has_phase = |name| {
                session["start"]["phases"]
                    .as_array()
                    .is_some_and(|all| all.iter().any(|phase| phase["name"] == name))
            };
            let last =
                if text(session, "tree").starts_with("/workspace/") { "sandbox" } else { "conversation" };
            has_phase(last) && session["start"]["waits_for"].is_null()
        };
        self.await_session(name, "reported", |session| session["state"] == "running" && is_complete(session))
            ["start"]["notes"]
            .to_string()
    }

    #[track_caller]
    fn assert_prints(&self, line: &str, parts: &[&str]) {
        let ran = self.cli(&words(line)).ok();
        assert!(parts.iter().all(|part| ran.stdout.contains(part)), "{parts:?}: {ran}");
    }

    /// Runs a script in the data directory of host-0.
    #[track_caller]
    fn on_host(&self, script: &str) -> String {
        self.laptop(&format!("cd {}/host-0; {script}", self.disk(0).display()))
    }

    /// The megabytes that host-0 has for sessions, with each file counted once.
    fn megabytes(&self) -> u64 {
        self.on_host("du -scm sessions projects environments 2>/dev/null | tail -n 1 | cut -f1")
            .trim()
            .parse()
            .unwrap()
    }

    /// Runs a script beside a session. Its stderr is part of the result.
    #[track_caller]
    fn attempt(&self, name: &str, script: &str) -> String {
        self.beside(name, &format!("exec 2>&1; set +e; {script}\ntrue"))
    }

    /// Launches a script in a copy of the laptop's files, and returns the runner and its output once it has ended.
    #[track_caller]
    fn outcome(&self, flags: &str, script: &str) -> (Value, Ran) {
        let id = text(
            &self.launch("web", &words(&format!("--from . --no-tty {flags}")), &["sh", "-c", script]),
            "id",
        );
        (self.ended(&id), self.cli(&["logs", &id]).ok())
    }

    #[track_caller]
    fn ended(&self, id: &str) -> Value {
        eventually("the runner to end", TIMEOUT, || {
            let runner = self.runner(id);
            if runner["state"] == "terminated" || runner["state"] == "failed" {
                Ok(runner)
            } else {
                Err(runner)
            }
        })
    }

    /// Waits until the record of `name` has a line for `host` that meets the condition.
    #[track_caller]
    fn await_traffic(&self, name: &str, host: &str, condition: impl Fn(&Value) -> bool) {
        eventually(&format!("the record of {host}"), TIMEOUT, || {
            let hosts = self.cli(&["sessions", "network", name, "-o", "json"]).ok().items("NetworkHostList");
            hosts
                .iter()
                .any(|line| line["host"] == host && condition(line))
                .then_some(())
                .ok_or_else(|| format!("{hosts:?}"))
        });
    }

    /// Waits until no process of the hosts has `marker` as an argument.
    #[track_caller]
    fn await_gone(&self, marker: &str) {
        eventually(&format!("{marker} to be gone"), TIMEOUT, || {
            let left = Vec::from_iter(
                self.processes()
                    .into_iter()
                    .filter(|process| process.arguments.iter().any(|word| word == marker)),
            );
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        });
    }
}

fn add_host(farm: &mut SessionFarm) {
    let etc = farm.disk(farm.agents.len()).join("etc");
    fs::create_dir_all(&etc).unwrap();
    fs::write(etc.join("hosts"), HOSTS).unwrap();
    fs::write(etc.join("resolv.conf"), "nameserver 127.0.0.3\noptions timeout:1 attempts:1\n").unwrap();
    farm.add_host();
}

/// With an older bubblewrap a host copies environments.
pub(crate) fn has_overlays() -> bool {
    let version = stratavore_chaos::ran::run(Command::new("bwrap").arg("--version")).ok().stdout;
    let is_new = version.trim().split([' ', '.']).filter_map(|part| part.parse::<u32>().ok()).ge([0, 12]);
    if !is_new {
        eprintln!("not tested: the overlays of a stored environment need bubblewrap 0.12");
    }
    is_new
}
