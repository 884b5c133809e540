//! Starts, stops and signals the nodes of a [`LocalFarm`], the cluster that a test runs on this machine. The parameter
//! `at` is an index into its nodes.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually};
use crate::http;
use crate::ports::Ports;
use crate::ran::{Ran, run};
use crate::spawned::Spawned;
use crate::wall_clock;

use super::LocalFarm;

/// Short, because a local connection either succeeds immediately or never.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// One node of a farm.
#[derive(Debug)]
pub struct Node {
    /// Its data directory.
    pub data: PathBuf,
    /// Where it listens.
    pub ports: Ports,
    /// The address it is reached at.
    pub address: IpAddr,
    /// The name of its network namespace, if the farm uses namespaces.
    pub place: Option<String>,
    /// How far its clock is ahead of this machine's, in seconds.
    pub clock_ahead_s: i64,
    /// `STEP:N` makes the node die the Nth time it reaches that step of exporting events. Only debug builds support
    /// this.
    pub dies_at_step: Option<String>,
    /// The process, once started.
    pub process: Option<Spawned>,
}

impl Node {
    /// Describes a node at `address` with free ports.
    #[must_use]
    pub fn new(data: PathBuf, address: IpAddr) -> Self {
        Self {
            data,
            ports: Ports::free(),
            address,
            place: None,
            clock_ahead_s: 0,
            dies_at_step: None,
            process: None,
        }
    }

    pub(super) fn place(&mut self, (place, address): (String, IpAddr)) {
        (self.place, self.address) = (Some(place), address);
    }

    /// Where clients reach it.
    #[must_use]
    pub fn endpoint(&self) -> String {
        SocketAddr::new(self.address, self.ports.grpc).to_string()
    }

    /// Where agents connect.
    #[must_use]
    pub fn quic(&self) -> SocketAddr {
        (self.address, self.ports.quic).into()
    }

    /// The address through which hosts and other nodes join.
    #[must_use]
    pub fn join_server(&self) -> String {
        SocketAddr::new(self.address, self.ports.join).to_string()
    }

    /// Whether its process is alive. A process stopped with SIGSTOP counts as alive.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.ended().is_none())
    }
}

impl LocalFarm {
    /// Process ids of the nodes that have been started.
    #[must_use]
    pub fn node_pids(&self) -> Vec<i32> {
        self.nodes.iter().filter_map(|node| node.process.as_ref().map(Spawned::pid)).collect()
    }

    /// Runs `stratavored init` with the first node's ports.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn init_node(&self) {
        let first = &self.nodes[0];
        let mut command = self.node_command(0, "init");
        command.arg("--advertise").arg(first.address.to_string());
        run(command.args(first.ports.flags())).ok();
        std::fs::copy(first.data.join("admin.yaml"), self.path("admin.yaml"))
            .expect("copy the admin's context");
    }

    /// Builds the command `stratavored WHAT --data-dir …` for node `at`, with the farm's configuration.
    #[must_use]
    pub fn node_command(&self, at: usize, what: &str) -> Command {
        let node = &self.nodes[at];
        // A release build cannot be told to die at a step.
        let program =
            if node.dies_at_step.is_some() { Binaries::of_this_build().node() } else { self.binaries.node() };
        let mut command = self.member_command(node.place.as_deref(), &program);
        command.arg(what).arg("--data-dir").arg(&node.data);
        if node.clock_ahead_s != 0 {
            command.envs(wall_clock::ahead_by(node.clock_ahead_s, self.root()));
        }
        if let Some(step) = &node.dies_at_step {
            command.env("STRATAVORE_TEST_DIE_AT_STEP", step);
        }
        // Most tests have a scripted model and no project file. Earlier releases refuse the setting.
        if !self.plan.has_auto_setup
            && [Binaries::locate().node(), Binaries::of_this_build().node()].contains(&program)
        {
            command.env("STRATAVORE_SESSIONS__AUTO_SETUP", "false");
        }
        if self.configuration().exists() {
            command.arg("--config").arg(self.configuration());
        }
        command
    }

    /// Runs `stratavored restore` with the first node's directory and ports, without checking that it succeeds. The backup's logins
    /// are kept even if the revocations are unknown.
    #[must_use]
    #[track_caller]
    pub fn try_restore(&self, file: &std::path::Path, more: &[&str]) -> Ran {
        self.try_restore_undecided(file, &[&["--keep-logins"], more].concat())
    }

    /// Like [`Self::try_restore`], without a decision about the logins.
    #[must_use]
    #[track_caller]
    pub fn try_restore_undecided(&self, file: &std::path::Path, more: &[&str]) -> Ran {
        let mut command = self.node_command(0, "restore");
        let address = self.nodes[0].address.to_string();
        command.arg("--from").arg(file).args(["--advertise", &address]).args(more);
        run(command.args(self.nodes[0].ports.flags()))
    }

    /// Joins and starts another node, and returns its index. Waits until the node serves requests, but not until it is a
    /// voter.
    ///
    /// # Panics
    /// When it cannot join or does not come up.
    #[track_caller]
    pub fn add_node(&mut self) -> usize {
        let at = self.prepare_node();
        let token = self.token("node", &[]);
        self.try_join_node(at, &token).ok();
        self.start_node_at(at);
        at
    }

    /// Chooses the directory, address and ports of another node without joining it, and returns its index.
    pub fn prepare_node(&mut self) -> usize {
        let at = self.nodes.len();
        let mut node = Node::new(self.path(&format!("n{at}")), [127, 0, 0, 1].into());
        if let Some(network) = &mut self.network {
            node.place(network.join(&format!("n{at}")));
        }
        self.nodes.push(node);
        at
    }

    /// Runs `stratavored join` for node `at` against all running nodes, without checking that it succeeds.
    #[must_use]
    #[track_caller]
    pub fn try_join_node(&mut self, at: usize, token: &std::path::Path) -> Ran {
        let servers = self.join_servers();
        let node = &self.nodes[at];
        let mut command = self.node_command(at, "join");
        command.arg("--server").arg(servers).arg("--token-file").arg(token);
        run(command.arg("--advertise").arg(node.address.to_string()).args(node.ports.flags()))
    }

    /// The join addresses of all running nodes, separated by commas.
    #[must_use]
    pub fn join_servers(&mut self) -> String {
        let running = self.nodes.iter_mut().filter_map(|node| node.is_running().then(|| node.join_server()));
        running.collect::<Vec<_>>().join(",")
    }

    /// Starts the first node and waits until it serves requests.
    ///
    /// # Panics
    /// When it does not come up.
    #[track_caller]
    pub fn start_node(&mut self) {
        self.start_node_at(0);
    }

    /// Starts node `at` and waits until it serves requests.
    ///
    /// # Panics
    /// When it does not come up.
    #[track_caller]
    pub fn start_node_at(&mut self, at: usize) {
        self.spawn_node(at);
        self.await_node_at(at);
    }

    /// Starts node `at` without waiting for it.
    pub fn spawn_node(&mut self, at: usize) {
        self.spawn_node_with(at, &[]);
    }

    /// Like [`Self::spawn_node`], with extra flags.
    pub fn spawn_node_with(&mut self, at: usize, flags: &[String]) {
        let mut command = self.node_command(at, "run");
        command.args(flags);
        let (name, log) = if at == 0 {
            ("node".to_owned(), "logs/node.log".to_owned())
        } else {
            (format!("node-{at}"), format!("logs/node-{at}.log"))
        };
        self.nodes[at].process = Some(Spawned::start(&name, &mut command, &self.path(&log)));
    }

    /// Waits until the first node serves requests.
    ///
    /// # Panics
    /// When the node exits or does not become ready; shows its log.
    #[track_caller]
    pub fn await_node(&mut self) {
        self.await_node_at(0);
    }

    /// Waits until `/readyz` of node `at` succeeds. That page is unreachable in a network namespace, so there this waits
    /// for the API port to accept connections.
    ///
    /// # Panics
    /// When the node exits or does not become ready; shows its log.
    #[track_caller]
    pub fn await_node_at(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        eventually(&format!("node {at} to be ready"), SOON, || {
            if let Some(status) = node.process.as_mut().and_then(Spawned::ended) {
                let log = node.process.as_ref().map(Spawned::log).unwrap_or_default();
                panic!("node {at} exited with {status}:\n{log}");
            }
            if node.place.is_some() {
                let api = (node.address, node.ports.grpc).into();
                return TcpStream::connect_timeout(&api, CONNECT_TIMEOUT)
                    .map(drop)
                    .map_err(|e| e.to_string());
            }
            match http::get(node.ports.metrics, "/readyz") {
                Ok((200, _)) => Ok(()),
                Ok((code, body)) => Err(format!("/readyz answers {code}: {body}")),
                Err(error) => Err(error.to_string()),
            }
        });
    }

    /// Runs the first node until it exits, for tests that expect it to refuse to start.
    #[must_use]
    #[track_caller]
    pub fn run_node_to_end(&self, more: &[&str]) -> Ran {
        run(self.node_command(0, "run").args(more))
    }

    /// Runs node `at` until it exits, for tests that expect it to refuse to start.
    #[must_use]
    #[track_caller]
    pub fn run_node_at_to_end(&self, at: usize) -> Ran {
        run(&mut self.node_command(at, "run"))
    }

    /// Sends SIGKILL to the first node.
    ///
    /// # Panics
    /// When none was started.
    pub fn kill_node(&mut self) {
        self.kill_node_at(0);
    }

    /// Sends SIGKILL to node `at`.
    ///
    /// # Panics
    /// When it was not started.
    pub fn kill_node_at(&mut self, at: usize) {
        self.nodes[at].process.as_mut().expect("a started node").kill9();
    }

    /// Sends SIGTERM to node `at` and waits for it to exit.
    ///
    /// # Panics
    /// When it was not started, or does not exit successfully.
    #[track_caller]
    pub fn stop_node_at(&mut self, at: usize) {
        let status = self.nodes[at].process.as_mut().expect("a started node").stop();
        assert!(status.success(), "node {at} ended with {status}");
    }

    /// Sends SIGSTOP to node `at`, which keeps its connections open but stops responding.
    ///
    /// # Panics
    /// When it was not started.
    pub fn freeze_node(&self, at: usize) {
        self.nodes[at].process.as_ref().expect("a started node").signal(Signal::STOP);
    }

    /// Sends SIGCONT to node `at`.
    ///
    /// # Panics
    /// When it was not started.
    pub fn thaw_node(&self, at: usize) {
        self.nodes[at].process.as_ref().expect("a started node").signal(Signal::CONT);
    }
}
