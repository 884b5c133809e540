//! The file `processes.json`, which describes the local cluster: the cluster that `stratavore up` runs on this machine. The file
//! lists the cluster's *members* with their ports and processes. A member is a Raft node or a host agent.
//!
//! `stratavore up` creates the file. While the supervisor (the process that restarts dead members) is running, no other process
//! writes the file. Every write is atomic.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Layout;
use super::ports::Ports;
use super::process::Process;
use crate::errors::{Exit, Failure, Result};

/// The version of the file's format. A file with another version was written by another release.
const VERSION: u32 = 1;

/// The content of `processes.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalClusterRecord {
    pub(crate) version: u32,
    /// The address on which the nodes listen.
    pub(crate) listen: IpAddr,
    pub(crate) supervisor: Option<Process>,
    pub(crate) nodes: Vec<Member>,
    pub(crate) agents: Vec<Member>,
}

/// A node or a host agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// The path of the member's log file.
    pub(crate) log: PathBuf,
    /// The member's most recent process. It is `None` before the first start and after `stratavore down`.
    pub(crate) process: Option<Process>,
    /// How many times the supervisor has restarted the member.
    pub(crate) restarts: u32,
    /// The ports of a node. An agent has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ports: Option<Ports>,
}

impl Member {
    /// Creates a member that is not running yet. `layout` gives the paths of the local cluster's files.
    pub(crate) fn new(layout: &Layout, name: &str, ports: Option<Ports>) -> Self {
        Self {
            name: name.to_owned(),
            data_dir: layout.data_dir(name),
            log: layout.log_file(name),
            process: None,
            restarts: 0,
            ports,
        }
    }

    /// The path of a marker file that exists once the member has been removed from the cluster. A node creates its own marker;
    /// an agent's marker is created by the supervisor.
    pub(crate) fn removal_marker_path(&self) -> PathBuf {
        self.data_dir.join("removed")
    }

    /// Whether the cluster has removed the member. A removed member is neither started nor waited for.
    pub(crate) fn is_removed(&self) -> bool {
        self.removal_marker_path().exists()
    }

    /// Returns the member's process if it is running.
    pub(crate) fn running_process(&self) -> Option<Process> {
        self.process.filter(|process| process.is_alive())
    }
}

impl LocalClusterRecord {
    /// Creates the record of a new cluster, in which nothing runs yet.
    pub(crate) fn new(layout: &Layout, listen: IpAddr, node_ports: &[Ports], agent_count: u32) -> Self {
        let name = |kind: &str, index: usize| format!("{kind}-{}", index + 1);
        Self {
            version: VERSION,
            listen,
            supervisor: None,
            nodes: node_ports
                .iter()
                .enumerate()
                .map(|(index, ports)| Member::new(layout, &name("node", index), Some(*ports)))
                .collect(),
            agents: (0..agent_count as usize)
                .map(|index| Member::new(layout, &name("agent", index), None))
                .collect(),
        }
    }

    /// Reads the file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails when the file cannot be read, or has another format version.
    pub(crate) fn load(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.record_file();
        let load_error = |cause: String| {
            Failure::new(Exit::Generic, format!("cannot use {}", path.display()))
                .cause(cause)
                .advise("use the release that wrote the file, or restore the file from a backup; to delete the cluster and all its data instead, run `stratavore down --purge`")
        };
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(load_error(error.to_string())),
        };
        let record: Self = serde_json::from_str(&text).map_err(|error| load_error(error.to_string()))?;
        if record.version != VERSION {
            return Err(load_error(format!(
                "it has format version {}, but this release uses version {VERSION}",
                record.version
            )));
        }
        Ok(Some(record))
    }

    /// Replaces the file.
    pub(crate) fn save(&self, layout: &Layout) -> io::Result<()> {
        let mut text = serde_json::to_string_pretty(self).map_err(io::Error::other)?;
        text.push('\n');
        stratavore_settings::write::replace_private(&layout.record_file(), text.as_bytes())
    }

    /// Returns all members, nodes first.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.nodes.iter().chain(&self.agents)
    }

    pub(crate) fn member_mut(&mut self, name: &str) -> Option<&mut Member> {
        self.nodes.iter_mut().chain(&mut self.agents).find(|member| member.name == name)
    }

    /// The supervisor, if it is running.
    pub(crate) fn live_supervisor(&self) -> Option<Process> {
        self.supervisor.filter(|process| process.is_alive())
    }

    /// Describes the cluster's size, as in "3 nodes, 2 hosts".
    pub(crate) fn describe_size(&self) -> String {
        let format_count =
            |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
        format!(
            "{}, {}",
            format_count(current_members(&self.nodes).count(), "node"),
            format_count(current_members(&self.agents).count(), "host")
        )
    }
}

/// Returns the members that the cluster has not removed.
pub(crate) fn current_members(members: &[Member]) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| !member.is_removed())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const PORTS: Ports = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };

    #[test]
    fn the_file_format_is_stable() {
        let layout = Layout::at("/s");
        let mut record = LocalClusterRecord::new(&layout, Ipv4Addr::LOCALHOST.into(), &[PORTS], 1);
        record.nodes[0].process = Some(Process { pid: 7, started_ticks: 9 });
        let expected = concat!(
            r#"{"version":1,"listen":"127.0.0.1","supervisor":null,"nodes":[{"name":"node-1","data_dir":"/s/node-1","#,
            r#""log":"/s/logs/node-1.log","process":{"pid":7,"started_ticks":9},"restarts":0,"#,
            r#""ports":{"grpc":1,"quic":2,"raft":3,"join":4,"metrics":5}}],"#,
            r#""agents":[{"name":"agent-1","data_dir":"/s/agent-1","log":"/s/logs/agent-1.log","process":null,"restarts":0}]}"#
        );
        assert_eq!(serde_json::to_string(&record).unwrap(), expected);
        assert_eq!(record.describe_size(), "1 node, 1 host");
    }

    #[test]
    fn the_file_is_replaced_atomically_and_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        assert_eq!(LocalClusterRecord::load(&layout).unwrap(), None);
        let mut record = LocalClusterRecord::new(&layout, Ipv4Addr::LOCALHOST.into(), &[PORTS], 1);
        record.save(&layout).unwrap();
        record.member_mut("agent-1").unwrap().restarts = 3;
        record.save(&layout).unwrap();
        assert_eq!(LocalClusterRecord::load(&layout).unwrap(), Some(record));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    }

    #[test]
    fn a_truncated_file_or_another_version_is_refused_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        for text in [
            "{\"version\":1",
            "{\"version\":2,\"listen\":\"::1\",\"supervisor\":null,\"nodes\":[],\"agents\":[]}",
        ] {
            std::fs::write(layout.record_file(), text).unwrap();
            let failure = LocalClusterRecord::load(&layout).unwrap_err();
            assert!(failure.render().contains("down --purge"), "{}", failure.render());
        }
    }
}
