//! The agent's data directory: the paths in it, and the lock that makes one agent its only owner. An *epoch* is one start of a runner,
//! and a `RunnerKey` identifies it. Each epoch has a subdirectory, which is written by the runner's *shim*: the process that owns the
//! runner's terminal and outlives the agent.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::epoch::RunnerKey;
use crate::failure::{Code, Failure};
use crate::lock;

/// Name of lock files.
pub(crate) const LOCK: &str = "LOCK";

/// Marks the directory of an epoch whose end the cluster has acknowledged.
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
    ///
    /// # Errors
    /// File system errors.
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

    /// `agent.json`: written last by a join; while it is missing the host belongs to no cluster.
    #[must_use]
    pub(crate) fn agent_json(&self) -> PathBuf {
        self.root.join("agent.json")
    }

    /// `trust.json`: the cluster's nodes and their keys, as last received from a node.
    #[must_use]
    pub(crate) fn trust_json(&self) -> PathBuf {
        self.root.join("trust.json")
    }

    /// `sockets`: a file that holds the path of this host's socket directory. `stratavore-agent stop` may run with other environment
    /// variables than the agent, and could not derive the same path.
    #[must_use]
    pub(crate) fn sockets(&self) -> PathBuf {
        self.root.join("sockets")
    }

    /// Keys and certificates.
    #[must_use]
    pub(crate) fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// One directory per epoch: the source of truth for what runs here.
    #[must_use]
    pub(crate) fn runners(&self) -> PathBuf {
        self.root.join("runners")
    }

    /// One directory per session that has been here.
    #[must_use]
    pub(crate) fn sessions(&self) -> PathBuf {
        self.root.join("sessions")
    }

    /// Spare runner directories, created in advance and moved to `runners/` when needed.
    #[must_use]
    pub(crate) fn dir_pool(&self) -> PathBuf {
        self.root.join("stock")
    }

    /// Directory of one epoch.
    #[must_use]
    pub(crate) fn runner(&self, key: &RunnerKey) -> PathBuf {
        self.runners().join(key.to_string())
    }

    /// The file that marks an epoch whose end the cluster has acknowledged.
    #[must_use]
    pub(crate) fn acknowledged(&self, key: &RunnerKey) -> PathBuf {
        self.runner(key).join(ACKNOWLEDGED)
    }

    /// Locks the data directory. A running agent holds this lock, and so do `join` and `stop` while they write.
    ///
    /// # Errors
    /// [`LockError::Held`] when another process has it.
    pub(crate) fn lock(&self) -> Result<Lock, LockError> {
        let path = self.root.join(LOCK);
        try_lock(&path)?.ok_or(LockError::Held { path })
    }
}

/// Locks this host's socket directory. This keeps an agent from running on a copy of the data directory, which the lock in
/// that directory cannot do. Such an agent would consider the original's running shims dead.
///
/// # Errors
/// [`LockError::HostHeld`] when another process has it.
pub(crate) fn lock_host(sockets: &Path) -> Result<Lock, LockError> {
    let path = sockets.join(LOCK);
    try_lock(&path)?.ok_or(LockError::HostHeld { path })
}

/// Locks the file at `path`. Returns `None` if another process holds the lock.
fn try_lock(path: &Path) -> Result<Option<Lock>, LockError> {
    let locked = lock::take(path).map_err(|source| LockError::Io { path: path.to_owned(), source })?;
    Ok(locked.map(|file| Lock { _file: file }))
}

/// A lock that is held until this value is dropped or the process dies.
#[derive(Debug)]
pub(crate) struct Lock {
    _file: File,
}

/// Why a data directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("an agent is already running on this data directory")]
    Held { path: PathBuf },
    #[error("another agent of this same host runs on this machine")]
    HostHeld { path: PathBuf },
    #[error("cannot lock {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl LockError {
    /// The error with its exit code and advice, for the user.
    pub(crate) fn failure(&self) -> Failure {
        let held = |path: &Path| format!("{} is held by another process", path.display());
        match self {
            Self::Held { path } => {
                let next = "stop it with `stratavore-agent stop --data-dir DIR`, or name another --data-dir";
                Failure::new(Code::Conflict, self.to_string(), held(path), next)
            }
            Self::HostHeld { path } => {
                let cause = format!("{}; this data directory is a copy of that agent's", held(path));
                let next = "let this one join with a token of its own and an empty --data-dir";
                Failure::new(Code::Conflict, self.to_string(), cause, next)
            }
            Self::Io { .. } => {
                Failure::of(Code::Generic, self, "check the permissions of the data directory")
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
        let _host = lock_host(temp.path()).unwrap();
        assert!(matches!(lock_host(temp.path()), Err(LockError::HostHeld { .. })));
    }
}
