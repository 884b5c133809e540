//! Shares an agent program's memory files (notes that last across conversations) among the sessions of one person in one project.
//!
//! The store on the nodes holds the memory as a set of changes. A session starts with all of them applied, and uploads its own
//! changes. If two sessions change the same file, their changes are merged by lines.
//!
//! A `Gateway` makes calls to the nodes. The `owner` of a session's directory performs file operations, if necessary in a process
//! under the runner's Unix account. Its methods `install_memory` and `changed_memory` run the functions of those names in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_adapter::MEMORY;
use stratavore_journal::{names, remote};

use super::journal::redact;
use super::owner::Access;
use super::{Error, Gateway, RunPlan, SessionDir, blocking, session_dir};

/// Larger files are not shared.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// The text of each file, by its path in the memory folder.
type Files = BTreeMap<String, String>;

/// The files that a session has changed, with their old and new text. A new file is only in `after`, and a deleted one only in
/// `before`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Change {
    /// Changes are applied in this order. It is one more than the highest `order` among the changes that the session had seen.
    order: u64,
    before: Files,
    after: Files,
}

/// The files of a session's memory folder as the store knows them. The host keeps this in a record file, to find later changes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredMemory {
    /// The highest `order` among the changes that `files` includes.
    order: u64,
    files: Files,
}

impl StoredMemory {
    fn apply(&mut self, Change { order, before, after }: Change) {
        self.order = self.order.max(order);
        // A deletion takes effect only if nobody else has changed the file since.
        self.files.retain(|name, text| after.contains_key(name) || before.get(name) != Some(text));
        for (name, new) in after {
            let old = before.get(&name).map_or("", String::as_str);
            let merged = self
                .files
                .get(&name)
                .filter(|current| *current != old)
                .map(|current| merge(current, old, &new));
            self.files.insert(name, merged.unwrap_or(new));
        }
    }
}

/// `current` with the line removals and additions between `old` and `new` applied.
fn merge(current: &str, old: &str, new: &str) -> String {
    let [in_current, in_old, in_new] = [current, old, new].map(|text| text.lines().collect::<BTreeSet<_>>());
    let kept = current.lines().filter(|line| in_new.contains(line) || !in_old.contains(line));
    let added = new.lines().filter(|line| !in_old.contains(line) && !in_current.contains(line));
    kept.chain(added).flat_map(|line| [line, "\n"]).collect()
}

/// The session's memory folder, and its record file.
fn paths(session_dir: &SessionDir) -> (PathBuf, PathBuf) {
    (session_dir.agent().join(MEMORY), session_dir.work().join("memory.json"))
}

/// Replaces the session's folder with the store's memory plus the changes that this host has not stored yet.
pub(super) async fn install(
    gateway: &Gateway,
    session_dir: &SessionDir,
    plan: &RunPlan,
) -> Result<(), Error> {
    let objects =
        remote::get_all(gateway, &names::shared(&plan.project, &names::memory(&plan.person))).await?;
    let ((dir, record), owner) = (paths(session_dir), session_dir.owner.clone());
    blocking(move || {
        let changes = objects.iter().filter_map(|object| serde_json::from_slice(object).ok()).collect();
        owner.install_memory(changes, dir, record)
    })
    .await
}

/// The blocking part of [`install`]. `changes` are those from the store.
pub(super) fn install_memory(mut changes: Vec<Change>, dir: PathBuf, record: PathBuf) -> Result<(), Error> {
    changes.sort_by_key(|change| change.order);
    let mut known = StoredMemory::default();
    changes.into_iter().for_each(|change| known.apply(change));
    let (unstored, current) = changed_memory(dir.clone(), record.clone(), Vec::new())?;
    // A file that cannot be shared is the only copy of its text, so it is neither overwritten nor removed. The record keeps its last
    // shared text, to which the file is compared once it can be shared again.
    known.files.retain(|name, _| !is_unshareable(&dir, name));
    let (unshareable, shareable): (Files, Files) =
        current.files.into_iter().partition(|(name, _)| is_unshareable(&dir, name));
    let files = known.files.clone().into_iter().chain(unshareable).collect();
    let new_record = serde_json::to_vec(&StoredMemory { order: known.order, files })?;
    known.apply(unstored);
    shareable
        .keys()
        .filter(|name| !known.files.contains_key(*name))
        .try_for_each(|name| fs::remove_file(dir.join(name)))?;
    for (path, text) in
        known.files.iter().filter_map(|(name, text)| Some((session_dir::join_inside(&dir, name)?, text)))
    {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, text)?;
    }
    Ok(fs::write(record, new_record)?)
}

/// Stores what has changed in the session's folder.
pub(super) async fn publish(
    gateway: &Gateway,
    session_dir: &SessionDir,
    plan: &RunPlan,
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

/// Returns the changes in `dir` since the record file was written, and the new content for the record file. The `secrets` are
/// redacted from every file.
pub(super) fn changed_memory(
    dir: PathBuf,
    record: PathBuf,
    secrets: Vec<String>,
) -> Result<(Change, StoredMemory), Error> {
    let known: StoredMemory =
        fs::read(record).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let (mut files, mut to_visit) = (Files::new(), vec![dir.clone()]);
    while let Some(folder) = to_visit.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let (path, Ok(meta)) = (entry.path(), entry.metadata()) else { continue };
            if meta.is_dir() {
                to_visit.push(path);
            } else if meta.is_file() {
                let name = path.strip_prefix(&dir).ok().and_then(|name| name.to_str()).map(str::to_owned);
                files.extend(name.zip(shareable_text(&path, &meta).map(|text| redact(&secrets, text))));
            }
        }
    }
    // A file that cannot be shared any more has not been deleted: the other sessions keep its last shared text.
    for (name, text) in &known.files {
        if !files.contains_key(name) && is_unshareable(&dir, name) {
            files.insert(name.clone(), text.clone());
        }
    }
    let differing = |of: &Files, other: &Files| {
        of.clone().into_iter().filter(|(name, text)| other.get(name) != Some(text)).collect()
    };
    let order = known.order.saturating_add(1);
    let change =
        Change { order, before: differing(&known.files, &files), after: differing(&files, &known.files) };
    Ok((change, StoredMemory { order, files }))
}

/// The text of a file, unless the file is too large, unreadable or not UTF-8.
fn shareable_text(path: &Path, meta: &fs::Metadata) -> Option<String> {
    if meta.len() <= FILE_BYTES_MAX { fs::read_to_string(path).ok() } else { None }
}

/// Whether `dir` has a file `name` whose text cannot be shared, or may have one in a folder that cannot be entered.
fn is_unshareable(dir: &Path, name: &str) -> bool {
    session_dir::join_inside(dir, name).is_some_and(|path| match fs::symlink_metadata(&path) {
        Ok(meta) => meta.is_file() && shareable_text(&path, &meta).is_none(),
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_changes_to_one_file_are_merged() {
        let file = |text: &str| Files::from([("MEMORY.md".to_owned(), text.to_owned())]);
        let mut known = StoredMemory { order: 1, files: file("a\nb\n") };
        known.apply(Change { order: 2, before: file("a\nb\n"), after: file("a\nb\none\n") });
        known.apply(Change { order: 2, before: file("a\nb\n"), after: file("b\ntwo\n") });
        assert_eq!(known.files, file("b\none\ntwo\n"));
        known.apply(Change { order: 2, before: file("a\nb\n"), after: Files::new() });
        assert_eq!(
            known.files,
            file("b\none\ntwo\n"),
            "the session that removed the file had not seen the new lines"
        );
        known.apply(Change { order: 3, before: known.files.clone(), after: Files::new() });
        assert!(known.files.is_empty());
    }

    #[test]
    fn a_file_that_cannot_be_shared_any_more_is_neither_deleted_nor_overwritten() {
        let file = |text: &str| Files::from([("MEMORY.md".to_owned(), text.to_owned())]);
        for content in [vec![b'x'; FILE_BYTES_MAX as usize + 1], vec![0xff]] {
            let root = tempfile::tempdir().unwrap();
            let (dir, record) = (root.path().join("memory"), root.path().join("memory.json"));
            let path = dir.join("MEMORY.md");
            let install_text = |text: &str| {
                let stored = Change { order: 1, before: Files::new(), after: file(text) };
                install_memory(vec![stored], dir.clone(), record.clone()).unwrap();
            };
            let unstored = || {
                let (change, _) = changed_memory(dir.clone(), record.clone(), Vec::new()).unwrap();
                (change.before, change.after)
            };
            install_text("a\n");
            fs::write(&path, &content).unwrap();
            assert_eq!(unstored(), (Files::new(), Files::new()));
            install_text("a\nb\n");
            assert!(fs::read(&path).unwrap() == content, "the file was overwritten");
            fs::remove_file(&path).unwrap();
            assert_eq!(unstored(), (file("a\n"), Files::new()));
        }
    }
}
