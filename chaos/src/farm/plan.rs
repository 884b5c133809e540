//! [`Plan`] is the builder for a [`LocalFarm`], the cluster that a test runs on this machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_settings::timer::Timer;

use crate::binaries::Binaries;
use crate::network::Network;

use super::LocalFarm;

/// The farm's nodes and agents, their locations, and their settings.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) slots: u32,
    pub(super) labels: Vec<String>,
    agents: usize,
    nodes: usize,
    agent_data: Option<PathBuf>,
    node_data: Option<PathBuf>,
    lease: Option<Lease>,
    kept_log_entries: Option<u64>,
    networked: bool,
    ipv6_only: bool,
    pub(super) has_auto_setup: bool,
    /// The command that nodes and agents are started through.
    pub(super) wrapper: &'static [&'static str],
    more: String,
    programs: Option<Binaries>,
    timers: Vec<(Timer, Duration)>,
}

/// Lease timings in milliseconds, fixed when the cluster is created. Tests shorten them to avoid waiting.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// How long a host counts as present after its last renewal.
    pub ttl_ms: u64,
    /// The interval between renewals.
    pub renew_ms: u64,
    /// The delay between SIGTERM and SIGKILL when a runner is stopped.
    pub kill_grace_ms: u64,
    /// How long a runner launched with `--on-disconnect stop` may live while its host has no contact with the cluster.
    pub hold_ms: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            slots: 1000,
            labels: Vec::new(),
            agents: 1,
            nodes: 1,
            agent_data: None,
            node_data: None,
            lease: None,
            kept_log_entries: None,
            networked: false,
            ipv6_only: false,
            has_auto_setup: false,
            wrapper: &[],
            more: String::new(),
            programs: None,
            timers: Vec::new(),
        }
    }
}

impl Plan {
    /// Leaves `sessions.auto_setup` at its default, so that a project's first task starts a setup task.
    #[must_use]
    pub fn auto_setup(mut self) -> Self {
        self.has_auto_setup = true;
        self
    }

    /// Sets the number of slots on each host.
    #[must_use]
    pub fn slots(mut self, slots: u32) -> Self {
        self.slots = slots;
        self
    }

    /// Gives each node and agent a Unix session, as `up` and systemd do. Ctrl-C then misses them, so they end with the calling thread.
    #[must_use]
    pub fn own_sessions(mut self) -> Self {
        self.wrapper = &["setpriv", "--pdeathsig=KILL", "setsid"];
        self
    }

    /// Runs nodes and agents under strace, for [`LocalFarm::traced_calls`]. It replaces [`Self::own_sessions`].
    #[must_use]
    pub fn traced(mut self) -> Self {
        const CALLS: &str = "--trace=fsync,fdatasync,syncfs,sync_file_range,execve";
        self.wrapper =
            &["strace", "-D", "-ff", "-qqy", "-s200", "--seccomp-bpf", CALLS, "-o../syscalls/thread"];
        self
    }

    /// Adds a label `key=value` to every host.
    #[must_use]
    pub fn label(mut self, label: &str) -> Self {
        self.labels.push(label.to_owned());
        self
    }

    /// Sets the number of agents (0 or more).
    #[must_use]
    pub fn agents(mut self, agents: usize) -> Self {
        self.agents = agents;
        self
    }

    /// Sets the number of nodes (1, 3 or 5).
    #[must_use]
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Overrides the default lease timings.
    #[must_use]
    pub fn lease(mut self, lease: Lease) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Shortens a fixed wait of the programs, for a test that is about something else. The long tests keep the real length.
    #[must_use]
    pub fn timer(mut self, timer: Timer, length: Duration) -> Self {
        if !crate::survival::is_long() {
            self.timers.push((timer, length));
        }
        self
    }

    /// Lets hosts return, and work go on, a few seconds after a restore. Only for a backup that knows all hosts.
    #[must_use]
    pub fn quick_restore(self) -> Self {
        self.timer(Timer::Redial, Duration::from_secs(1)).timer(Timer::ForgottenHosts, Duration::from_secs(3))
    }

    /// Keeps fewer log entries than the default (at least 1000), so that a stopped node soon falls behind the kept log.
    #[must_use]
    pub fn kept_log_entries(mut self, entries: u64) -> Self {
        self.kept_log_entries = Some(entries);
        self
    }

    /// Uses the programs of another release.
    #[must_use]
    pub fn programs(mut self, programs: &Binaries) -> Self {
        self.programs = Some(programs.clone());
        self
    }

    /// Appends YAML sections to the nodes' configuration file.
    #[must_use]
    pub fn configured(mut self, sections: &str) -> Self {
        self.more.push_str(sections);
        self
    }

    /// Gives every node and agent an address and a network namespace of its own, so that it can be cut off. Needs root:
    /// see [`crate::network::Network::is_possible`].
    #[must_use]
    pub fn networked(mut self) -> Self {
        self.networked = true;
        self
    }

    /// Like [`Self::networked`], on a network without IPv4.
    #[must_use]
    pub fn ipv6_only(mut self) -> Self {
        self.ipv6_only = true;
        self.networked()
    }

    /// Sets the first agent's data directory.
    #[must_use]
    pub fn agent_data(mut self, directory: &Path) -> Self {
        self.agent_data = Some(directory.to_path_buf());
        self
    }

    /// Sets the first node's data directory.
    #[must_use]
    pub fn node_data(mut self, directory: &Path) -> Self {
        self.node_data = Some(directory.to_path_buf());
        self
    }

    /// Starts the nodes and agents, and waits until each is ready.
    ///
    /// # Panics
    /// When a program does not come up.
    #[must_use]
    #[track_caller]
    pub fn start(self) -> LocalFarm {
        let mut farm = self.farm();
        farm.init_node();
        farm.start_node();
        for _ in 1..farm.plan.nodes {
            farm.add_node();
        }
        if farm.plan.nodes > 1 {
            farm.await_voters(farm.plan.nodes);
        }
        for at in 0..farm.plan.agents {
            let directory = match (&farm.plan.agent_data, at) {
                (Some(directory), 0) => directory.clone(),
                _ => farm.root().join(format!("a{at}")),
            };
            farm.join_agent(&format!("host-{at}"), &directory);
            farm.start_agent(at);
        }
        farm
    }

    /// Returns the text of the nodes' configuration file, which is empty if no file is needed.
    fn configuration(&self) -> String {
        let mut text = String::new();
        if let Some(Lease { ttl_ms, renew_ms, kill_grace_ms, hold_ms }) = self.lease {
            text.push_str(&format!(
                "lease:\n  ttl_ms: {ttl_ms}\n  renew_ms: {renew_ms}\n  kill_grace_ms: {kill_grace_ms}\n  hold_ms: {hold_ms}\n"
            ));
        }
        if let Some(entries) = self.kept_log_entries {
            text.push_str(&format!("raft:\n  kept_log_entries: {entries}\n"));
        }
        text.push_str(&self.more);
        text
    }

    /// Creates the directories, network and configuration without starting any program.
    fn farm(self) -> LocalFarm {
        let mut farm = LocalFarm::empty();
        for (timer, length) in &self.timers {
            farm.environment.push((timer.variable().into(), length.as_millis().to_string().into()));
        }
        if let Some(programs) = &self.programs {
            farm.use_programs(programs);
        }
        if let Some(directory) = &self.node_data {
            farm.nodes[0].data.clone_from(directory);
        }
        if self.networked {
            let mut network = if self.ipv6_only { Network::create_ipv6() } else { Network::create() };
            farm.nodes[0].place(network.join("n0"));
            farm.network = Some(network);
        }
        let text = self.configuration();
        if !text.is_empty() {
            std::fs::write(farm.configuration(), text).expect("write the configuration");
        }
        farm.plan = self;
        farm
    }
}
