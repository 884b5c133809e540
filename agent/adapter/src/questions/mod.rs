//! Passes questions from an agent program to the host's agent, which forwards them to the inbox: the cluster's list of everything
//! that waits for a person. Questions and answers are files in the program's home directory, so the host's agent may restart at any
//! time:
//!
//! ```text
//! run/questions/KEY.lock      locked by the asking process for as long as it waits
//!               KEY.json      the question
//!               KEY.answer    the inbox's answer, written by the host's agent
//!               KEY.receipt   how the question has ended, written by the asking process
//! ```
//!
//! An empty datagram wakes the other side to check the files. The module `asker` is the asking side, and `agent_side` the other.

mod agent_side;
pub(crate) mod asker;
pub(crate) mod hook;
mod question;
pub mod wakeup;

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub(crate) use agent_side::hidden_question_summary;
pub use agent_side::{QuestionState, deliver, list, post_terminal_question, remove};
pub use hook::{HOOK, hook};
pub use question::Question;

use crate::{Error, Result, files};

const FOLDER: &str = "run/questions";

/// An answer from the inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The index into the question's choices.
    pub choice: Option<usize>,
    pub text: String,
}

/// How a question has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// The inbox's answer took effect.
    Taken,
    /// A person answered at the terminal. Both fields are empty if the program does not report the answer.
    Terminal { choice: String, text: String },
    /// The program no longer needs an answer.
    Withdrawn,
}

impl Receipt {
    /// A person has answered at the terminal, and the program does not report what.
    pub(crate) fn unknown_terminal_answer() -> Receipt {
        Receipt::Terminal { choice: String::new(), text: String::new() }
    }
}

/// Identifies a tool call for which Claude Code also shows its own dialog, so that its transcript can show which answer counted. It
/// is the content of the lock file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ToolCall {
    pub(crate) transcript: PathBuf,
    /// The length of the transcript when the question was asked.
    pub(crate) offset: u64,
    /// When the question was asked, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    pub(crate) tool: String,
    /// The SHA-256 of the tool's input.
    pub(crate) digest: String,
    pub(crate) of_sub_agent: bool,
}

pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

fn path(dir: &Path, key: &str, extension: &str) -> PathBuf {
    dir.join(format!("{FOLDER}/{key}.{extension}"))
}

fn load<T: DeserializeOwned>(dir: &Path, key: &str, extension: &str) -> Option<T> {
    serde_json::from_slice(&files::read(&path(dir, key, extension))?).ok()
}

fn save(dir: &Path, key: &str, extension: &str, content: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(content).map_err(|error| Error::Invalid(error.to_string()))?;
    files::write(dir, &format!("{FOLDER}/{key}.{extension}"), &bytes, 0o600)
}
