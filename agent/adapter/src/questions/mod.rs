//! Passes questions between a program and the host's agent. They are stored in files, so the agent may restart at any time:
//!
//! ```text
//! run/questions/KEY.lock      locked by whoever asks, for as long as that process waits
//!               KEY.json      the question
//!               KEY.answer    from the agent
//!               KEY.receipt   from whoever asked
//! ```
//!
//! An empty datagram wakes the other side to check the files. `asker` is the asking side, `survey` the agent's.

pub(crate) mod asker;
pub(crate) mod hook;
mod question;
mod survey;
pub mod wakeup;

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use hook::{HOOK, hook};
pub use question::Question;
pub(crate) use survey::hidden_wait;
pub use survey::{Found, deliver, forget, note_wait, survey};

use crate::{Error, Result, files};

const FOLDER: &str = "run/questions";

/// From the inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Position among the question's choices.
    pub choice: Option<usize>,
    pub text: String,
}

/// How a question has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// The inbox's answer took effect.
    Taken,
    /// Both are empty where the program does not tell.
    Terminal {
        choice: String,
        text: String,
    },
    Withdrawn,
}

impl Receipt {
    /// A person has answered at the terminal, and the program does not report what.
    pub(crate) fn unknown_terminal_answer() -> Receipt {
        Receipt::Terminal { choice: String::new(), text: String::new() }
    }
}

/// A call of a tool that Claude Code's own dialog may answer, too. It is the content of the lock file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) transcript: PathBuf,
    /// The length of the transcript when it was asked.
    pub(crate) offset: u64,
    pub(crate) at_ms: u64,
    pub(crate) tool: String,
    /// Of its input.
    pub(crate) digest: String,
    pub(crate) of_sub_agent: bool,
}

pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

fn path(dir: &Path, key: &str, part: &str) -> PathBuf {
    dir.join(format!("{FOLDER}/{key}.{part}"))
}

fn load<T: DeserializeOwned>(dir: &Path, key: &str, part: &str) -> Option<T> {
    serde_json::from_slice(&files::read(&path(dir, key, part))?).ok()
}

fn save(dir: &Path, key: &str, part: &str, content: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(content).map_err(|error| Error::Invalid(error.to_string()))?;
    files::write(dir, &format!("{FOLDER}/{key}.{part}"), &bytes, 0o600)
}
