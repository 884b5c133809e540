//! Publishes Git LFS files. A commit has only a pointer to each, so its object must reach the server before the commit does.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::Target;
use crate::config;
use crate::delivery::{Content, Work, object_path};
use crate::error::{Error, Result, WithPath};
use crate::git::{Git, lossy_string};
use crate::manifest::{FILE, TreeMetadata};
use crate::store::{Entry, Store};
use crate::tree_writer::TreeWriter;

const OBJECTS_PER_CALL: usize = 100;
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(30);
const SERVER_KEYS: [&str; 4] = ["lfs.url", "lfs.pushurl", "remote.origin.lfsurl", "remote.origin.lfspushurl"];

/// The content of a Git LFS file.
pub(super) struct Object {
    sha256: String,
    /// The blob of the checkpoint that holds it.
    pub(super) blob: String,
}

impl Object {
    /// Returns `None` unless the checkpoint has the object intact.
    pub(super) fn find(work: &Work<'_>, sha256: &str) -> Result<Option<Self>> {
        let number = work.manifest.repositories.iter().position(|state| state.prefix.0.is_empty());
        let Some(number) = number else { return Ok(None) };
        let path = format!("lfs/{number}/{}", object_path(sha256));
        let Some(blob) = work.find(&work.checkpoint.commit, path.as_bytes())? else { return Ok(None) };
        let object = Self { sha256: sha256.into(), blob };
        let mut is_intact = false;
        work.store.read_contents(&[object.entry()], |_, content| {
            is_intact = Content::read(content).with_path(&work.store.dir)?.sha256 == sha256;
            Ok(())
        })?;
        Ok(is_intact.then_some(object))
    }

    fn entry(&self) -> Entry {
        Entry { path: object_path(&self.sha256).into_bytes(), mode: FILE, id: self.blob.clone() }
    }
}

/// Whether this machine can upload Git LFS files.
pub fn has_git_lfs() -> bool {
    Git::new(Path::new("/"), "lfs version").with_short_timeout().run().is_ok()
}

/// Whether the repository's LFS objects belong somewhere else than at `url`. A node never contacts an address that a session names.
pub(super) fn uses_other_server(work: &Work<'_>, head: &str, url: &str) -> Result<bool> {
    let file = work.find(head, b".lfsconfig")?;
    for key in SERVER_KEYS {
        let local = work.repository(b"").and_then(|(state, _)| config::get(&state.config, key));
        let committed = match file.as_deref() {
            Some(blob) => work
                .store
                .git("config --no-includes --blob")
                .args([blob, "--get", key])
                .run_to_optional_string()?,
            None => None,
        };
        if committed.as_deref().or(local).is_some_and(|server| repository_of(server) != repository_of(url)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn repository_of(url: &str) -> &str {
    url.trim_end_matches('/').trim_end_matches("/info/lfs").trim_end_matches(".git")
}

fn list_name(commit: &str) -> String {
    format!("uploads-{commit}")
}

/// Notes which objects have passed the examination together with `commit`.
pub(super) fn record(store: &Store, commit: &str, objects: &[Object]) -> Result<()> {
    let lines = Vec::from_iter(objects.iter().map(|object| format!("{} {}", object.sha256, object.blob)));
    store.write(&list_name(commit), lines.join("\n").as_bytes())
}

/// Uploads what [`record`] has noted for `commit`. The server skips the objects that it has.
pub(super) fn upload(store: &Store, target: &Target, commit: &str) -> Result<()> {
    // The list is missing if the workbench was emptied after the examination.
    let list = fs::read(store.dir.join(list_name(commit)))
        .map_err(|_| Error::PushOutdated { branch: target.branch.clone() })?;
    let objects: Vec<_> = lossy_string(&list)
        .lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(sha256, blob)| Object { sha256: sha256.into(), blob: blob.into() })
        .collect();
    if !objects.is_empty() && target.remote.pinned.is_some() {
        let why = "git-lfs calls any address that the server names, so an operator of the cluster must first confirm the repository with \
                   `stratavore projects set PROJECT --repo URL`";
        return Err(Error::LfsUpload { why: why.into() });
    }
    if !objects.is_empty() && !has_git_lfs() {
        return Err(Error::NoGitLfs);
    }
    objects.chunks(OBJECTS_PER_CALL).try_for_each(|batch| upload_batch(store, target, batch))
}

/// Git-lfs runs in an empty repository, so it reads no configuration from the session.
fn upload_batch(store: &Store, target: &Target, objects: &[Object]) -> Result<()> {
    let dir = tempfile::tempdir_in(&store.scratch).with_path(&store.scratch)?;
    Git::new(dir.path(), "init -q --template=").run()?;
    let storage = dir.path().join(".git/lfs/objects");
    fs::create_dir_all(&storage).with_path(&storage)?;
    let entries = Vec::from_iter(objects.iter().map(Object::entry));
    let permissions = TreeMetadata::with_default_permissions();
    TreeWriter::for_private_directory(&storage).write_entries(store, &entries, &permissions, &|_| ())?;

    let remote = &target.remote;
    let git = remote
        .git_lfs(dir.path(), "push --object-id origin")
        .with_config("lfs.locksverify", "false")
        .with_config("lfs.allowincompletepush", "false")
        .with_timeout(UPLOAD_TIMEOUT)
        .args(objects.iter().map(|object| &object.sha256));
    git.run().map(drop).map_err(|error| match remote.explain(error) {
        Error::RemoteAway { why, .. } | Error::RemoteRefuses { why, .. } => Error::LfsUpload { why },
        other => other,
    })
}
