//! The nodes and hosts of a trial. Each has a network namespace, a disk and a clock of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_stub::Stub;
use stratavore_test_forge::TestForge;

use super::schedule::SLOTS;
use super::steps::Receiver;
use super::witness::Witness;
use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually_true};
use crate::farm::{Agent, Lease, LocalFarm, Plan};
use crate::network::Network;
use crate::processes::{self, Seen};
use crate::sessions::KEY;
use crate::spawned::Spawned;
use crate::tmpfs::Tmpfs;
use crate::wall_clock::SteppedClock;

/// Short, so that sessions leave a dead host within half a minute.
const LEASE: Lease = Lease { ttl_ms: 6_000, renew_ms: 1_000, kill_grace_ms: 3_000, hold_ms: 10_000 };
const HOLD: &str = "20s";
const DISK_MIB: u32 = 1024;
const MACHINE: &str = include_str!("../../machine.sh");

/// What the cluster is set up for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Short leases and holds, and a forge.
    Faults,
    /// The default leases and holds.
    Measures { hosts: usize },
}

impl Layout {
    /// Without those of the pool.
    pub(super) fn hosts(self) -> usize {
        match self {
            Self::Faults => SLOTS,
            Self::Measures { hosts } => hosts,
        }
    }
}

#[derive(Debug)]
pub(super) struct Machine {
    /// Also the name of its network namespace.
    pub(super) name: String,
    /// Its index among the farm's nodes or agents.
    at: usize,
    pub(super) disk: Tmpfs,
    pub(super) clock: SteppedClock,
}

#[derive(Debug)]
pub(super) struct Machines {
    // Declared first, so that its processes end before their disks go.
    pub(super) farm: LocalFarm,
    /// By slot. The pool's hosts come after the others.
    pub(super) nodes: Vec<Machine>,
    pub(super) hosts: Vec<Machine>,
    pub(super) witness: Witness,
    pub(super) stub: Stub,
    pub(super) forge: Option<TestForge>,
    pub(super) layout: Layout,
    receiver: Receiver,
    /// For what lies outside the farm's directory, and so is the same on every host.
    directory: PathBuf,
}

impl Machines {
    /// Starts a cluster of one node. Its hosts will run the witness in the place of Claude Code.
    pub(super) fn start(
        programs: &Binaries,
        witness: Witness,
        stub: Stub,
        receiver: Receiver,
        layout: Layout,
        directory: &Path,
    ) -> Self {
        let archive = directory.join("archive");
        fs::create_dir_all(&archive).expect("make the archive's directory");
        let mut plan = Plan::default().agents(0).networked().programs(programs);
        let mut settings = format!("sessions:\n  archive: 'file://{}'\n", archive.display());
        if layout == Layout::Faults {
            plan = plan.lease(LEASE);
            settings += &format!("  hold: {HOLD}\n");
        }
        if cfg!(debug_assertions) {
            // Heartbeats are most of what an idle node costs without optimisation.
            settings.push_str("raft: {heartbeat_ms: 300}\n");
        }
        let first = Machine::new(directory, "n0".into(), 0);
        let farm = plan.configured(&settings).node_data(&first.disk.path().join("data")).start();
        let mut machines = Self {
            farm,
            nodes: vec![first],
            hosts: Vec::new(),
            witness,
            stub,
            forge: (layout == Layout::Faults).then(|| TestForge::start(stratavore_test_forge::Kind::Gitea)),
            layout,
            receiver,
            directory: directory.into(),
        };
        // It was started without its own clock.
        machines.kill_node(0);
        machines.start_node(0);
        machines.farm.await_voters(1);
        machines.log_in(&[]);
        machines.reach_forge("n0");
        machines
    }

    pub(super) fn log_in(&self, flags: &[&str]) {
        let tmp = ("CLAUDE_CODE_TMPDIR".into(), self.farm.path("tmp").to_string_lossy().into());
        let for_claude = self.stub.environment().into_iter().filter(|(name, _)| !name.starts_with("OPEN"));

        for (name, value) in for_claude.chain([("ANTHROPIC_API_KEY".into(), KEY.into()), tmp]) {
            self.cli_with_input(&[&["secrets", "set", &name], flags].concat(), &value);
        }
    }

    pub(super) fn cli_with_input(&self, arguments: &[&str], input: &str) {
        let file = self.farm.path("secret");
        fs::write(&file, input).expect("write a secret");
        let output = self
            .cli(arguments)
            .stdin(fs::File::open(&file).expect("read it"))
            .output()
            .expect("run the command line");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// A machine that is cut off from the cluster still reaches the forge.
    fn reach_forge(&self, machine: &str) {
        let Some(forge) = &self.forge else { return };
        let address = forge.url().replace("http://", "");
        super::pull_requests::forward(
            self.network()
                .within(machine, || std::net::TcpListener::bind(&address))
                .expect("listen in a machine's network"),
        );
    }

    /// The command line, with the present nodes as its endpoints.
    pub(super) fn cli(&self, arguments: &[&str]) -> Command {
        let endpoints =
            Vec::from_iter(self.nodes.iter().map(|node| self.farm.nodes[node.at].endpoint())).join(",");
        let mut command = self.farm.cli_command_as(&self.farm.admin_context(), &["--cluster", &endpoints]);
        command.args(arguments);
        command
    }

    pub(super) fn network(&self) -> &Network {
        self.farm.network.as_ref().expect("a networked farm")
    }

    /// Where the others ask to join.
    fn join_servers(&self, except: Option<usize>) -> String {
        let others = self.nodes.iter().enumerate().filter(|(slot, _)| Some(*slot) != except);
        Vec::from_iter(others.map(|(_, node)| self.farm.nodes[node.at].join_server())).join(",")
    }

    pub(super) fn node_endpoint(&self, slot: usize) -> String {
        self.farm.nodes[self.nodes[slot].at].endpoint()
    }

    /// Puts an empty machine into a node's slot.
    pub(super) fn new_node(&mut self, slot: usize) {
        let at = self.farm.prepare_node();
        let machine = Machine::new(&self.directory, format!("n{at}"), at);
        self.farm.nodes[at].data = machine.disk.path().join("data");
        self.reach_forge(&machine.name);
        put(&mut self.nodes, slot, machine);
    }

    /// `stratavored join` or `restore`, with the node's address and ports.
    fn node_set_up(&self, slot: usize, what: &str) -> Command {
        let at = self.nodes[slot].at;
        let (node, mut command) = (&self.farm.nodes[at], self.farm.node_command(at, what));
        command.arg("--advertise").arg(node.address.to_string()).args(node.ports.flags());
        command
    }

    pub(super) fn node_join(&self, slot: usize, token: &Path) -> Command {
        let mut command = self.node_set_up(slot, "join");
        command.args(["--server", &self.join_servers(Some(slot)), "--token-file"]).arg(token);
        command
    }

    /// Restores a backup on the node in slot 0, whose address the hosts know.
    pub(super) fn node_restore(&self, backup: &Path) -> Command {
        let mut command = self.node_set_up(0, "restore");
        command.args(["--keep-logins", "--from"]).arg(backup);
        command
    }

    pub(super) fn start_node(&mut self, slot: usize) {
        let Machine { name, at, clock, .. } = &self.nodes[slot];
        let mut command = self.farm.node_command(*at, "run");
        let log = self.farm.path(&format!("logs/{name}.log"));
        self.farm.nodes[*at].process = Some(Spawned::start(name, command.envs(clock.environment()), &log));
    }

    pub(super) fn kill_node(&mut self, slot: usize) {
        if let Some(mut process) = self.farm.nodes[self.nodes[slot].at].process.take() {
            process.kill9();
        }
    }

    pub(super) fn destroy_node(&mut self, slot: usize) {
        self.kill_node(slot);
        self.nodes[slot].wipe();
    }

    pub(super) fn node_pid(&self, slot: usize) -> Option<i32> {
        self.farm.nodes[self.nodes[slot].at].process.as_ref().map(Spawned::pid)
    }

    /// Starts the nodes again that have ended by themselves, as their service would, and says which and how.
    pub(super) fn revive_nodes(&mut self) -> Vec<String> {
        let revive = |slot: usize| {
            let status = self.farm.nodes[self.nodes.get(slot)?.at].process.as_mut()?.ended()?;
            self.start_node(slot);
            Some(format!("{} ended by itself ({status})", self.nodes[slot].name))
        };
        (0..SLOTS).filter_map(revive).collect()
    }

    /// Puts an empty machine into a host's slot.
    pub(super) fn new_host(&mut self, slot: usize) {
        let at = self.farm.agents.len();
        let machine = Machine::new(&self.directory, format!("host-{at}"), at);
        for name in ["home", "tmp"] {
            fs::create_dir(machine.disk.path().join(name)).expect("make a host's directories");
        }
        let network = self.farm.network.as_mut().expect("a networked farm");
        network.join(&machine.name);
        // A host that is cut off from the cluster still reaches its provider.
        network.within(&machine.name, || self.stub.listen_here()).expect("serve in a host's network");
        network.within(&machine.name, || self.receiver.listen_here(&machine.name));
        let data = machine.disk.path().join(&machine.name);
        self.farm.agents.push(Agent { name: machine.name.clone(), data, process: None });
        self.reach_forge(&machine.name);
        put(&mut self.hosts, slot, machine);
    }

    /// Returns its slot.
    pub(super) fn new_pooled_host(&mut self) -> usize {
        let slot = self.hosts.len();
        self.new_host(slot);
        slot
    }

    pub(super) fn host_join(&self, slot: usize, token: &Path) -> Command {
        let Machine { name, at, .. } = &self.hosts[slot];
        let mut command = self.farm.command_at(Some(name), &self.farm.binaries().agent());
        command.args(["join", "--name", name, "--slots", "1000", "--server", &self.join_servers(None)]);
        command.arg("--data-dir").arg(&self.farm.agents[*at].data).arg("--token-file").arg(token);
        command
    }

    pub(super) fn boot_host(&mut self, slot: usize) {
        let Machine { name, at, disk, clock } = &self.hosts[slot];
        let mut command = self.farm.command_at(Some(name), Path::new("sh"));
        command.args(["-c", MACHINE, "machine"]).arg(disk.path()).arg(self.farm.root());
        command.arg(self.farm.binaries().agent()).args(["run", "--data-dir"]).arg(self.farm.path(name));
        // The pool's machines have no coding agent, so the people's sessions stay where the faults are.
        let programs =
            if slot < self.layout.hosts() { self.witness.directory.as_path() } else { disk.path() };
        command.env("PATH", format!("{}:/usr/local/bin:/usr/bin:/bin", programs.display()));
        command.env("STRATAVORE_AGENT__SANDBOX_PATHS", self.witness.sandbox_paths());
        command.env("STRATAVORE_AGENT__EGRESS_PRIVATE", &self.receiver.server.address);
        command.env("STRATAVORE_AGENT__PROGRAMS", "git").envs(clock.environment());
        let log = self.farm.path(&format!("logs/{name}.log"));
        self.farm.agents[*at].process = Some(Spawned::start(name, &mut command, &log));
    }

    pub(super) fn host_processes(&self, slot: usize) -> Vec<Seen> {
        processes::family_of(&self.hosts[slot].disk.path().to_string_lossy())
    }

    pub(super) fn power_off_host(&mut self, slot: usize) {
        let doomed = self.host_processes(slot);
        self.farm.kill_agent(self.hosts[slot].at);
        eventually_true("a host's processes to end", SOON, || {
            !doomed.iter().any(|one| processes::is_alive(one.pid))
        });
    }

    /// Ends every process, and copies the logs and what the hosts have of their sessions into `directory`.
    pub(super) fn shut_down(&mut self, directory: &Path) {
        self.farm.cut_power();
        let copy =
            |from: PathBuf, to: &str| Command::new("cp").arg("-a").arg(from).arg(directory.join(to)).output();
        copy(self.farm.path("logs"), "logs").expect("copy the logs");
        fs::remove_dir_all(self.farm.path("logs")).expect("remove the logs");
        for host in &self.hosts {
            copy(host.disk.path().join(&host.name).join("sessions"), &host.name)
                .expect("copy a host's sessions");
        }
    }
}

impl Machine {
    fn new(directory: &Path, name: String, at: usize) -> Self {
        let disk = Tmpfs::mount(&directory.join(format!("{name}.disk")), DISK_MIB).expect("mount a disk");
        Self { clock: SteppedClock::create(directory, &name), name, at, disk }
    }

    /// Unmounting would not free the memory, since the hosts' mount namespaces have copies of the mount.
    pub(super) fn wipe(&self) {
        for entry in self.disk.path().read_dir().expect("list a disk").flatten() {
            fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path())).expect("wipe a disk");
        }
    }
}

fn put(slots: &mut Vec<Machine>, slot: usize, machine: Machine) {
    match slots.get_mut(slot) {
        Some(old) => *old = machine,
        None => slots.push(machine),
    }
}
