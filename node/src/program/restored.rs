//! What `stratavored restore` reports.

use std::fmt;
use std::path::PathBuf;

use stratavore_model::NodeAddresses;

use crate::gate::{Life, Original, Shut};

/// The result of `restore`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub cluster_id: String,
    pub data_dir: PathBuf,
    pub node_id: u64,
    pub incarnation: u64,
    /// The last Raft index that the backup contains.
    pub index: u64,
    /// Whether the backup had a reserved node key, which agents already trust.
    pub is_key_known_to_agents: bool,
    /// The number of hosts in the backup. All of them must report their runners before the backup's pending runners start.
    pub host_count: usize,
    /// When the backup was taken, as Unix time.
    pub taken_at_ms: u64,
    /// What the backup holds, such as `3 nodes, 2 hosts`.
    pub contents: String,
    /// The user name of the new admin.
    pub admin: String,
    /// The file with the new admin's credentials and the node's address.
    pub admin_file: PathBuf,
    pub addresses: NodeAddresses,
    /// A line that says how far the revocations after the backup are known.
    pub revocations: String,
    /// Lines that say who has lost access again.
    pub lockouts: Vec<String>,
    pub(crate) gate: Shut,
    /// Lines that say which conversations are back.
    pub(crate) sessions: Vec<String>,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_id, node_id, incarnation, index, admin, host_count: hosts, addresses, .. } = self;
        writeln!(
            f,
            "cluster {cluster_id} is restored up to Raft index {index}: node {node_id}, incarnation {incarnation}"
        )?;
        writeln!(f, "run: {}", stratavore_settings::dirs::start_command("stratavored", &self.data_dir))?;
        writeln!(f, "admin context: {} (user {admin})", self.admin_file.display())?;
        writeln!(f, "that file has the admin's private key, and the data directory has all secrets")?;
        writeln!(f, "{}", self.revocations)?;
        self.lockouts.iter().chain(&self.sessions).try_for_each(|line| writeln!(f, "{line}"))?;
        match &self.gate {
            Shut::Trial => {
                writeln!(f, "gate: {}", self.gate)?;
                return writeln!(
                    f,
                    "next, once it runs: stratavore --context {} sessions",
                    self.admin_file.display()
                );
            }
            Shut::Restored(Original { life: Life::Silent, .. }) => {
                writeln!(f, "gate: {}, so this cluster replaces it when it starts", Life::Silent)?
            }
            shut @ Shut::Restored(_) => writeln!(f, "gate: {}", shut.with_next_step())?,
        }
        writeln!(
            f,
            "users: their saved logins (contexts) still work; if the node's address has changed, pass `--cluster {}`",
            addresses.grpc
        )?;
        writeln!(
            f,
            "secrets: {admin} is a new user, so it has none of the other users' personal secrets and providers"
        )?;
        writeln!(
            f,
            "nodes: never start an old node with its old data directory; let new nodes join instead"
        )?;
        writeln!(
            f,
            "hosts: the backup's pending runners wait until all {hosts} host(s) in the backup have reported their runners"
        )?;
        writeln!(
            f,
            "hosts that joined after the backup show as `forgotten`: run `stratavore-agent join --again` there with a new token"
        )?;
        if self.is_key_known_to_agents {
            writeln!(f, "agents: those that know the address {} reconnect by themselves", addresses.quic)?;
        } else {
            writeln!(
                f,
                "agents: none will reconnect by itself, because the backup has no node key that they trust"
            )?;
        }
        writeln!(
            f,
            "for each agent that does not reconnect, run `stratavore-agent trust --data-dir DIR --node {}`",
            addresses.quic
        )
    }
}
