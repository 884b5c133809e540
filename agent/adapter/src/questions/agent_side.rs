//! The functions with which the host's agent lists the questions of an agent program, delivers answers, and learns how each
//! question has ended. They work on the files in the program's home directory, `dir`, that the parent module describes.

use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::question::AT_TERMINAL;
use super::{Answer, FOLDER, Question, Receipt, ToolCall, load, path, save, wakeup};
use crate::{Activity, Kind, Result, claude, files, status};

/// At most this many questions of one session are listed at a time; further ones wait.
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

fn keys(dir: &Path) -> Vec<String> {
    let names = files::names(&dir.join(FOLDER));
    let keys = names.iter().filter_map(|name| name.strip_suffix(".json"));
    keys.filter(|key| key.len() <= KEY_BYTES_MAX).map(str::to_owned).collect()
}

/// Whether the process that asked still waits.
fn is_asker_waiting(dir: &Path, key: &str) -> bool {
    files::open(&path(dir, key, "lock"))
        .is_some_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
}

/// Lists the program's questions. `known` holds the keys of those that the caller has already read.
pub fn list(kind: Kind, dir: &Path, known: &[String]) -> Vec<QuestionState> {
    let mut keys = keys(dir);
    keys.sort_by_key(|key| !known.contains(key));
    keys.truncate(QUESTIONS_MAX);
    let found = keys.into_iter().map(|key| {
        let receipt = receipt(kind, dir, &key);
        let is_new = receipt.is_none() && !known.contains(&key);
        QuestionState { question: is_new.then(|| load(dir, &key, "json")).flatten(), receipt, key }
    });
    found.collect()
}

fn receipt(kind: Kind, dir: &Path, key: &str) -> Option<Receipt> {
    if key.starts_with(AT_TERMINAL) {
        let is_waiting = matches!(kind.status(dir).activity, Activity::Waiting { .. });
        return (!is_waiting).then(Receipt::unknown_terminal_answer);
    }
    // The lock is checked first, because the asking process writes the receipt and then releases the lock.
    let (is_asker_waiting, written) = (is_asker_waiting(dir, key), load::<Receipt>(dir, key, "receipt"));
    match load::<ToolCall>(dir, key, "lock") {
        _ if !is_asker_waiting && written.is_none() => Some(Receipt::Withdrawn),
        Some(call) => claude::receipt::find(dir, &call, written.is_some()),
        None => written,
    }
}

/// Summarises an open question that the program's own screen does not show. The program reports no waiting while its hook waits for
/// such a question.
pub(crate) fn hidden_question_summary(dir: &Path) -> Option<String> {
    let open_keys = keys(dir).into_iter().take(QUESTIONS_MAX).filter(|key| is_asker_waiting(dir, key));
    open_keys
        .filter_map(|key| load::<Question>(dir, &key, "json"))
        .find(|it| it.hidden)
        .map(|it| it.summary())
}

/// Creates a question for a dialog that triggered no hook, so that the dialog does not wait unnoticed.
pub fn post_terminal_question(dir: &Path, what: &str) -> Result<()> {
    save(
        dir,
        &format!("{AT_TERMINAL}-{}", status::now_ms()),
        "json",
        &Question::at_terminal(&format!("Waiting: {what}")),
    )
}

pub fn deliver(dir: &Path, key: &str, answer: &Answer) -> Result<()> {
    save(dir, key, "answer", answer)?;
    wake(key);
    Ok(())
}

/// Removes the files of a question. A hook that still waits for it then exits.
pub fn remove(dir: &Path, key: &str) {
    for extension in ["json", "answer", "receipt", "lock"] {
        std::fs::remove_file(path(dir, key, extension)).ok();
    }
    wake(key);
}

/// Wakes the asking process, whose name is the first part of the key.
fn wake(key: &str) {
    wakeup::wake(key.split('-').next().unwrap_or(key));
}
