//! What the host agent hands to a warden.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::sandbox::{RunDir, Sandbox};
use super::setup::Recipe;
use super::setup::reads::Fingerprints;

/// A session's sandbox on this host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SandboxContext {
    pub(crate) sandbox: Sandbox,
    pub(crate) project: String,
    pub(crate) session: String,
    /// Where in the tree programs start.
    pub(crate) subdirectory: String,
    /// The directory with `workspace/` and `agent/`.
    pub(crate) files: PathBuf,
    pub(crate) history: PathBuf,
    pub(crate) recipe: Recipe,
    /// The coding agent's home, as the host agent names it.
    pub(crate) agent_home: PathBuf,
    pub(crate) run: RunDir,
    /// That of the session's newest run. It differs from `run` for a command in a resting session.
    pub(crate) sessions_run: RunDir,
    pub(crate) data_dir: PathBuf,
    /// The directory of the runner's shim, or `None` for a command in a resting session.
    pub(crate) runner_dir: Option<PathBuf>,
}

/// Works on a session's files with no more rights than the session has (rule X6).
pub(crate) trait FileWorker {
    /// Returns those of an environment's layers that have got a mount point.
    fn make_mount_points(&self, layers: &[String]) -> io::Result<Vec<String>>;

    /// Reads a small file of the tree.
    fn read_text(&self, name: &str) -> io::Result<String>;

    /// See [`super::setup::reads::differences`].
    fn differences(&self, read: Fingerprints) -> io::Result<Vec<String>>;
}
