//! The file `processes.json`, which records the members (nodes and agents) of the local cluster with their ports and processes.
//! `up` writes it first. While the supervisor (the process that restarts dead members) runs, only the supervisor writes it. Every
//! write is atomic.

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
pub(crate) struct Record {
    pub(crate) version: u32,
    /// The address on which the nodes listen.
    pub(crate) listen: IpAddr,
    pub(crate) supervisor: Option<Process>,
    pub(crate) nodes: Vec<Member>,
    pub(crate) agents: Vec<Member>,
}

/// A node or an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// The path of the member's log file.
    pub(crate) log: PathBuf,
    /// The member's most recent process. It is `None` before the first start and after `down`.
    pub(crate) process: Option<Process>,
    /// How often the supervisor has restarted the member.
    pub(crate) restarts: u32,
    /// The ports of a node. An agent has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ports: Option<Ports>,
}

impl Member {
    /// A member that does not run yet.
    pub(crate) fn new(layout: &Layout, name: &str, ports: Option<Ports>) -> Self {
        Self {
            name: name.to_owned(),
            data_dir: layout.data(name),
            log: layout.log(name),
            process: None,
            restarts: 0,
            ports,
        }
    }

    /// The path of a marker file that exists once the cluster has removed the member. A node writes it itself, and the supervisor
    /// writes it for an agent.
    pub(crate) fn removed_mark(&self) -> PathBuf {
        self.data_dir.join("removed")
    }

    /// Whether the cluster has removed the member. A removed member is neither started nor waited for.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed_mark().exists()
    }

    /// Returns the member's process if it is running.
    pub(crate) fn alive(&self) -> Option<Process> {
        self.process.filter(|process| process.is_alive())
    }
}

impl Record {
    /// Creates the record of a new cluster, in which nothing runs yet. `nodes` has each node's ports, and `agents` is a count.
    pub(crate) fn new(layout: &Layout, listen: IpAddr, nodes: &[Ports], agents: u32) -> Self {
        let name = |kind: &str, index: usize| format!("{kind}-{}", index + 1);
        Self {
            version: VERSION,
            listen,
            supervisor: None,
            nodes: nodes
                .iter()
                .enumerate()
                .map(|(index, ports)| Member::new(layout, &name("node", index), Some(*ports)))
                .collect(),
            agents: (0..agents as usize).map(|at| Member::new(layout, &name("agent", at), None)).collect(),
        }
    }

    /// Reads the file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails when the file cannot be read, or has another format version.
    pub(crate) fn load(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.record();
        let failed = |why: String| {
            Failure::new(Exit::Generic, format!("cannot use {}", path.display()))
                .cause(why)
                .next("use the release that wrote it, or put it back from a backup; stratavore down --purge would delete the cluster and all its data")
        };
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error.to_string())),
        };
        let record: Self = serde_json::from_str(&text).map_err(|error| failed(error.to_string()))?;
        if record.version != VERSION {
            return Err(failed(format!("it has version {}, this program writes {VERSION}", record.version)));
        }
        Ok(Some(record))
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// Fails when the file system reports an error.
    pub(crate) fn save(&self, layout: &Layout) -> io::Result<()> {
        let mut text = serde_json::to_string_pretty(self).map_err(io::Error::other)?;
        text.push('\n');
        stratavore_settings::write::replace_private(&layout.record(), text.as_bytes())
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

    /// Describes the cluster's size, as in "3 nodes, 2 agents".
    pub(crate) fn size(&self) -> String {
        let counted =
            |number: usize, what: &str| format!("{number} {what}{}", if number == 1 { "" } else { "s" });
        format!(
            "{}, {}",
            counted(not_removed(&self.nodes).count(), "node"),
            counted(not_removed(&self.agents).count(), "agent")
        )
    }
}

/// Returns the members that the cluster has not removed.
pub(crate) fn not_removed(members: &[Member]) -> impl Iterator<Item = &Member> {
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
        let mut record = Record::new(&layout, Ipv4Addr::LOCALHOST.into(), &[PORTS], 1);
        record.nodes[0].process = Some(Process { pid: 7, started_ticks: 9 });
        let expected = concat!(
            r#"{"version":1,"listen":"127.0.0.1","supervisor":null,"nodes":[{"name":"node-1","data_dir":"/s/node-1","#,
            r#""log":"/s/logs/node-1.log","process":{"pid":7,"started_ticks":9},"restarts":0,"#,
            r#""ports":{"grpc":1,"quic":2,"raft":3,"join":4,"metrics":5}}],"#,
            r#""agents":[{"name":"agent-1","data_dir":"/s/agent-1","log":"/s/logs/agent-1.log","process":null,"restarts":0}]}"#
        );
        assert_eq!(serde_json::to_string(&record).unwrap(), expected);
        assert_eq!(record.size(), "1 node, 1 agent");
    }

    #[test]
    fn the_file_is_replaced_atomically_and_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        assert_eq!(Record::load(&layout).unwrap(), None);
        let mut record = Record::new(&layout, Ipv4Addr::LOCALHOST.into(), &[PORTS], 1);
        record.save(&layout).unwrap();
        record.member_mut("agent-1").unwrap().restarts = 3;
        record.save(&layout).unwrap();
        assert_eq!(Record::load(&layout).unwrap(), Some(record));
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
            std::fs::write(layout.record(), text).unwrap();
            let failure = Record::load(&layout).unwrap_err();
            assert!(failure.render().contains("down --purge"), "{}", failure.render());
        }
    }
}
