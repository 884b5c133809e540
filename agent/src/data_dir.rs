//! The data directory: the paths in it, and the lock that makes one agent its only owner.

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

/// Paths below one agent's data directory. Cheap to clone; touches nothing by itself.
#[derive(Debug, Clone)]
pub(crate) struct DataDir {
    root: PathBuf,
}

impl DataDir {
    /// Names a directory without touching it. Relative paths are resolved now, since shims outlive the current working directory.
    ///
    /// # Errors
    /// When the working directory cannot be read.
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        Ok(Self { root: std::path::absolute(root)? })
    }

    /// Creates the directory and its parts, private to this user.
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

    /// `trust.json`: nodes and their keys as the last gateway gave them.
    #[must_use]
    pub(crate) fn trust_json(&self) -> PathBuf {
        self.root.join("trust.json")
    }

    /// `sockets`: where this host's sockets are. The process that stops the agent may have another environment, and would look
    /// elsewhere.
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

    /// Prepared directories that will be moved to `runners/`.
    #[must_use]
    pub(crate) fn dir_pool(&self) -> PathBuf {
        self.root.join("stock")
    }

    /// Directory of one epoch.
    #[must_use]
    pub(crate) fn runner(&self, key: &RunnerKey) -> PathBuf {
        self.runners().join(key.to_string())
    }

    /// Marker inside the directory of one epoch.
    #[must_use]
    pub(crate) fn acknowledged(&self, key: &RunnerKey) -> PathBuf {
        self.runner(key).join(ACKNOWLEDGED)
    }

    /// Takes the lock that a running agent, and `join` and `stop` while they write, hold.
    ///
    /// # Errors
    /// [`LockError::Held`] when another process has it.
    pub(crate) fn lock(&self) -> Result<Lock, LockError> {
        let path = self.root.join(LOCK);
        take(&path)?.ok_or(LockError::Held { path })
    }
}

/// Takes the lock of one host on this machine, beside its sockets: a copy of the data directory has its own lock but names the same
/// host, and would consider the original's running shims dead.
///
/// # Errors
/// [`LockError::HostHeld`] when another process has it.
pub(crate) fn lock_host(sockets: &Path) -> Result<Lock, LockError> {
    let path = sockets.join(LOCK);
    take(&path)?.ok_or(LockError::HostHeld { path })
}

fn take(path: &Path) -> Result<Option<Lock>, LockError> {
    let taken = lock::take(path).map_err(|source| LockError::Io { path: path.to_owned(), source })?;
    Ok(taken.map(|file| Lock { _file: file }))
}

/// Held for as long as it lives; the kernel releases it when the process dies.
#[derive(Debug)]
pub(crate) struct Lock {
    _file: File,
}

/// Why a data directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("an agent runs on this data directory already")]
    Held { path: PathBuf },
    #[error("another agent of this same host runs on this machine")]
    HostHeld { path: PathBuf },
    #[error("cannot lock {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl LockError {
    /// As a person reads it.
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
