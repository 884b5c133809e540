//! The host agent's data directory: the paths in it, and the lock that keeps two agents from using it at once.
//!
//! Each epoch of a runner has a subdirectory, in which the runner's shim writes its files.

pub(crate) mod dir_pool;
pub(crate) mod ledger;
pub(crate) mod lock;
pub(crate) mod membership;
pub(crate) mod missing_intents;
pub(crate) mod other_addresses;
pub(crate) mod sockets;
pub(crate) mod watermarks;

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::epoch::RunnerKey;
use crate::program::failure::{Code, Failure};

/// The name of the lock file in each directory that can be locked.
pub(crate) const LOCK: &str = "LOCK";
/// Has the files of the model proxy.
pub(crate) const PROXY_DIR: &str = "proxy";

/// The name of the file that marks an epoch's directory once the cluster has acknowledged that the epoch has ended.
const ACKNOWLEDGED: &str = "acknowledged";

/// The paths in one agent's data directory. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct DataDir {
    root: PathBuf,
}

impl DataDir {
    /// Makes `root` absolute, since shims run in another working directory. Does not access the directory.
    ///
    /// # Errors
    /// When the working directory cannot be read.
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        Ok(Self { root: std::path::absolute(root)? })
    }

    /// Creates the directory and the subdirectories `pki` and `runners`, private to this user.
    pub(crate) fn create(&self) -> io::Result<()> {
        for dir in [self.root.clone(), self.pki(), self.runners()] {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        Ok(())
    }

    /// The directory itself.
    #[must_use]
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// `agent.json`: the last file that is written when the host joins a cluster. While it is missing, the host belongs to no
    /// cluster.
    #[must_use]
    pub(crate) fn agent_json(&self) -> PathBuf {
        self.root.join("agent.json")
    }

    /// `trust.json`: the cluster's nodes and their keys, as last received from a node.
    #[must_use]
    pub(crate) fn trust_json(&self) -> PathBuf {
        self.root.join("trust.json")
    }

    /// `sockets`: a file that holds the path of the directory with this host's Unix sockets. That path depends on environment
    /// variables. The command `stratavore-agent stop` might have other variables than the running agent, so it reads the path here.
    #[must_use]
    pub(crate) fn socket_dir_path_file(&self) -> PathBuf {
        self.root.join("sockets")
    }

    /// `pki/`: cryptographic keys and certificates.
    #[must_use]
    pub(crate) fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// `runners/`: one directory per epoch. These directories are the authoritative record of what runs on this host.
    #[must_use]
    pub(crate) fn runners(&self) -> PathBuf {
        self.root.join("runners")
    }

    /// `sessions/`: one directory for each Claude Code or similar session that has run on this host.
    #[must_use]
    pub(crate) fn sessions(&self) -> PathBuf {
        self.root.join("sessions")
    }

    /// `stock/`: a pool of spare directories, created in advance. When an epoch needs a directory, one is moved to `runners/`.
    #[must_use]
    pub(crate) fn dir_pool(&self) -> PathBuf {
        self.root.join("stock")
    }

    /// The directory of one epoch.
    #[must_use]
    pub(crate) fn epoch_dir(&self, key: &RunnerKey) -> PathBuf {
        self.runners().join(key.to_string())
    }

    /// The file that exists once the cluster has acknowledged that the epoch has ended.
    #[must_use]
    pub(crate) fn acknowledged_marker(&self, key: &RunnerKey) -> PathBuf {
        self.epoch_dir(key).join(ACKNOWLEDGED)
    }

    /// Locks the data directory. A running agent holds this lock, and so do the subcommands `join` and `stop` while they write.
    ///
    /// # Errors
    /// [`LockError::Held`] when another process holds the lock.
    pub(crate) fn lock(&self) -> Result<Lock, LockError> {
        let path = self.root.join(LOCK);
        try_lock(&path)?.ok_or(LockError::Held { path })
    }
}

/// Locks this host's socket directory, so that no second agent can run on a copy of the data directory. Such an agent would wrongly
/// consider the first agent's shims dead. [`DataDir::lock`] does not keep it out, because the copy has its own lock file. Both
/// agents use the same socket directory, however.
///
/// # Errors
/// [`LockError::SocketDirHeld`] when another process holds the lock.
pub(crate) fn lock_socket_dir(socket_dir: &Path) -> Result<Lock, LockError> {
    let path = socket_dir.join(LOCK);
    try_lock(&path)?.ok_or(LockError::SocketDirHeld { path })
}

/// Locks the file at `path`. Returns `None` if another process holds the lock.
fn try_lock(path: &Path) -> Result<Option<Lock>, LockError> {
    let locked = lock::try_acquire(path).map_err(|source| LockError::Io { path: path.to_owned(), source })?;
    Ok(locked.map(|file| Lock { _file: file }))
}

/// A lock that is held until this value is dropped or the process dies.
#[derive(Debug)]
pub(crate) struct Lock {
    _file: File,
}

/// Why the data directory or the socket directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("an agent is already running on this data directory")]
    Held { path: PathBuf },
    #[error("another agent with the same host identity is already running on this machine")]
    SocketDirHeld { path: PathBuf },
    #[error("cannot lock {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl LockError {
    /// Converts the error to a report for the user, with an exit code and advice.
    pub(crate) fn to_failure(&self) -> Failure {
        let describe_held = |path: &Path| format!("{} is held by another process", path.display());
        match self {
            Self::Held { path } => {
                let advice =
                    "stop that agent with `stratavore-agent stop --data-dir DIR`, or use another --data-dir";
                Failure::new(Code::Conflict, self.to_string(), describe_held(path), advice)
            }
            Self::SocketDirHeld { path } => {
                let cause = format!("{}; this data directory is a copy of that agent's", describe_held(path));
                let advice = "to add a second host, join with a new join token and an empty --data-dir";
                Failure::new(Code::Conflict, self.to_string(), cause, advice)
            }
            Self::Io { .. } => {
                Failure::from_error(Code::Generic, self, "check the permissions of the data directory")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_owner_at_a_time() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(&temp.path().join("data")).unwrap();
        dir.create().unwrap();
        let held = dir.lock().unwrap();
        assert!(matches!(dir.lock(), Err(LockError::Held { .. })));
        drop(held);
        dir.lock().unwrap();
        let _socket_dir_lock = lock_socket_dir(temp.path()).unwrap();
        assert!(matches!(lock_socket_dir(temp.path()), Err(LockError::SocketDirHeld { .. })));
    }
}
