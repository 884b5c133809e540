//! Creates, locks and checks a node's data directory. A directory belongs to one node permanently, and only one
//! process can use it at a time.
//!
//! It contains `node.json` (the node's identity and addresses), `pki/` (its certificate and key), `raft-log/`
//! and `state/` (the Raft databases), `admin.yaml` (the first user's credentials) and `LOCK`.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_certs::Credentials;
use stratavore_model::{ClusterId, NodeId};
use stratavore_settings::format_error_chain;

use crate::exit::{Code, Failure};

/// Format of `node.json` that this program writes and the newest it reads.
const FORMAT: u32 = 1;

/// Name under which the node's credentials are stored in `pki/`.
const PKI_NAME: &str = "node";

/// Names of files and directories that show that a directory is already used by a node or by a host agent.
const RESERVED_NAMES: [&str; 6] = ["node.json", "pki", "raft-log", "state", "agent.json", "runners"];

/// A marker file that exists while `stratavored join` is in progress. It allows an interrupted join to be run again in the same
/// directory.
const JOINING_MARKER: &str = "joining";

/// A marker file that says that the cluster has removed this node, so that the next start fails at once.
const REMOVED_MARKER: &str = "removed";

/// The ports that were chosen when the node was created. The configuration can override them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ports {
    pub(crate) grpc: u16,
    pub(crate) quic: u16,
    pub(crate) raft: u16,
    /// The port for requests to join the cluster.
    pub(crate) join: u16,
    pub(crate) metrics: u16,
}

/// The ports in the `node.json` of a directory that this process has open.
pub(crate) fn saved_ports(dir: &Path) -> Option<Ports> {
    serde_json::from_slice(&fs::read(dir.join("node.json")).ok()?).ok().map(|node: NodeFile| node.ports)
}

/// The contents of `node.json`. `stratavored init` and `stratavored join` write this file last, so a directory that has it is
/// complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeFile {
    pub(crate) format: u32,
    pub(crate) cluster_id: ClusterId,
    pub(crate) node_id: u64,
    /// A random value, in hex. If one backup is restored twice, the two clusters have the same `cluster_id`, and this value tells
    /// them apart (rule P1 in docs/internals/protocol.md). It is empty if this node joined an existing cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) nonce: String,
    /// Host name or address that others reach this node at.
    pub(crate) advertise: String,
    pub(crate) ports: Ports,
}

impl NodeFile {
    pub(crate) fn new(
        cluster_id: ClusterId,
        node: NodeId,
        nonce: &[u8],
        advertise: String,
        ports: Ports,
    ) -> Self {
        let nonce = data_encoding::HEXLOWER.encode(nonce);
        Self { format: FORMAT, cluster_id, node_id: node.0, nonce, advertise, ports }
    }
}

/// Builds the error for a node whose removal is certain.
pub(crate) fn node_was_removed_failure(node: u64, reason: &str) -> Failure {
    Failure::from_message(
        Code::Removed,
        format!("node {node} was removed from its cluster: {reason}"),
        "join again with a new token and an empty --data-dir; the old data directory can be deleted",
    )
}

/// A locked data directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing and locks it for `init`.
    ///
    /// # Errors
    /// [`Code::Conflict`] if the directory holds the files of a node, of a host agent or of an interrupted `init`, or if
    /// another process uses it.
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        stratavore_certs::files::create_private_dir(path)
            .map_err(|error| Failure::generic(&format!("cannot make {}", path.display()), &error))?;
        let data_dir = Self::lock(path)?;
        data_dir.refuse_existing_node()?;
        if let Some(found) = RESERVED_NAMES.iter().find(|name| path.join(name).exists()) {
            return Err(Failure::from_message(
                Code::Conflict,
                format!(
                    "{} is not empty: it holds {found}, left by an agent or an interrupted init",
                    path.display()
                ),
                "choose an empty directory, or delete this directory if nothing in it is needed",
            ));
        }
        Ok(data_dir)
    }

    fn refuse_existing_node(&self) -> Result<(), Failure> {
        let Some(existing) = self.read_node_file()? else { return Ok(()) };
        let path = self.path.display();
        Err(Failure::from_message(
            Code::Conflict,
            format!("{path} already holds node {} of cluster {}", existing.node_id, existing.cluster_id),
            format!("start it with `stratavored run --data-dir {path}`, or choose an empty directory"),
        ))
    }

    /// Creates the directory if it is missing and locks it for `join`.
    ///
    /// A join token can register only one key with the cluster. An interrupted join might already have registered the key in
    /// `pki/`, so that key is kept for the next attempt.
    ///
    /// # Errors
    /// As [`DataDir::create`].
    pub(crate) fn create_joining(path: &Path) -> Result<Self, Failure> {
        if !path.join(JOINING_MARKER).exists() {
            let data_dir = Self::create(path)?;
            stratavore_certs::files::write_public(&path.join(JOINING_MARKER), b"")
                .map_err(|error| Failure::generic(&format!("cannot write in {}", path.display()), &error))?;
            return Ok(data_dir);
        }
        let data_dir = Self::lock(path)?;
        data_dir.refuse_existing_node()?;
        // An interrupted join might have created the Raft databases before it could write `node.json`. The databases are still
        // empty, so deleting them loses nothing.
        for name in ["raft-log", "state"] {
            match fs::remove_dir_all(path.join(name)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Failure::generic(&format!("cannot clear {}", path.display()), &error));
                }
                _ => {}
            }
        }
        // This file records how far the Raft log has been synced, so it must be deleted with the log.
        fs::remove_file(path.join("high-water-mark")).ok();
        Ok(data_dir)
    }

    /// Completes a join by writing `node.json` and removing the marker.
    pub(crate) fn finish_join(&self, node: &NodeFile) -> Result<(), Failure> {
        self.write_node_file(node)?;
        // A leftover marker is harmless, because `join` refuses any directory that has `node.json`.
        fs::remove_file(self.path.join(JOINING_MARKER)).ok();
        Ok(())
    }

    /// Writes [`REMOVED_MARKER`] into the data directory at `path`.
    pub(crate) fn mark_removed(path: &Path, reason: &str) {
        if let Err(error) =
            stratavore_certs::files::write_public(&path.join(REMOVED_MARKER), reason.as_bytes())
        {
            tracing::warn!(%error, "the removal was not recorded; the next start will learn it from the cluster");
        }
    }

    fn refuse_removed(&self, node: &NodeFile) -> Result<(), Failure> {
        let Ok(reason) = fs::read_to_string(self.path.join(REMOVED_MARKER)) else { return Ok(()) };
        Err(node_was_removed_failure(node.node_id, &reason))
    }

    /// Locks a directory that `init` or `join` has completed.
    ///
    /// # Errors
    /// [`Code::Usage`] when there is no node in it; [`Code::Conflict`] when another process uses it.
    pub(crate) fn open(path: &Path) -> Result<(Self, NodeFile), Failure> {
        if !path.join("node.json").exists() {
            if path.join("agent.json").exists() {
                let message = format!("{} belongs to an agent", path.display());
                return Err(Failure::from_message(
                    Code::Usage,
                    message,
                    "pass a node's data directory as --data-dir",
                ));
            }
            return Err(Failure::from_message(
                Code::Usage,
                format!("{} holds no node", path.display()),
                format!(
                    "make a cluster with `stratavored init --data-dir {} --advertise HOST`, or join one with `stratavored join`",
                    path.display()
                ),
            ));
        }
        let data_dir = Self::lock(path)?;
        let Some(node) = data_dir.read_node_file()? else {
            return Err(Failure::from_message(
                Code::Generic,
                format!("{} vanished", path.join("node.json").display()),
                "",
            ));
        };
        if node.format > FORMAT {
            return Err(Failure::from_message(
                Code::Usage,
                format!("{} has format {}, this program knows {FORMAT}", path.display(), node.format),
                "start the newer version of stratavored",
            ));
        }
        data_dir.refuse_removed(&node)?;
        Ok((data_dir, node))
    }

    fn lock(path: &Path) -> Result<Self, Failure> {
        let file = path.join("LOCK");
        let lock = File::options().create(true).truncate(false).write(true).open(&file);
        let lock =
            lock.map_err(|error| Failure::generic(&format!("cannot open {}", file.display()), &error))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Failure::from_message(
                Code::Conflict,
                format!("{} is in use by another stratavored", path.display()),
                "stop that process first, or use a different --data-dir",
            )),
            Err(TryLockError::Error(error)) => {
                Err(Failure::generic(&format!("cannot lock {}", file.display()), &error))
            }
        }
    }

    /// Reads `node.json`. Returns `None` if it does not exist.
    fn read_node_file(&self) -> Result<Option<NodeFile>, Failure> {
        let path = self.path.join("node.json");
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Failure::generic(&format!("cannot read {}", path.display()), &error)),
        };
        serde_json::from_str(&text).map(Some).map_err(|error| {
            Failure::from_message(
                Code::Corrupt,
                format!("{} cannot be read: {error}", path.display()),
                "restore this file from a copy; this file and pki/node.crt hold the node's identity",
            )
        })
    }

    /// Writes `node.json`. This is the last step of creating a node, and is repeated when the node's address
    /// changes.
    pub(crate) fn write_node_file(&self, node: &NodeFile) -> Result<(), Failure> {
        let path = self.path.join("node.json");
        let text = serde_json::to_vec_pretty(node)
            .map_err(|error| Failure::generic("cannot write node.json", &error))?;
        stratavore_certs::files::write_public(&path, &text)
            .map_err(|error| Failure::generic(&format!("cannot write {}", path.display()), &error))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn save_credentials(&self, credentials: &Credentials) -> Result<(), Failure> {
        credentials
            .save(&self.path.join("pki"), PKI_NAME)
            .map_err(|error| Failure::generic("cannot store the node's certificate", &error))
    }

    /// Loads the certificate and key from `pki/`, and checks that they belong to `node`.
    ///
    /// # Errors
    /// [`Code::Conflict`] when they belong to another node or cluster.
    pub(crate) fn load_credentials(&self, node: &NodeFile) -> Result<Credentials, Failure> {
        let pki = self.path.join("pki");
        let credentials = Credentials::load(&pki, PKI_NAME).map_err(|error| {
            Failure::from_message(
                Code::Corrupt,
                format!("cannot use the certificate in {}: {}", pki.display(), format_error_chain(&error)),
                "restore this directory from a copy, and make it readable by this user only; it holds the node's identity",
            )
        })?;
        let expected = format!("spiffe://{}/node/{}", node.cluster_id, node.node_id);
        let found = credentials.identity().to_string();
        if found == expected {
            return Ok(credentials);
        }
        Err(Failure::from_message(
            Code::Conflict,
            format!("{} holds the certificate of {found}, but node.json says {expected}", pki.display()),
            "do not mix data directories: give each node its own",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_node_file() -> NodeFile {
        let ports = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        NodeFile::new("0123456789abcdef".parse().unwrap(), NodeId(1), &[7; 16], "127.0.0.1".into(), ports)
    }

    #[test]
    fn only_one_process_can_use_a_directory_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::create(dir.path()).unwrap();
        let second = DataDir::create(dir.path()).unwrap_err();
        assert_eq!(second.code, Code::Conflict);
        assert!(second.message().contains("in use"), "{second}");
        first.write_node_file(&sample_node_file()).unwrap();
        drop(first);
        let (_data_dir, loaded) = DataDir::open(dir.path()).unwrap();
        assert_eq!(loaded, sample_node_file());
    }

    #[test]
    fn errors_say_what_an_unsuitable_directory_contains() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(DataDir::open(dir.path()).unwrap_err().code, Code::Usage);
        fs::write(dir.path().join("agent.json"), "{}").unwrap();
        assert!(DataDir::open(dir.path()).unwrap_err().message().contains("agent"));
        assert_eq!(DataDir::create(dir.path()).unwrap_err().code, Code::Conflict);
        fs::remove_file(dir.path().join("agent.json")).unwrap();
        DataDir::create(dir.path()).unwrap().write_node_file(&sample_node_file()).unwrap();
        let again = DataDir::create(dir.path()).unwrap_err();
        assert!(again.message().contains("already holds node 1"), "{again}");
    }

    #[test]
    fn a_damaged_or_newer_node_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node.json"), "{\"format\":").unwrap();
        let damaged = DataDir::open(dir.path()).unwrap_err();
        assert_eq!(damaged.code, Code::Corrupt);
        assert!(damaged.message().contains("node.json"));
        let newer = NodeFile { format: FORMAT + 1, ..sample_node_file() };
        fs::write(dir.path().join("node.json"), serde_json::to_vec(&newer).unwrap()).unwrap();
        assert!(DataDir::open(dir.path()).unwrap_err().message().contains("format 2"));
    }
}
