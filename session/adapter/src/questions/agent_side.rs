//! The functions with which the host agent lists the questions that a coding agent, such as Claude Code, has for a person. These
//! functions also deliver the answers, and find out how each question has ended.
//!
//! The *asker* is the process that posts a question and waits for the answer. Usually it is a *hook*, a command that the coding
//! agent runs when it needs a decision. Each question has an id, its *key*, and the following files. They are in the
//! subdirectory [`FOLDER`] of `dir`, the coding agent's home directory.
//!
//! - `KEY.json`: the question.
//! - `KEY.answer`: the answer, written by the host agent.
//! - `KEY.receipt`: the *receipt*, which says how the question has ended. The asker writes it.
//! - `KEY.lock`: locked by the asker for as long as it waits.

use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::question::KIND_TERMINAL;
use super::{Answer, FOLDER, Question, Receipt, ToolCall, load, question_file_path, save, wakeup};
use crate::{Activity, Kind, Result, claude, files, status};

/// At most this many questions of one coding agent are listed at a time. The others are listed once earlier ones have been
/// removed.
const QUESTIONS_MAX: usize = 32;
const KEY_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct QuestionState {
    pub key: String,
    /// Set only if the question is still open and the caller does not know it yet.
    pub question: Option<Question>,
    /// How the question has ended, or `None` while it is open.
    pub receipt: Option<Receipt>,
}

fn list_keys(dir: &Path) -> Vec<String> {
    let names = files::list_names(&dir.join(FOLDER));
    let keys = names.iter().filter_map(|name| name.strip_suffix(".json"));
    keys.filter(|key| key.len() <= KEY_BYTES_MAX).map(str::to_owned).collect()
}

/// Whether the asker still waits for the answer.
fn is_asker_waiting(dir: &Path, key: &str) -> bool {
    files::open(&question_file_path(dir, key, "lock"))
        .is_some_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
}

/// Lists the questions of a coding agent. `kind` says which program it is, for example Claude Code. `known` holds the keys of the
/// questions that the caller has already read.
pub fn list(kind: Kind, dir: &Path, known: &[String]) -> Vec<QuestionState> {
    let mut keys = list_keys(dir);
    // Known questions come first, so that the limit never cuts them off.
    keys.sort_by_key(|key| !known.contains(key));
    keys.truncate(QUESTIONS_MAX);
    let states = keys.into_iter().map(|key| {
        let receipt = find_receipt(kind, dir, &key);
        let is_new = receipt.is_none() && !known.contains(&key);
        QuestionState { question: is_new.then(|| load(dir, &key, "json")).flatten(), receipt, key }
    });
    states.collect()
}

/// Returns how the question has ended, or `None` while it is open.
fn find_receipt(kind: Kind, dir: &Path, key: &str) -> Option<Receipt> {
    // A question from `post_terminal_question` has no asker. It ends when the coding agent stops waiting. Somebody has then
    // answered at the terminal, but the answer itself is not known.
    if key.starts_with(KIND_TERMINAL) {
        let is_waiting = matches!(kind.status(dir).activity, Activity::Waiting { .. });
        return (!is_waiting).then(Receipt::unknown_terminal_answer);
    }
    // The lock is checked first, because the asker writes the receipt and then releases the lock.
    let (is_asker_waiting, written_receipt) =
        (is_asker_waiting(dir, key), load::<Receipt>(dir, key, "receipt"));
    // Claude Code can also show the question in its own dialog, so that an answer can come from there or from the asker. In that
    // case the lock file names the tool call that the question is about, and Claude Code's transcript tells which answer took
    // effect.
    match load::<ToolCall>(dir, key, "lock") {
        _ if !is_asker_waiting && written_receipt.is_none() => Some(Receipt::Withdrawn),
        Some(call) => claude::receipt::find_receipt(dir, &call, written_receipt.is_some()),
        None => written_receipt,
    }
}

/// Summarises an open question that the coding agent does not show on its own screen. During such a question the coding agent
/// does not report that it is waiting, so this is the only way to find out.
pub(crate) fn hidden_question_summary(dir: &Path) -> Option<String> {
    let open_keys = list_keys(dir).into_iter().take(QUESTIONS_MAX).filter(|key| is_asker_waiting(dir, key));
    open_keys
        .filter_map(|key| load::<Question>(dir, &key, "json"))
        .find(|question| question.hidden)
        .map(|question| question.summary())
}

/// Creates a question for a dialog that the coding agent shows in its terminal without running a hook. Otherwise nobody would
/// notice the dialog.
pub fn post_terminal_question(dir: &Path, waiting_for: &str) -> Result<()> {
    save(
        dir,
        &format!("{KIND_TERMINAL}-{}", status::now_ms()),
        "json",
        &Question::answerable_only_at_terminal(&format!("Waiting: {waiting_for}")),
    )
}

/// Writes the answer to a question, and wakes the asker.
pub fn deliver(dir: &Path, key: &str, answer: &Answer) -> Result<()> {
    save(dir, key, "answer", answer)?;
    wake_asker(key);
    Ok(())
}

/// Removes the files of a question. If a hook is still waiting for the answer, the hook exits.
pub fn remove(dir: &Path, key: &str) {
    for extension in ["json", "answer", "receipt", "lock"] {
        std::fs::remove_file(question_file_path(dir, key, extension)).ok();
    }
    wake_asker(key);
}

/// Wakes the asker. The part of the key before the first `-` is the name of the socket on which the asker listens.
fn wake_asker(key: &str) {
    wakeup::wake(key.split('-').next().unwrap_or(key));
}
