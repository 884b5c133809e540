//! A session's current activity. It is stored in files, so that the host's agent may restart at any time.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Kind, Result, files};

/// Everything in it belongs to one run on one host.
pub(crate) const FOLDER: &str = "run";
const FILE: &str = "run/status.json";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    #[default]
    Unknown,
    Working,
    Waiting {
        what: String,
    },
    Idle,
    /// The program will try again by itself; the time is in milliseconds since 1970.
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
    pub own_id: Option<String>,
    /// When this run began: an open turn or an error from before says nothing about the present.
    pub started_ms: Option<u64>,
    /// The pid namespace of this run: a runner may have its own.
    pub pid_space: Option<u64>,
}

/// Removes what describes an earlier run. Only while no program runs in `dir`.
pub fn forget_state(dir: &Path) {
    fs::remove_dir_all(dir.join(FOLDER)).ok();
    for (folder, beginning) in Kind::ALL.iter().flat_map(|kind| kind.adapter().facts().stale) {
        let folder = dir.join(folder);
        for name in files::names(&folder) {
            if name.starts_with(beginning) && !name.ends_with(".jsonl") && !folder.is_symlink() {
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
