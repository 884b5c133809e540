//! The agent's side: lists the questions and how they have ended.

use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::question::AT_TERMINAL;
use super::{Answer, Call, FOLDER, Question, Receipt, load, path, save, wakeup};
use crate::{Activity, Kind, Result, claude, files, status};

/// Limit per session at a time; further questions wait.
const QUESTIONS_MAX: usize = 32;
const KEY_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Found {
    pub key: String,
    /// Only if it is new and still waits.
    pub question: Option<Question>,
    pub receipt: Option<Receipt>,
}

fn keys(dir: &Path) -> Vec<String> {
    let names = files::names(&dir.join(FOLDER));
    let keys = names.iter().filter_map(|name| name.strip_suffix(".json"));
    keys.filter(|key| key.len() <= KEY_BYTES_MAX).map(str::to_owned).collect()
}

/// Whether the process that asked still waits.
fn is_held(dir: &Path, key: &str) -> bool {
    files::open(&path(dir, key, "lock"))
        .is_some_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
}

/// The questions in a program's private home. `known` are the keys whose question the caller has.
pub fn survey(kind: Kind, dir: &Path, known: &[String]) -> Vec<Found> {
    let mut keys = keys(dir);
    keys.sort_by_key(|key| !known.contains(key));
    keys.truncate(QUESTIONS_MAX);
    let found = keys.into_iter().map(|key| {
        let receipt = receipt(kind, dir, &key);
        let is_new = receipt.is_none() && !known.contains(&key);
        Found { question: is_new.then(|| load(dir, &key, "json")).flatten(), receipt, key }
    });
    found.collect()
}

fn receipt(kind: Kind, dir: &Path, key: &str) -> Option<Receipt> {
    if key.starts_with(AT_TERMINAL) {
        let waits = matches!(kind.status(dir).activity, Activity::Waiting { .. });
        return (!waits).then(Receipt::unknown_terminal_answer);
    }
    // In this order, because the asker writes the receipt and then releases the lock.
    let (is_held, written) = (is_held(dir, key), load::<Receipt>(dir, key, "receipt"));
    match load::<Call>(dir, key, "lock") {
        _ if !is_held && written.is_none() => Some(Receipt::Withdrawn),
        Some(call) => claude::receipt::of(dir, &call, written.is_some()),
        None => written,
    }
}

/// What a program is waiting for, if it does not report that while its hook waits.
pub(crate) fn hidden_wait(dir: &Path) -> Option<String> {
    let held = keys(dir).into_iter().take(QUESTIONS_MAX).filter(|key| is_held(dir, key));
    held.filter_map(|key| load::<Question>(dir, &key, "json")).find(|it| it.hidden).map(|it| it.what())
}

/// Creates a question for a dialog that the program reported to no hook, so that it does not wait unnoticed.
pub fn note_wait(dir: &Path, what: &str) -> Result<()> {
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

/// Also ends a hook that still waits.
pub fn forget(dir: &Path, key: &str) {
    for part in ["json", "answer", "receipt", "lock"] {
        std::fs::remove_file(path(dir, key, part)).ok();
    }
    wake(key);
}

fn wake(key: &str) {
    wakeup::wake(key.split('-').next().unwrap_or(key));
}
