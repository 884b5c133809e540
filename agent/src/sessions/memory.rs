//! One memory for each person and project. A session begins with all of it and stores its own changes; changes of two
//! sessions to one file are merged by lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use stratavore_adapter::MEMORY;
use stratavore_journal::{names, remote};

use super::journal::without;
use super::owner::Access;
use super::{Error, Gateway, Plan, SessionDir, blocking, session_dir};

/// Larger files are no notes.
const FILE_BYTES_MAX: u64 = 256 * 1024;

type Files = BTreeMap<String, String>;

/// A session's changes. `order` is one more than the highest among the changes that it had seen.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Change {
    order: u64,
    before: Files,
    after: Files,
}

/// What the session's folder holds as far as the store knows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredMemory {
    order: u64,
    files: Files,
}

impl StoredMemory {
    fn apply(&mut self, Change { order, before, after }: Change) {
        self.order = self.order.max(order);
        self.files.retain(|name, text| after.contains_key(name) || before.get(name) != Some(text));
        for (name, new) in after {
            let old = before.get(&name).map_or("", String::as_str);
            let merged = self
                .files
                .get(&name)
                .filter(|present| *present != old)
                .map(|present| merge(present, old, &new));
            self.files.insert(name, merged.unwrap_or(new));
        }
    }
}

/// `present` with the line removals and additions between `old` and `new` applied.
fn merge(present: &str, old: &str, new: &str) -> String {
    let [in_present, in_old, in_new] = [present, old, new].map(|text| text.lines().collect::<BTreeSet<_>>());
    let kept = present.lines().filter(|line| in_new.contains(line) || !in_old.contains(line));
    let added = new.lines().filter(|line| !in_old.contains(line) && !in_present.contains(line));
    kept.chain(added).flat_map(|line| [line, "\n"]).collect()
}

fn paths(session_dir: &SessionDir) -> (PathBuf, PathBuf) {
    (session_dir.agent().join(MEMORY), session_dir.work().join("memory.json"))
}

/// Replaces the session's folder with the store's memory plus the changes that this host has not stored yet.
pub(super) async fn install(gateway: &Gateway, session_dir: &SessionDir, plan: &Plan) -> Result<(), Error> {
    let objects =
        remote::get_all(gateway, &names::shared(&plan.project, &names::memory(&plan.person))).await?;
    let ((dir, record), owner) = (paths(session_dir), session_dir.owner.clone());
    blocking(move || {
        let changes = objects.iter().filter_map(|object| serde_json::from_slice(object).ok()).collect();
        owner.install_memory(changes, dir, record)
    })
    .await
}

pub(super) fn install_memory(mut changes: Vec<Change>, dir: PathBuf, record: PathBuf) -> Result<(), Error> {
    changes.sort_by_key(|change| change.order);
    let mut known = StoredMemory::default();
    changes.into_iter().for_each(|change| known.apply(change));
    let stored = serde_json::to_vec(&known)?;
    let (unstored, present) = changed_memory(dir.clone(), record.clone(), Vec::new())?;
    known.apply(unstored);
    present
        .files
        .keys()
        .filter(|name| !known.files.contains_key(*name))
        .try_for_each(|name| fs::remove_file(dir.join(name)))?;
    for (path, text) in
        known.files.iter().filter_map(|(name, text)| Some((session_dir::below(&dir, name)?, text)))
    {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, text)?;
    }
    Ok(fs::write(record, stored)?)
}

/// Stores what has changed in the session's folder.
pub(super) async fn publish(
    gateway: &Gateway,
    session_dir: &SessionDir,
    plan: &Plan,
    secrets: &[String],
) -> Result<(), Error> {
    let ((dir, record), secrets, owner) = (paths(session_dir), secrets.to_vec(), session_dir.owner.clone());
    let (change, known) = blocking(move || owner.changed_memory(dir, record, secrets)).await?;
    if change.before.is_empty() && change.after.is_empty() {
        return Ok(());
    }
    let content = serde_json::to_vec(&change)?;
    let name = names::by_content(&names::memory(&plan.person), &content);
    remote::put(gateway, &names::shared(&plan.project, &name), &content).await?;
    let (record, owner) = (paths(session_dir).1, session_dir.owner.clone());
    blocking(move || Ok(owner.open(&record, Access::Replace)?.write_all(&serde_json::to_vec(&known)?)?)).await
}

/// The change since the record was written, and the record after it.
pub(super) fn changed_memory(
    dir: PathBuf,
    record: PathBuf,
    secrets: Vec<String>,
) -> Result<(Change, StoredMemory), Error> {
    let known: StoredMemory =
        fs::read(record).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let (mut files, mut open) = (Files::new(), vec![dir.clone()]);
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let (path, Ok(meta)) = (entry.path(), entry.metadata()) else { continue };
            if meta.is_dir() {
                open.push(path);
            } else if meta.is_file() && meta.len() <= FILE_BYTES_MAX {
                let name = path.strip_prefix(&dir).ok().and_then(|name| name.to_str()).map(str::to_owned);
                files.extend(name.zip(fs::read_to_string(&path).ok().map(|text| without(&secrets, text))));
            }
        }
    }
    let only = |of: &Files, other: &Files| {
        of.clone().into_iter().filter(|(name, text)| other.get(name) != Some(text)).collect()
    };
    let order = known.order.saturating_add(1);
    let change = Change { order, before: only(&known.files, &files), after: only(&files, &known.files) };
    Ok((change, StoredMemory { order, files }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_sessions_that_change_one_file_lose_nothing_of_each_other() {
        let file = |text: &str| Files::from([("MEMORY.md".to_owned(), text.to_owned())]);
        let mut known = StoredMemory { order: 1, files: file("a\nb\n") };
        known.apply(Change { order: 2, before: file("a\nb\n"), after: file("a\nb\none\n") });
        known.apply(Change { order: 2, before: file("a\nb\n"), after: file("b\ntwo\n") });
        assert_eq!(known.files, file("b\none\ntwo\n"));
        known.apply(Change { order: 2, before: file("a\nb\n"), after: Files::new() });
        assert_eq!(known.files, file("b\none\ntwo\n"), "who removed it had not seen the new lines");
        known.apply(Change { order: 3, before: known.files.clone(), after: Files::new() });
        assert!(known.files.is_empty());
    }
}
