//! What a coding agent (such as Claude Code) is doing at the moment. The status is stored in a file, so that the host agent can
//! restart at any time and read the status again. Throughout this module, `home` is the coding agent's home directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Kind, Result, files};

/// The folder for files that belong to one run of the coding agent on one host.
pub(crate) const RUN_FOLDER: &str = "run";
const STATUS_FILE: &str = "run/status.json";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    #[default]
    Unknown,
    Working,
    /// The coding agent is waiting for a person. `what` describes what it needs from them.
    Waiting {
        what: String,
    },
    Idle,
    /// The coding agent has hit the model provider's rate limit, and will retry by itself. `until_ms` is the time of the retry,
    /// in Unix milliseconds.
    Throttled {
        until_ms: Option<u64>,
    },
    /// The last turn ended with an error. The coding agent might still be running.
    Failed {
        error: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub activity: Activity,
    /// The coding agent's own id for the conversation. Stratavore uses a different id for the same conversation.
    pub own_id: Option<String>,
    /// When this run began, in Unix milliseconds. An unfinished turn or an error from before that time says nothing about the
    /// current activity.
    pub started_ms: Option<u64>,
    /// The inode number of the pid namespace in which the coding agent runs. If the host agent is in another namespace, it cannot
    /// use the pids that the coding agent records.
    pub pid_space: Option<u64>,
    /// Whether the coding agent shows its own terminal interface, and so can stand in a dialog.
    pub has_screen: bool,
    /// Why a task's last turn has failed, if a model request is the reason.
    pub cause: Option<crate::failure::Cause>,
}

/// Removes the files that describe an earlier run. Call it only while no coding agent runs in `home`.
pub fn remove_run_state(home: &Path) {
    fs::remove_dir_all(home.join(RUN_FOLDER)).ok();
    crate::retry::Outage::publish(None, home);
    // Each kind of coding agent lists its stale files as pairs of a folder and a file name prefix.
    for (folder, prefix) in Kind::ALL.iter().flat_map(|kind| kind.adapter().properties().stale_files) {
        let folder = home.join(folder);
        for name in files::list_names(&folder) {
            // Keep `.jsonl` files, the format in which coding agents record their conversations.
            if name.starts_with(prefix) && !name.ends_with(".jsonl") && !folder.is_symlink() {
                fs::remove_file(folder.join(name)).ok();
            }
        }
    }
}

pub(crate) fn load(home: &Path) -> Status {
    files::read_tail(&home.join(STATUS_FILE), 8192)
        .and_then(|text| serde_json::from_str(&text).ok())
        .unwrap_or_default()
}

pub(crate) fn save(home: &Path, status: &Status) -> Result<()> {
    files::write_atomically(home, STATUS_FILE, serde_json::json!(status).to_string().as_bytes(), 0o600)
}

pub(crate) fn pid_namespace_inode() -> Option<u64> {
    fs::metadata("/proc/self/ns/pid").ok().map(|meta| meta.ino())
}

pub(crate) fn now_ms() -> u64 {
    Timestamp::now().as_millisecond().unsigned_abs()
}

pub(crate) fn parse_timestamp_ms(time: &str) -> Option<u64> {
    time.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()
}
