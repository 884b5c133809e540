//! `shim.json`, the file in a runner's directory that identifies the runner's processes.
//!
//! The shim writes the file before the command is executed, so the agent can always find a running command.

use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::epoch::{Epoch, RunnerKey};

/// The disk space that [`preallocate_file`] allocates for `shim.json`. The content usually needs a tenth of it.
const RESERVED_BYTES: u64 = 4096;

/// Name of the file that a running shim holds locked.
pub const LOCK_FILE_NAME: &str = "shim.lock";

/// A shim's process name (`comm`). The agent finds running shims by this name, including those that an older release started. So
/// the spelling, `shm` for "shim", must stay the same in every release.
pub const PROCESS_NAME: &CStr = c"stratavore-shm";

/// A shim's `argv[0]`. It differs from the agent's name, so that killing the agent by name leaves every runner running.
pub const COMMAND_NAME: &str = "stratavore-shim";

/// The path of the lock file. The kernel releases the lock when the shim dies, whatever the cause.
#[must_use]
pub fn lock_path(dir: &Path) -> PathBuf {
    dir.join(LOCK_FILE_NAME)
}

fn path(dir: &Path) -> PathBuf {
    dir.join("shim.json")
}

/// The content of `shim.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The newest version of the protocol between agent and shim that this shim speaks.
    pub protocol: u32,
    /// The runner's id.
    pub runner: String,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// An index in the Raft log. Together with `incarnation` it forms the epoch.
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
    /// How the runner's processes are kept together so that all of them can be killed: `cgroup`, `pidns` (a PID namespace), or
    /// `weak` (neither; the shim kills its descendants one by one).
    pub fence: String,
    /// The runner's own cgroup v2 directory; empty if the runner has none.
    pub cgroup: PathBuf,
    pub started_at_unix_ms: i64,
}

impl Identity {
    /// A placeholder for a runner whose processes are unknown. `key` holds the runner's id and epoch.
    #[must_use]
    pub(crate) fn placeholder(key: &RunnerKey, boot_id: &str) -> Self {
        let Epoch { incarnation, index } = key.epoch();
        Self {
            protocol: 0,
            runner: key.runner_id().to_owned(),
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

    /// The two sockets on which the shim listens: [`Self::socket`], and a fallback in `shim_dir`, the directory with the shim's
    /// files. The fallback exists because the system might delete the first socket when the Unix user logs out.
    #[must_use]
    pub(crate) fn socket_paths(&self, shim_dir: &Path) -> Vec<PathBuf> {
        vec![self.socket.clone(), super::listeners::fallback_socket(shim_dir)]
    }

    /// Writes the file.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let mut file = open(dir)?;
        if file.metadata()?.len() > 0 {
            // An earlier attempt to start the runner wrote the file, but never executed the command.
            file.set_len(0)?;
        }
        file.write_all(&serde_json::to_vec(self)?)
    }

    /// Reads the file; `None` when it is missing or only partly written. In both cases no command was ever executed.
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

/// Creates `shim.json` and allocates its disk space in advance, so that [`Identity::write`] succeeds even if the disk fills up while
/// the runner is starting. The file is left empty. An empty file means that the runner's command has not been executed.
pub fn preallocate_file(dir: &Path) -> io::Result<()> {
    let file = open(dir)?;
    if file.metadata()?.blocks() > 0 {
        return Ok(());
    }
    match rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, RESERVED_BYTES) {
        // Some file systems cannot allocate space in advance. On those, a full disk makes the start fail.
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
