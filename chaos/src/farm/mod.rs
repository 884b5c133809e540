//! [`LocalFarm`] is a test cluster (a "farm") of real node and agent processes on this machine. It keeps its files in a
//! temporary directory. Dropping it kills its processes and removes the directory.

mod agents;
mod checks;
mod commands;
mod control;
mod entries;
mod flood;
mod launches;
mod nodes;
mod plan;
mod twin;

pub use commands::text;
pub use flood::{Flood, Viewer};
pub use nodes::Node;
pub use plan::{Lease, Plan};
pub use twin::Twin;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually};
use crate::network::Network;
use crate::ports::Ports;
use crate::processes;
use crate::spawned::Spawned;

/// The prefix of a farm's directory name. It is short because Unix socket paths are limited to 108 bytes.
const ROOT_PREFIX: &str = "svx-";
/// Lines of each log shown when a test fails.
const LOG_TAIL_LINES: usize = 60;

/// Debug builds send fewer Raft heartbeats, which are half of an idle node's work and cost ten times as much without
/// optimisation. Release builds, which benchmarks use, keep the default.
const SLOW_HEARTBEATS: (&str, &str) = ("STRATAVORE_RAFT__HEARTBEAT_MS", "300");

/// One agent of a farm.
#[derive(Debug)]
pub struct Agent {
    /// Name of its host.
    pub name: String,
    /// Its data directory.
    pub data: PathBuf,
    /// The process, once started.
    pub process: Option<Spawned>,
}

impl Agent {
    /// Process id.
    ///
    /// # Panics
    /// When it was not started.
    #[must_use]
    #[track_caller]
    pub fn pid(&self) -> i32 {
        self.process.as_ref().expect("a started agent").pid()
    }
}

/// A cluster of real processes. Dropping it kills them all.
#[derive(Debug)]
pub struct LocalFarm {
    binaries: Binaries,
    directory: tempfile::TempDir,
    plan: Plan,
    /// Extra environment variables for every program started from now on.
    pub environment: Vec<(OsString, OsString)>,
    /// Nodes in the order they joined; there is always the first one.
    pub nodes: Vec<Node>,
    /// Agents in the order of their names.
    pub agents: Vec<Agent>,
    /// The network namespaces of the nodes and agents, if the [`Plan`] asks for them.
    pub network: Option<Network>,
}

impl LocalFarm {
    /// Starts one node and one agent with 1000 slots.
    #[must_use]
    #[track_caller]
    pub fn start() -> Self {
        Plan::default().start()
    }

    /// Creates only the directories, for tests that start programs themselves.
    ///
    /// # Panics
    /// When no temporary directory can be made.
    #[must_use]
    pub fn empty() -> Self {
        let directory = tempfile::Builder::new().prefix(ROOT_PREFIX).rand_bytes(8).tempdir_in("/tmp");
        let directory = directory.expect("make a temporary directory");
        let first = Node::new(directory.path().join("n"), [127, 0, 0, 1].into());
        let (name, value) = SLOW_HEARTBEATS;
        let farm = Self {
            binaries: Binaries::locate(),
            directory,
            plan: Plan::default(),
            environment: if cfg!(debug_assertions) { vec![(name.into(), value.into())] } else { Vec::new() },
            nodes: vec![first],
            agents: Vec::new(),
            network: None,
        };
        for name in ["home", "run", "tmp", "logs", "work", "syscalls"] {
            std::fs::create_dir_all(farm.root().join(name)).expect("make the farm's directories");
        }
        // XDG_RUNTIME_DIR must be private, or programs rightly refuse it.
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        std::fs::set_permissions(farm.root().join("run"), private)
            .expect("make the runtime directory private");
        farm
    }

    /// The farm's directory. The farm finds its processes by searching `/proc` for this path.
    #[must_use]
    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    /// The directory that projects of this farm use.
    #[must_use]
    pub fn work(&self) -> PathBuf {
        self.root().join("work")
    }

    /// A path in the farm's directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// The programs under test.
    #[must_use]
    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    /// Uses `binaries` for programs started from now on. It also restores the default heartbeat interval, because
    /// they need not be debug builds.
    pub fn use_programs(&mut self, binaries: &Binaries) {
        self.environment.retain(|(name, _)| name != SLOW_HEARTBEATS.0);
        self.binaries = binaries.clone();
    }

    /// Ports of the first node.
    #[must_use]
    pub fn ports(&self) -> Ports {
        self.nodes[0].ports
    }

    /// Data directory of the first node.
    #[must_use]
    pub fn node_data(&self) -> &Path {
        &self.nodes[0].data
    }

    /// The path of the nodes' configuration file, which exists only if the plan has settings.
    #[must_use]
    pub fn configuration(&self) -> PathBuf {
        self.path("node.yaml")
    }

    /// The administrator's context file (saved login). This prefers the copy, because a test may delete the first node's
    /// data.
    #[must_use]
    pub fn admin_context(&self) -> PathBuf {
        let copy = self.path("admin.yaml");
        if copy.exists() { copy } else { self.nodes[0].data.join("admin.yaml") }
    }

    /// A command with the farm's environment and none of the caller's.
    #[must_use]
    pub fn command(&self, program: &Path) -> Command {
        self.command_at(None, program)
    }

    /// Like [`Self::command`], but runs in the network namespace named `place`, if given.
    ///
    /// # Panics
    /// When `place` is given but the farm has no network.
    #[must_use]
    pub fn command_at(&self, place: Option<&str>, program: &Path) -> Command {
        let home = self.path("home");
        let mut command = match place {
            Some(place) => self.network.as_ref().expect("a networked farm").command(place, program),
            None => Command::new(program),
        };
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", &home)
            .env("USER", "chaos")
            .env("SHELL", "/bin/sh")
            .env("LANG", "C.UTF-8")
            .env("TERM", "xterm-256color")
            .env("TMPDIR", self.path("tmp"))
            .env("XDG_STATE_HOME", home.join(".local/state"))
            .env("XDG_CONFIG_HOME", home.join(".config"))
            .env("XDG_RUNTIME_DIR", self.path("run"))
            .env("RUST_BACKTRACE", "1")
            .envs(self.environment.iter().cloned())
            .current_dir(self.work());
        command
    }

    fn member_command(&self, place: Option<&str>, program: &Path) -> Command {
        let Some((wrapper, arguments)) = self.plan.wrapper.split_first() else {
            return self.command_at(place, program);
        };
        let mut command = self.command_at(place, wrapper.as_ref());
        command.args(arguments).arg(program);
        command
    }

    /// A line for each sync and each start of a program so far, if the plan is [`Plan::traced`].
    #[must_use]
    pub fn traced_calls(&self) -> String {
        let files = std::fs::read_dir(self.path("syscalls")).expect("strace's directory").flatten();
        files.map(|file| std::fs::read_to_string(file.path()).expect("strace's output") + "\n").collect()
    }

    /// Every live process of this farm, runners and shims included.
    #[must_use]
    pub fn processes(&self) -> Vec<processes::Seen> {
        let mut found = Vec::new();
        for tag in self.tags() {
            for process in processes::family_of(&tag) {
                if !found.iter().any(|known: &processes::Seen| known.pid == process.pid) {
                    found.push(process);
                }
            }
        }
        found
    }

    /// Lists this farm's shims and their guardian parent processes.
    #[must_use]
    pub fn shims(&self) -> Vec<processes::Seen> {
        self.processes().into_iter().filter(processes::Seen::is_shim).collect()
    }

    /// Returns the paths that identify this farm's processes: its root, and data directories outside the root.
    fn tags(&self) -> Vec<String> {
        let root = self.root().to_path_buf();
        let data =
            self.nodes.iter().map(|node| &node.data).chain(self.agents.iter().map(|agent| &agent.data));
        let elsewhere = data.filter(|data| !data.starts_with(&root)).cloned().collect::<Vec<_>>();
        std::iter::once(root).chain(elsewhere).map(|path| path.to_string_lossy().into_owned()).collect()
    }

    /// Waits until no process of this farm is left.
    ///
    /// # Panics
    /// When any are left after a minute. The message lists them.
    #[track_caller]
    pub fn leaves_no_process(&self) {
        eventually("all of the farm's processes to exit", SOON, || {
            let left: Vec<String> =
                self.processes().iter().map(|p| format!("{} {}", p.pid, p.arguments.join(" "))).collect();
            if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
        });
    }

    /// Simulates a power failure by killing the farm's nodes, its agents and everything they run.
    pub fn cut_power(&mut self) {
        let nodes = self.nodes.iter_mut().filter_map(|node| node.process.as_mut());
        let agents = self.agents.iter_mut().filter_map(|agent| agent.process.as_mut());
        nodes.chain(agents).for_each(Spawned::kill9);
        self.tags().iter().for_each(|tag| processes::kill_family_of(tag));
    }

    /// Paths of all log files: those of directly started programs and those that `stratavore up` writes.
    fn logs(&self) -> Vec<PathBuf> {
        let places = [self.path("logs"), self.path("home").join(".local/state/stratavore/local/logs")];
        let entries = places.iter().filter_map(|p| std::fs::read_dir(p).ok()).flatten().flatten();
        let mut logs: Vec<PathBuf> = entries.map(|e| e.path()).collect();
        logs.sort();
        logs
    }

    fn dump_logs(&self) {
        for log in self.logs() {
            let bytes = std::fs::read(&log).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("--- {} ({} lines)", log.display(), lines.len());
            for line in &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..] {
                eprintln!("{line}");
            }
        }
        eprintln!("--- processes");
        for process in self.processes() {
            eprintln!("{} (parent {}) {}", process.pid, process.parent, process.arguments.join(" "));
        }
    }

    /// Returns the panic messages found in the logs. No test may make a Stratavore program panic.
    fn panics(&self) -> Vec<String> {
        let panicked = |log: &PathBuf| {
            let bytes = std::fs::read(log).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes).into_owned();
            let line = text.lines().position(|l| l.contains("panicked at"))?;
            let shown: Vec<&str> = text.lines().skip(line).take(3).collect();
            Some(format!("{}: {}", log.display(), shown.join(" ")))
        };
        self.logs().iter().filter_map(panicked).collect()
    }
}

impl Drop for LocalFarm {
    fn drop(&mut self) {
        let failing = std::thread::panicking();
        if failing {
            self.dump_logs();
        }
        let panics = self.panics();
        self.cut_power();
        assert!(failing || panics.is_empty(), "a Stratavore program panicked: {panics:?}");
    }
}
