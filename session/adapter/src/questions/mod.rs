//! Passes questions from a coding agent to the host agent. The host agent forwards them to the inbox.
//!
//! Questions and answers are files in the coding agent's home directory, so they survive a restart of the host agent. KEY
//! identifies one question:
//!
//! ```text
//! run/questions/KEY.lock      locked by the asking process for as long as it waits
//!               KEY.json      the question
//!               KEY.answer    the inbox's answer, written by the host agent
//!               KEY.receipt   how the question has ended, written by the asking process
//! ```
//!
//! After writing a file, each side wakes the other with a datagram. The module `asker` implements the asking process, and
//! `agent_side` the host agent's side.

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
pub use hook::{HOOK_SUBCOMMAND, run_hook};
pub use question::Question;

use crate::{Error, Result, files};

/// The directory of the question files, relative to the coding agent's home directory.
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
    /// The coding agent took the inbox's answer.
    Taken,
    /// A person answered at the terminal. Both fields are empty if the coding agent does not report the answer.
    Terminal { choice: String, text: String },
    /// The coding agent no longer needs an answer.
    Withdrawn,
}

impl Receipt {
    /// The receipt for an answer that a person gave at the terminal, if the coding agent does not report what the answer was.
    pub(crate) fn unknown_terminal_answer() -> Receipt {
        Receipt::Terminal { choice: String::new(), text: String::new() }
    }
}

/// Identifies the tool call that a question is about. It is the content of `KEY.lock`.
///
/// Claude Code also shows such a question at its terminal, so it can be answered there or in the inbox. To learn which answer
/// took effect, the call is looked up in Claude Code's transcript.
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
    /// Whether the call was made by a sub-agent that Claude Code has started.
    pub(crate) of_sub_agent: bool,
}

pub(crate) fn sha256_hex(bytes: impl AsRef<[u8]>) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

/// Here and in `load` and `save`, `dir` is the coding agent's home directory.
fn question_file_path(dir: &Path, key: &str, extension: &str) -> PathBuf {
    dir.join(format!("{FOLDER}/{key}.{extension}"))
}

fn load<T: DeserializeOwned>(dir: &Path, key: &str, extension: &str) -> Option<T> {
    serde_json::from_slice(&files::read_limited(&question_file_path(dir, key, extension))?).ok()
}

fn save(dir: &Path, key: &str, extension: &str, content: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(content).map_err(|error| Error::Invalid(error.to_string()))?;
    files::write_atomically(dir, &format!("{FOLDER}/{key}.{extension}"), &bytes, 0o600)
}
