//! Joins, starts, kills and disconnects the agents of a [`LocalFarm`], the cluster that a test runs on this machine. The
//! parameter `at` is an index into its agents.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::eventually::{SOON, eventually};
use crate::ran::{Ran, run};
use crate::spawned::Spawned;

use super::{Agent, LocalFarm};

impl LocalFarm {
    /// Creates a join token for `role`, writes it to a file and returns the file's path.
    ///
    /// # Panics
    /// When the command fails or prints no token.
    #[must_use]
    #[track_caller]
    pub fn token(&self, role: &str, more: &[&str]) -> PathBuf {
        let mut arguments = vec!["token", "create", "--role", role];
        arguments.extend_from_slice(more);
        let ran = self.cli(&arguments).ok();
        let token = ran
            .stdout
            .split(|c: char| c.is_whitespace() || "'\"".contains(c))
            .find(|w| w.starts_with("svt1."));
        let token = token.unwrap_or_else(|| panic!("no token printed: {ran}"));
        let file = self.path(&format!("token-{}", uuid::Uuid::new_v4().simple()));
        std::fs::write(&file, token).expect("write a token file");
        file
    }

    /// Runs `stratavore-agent join` with a token file, without checking that it succeeds.
    #[must_use]
    #[track_caller]
    pub fn try_join(&self, name: &str, data: &Path, token: &Path, more: &[&str]) -> Ran {
        let servers: Vec<String> = self.nodes.iter().map(super::Node::join_server).collect();
        let mut command = self.command_at(self.place_of(name), &self.binaries.agent());
        command.arg("join").arg("--data-dir").arg(data);
        command.arg("--server").arg(servers.join(",")).args(["--name", name]);
        run(command.arg("--token-file").arg(token).args(more))
    }

    /// Joins another host and adds its agent to [`Self::agents`] without starting it.
    ///
    /// # Panics
    /// When joining fails.
    #[track_caller]
    pub fn join_agent(&mut self, name: &str, data: &Path) {
        if let Some(network) = &mut self.network {
            network.join(name);
        }
        let token = self.token("host", &[]);
        let slots = self.plan.slots.to_string();
        let mut more = vec!["--slots", slots.as_str()];
        for label in &self.plan.labels {
            more.extend(["--label", label.as_str()]);
        }
        self.try_join(name, data, &token, &more).ok();
        self.agents.push(Agent { name: name.to_owned(), data: data.to_path_buf(), process: None });
    }

    /// The command line of `stratavore-agent run` for agent `at`.
    #[must_use]
    pub fn agent_command(&self, at: usize) -> Command {
        let agent = &self.agents[at];
        let mut command = self.member_command(self.place_of(&agent.name), &self.binaries.agent());
        command.arg("run").arg("--data-dir").arg(&agent.data);
        command
    }

    /// Returns the name of a host's network namespace, or `None` if the farm runs on loopback.
    fn place_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.network.as_ref().map(|_| name)
    }

    /// Starts an agent and waits until its host is ready.
    ///
    /// # Panics
    /// When it does not become ready.
    #[track_caller]
    pub fn start_agent(&mut self, at: usize) {
        self.spawn_agent(at);
        let name = self.agents[at].name.clone();
        self.await_host(&name, "ready");
    }

    /// Starts an agent without waiting for it.
    pub fn spawn_agent(&mut self, at: usize) {
        let log = self.path(&format!("logs/agent-{at}.log"));
        let process = Spawned::start("agent", &mut self.agent_command(at), &log);
        self.agents[at].process = Some(process);
    }

    /// Sends SIGKILL to an agent.
    ///
    /// # Panics
    /// When it was not started.
    pub fn kill_agent(&mut self, at: usize) {
        self.agents[at].process.as_mut().expect("a started agent").kill9();
    }

    /// Sends SIGSTOP to an agent.
    ///
    /// # Panics
    /// When it was not started.
    pub fn freeze_agent(&self, at: usize) {
        self.agents[at].process.as_ref().expect("a started agent").signal(Signal::STOP);
    }

    /// Sends SIGCONT to an agent.
    ///
    /// # Panics
    /// When it was not started.
    pub fn thaw_agent(&self, at: usize) {
        self.agents[at].process.as_ref().expect("a started agent").signal(Signal::CONT);
    }

    /// Disconnects a host from the network until [`Self::heal_host`].
    ///
    /// # Panics
    /// When the farm has no network.
    pub fn cut_host(&self, at: usize) {
        self.network.as_ref().expect("a networked farm").cut(&self.agents[at].name);
    }

    /// Undoes [`Self::cut_host`].
    ///
    /// # Panics
    /// When the farm has no network.
    pub fn heal_host(&self, at: usize) {
        self.network.as_ref().expect("a networked farm").heal(&self.agents[at].name);
    }

    /// Returns the index of the host's gateway.
    ///
    /// # Panics
    /// When none is shown within a minute.
    #[must_use]
    #[track_caller]
    pub fn gateway(&self, name: &str) -> usize {
        eventually(&format!("the gateway of {name}"), SOON, || {
            let ran = self.cli(&["hosts", "-o", "json"]);
            if ran.code != Some(0) {
                return Err(ran.to_string());
            }
            let hosts = ran.items("HostList");
            let gateway = hosts.iter().find(|h| h["name"] == name).and_then(|h| h["gateway"].as_str());
            let nodes = self.node_statuses()?;
            let node = nodes.iter().find(|(_, node)| Some(node["id"].to_string().as_str()) == gateway);
            node.map(|(at, _)| *at).ok_or(ran.stdout)
        })
    }

    /// Waits until `hosts` shows that host in that state.
    ///
    /// # Panics
    /// When it does not within a minute.
    #[track_caller]
    pub fn await_host(&self, name: &str, state: &str) {
        eventually(&format!("host {name} to be {state}"), SOON, || {
            let ran = self.cli(&["hosts", "-o", "json"]);
            if ran.code != Some(0) {
                return Err(ran.to_string());
            }
            let hosts = ran.items("HostList");
            let host = hosts.iter().find(|h| h["name"] == name);
            if host.is_some_and(|h| h["state"] == state) { Ok(()) } else { Err(ran.stdout) }
        });
    }

    /// Waits until every host has confirmed that its runners have deadlines, and returns the hosts. The first host of a cluster
    /// sets none while it is alone, so it cannot be fenced until a renewal or two after the second has joined (rule P13).
    #[track_caller]
    pub fn await_deadlines(&self) -> Vec<serde_json::Value> {
        eventually("the leases to be bounded", SOON, || {
            let hosts = self.cli_until_ok(&["hosts", "-o", "json"]).items("HostList");
            let are_bounded = hosts.iter().all(|host| host["lease"] == "bounded");
            if are_bounded { Ok(hosts) } else { Err(format!("{hosts:?}")) }
        })
    }
}
