//! Shares a coding agent's memory files (notes that last across conversations) among the sessions of one person in one project.
//!
//! The cluster's store holds the memory as a set of changes. A session starts with all of those changes applied, and uploads
//! its own. If two sessions change the same file, their changes are merged line by line.
//!
//! The host that runs a session keeps a *record file* for it. That file holds the memory as of the last download or upload, so
//! that the host can find later changes.
//!
//! A `GatewayClient` makes calls to the nodes. `SessionDir::owner` performs file operations, if necessary in a separate process
//! under the session's Unix account. The calls `owner.install_memory` and `owner.changed_memory` run the functions with the same
//! names in this file.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use stratavore_adapter::MEMORY_FOLDER;
use stratavore_journal::memory::{self, Files};
pub(super) use stratavore_journal::memory::{Change, StoredMemory};
use stratavore_journal::{names, remote};

use super::journal::redact;
use super::owner::Access;
use super::{Error, GatewayClient, RunPlan, SessionDir, run_blocking, session_dir};

/// Larger files are not shared.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// The session's memory folder, and its record file.
pub(super) fn paths(session_dir: &SessionDir) -> (PathBuf, PathBuf) {
    (session_dir.coding_agent_home().join(MEMORY_FOLDER), session_dir.writable_dir().join("memory.json"))
}

/// The parts of the store that a run reads. It writes to the last, so what a sandbox notes never reaches a session outside (rule X1).
fn prefixes(plan: &RunPlan) -> Vec<String> {
    let own = plan.sandbox.as_ref().map(|_| names::sandbox_memory_prefix(&plan.person));
    [names::memory_prefix(&plan.person)].into_iter().chain(own).collect()
}

/// Fills the session's memory folder with the store's memory, plus the changes that this host has not uploaded yet. `plan`
/// holds what the session needs to start, including its project and its person.
pub(super) async fn install(
    gateway: &GatewayClient,
    session_dir: &SessionDir,
    plan: &RunPlan,
) -> Result<(), Error> {
    let mut objects = Vec::new();
    for prefix in prefixes(plan) {
        objects.extend(remote::get_all(gateway, &names::project_object(&plan.project, &prefix)).await?);
    }
    let ((dir, record_path), owner) = (paths(session_dir), session_dir.owner.clone());
    run_blocking(move || owner.install_memory(memory::changes(&objects), dir, record_path)).await
}

/// The blocking part of [`install`]. `changes` are those from the store.
pub(super) fn install_memory(changes: Vec<Change>, dir: PathBuf, record_path: PathBuf) -> Result<(), Error> {
    let mut stored = StoredMemory::from_changes(changes);
    // After a restore the store can lack changes that this host has seen. Without the record, the folder's files count as new and are kept.
    if read_record(&record_path).order > stored.order {
        fs::remove_file(&record_path)?;
    }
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
    let name = names::with_content_hash(&prefixes(plan).pop().unwrap_or_default(), &content);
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
    let stored = read_record(&record_path);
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
        ..Change::default()
    };
    Ok((change, StoredMemory { order, files }))
}

fn read_record(path: &Path) -> StoredMemory {
    fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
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
    fn a_file_that_cannot_be_shared_any_more_is_neither_deleted_nor_overwritten() {
        let file = |text: &str| Files::from([("MEMORY.md".to_owned(), text.to_owned())]);
        for content in [vec![b'x'; FILE_BYTES_MAX as usize + 1], vec![0xff]] {
            let root = tempfile::tempdir().unwrap();
            let (dir, record_path) = (root.path().join("memory"), root.path().join("memory.json"));
            let path = dir.join("MEMORY.md");
            let install_text = |text: &str| {
                let change = Change { order: 1, after: file(text), ..Change::default() };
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
