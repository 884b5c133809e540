//! The local cluster, which `stratavore up` starts on this machine and `stratavore down` stops. It consists of Raft nodes and
//! host agents. Each node and agent is a separate process, which a supervisor process restarts if it dies. All their files are in
//! one directory, which [`Layout`] describes.

pub(crate) mod changed_settings;
pub(crate) mod child;
pub(crate) mod docker;
pub(crate) mod foreground;
pub(crate) mod join;
mod log;
pub(crate) mod logout_check;
pub(crate) mod machine_checks;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod programs;
pub(crate) mod record;
pub(crate) mod reports;
pub(crate) mod servers;
pub(crate) mod service;
pub(crate) mod setup_commands;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod supervisor;

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use stratavore_settings::dirs;
use stratavore_settings::format_error_chain;

use crate::errors::{Exit, Failure, Result};

/// The paths of the local cluster's files.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    /// Returns the default layout, whose root is `local` in the user's XDG state directory for Stratavore.
    ///
    /// # Errors
    /// Fails when there is no home directory.
    pub(crate) fn for_current_user() -> Result<Self> {
        let state_dir = dirs::state_dir().map_err(|error| {
            Failure::new(Exit::Generic, "cannot tell where the local cluster is kept")
                .cause(format_error_chain(&error))
                .advise("set HOME or XDG_STATE_HOME")
        })?;
        Ok(Self::at(state_dir.join("local")))
    }

    /// Returns a layout that keeps all files under `root`.
    pub(crate) fn at(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// The directory that contains all of the cluster's files.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Where `down --purge` moves the root before it deletes it, so that an interruption cannot leave half a cluster.
    pub(crate) fn purged_root(&self) -> PathBuf {
        self.root.with_extension("purged")
    }

    /// The data directory of the node or agent called `name`, such as `node-1` or `agent-1`.
    pub(crate) fn data_dir(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// The log file of a node, an agent or the supervisor.
    pub(crate) fn log_file(&self, name: &str) -> PathBuf {
        self.log_dir().join(format!("{name}.log"))
    }

    /// The file that lists the cluster's processes and ports.
    pub(crate) fn record_file(&self) -> PathBuf {
        self.root.join("processes.json")
    }

    /// A marker file that `stratavore down` creates if it has stopped the runners but could not tell the cluster, because no node
    /// was running. The cluster then does not know that the runners were stopped on purpose, and would restart them once a host
    /// agent connects. So the supervisor starts no host agent while the file exists. The next `stratavore up` reports the stops
    /// to the cluster and removes the file.
    pub(crate) fn unreported_stop_marker(&self) -> PathBuf {
        self.root.join("ended-untold")
    }

    /// Exists from the first `up` of a restored node until the hosts that the backup lists are replaced.
    pub(crate) fn restore_marker(&self) -> PathBuf {
        self.root().join("restored")
    }

    /// Whether an agent has joined the cluster. `agent.json` shows this, because it is the last file that the agent's `join`
    /// command writes.
    pub(crate) fn has_joined(&self, agent: &str) -> bool {
        self.data_dir(agent).join("agent.json").exists()
    }

    /// Whether a node has been initialised. `node.json` shows this, because it is the last file that the node's `init` or `join`
    /// command writes.
    pub(crate) fn is_initialised(&self, node: &str) -> bool {
        self.data_dir(node).join("node.json").exists()
    }

    /// Creates the root and log directories, accessible only to this user.
    pub(crate) fn create_dirs(&self) -> Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        let create_private_dir =
            |path: &Path| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        create_private_dir(&self.root).and_then(|()| create_private_dir(&self.log_dir())).map_err(|error| {
            Failure::new(Exit::Generic, format!("cannot create {}", self.root.display()))
                .cause(error.to_string())
                .advise("check the permissions and the free disk space, or set XDG_STATE_HOME to another directory")
        })
    }

    /// Takes the lock that allows only one `up` or `down` at a time. Dropping the returned file releases the lock.
    ///
    /// # Errors
    /// Fails with [`Exit::Conflict`] when another `up` or `down` holds the lock.
    pub(crate) fn lock(&self) -> Result<File> {
        let to_failure = |error: std::io::Error| {
            Failure::new(Exit::Generic, format!("cannot lock {}", self.root.display()))
                .cause(error.to_string())
        };
        let path = self.root.join("LOCK");
        let file = match File::create(&path) {
            // `down` must work even on a read-only file system, so lock the existing file without writing to it.
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => File::open(&path),
            file => file,
        };
        let file = file.map_err(to_failure)?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::new(Exit::Conflict, "the local cluster is being started or stopped")
                    .cause(format!(
                        "another `stratavore up` or `stratavore down` holds the lock {}",
                        path.display()
                    ))
                    .advise("wait for that command to finish, then run `stratavore status`"))
            }
            Err(TryLockError::Error(error)) => Err(to_failure(error)),
        }
    }
}
