//! Unpacks the data recorded from a release, so that tests can open it with the current programs: node directories, an
//! agent's directory, the archive of sessions, a backup and a Postgres dump.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FlockOperation, flock};
use serde_json::Value;

use crate::binaries::Binaries;
use crate::eventually::{SOON, eventually};
use crate::farm::{Agent, Node, text};
use crate::ports::Ports;
use crate::ran::run;
use crate::sessions::SessionFarm;

use super::life::{self, HOSTS};
use super::programs::PREVIOUS_CLUSTER_VERSION;

/// The archive of all the data. The database files are many and similar, so they compress well together.
const ARCHIVE: &str = "stored.tar.xz";

/// File names, each with the CLI command whose output was recorded in that file.
pub const SHOWN: [(&str, &[&str]); 3] = [
    ("runners.json", &["runners", "--all"]),
    ("events.json", &["events", "--no-follow"]),
    ("audit.json", &["audit", "list", "--limit", "1000"]),
];

/// Like [`SHOWN`], from the second release on.
pub const SHOWN_WITH_SESSIONS: [(&str, &[&str]); 12] = [
    ("first.json", &["sessions", "show", "first", "--transcript"]),
    ("branch.json", &["sessions", "show", "branch", "--transcript"]),
    ("task.json", &["sessions", "show", "task", "--transcript"]),
    ("secrets.json", &["secrets"]),
    ("budgets.json", &["budget", "status"]),
    ("bill.json", &["tokens", "--by", "project,person,model,host,account", "--since", "2020-01-01"]),
    ("prices.json", &["prices", "show"]),
    ("users.json", &["users"]),
    ("policies.json", &["inbox", "policy", "list"]),
    ("channels.json", &["notify", "list", "--all"]),
    ("schedules.json", &["schedules"]),
    ("salvage.json", &["salvage", "list"]),
];

/// The file with the URL of the stored webhook channel and its signing secret, one on each line.
pub const WEBHOOK: &str = "webhook";

/// Returns the state of a record, as its release exported it.
///
/// # Panics
/// When the record lacks it.
#[must_use]
pub fn recorded_export(record: &Path) -> Value {
    fs::read_to_string(record.join("export.json")).expect("read the export").parse().expect("JSON")
}

/// Returns the cluster version in the output of `cluster export`.
///
/// # Panics
/// When it has none.
#[must_use]
pub fn version_of(export: &Value) -> u64 {
    export["cluster_version"].as_u64().expect("a cluster version")
}

/// Whether today's programs migrate the data of `record` when they open it.
#[must_use]
pub fn needs_migration(record: &Path) -> bool {
    version_of(&recorded_export(record)) < PREVIOUS_CLUSTER_VERSION
}

/// A test cluster made from a release's recorded data, with no process started yet.
#[derive(Debug)]
pub struct Stored {
    /// The cluster. Its nodes keep their recorded addresses, because the agent and the saved logins refer to them.
    pub farm: SessionFarm,
    /// A lock that allows only one copy of a record at a time, since its copies have the same ports and the same host identity.
    _alone: File,
}

/// Archives the contents of `directory` into the release's directory. Owners are kept, since a sandbox's files have their own.
pub(super) fn pack(directory: &Path, release: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--numeric-owner", "-cJf"]).arg(release.join(ARCHIVE));
    run(tar.env("XZ_OPT", "-9e").arg("-C").arg(directory).arg(".")).ok();
}

impl Stored {
    /// Unpacks the recorded data, to be run by `programs`. Waits while another copy is in use.
    ///
    /// # Panics
    /// When the release has no archive, or the archive is incomplete.
    #[must_use]
    #[track_caller]
    pub fn open(release: &Path, programs: &Binaries) -> Self {
        stratavore_needs::require_programs(&["xz"]);
        let name = release.file_name().expect("a record's name").display();
        let lock = format!("/tmp/stratavore-chaos-stored-{}-{name}", rustix::process::getuid().as_raw());
        let alone = File::create(lock).expect("make a lock");
        flock(&alone, FlockOperation::LockExclusive).expect("wait for the lock");
        let mut farm = life::empty(programs);
        run(Command::new("tar").arg("-xf").arg(release.join(ARCHIVE)).arg("-C").arg(farm.root())).ok();
        farm.nodes = (0..)
            .map(|at| farm.path(&format!("node-{at}")))
            .take_while(|data| data.exists())
            .map(node)
            .collect();
        farm.agents = vec![Agent { name: HOSTS[0].to_owned(), data: farm.path("agent"), process: None }];
        Self { farm, _alone: alone }
    }

    /// Starts node `at`. Metrics use a shared address, so their port differs from the recorded one.
    pub fn spawn_node(&mut self, at: usize) {
        let metrics = self.farm.nodes[at].ports.metrics.to_string();
        self.farm.spawn_node_with(at, &["--metrics-port".to_owned(), metrics]);
    }

    /// Starts all nodes, with `sections` and the recorded archive as their configuration, and waits until they serve.
    #[track_caller]
    pub fn start_nodes(&mut self, sections: &str) {
        life::configure(&self.farm, sections);
        let count = self.farm.nodes.len();
        self.start_only(&Vec::from_iter(0..count));
        self.farm.await_voters(count);
    }

    /// Starts these nodes, and waits until they serve. With those that already run, they must be a majority.
    #[track_caller]
    pub fn start_only(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|at| self.spawn_node(*at));
        nodes.iter().for_each(|at| self.farm.await_node_at(*at));
    }

    /// Starts only the first node and exports its state. Without a quorum, the node cannot change that state. It answers
    /// only if its data needs no migration.
    ///
    /// # Panics
    /// When the node cannot open the stored data.
    #[track_caller]
    pub fn export(&mut self) -> Value {
        self.spawn_node(0);
        let index = eventually("the node to report its applied index", SOON, || {
            if self.farm.nodes[0].is_running() {
                let status =
                    self.farm.cli_through(0, &["--timeout", "5s", "status", "--stale", "-o", "json"]);
                let index =
                    (status.code == Some(0)).then(|| status.json()["cluster"]["applied_index"].to_string());
                return index.ok_or_else(|| status.to_string());
            }
            panic!("the node ended:\n{}", self.farm.nodes[0].process.as_ref().expect("a started node").log())
        });
        let export = self.farm.cli_through(0, &["cluster", "export", "--at", &index]).ok().json();
        self.farm.kill_node_at(0);
        export
    }
}

/// Returns a node with the address and ports recorded in its `node.json`.
fn node(data: PathBuf) -> Node {
    let file = fs::read_to_string(data.join("node.json")).expect("a node's directory");
    let recorded: Value = serde_json::from_str(&file).expect("JSON");
    let port = |name: &str| {
        recorded["ports"][name].as_u64().and_then(|port| u16::try_from(port).ok()).expect("a port")
    };
    let mut node = Node::new(data, text(&recorded, "advertise").parse().expect("an address"));
    let metrics = node.ports.metrics;
    node.ports =
        Ports { grpc: port("grpc"), quic: port("quic"), raft: port("raft"), join: port("join"), metrics };
    node
}
