//! `shim.json`, the file in a runner's directory that identifies its processes. The *shim* is the process that owns the runner's terminal
//! and outlives the agent. It writes the file before the runner's command execs, so an agent can always find a running command.

use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::epoch::{Epoch, RunnerKey};

/// The space that is allocated for the file. Its content is usually a tenth of this.
const BLOCK_BYTES: u64 = 4096;

/// Name of the file that a running shim holds locked.
pub const LOCK: &str = "shim.lock";

/// A shim's process name (`comm`), which is the same in every release.
pub const PROCESS_NAME: &CStr = c"stratavore-shm";

/// A shim's `argv[0]`. It differs from the agent's name, so that killing the agent by name leaves every runner running.
pub const COMMAND_NAME: &str = "stratavore-shim";

/// The file that a running shim holds locked; the kernel releases it however the shim dies.
#[must_use]
pub fn lock_path(dir: &Path) -> PathBuf {
    dir.join(LOCK)
}

fn path(dir: &Path) -> PathBuf {
    dir.join("shim.json")
}

/// The content of `shim.json`. `incarnation` and `index` are the runner's *epoch*, which identifies this start of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The newest version of the protocol between agent and shim that this shim speaks.
    pub protocol: u32,
    /// The runner's id.
    pub runner: String,
    pub incarnation: u64,
    pub index: u64,
    /// The shim's process id.
    pub pid: i32,
    /// The shim's start time in clock ticks since boot. Together with `pid` it identifies the process uniquely.
    pub start_ticks: u64,
    /// The id of the process that the shim waits for: the command, or the init process of the command's PID namespace.
    pub child: i32,
    /// The start time of [`Self::child`]; 0 if an older shim did not record it.
    #[serde(default)]
    pub child_ticks: u64,
    /// The kernel's id of the boot in which the shim started.
    pub boot_id: String,
    /// The Unix socket on which the shim listens for the agent.
    pub socket: PathBuf,
    /// The mechanism that contains the runner's processes: `cgroup`, `pidns` or `weak`.
    pub fence: String,
    /// The runner's own cgroup v2 directory; empty without one.
    pub cgroup: PathBuf,
    pub started_at_unix_ms: i64,
}

impl Identity {
    /// An identity without processes, for a runner of which only the id and the epoch (`key`) are known.
    #[must_use]
    pub(crate) fn unknown(key: &RunnerKey, boot_id: &str) -> Self {
        let Epoch { incarnation, index } = key.epoch();
        Self {
            protocol: 0,
            runner: key.runner().to_owned(),
            incarnation,
            index,
            pid: 0,
            start_ticks: 0,
            child: 0,
            child_ticks: 0,
            boot_id: boot_id.to_owned(),
            socket: PathBuf::new(),
            fence: String::new(),
            cgroup: PathBuf::new(),
            started_at_unix_ms: 0,
        }
    }

    /// The two sockets of the shim that keeps its files in `home`: one in the agent's socket directory, and one in `home`, since a
    /// logout may empty the socket directory.
    #[must_use]
    pub(crate) fn socket_paths(&self, home: &Path) -> Vec<PathBuf> {
        vec![self.socket.clone(), super::listeners::fallback_socket(home)]
    }

    /// Writes the file.
    ///
    /// # Errors
    /// File system errors.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let mut file = open(dir)?;
        if file.metadata()?.len() > 0 {
            // An earlier attempt, which never reached its exec, has left content behind.
            file.set_len(0)?;
        }
        file.write_all(&serde_json::to_vec(self)?)
    }

    /// Reads the file; `None` when it is missing or only partly written. In both cases no command was ever exec'd.
    ///
    /// # Errors
    /// When it exists but cannot be read.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match std::fs::read(path(dir)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Creates the empty file, which means that nothing has run here, and allocates its block: a disk that fills up later cannot stop a
/// start half-way.
///
/// # Errors
/// File system errors.
pub fn reserve(dir: &Path) -> io::Result<()> {
    let file = open(dir)?;
    if file.metadata()?.blocks() > 0 {
        return Ok(());
    }
    match rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, BLOCK_BYTES) {
        // Not every file system can reserve; there a full disk makes the start fail.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn open(dir: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path(dir))
}

/// The kernel's id of the current boot; empty if it cannot be read.
#[must_use]
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|id| id.trim().to_owned())
        .unwrap_or_default()
}
