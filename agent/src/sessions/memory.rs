//! Shares a coding agent's memory files (notes that last across conversations) among the sessions of one person in one project.
//!
//! The cluster's *store*, a file storage on its Raft nodes, holds the memory as a set of changes. A session starts with all of
//! those changes applied, and uploads its own. If two sessions change the same file, their changes are merged line by line.
//!
//! The host that runs a session keeps a *record file* for it. That file holds the memory as of the last download or upload, so
//! that the host can find later changes.
//!
//! A `GatewayClient` makes calls to the nodes. `SessionDir::owner` performs file operations, if necessary in a separate process
//! under the session's Unix account. The calls `owner.install_memory` and `owner.changed_memory` run the functions with the same
//! names in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_adapter::MEMORY_FOLDER;
use stratavore_journal::{names, remote};

use super::journal::redact;
use super::owner::Access;
use super::{Error, GatewayClient, RunPlan, SessionDir, run_blocking, session_dir};

/// Larger files are not shared.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// The text of each file, by its path in the memory folder.
type Files = BTreeMap<String, String>;

/// The files that a session has changed, with their old and new text. A new file is only in `after`, and a deleted one only in
/// `before`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Change {
    /// Changes are applied in ascending `order`. The value is one more than the highest `order` among the changes that the
    /// session had seen.
    order: u64,
    before: Files,
    after: Files,
}

/// The files of a session's memory folder as the store has them. This is the content of the record file.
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

/// Applies to `current` the line removals and additions that turned `old` into `new`.
fn merge(current: &str, old: &str, new: &str) -> String {
    let [in_current, in_old, in_new] = [current, old, new].map(|text| text.lines().collect::<BTreeSet<_>>());
    let kept = current.lines().filter(|line| in_new.contains(line) || !in_old.contains(line));
    let added = new.lines().filter(|line| !in_old.contains(line) && !in_current.contains(line));
    kept.chain(added).flat_map(|line| [line, "\n"]).collect()
}

/// The session's memory folder, and its record file.
fn paths(session_dir: &SessionDir) -> (PathBuf, PathBuf) {
    (session_dir.coding_agent_home().join(MEMORY_FOLDER), session_dir.writable_dir().join("memory.json"))
}

/// Fills the session's memory folder with the store's memory, plus the changes that this host has not uploaded yet. `plan`
/// holds what the session needs to start, including its project and its person.
pub(super) async fn install(
    gateway: &GatewayClient,
    session_dir: &SessionDir,
    plan: &RunPlan,
) -> Result<(), Error> {
    let objects =
        remote::get_all(gateway, &names::project_object(&plan.project, &names::memory_prefix(&plan.person)))
            .await?;
    let ((dir, record_path), owner) = (paths(session_dir), session_dir.owner.clone());
    run_blocking(move || {
        let changes = objects.iter().filter_map(|object| serde_json::from_slice(object).ok()).collect();
        owner.install_memory(changes, dir, record_path)
    })
    .await
}

/// The blocking part of [`install`]. `changes` are those from the store.
pub(super) fn install_memory(
    mut changes: Vec<Change>,
    dir: PathBuf,
    record_path: PathBuf,
) -> Result<(), Error> {
    changes.sort_by_key(|change| change.order);
    let mut stored = StoredMemory::default();
    changes.into_iter().for_each(|change| stored.apply(change));
    // `local_change` is what this host has not uploaded yet. `local_memory` holds the text of the files that are in the folder
    // now. If a file can no longer be shared (see `shareable_text`), `local_memory` holds the text that was last shared.
    let (local_change, local_memory) = changed_memory(dir.clone(), record_path.clone(), Vec::new())?;
    // A file that cannot be shared is the only copy of its text, so it must be neither overwritten nor removed. Leave it out of
    // `stored.files` and `shareable`, which decide below what is written and what is removed.
    stored.files.retain(|name, _| !is_unshareable(&dir, name));
    let (unshareable, shareable): (Files, Files) =
        local_memory.files.into_iter().partition(|(name, _)| is_unshareable(&dir, name));
    // For such a file, the record keeps the text that was last shared, to compare with when the file becomes shareable again.
    let files = stored.files.clone().into_iter().chain(unshareable).collect();
    let new_record = serde_json::to_vec(&StoredMemory { order: stored.order, files })?;
    // From here on, `stored` is what the folder must contain. The new record omits `local_change`, so that the next upload still
    // finds that change.
    stored.apply(local_change);
    shareable
        .keys()
        .filter(|name| !stored.files.contains_key(*name))
        .try_for_each(|name| fs::remove_file(dir.join(name)))?;
    for (path, text) in
        stored.files.iter().filter_map(|(name, text)| Some((session_dir::join_inside(&dir, name)?, text)))
    {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, text)?;
    }
    Ok(fs::write(record_path, new_record)?)
}

/// Uploads the changes in the session's memory folder to the store.
pub(super) async fn publish(
    gateway: &GatewayClient,
    session_dir: &SessionDir,
    plan: &RunPlan,
    secrets: &[String],
) -> Result<(), Error> {
    let ((dir, record_path), secrets, owner) =
        (paths(session_dir), secrets.to_vec(), session_dir.owner.clone());
    let (change, new_record) = run_blocking(move || owner.changed_memory(dir, record_path, secrets)).await?;
    if change.before.is_empty() && change.after.is_empty() {
        return Ok(());
    }
    let content = serde_json::to_vec(&change)?;
    let name = names::with_content_hash(&names::memory_prefix(&plan.person), &content);
    remote::put(gateway, &names::project_object(&plan.project, &name), &content).await?;
    let (record_path, owner) = (paths(session_dir).1, session_dir.owner.clone());
    run_blocking(move || {
        Ok(owner.open(&record_path, Access::Replace)?.write_all(&serde_json::to_vec(&new_record)?)?)
    })
    .await
}

/// Returns the changes in `dir` since the record file was written, and the new content for the record file. The `secrets` are
/// redacted from every file.
pub(super) fn changed_memory(
    dir: PathBuf,
    record_path: PathBuf,
    secrets: Vec<String>,
) -> Result<(Change, StoredMemory), Error> {
    let stored: StoredMemory =
        fs::read(record_path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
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
    // A file that can no longer be shared must not count as deleted, so the text that was last shared is used in its place.
    for (name, text) in &stored.files {
        if !files.contains_key(name) && is_unshareable(&dir, name) {
            files.insert(name.clone(), text.clone());
        }
    }
    let differing_files = |these: &Files, other: &Files| {
        these.clone().into_iter().filter(|(name, text)| other.get(name) != Some(text)).collect()
    };
    let order = stored.order.saturating_add(1);
    let change = Change {
        order,
        before: differing_files(&stored.files, &files),
        after: differing_files(&files, &stored.files),
    };
    Ok((change, StoredMemory { order, files }))
}

/// The text of a file, unless the file is too large, unreadable or not UTF-8.
fn shareable_text(path: &Path, meta: &fs::Metadata) -> Option<String> {
    if meta.len() <= FILE_BYTES_MAX { fs::read_to_string(path).ok() } else { None }
}

/// Whether the file `name` in `dir` exists but cannot be shared. This is also true if its existence cannot be checked, for
/// example because its folder is inaccessible.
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
        let mut stored = StoredMemory { order: 1, files: file("a\nb\n") };
        stored.apply(Change { order: 2, before: file("a\nb\n"), after: file("a\nb\none\n") });
        stored.apply(Change { order: 2, before: file("a\nb\n"), after: file("b\ntwo\n") });
        assert_eq!(stored.files, file("b\none\ntwo\n"));
        stored.apply(Change { order: 2, before: file("a\nb\n"), after: Files::new() });
        assert_eq!(
            stored.files,
            file("b\none\ntwo\n"),
            "the file must stay, because the session that removed it had not seen the new lines"
        );
        stored.apply(Change { order: 3, before: stored.files.clone(), after: Files::new() });
        assert!(stored.files.is_empty());
    }

    #[test]
    fn a_file_that_cannot_be_shared_any_more_is_neither_deleted_nor_overwritten() {
        let file = |text: &str| Files::from([("MEMORY.md".to_owned(), text.to_owned())]);
        for content in [vec![b'x'; FILE_BYTES_MAX as usize + 1], vec![0xff]] {
            let root = tempfile::tempdir().unwrap();
            let (dir, record_path) = (root.path().join("memory"), root.path().join("memory.json"));
            let path = dir.join("MEMORY.md");
            let install_text = |text: &str| {
                let change = Change { order: 1, before: Files::new(), after: file(text) };
                install_memory(vec![change], dir.clone(), record_path.clone()).unwrap();
            };
            let change_to_upload = || {
                let (change, _) = changed_memory(dir.clone(), record_path.clone(), Vec::new()).unwrap();
                (change.before, change.after)
            };
            install_text("a\n");
            fs::write(&path, &content).unwrap();
            assert_eq!(change_to_upload(), (Files::new(), Files::new()));
            install_text("a\nb\n");
            assert!(fs::read(&path).unwrap() == content, "the file was overwritten");
            fs::remove_file(&path).unwrap();
            assert_eq!(change_to_upload(), (file("a\n"), Files::new()));
        }
    }
}
