//! What a session's agent program is doing at the moment. The status is stored in a file in the program's home directory, `dir`, so
//! that the host's agent may restart at any time and read it again.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Kind, Result, files};

/// The folder for files that belong to one run of the program on one host.
pub(crate) const FOLDER: &str = "run";
const FILE: &str = "run/status.json";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    #[default]
    Unknown,
    Working,
    /// The program waits for a person; `what` says what for.
    Waiting {
        what: String,
    },
    Idle,
    /// A provider's rate limit holds the program up, and it will try again by itself. The time is in milliseconds since 1970.
    Throttled {
        until_ms: Option<u64>,
    },
    /// The last turn ended with an error. The program may keep running.
    Failed {
        error: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub activity: Activity,
    /// The id that the program has given the conversation.
    pub own_id: Option<String>,
    /// When this run began. An unfinished turn or an error from before that time says nothing about the current activity.
    pub started_ms: Option<u64>,
    /// The inode of this run's pid namespace. A runner may have its own, in which case its pids mean nothing to the host's agent.
    pub pid_space: Option<u64>,
}

/// Removes the files that describe an earlier run. Call it only while no program runs in `dir`.
pub fn remove_run_state(dir: &Path) {
    fs::remove_dir_all(dir.join(FOLDER)).ok();
    for (folder, prefix) in Kind::ALL.iter().flat_map(|kind| kind.adapter().properties().stale) {
        let folder = dir.join(folder);
        for name in files::names(&folder) {
            if name.starts_with(prefix) && !name.ends_with(".jsonl") && !folder.is_symlink() {
                fs::remove_file(folder.join(name)).ok();
            }
        }
    }
}

pub(crate) fn load(dir: &Path) -> Status {
    files::tail(&dir.join(FILE), 8192).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

pub(crate) fn save(dir: &Path, status: &Status) -> Result<()> {
    files::write(dir, FILE, serde_json::json!(status).to_string().as_bytes(), 0o600)
}

pub(crate) fn pid_space() -> Option<u64> {
    fs::metadata("/proc/self/ns/pid").ok().map(|meta| meta.ino())
}

pub(crate) fn now_ms() -> u64 {
    Timestamp::now().as_millisecond().unsigned_abs()
}

pub(crate) fn parse_ms(time: &str) -> Option<u64> {
    time.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()
}
