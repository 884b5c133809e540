//! The local cluster, which `stratavore up` starts on this machine and `stratavore down` stops. Its nodes and agents are separate
//! processes, and a supervisor process restarts them when they die. All their files are in one state directory, which [`Layout`]
//! describes.

pub(crate) mod child;
pub(crate) mod foreground;
pub(crate) mod join;
mod log;
pub(crate) mod logout;
pub(crate) mod machine;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod programs;
pub(crate) mod record;
pub(crate) mod servers;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod supervisor;
pub(crate) mod tool;

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use stratavore_settings::chain;
use stratavore_settings::dirs;

use crate::errors::{Exit, Failure, Result};

/// The paths of the local cluster's files.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    /// Returns the layout in the user's state directory.
    ///
    /// # Errors
    /// Fails when there is no home directory.
    pub(crate) fn of_user() -> Result<Self> {
        let state = dirs::state_dir().map_err(|error| {
            Failure::new(Exit::Generic, "cannot tell where the local cluster is kept")
                .cause(chain(&error))
                .next("set HOME or XDG_STATE_HOME")
        })?;
        Ok(Self::at(state.join("local")))
    }

    /// Returns the layout with `root` as its state directory.
    pub(crate) fn at(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// The state directory itself.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Data directory of a node (`node-1`) or agent (`agent-1`).
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Directory of the logs.
    pub(crate) fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// Log of a node, an agent or the supervisor.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.logs().join(format!("{name}.log"))
    }

    /// The file that lists the cluster's processes and ports.
    pub(crate) fn record(&self) -> PathBuf {
        self.root.join("processes.json")
    }

    /// A marker file that `down` creates if it has stopped the runners but could not tell the cluster, because no node was running. While
    /// the file exists, the supervisor starts no agent, because restart policies would bring those runners back. The next `up` reports
    /// the stops and removes the file.
    pub(crate) fn unreported_stop_marker(&self) -> PathBuf {
        self.root.join("ended-untold")
    }

    /// Whether an agent has joined the cluster. Its identity file is the last one that a join writes.
    pub(crate) fn has_joined(&self, agent: &str) -> bool {
        self.data(agent).join("agent.json").exists()
    }

    /// Whether a node has been initialised. Its identity file is the last one that `init` or `join` writes.
    pub(crate) fn is_initialised(&self, node: &str) -> bool {
        self.data(node).join("node.json").exists()
    }

    /// Creates the directories, accessible only to this user.
    ///
    /// # Errors
    /// Fails when the file system reports an error.
    pub(crate) fn create(&self) -> Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        let make = |path: &Path| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        make(&self.root).and_then(|()| make(&self.logs())).map_err(|error| {
            Failure::new(Exit::Generic, format!("cannot make {}", self.root.display()))
                .cause(error.to_string())
                .next("check its permissions and the room on its disk, or set XDG_STATE_HOME")
        })
    }

    /// Takes the lock that allows only one `up` or `down` at a time. Dropping the file releases it.
    ///
    /// # Errors
    /// Fails with [`Exit::Conflict`] when another `up` or `down` holds the lock.
    pub(crate) fn lock(&self) -> Result<File> {
        let failed = |error: std::io::Error| {
            Failure::new(Exit::Generic, format!("cannot lock {}", self.root.display()))
                .cause(error.to_string())
        };
        let path = self.root.join("LOCK");
        let file = match File::create(&path) {
            // The file system is read-only, which must not prevent stopping the running processes.
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => File::open(&path),
            file => file,
        };
        let file = file.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::new(Exit::Conflict, "the local cluster is being started or stopped")
                    .cause(format!("another up or down holds {}", path.display()))
                    .next("wait for it, then stratavore status"))
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}
