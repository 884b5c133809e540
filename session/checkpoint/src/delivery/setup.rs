//! Records what the setup does to files that git would commit. A file that still has the setup's content is delivered as it was before.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::stage::{absent, entries_at};
use crate::error::{Error, Result, WithPath};
use crate::git::{
    bytes_to_path, is_object_id, join_terminated, lossy_string, path_to_bytes, quote_for_git, split_at_nul,
};
use crate::index::parse_entry;
use crate::manifest::{ByteString, DIRECTORY, EXECUTABLE, FILE, LINK, SUBMODULE_MODE};
use crate::repository::{Repository, read_regular_file};
use crate::store::{Entry, Files, Store};
use crate::tree_writer::{TreeWriter, ancestors};
use crate::{FILE_BYTES_MAX, LAYER_MARKER};

/// The folder in `.git` that has the notes.
pub(super) const NOTES: &str = "stratavore";
const NOTE: &str = "setup-edits";

/// A file, a link, or a nested repository. The last has no id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) mode: u32,
    pub(super) id: String,
}

/// `None` stands for an absent file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct SetupEdit {
    /// What HEAD had when the setup ran.
    pub(super) committed: Option<Version>,
    /// The same as `committed` if git saw no change, and otherwise the bytes on the disk.
    pub(super) before: Option<Version>,
    /// The bytes on the disk.
    pub(super) after: Option<Version>,
}

/// The setup's edits in one repository, by path.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SetupEdits(pub(super) BTreeMap<ByteString, SetupEdit>);

pub(super) fn entry_of(store: &Store, path: &[u8], version: Option<&Version>) -> Entry {
    match version.filter(|version| is_object_id(&version.id)) {
        Some(Version { mode, id }) => Entry { path: path.into(), mode: *mode, id: id.clone() },
        None => absent(store, path),
    }
}

impl SetupEdits {
    /// The session can damage the record, which must not keep its files from being saved. The edits then count as its own.
    pub(crate) fn read(repository: &Repository) -> Self {
        read_note(repository, NOTE).unwrap_or_default()
    }

    pub(crate) fn write(&self, repository: &Repository) -> Result<()> {
        if self.is_empty() && !repository.git_dir.join(NOTES).join(NOTE).exists() {
            return Ok(());
        }
        write_note(repository, NOTE, self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The uncommitted contents that the setup has overwritten. A checkpoint has to keep them.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = Entry> {
        self.0.iter().filter(|(_, edit)| edit.before != edit.committed).filter_map(|(path, edit)| {
            let Version { mode, id } = edit.before.clone().filter(|before| is_object_id(&before.id))?;
            Some(Entry { path: path.0.clone(), mode, id })
        })
    }

    /// The folder of a checkpoint's commit that keeps the [blobs](Self::blobs) of a plain tree.
    pub(crate) fn write_folder(&self, store: &Store) -> Result<Option<Entry>> {
        let by_id = Files::from_iter(self.blobs().map(|blob| blob.moved_to(blob.id.clone().into())));
        if by_id.is_empty() {
            return Ok(None);
        }
        let id = store.write_tree(&Vec::from_iter(by_id.into_values()))?;
        Ok(Some(Entry { path: "before-setup".into(), mode: DIRECTORY, id }))
    }

    pub(crate) fn forget(&mut self, path: &[u8]) {
        self.0.remove(path);
    }

    /// A file that an earlier run of the setup has left keeps the version from before that run.
    pub(super) fn add(
        &mut self,
        path: ByteString,
        committed: Option<Version>,
        before: Option<Version>,
        after: Option<Version>,
    ) {
        let edit = match self.0.remove(&path) {
            Some(previous) if previous.after == before => SetupEdit { after, ..previous },
            _ => SetupEdit { committed, before, after },
        };
        self.0.insert(path, edit);
    }
}

/// Makes these files count as the session's own again, because something else than the setup has written them.
pub fn forget_setup_edits(top: &Path, paths: &[PathBuf]) -> Result<()> {
    let Some(repository) = open_repository(top)? else { return Ok(()) };
    let mut edits = SetupEdits::read(&repository);
    for path in paths {
        edits.forget(path_to_bytes(path));
    }
    edits.write(&repository)
}

/// How a work tree was before a run of the setup. The default stands for a tree without uncommitted changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct BeforeSetup {
    /// The uncommitted files of the top repository and of each submodule, by its prefix.
    pub(super) repositories: BTreeMap<ByteString, BTreeMap<ByteString, Option<Version>>>,
}

/// A part of a tree that has a record of its own.
#[derive(Clone)]
pub(super) struct Site {
    pub(super) prefix: ByteString,
    pub(super) repository: Repository,
    /// The repository is the stand-in of a [plain tree](super::plain), all of whose files are uncommitted.
    pub(super) is_plain: bool,
}

impl Site {
    fn read_uncommitted(&self, contents: Contents) -> Result<BTreeMap<ByteString, Option<Version>>> {
        if self.is_plain {
            return read_versions(&self.repository, super::plain::list_files(&self.repository)?, contents);
        }
        read_uncommitted(&self.repository, contents)
    }
}

impl BeforeSetup {
    pub fn read(top: &Path) -> Result<Self> {
        Self::of(with_submodules(top)?)
    }

    pub(super) fn of(sites: Vec<Site>) -> Result<Self> {
        let mut before = Self::default();
        for site in sites {
            // Any of them may be overwritten.
            let files = site.read_uncommitted(Contents::Stored)?;
            before.repositories.insert(site.prefix, files);
        }
        Ok(before)
    }

    /// Adds what has changed since to the records of earlier runs. Returns those paths.
    pub fn record_edits(&self, top: &Path) -> Result<Vec<PathBuf>> {
        self.record_in(with_submodules(top)?)
    }

    pub(super) fn record_in(&self, sites: Vec<Site>) -> Result<Vec<PathBuf>> {
        let mut changed = Vec::new();
        for site in sites {
            let mut now = site.read_uncommitted(Contents::Hashed)?;
            let Site { prefix, repository, .. } = site;
            let earlier = self.repositories.get(&prefix).cloned().unwrap_or_default();
            // The setup can also take an uncommitted change back.
            let undone = Vec::from_iter(earlier.keys().filter(|path| !now.contains_key(*path)).cloned());
            now.extend(read_versions(&repository, undone, Contents::Hashed)?);
            now.retain(|path, after| earlier.get(path) != Some(after));
            let mut in_head = committed_versions(&repository, now.keys())?;

            let mut edits = SetupEdits::read(&repository);
            for (path, after) in now {
                let committed = in_head.remove(&path);
                let before = earlier.get(&path).unwrap_or(&committed).clone();
                if before == after {
                    continue;
                }
                changed.push(bytes_to_path(&[&prefix.0[..], &path.0].concat()).to_owned());
                edits.add(path, committed, before, after);
            }
            edits.write(&repository)?;
        }
        Ok(changed)
    }
}

/// What is on the disk at the paths that may differ from HEAD and that git does not ignore. No filter is run to find them.
fn read_uncommitted(
    repository: &Repository,
    contents: Contents,
) -> Result<BTreeMap<ByteString, Option<Version>>> {
    let status = repository
        .query_without_filters("status --porcelain -z -uall --no-renames --ignore-submodules=all")
        .run()?;
    let is_cache =
        |record: &[u8]| record.strip_prefix(b"?? ").is_some_and(|name| crate::is_cache(bytes_to_path(name)));
    let names = split_at_nul(&status).filter(|record| !is_cache(record)).filter_map(|record| record.get(3..));
    let names = names.filter(|name| !name.ends_with(LAYER_MARKER.as_bytes()));
    let mut paths =
        Vec::from_iter(names.map(|name| ByteString(name.strip_suffix(b"/").unwrap_or(name).into())));

    // Git does not look at the files that have a flag in the index.
    let index = repository.query("ls-files -z -v").run()?;
    for record in split_at_nul(&index) {
        if let [b'h' | b'S' | b's', b' ', path @ ..] = record
            && repository.top.join(bytes_to_path(path)).symlink_metadata().is_ok()
        {
            paths.push(ByteString(path.into()));
        }
    }
    read_versions(repository, paths, contents)
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Contents {
    Hashed,
    /// They are also written to the repository's objects.
    Stored,
}

/// What is on the disk at these paths. A file that no checkpoint could hold is left out.
pub(super) fn read_versions(
    repository: &Repository,
    paths: Vec<ByteString>,
    contents: Contents,
) -> Result<BTreeMap<ByteString, Option<Version>>> {
    let hash_object =
        || repository.git("hash-object --no-filters").args((contents == Contents::Stored).then_some("-w"));
    let mut versions = BTreeMap::new();
    let mut plain = Vec::new();
    for path in paths {
        let file = repository.top.join(bytes_to_path(&path.0));
        let is_folder = |name: &[u8]| {
            repository.top.join(bytes_to_path(name)).symlink_metadata().is_ok_and(|found| found.is_dir())
        };
        let Some(found) = file.symlink_metadata().ok().filter(|_| ancestors(&path.0).all(is_folder)) else {
            versions.insert(path, None);
            continue;
        };
        if found.is_symlink() {
            let target = file.read_link().with_path(&file)?;
            let id = hash_object().args(["--stdin"]).run_with_input(path_to_bytes(&target))?;
            versions.insert(path, Some(Version { mode: LINK, id: lossy_string(id.trim_ascii()) }));
        } else if found.is_dir() {
            let nested = Version { mode: SUBMODULE_MODE, id: String::new() };
            versions.insert(path, file.join(".git").exists().then_some(nested));
        } else if found.is_file() && found.len() <= FILE_BYTES_MAX && fs::File::open(&file).is_ok() {
            plain.push((path, if found.permissions().mode() & 0o100 == 0 { FILE } else { EXECUTABLE }));
        }
    }
    if !plain.is_empty() {
        let quoted = join_terminated(plain.iter().map(|(path, _)| quote_for_git(&path.0)), b'\n');
        let ids = lossy_string(&hash_object().args(["--stdin-paths"]).run_with_input(&quoted)?);
        for ((path, mode), id) in plain.into_iter().zip(ids.lines()) {
            versions.insert(path, Some(Version { mode, id: id.into() }));
        }
    }
    Ok(versions)
}

fn committed_versions<'a>(
    repository: &Repository,
    paths: impl Iterator<Item = &'a ByteString>,
) -> Result<BTreeMap<ByteString, Version>> {
    let Some(head) = repository.resolve("HEAD")? else { return Ok(BTreeMap::new()) };
    let files = entries_at(repository.query("ls-tree"), &head, paths)?.into_values();
    let files = files.filter(|file| file.mode != DIRECTORY);
    Ok(files.map(|Entry { path, mode, id }| (ByteString(path), Version { mode, id })).collect())
}

/// The repository at `top` and its checked-out submodules, each with its prefix.
pub(super) fn with_submodules(top: &Path) -> Result<Vec<Site>> {
    let mut open =
        Vec::from_iter(open_repository(top)?.map(|repository| (ByteString::default(), repository)));
    let mut all = Vec::new();
    while let Some((prefix, repository)) = open.pop() {
        if repository.top.join(".gitmodules").exists() {
            let index = repository.query("ls-files -z --stage").run()?;
            for (path, (mode, ..)) in split_at_nul(&index).filter_map(parse_entry) {
                let dir = repository.top.join(bytes_to_path(path));
                if mode == SUBMODULE_MODE
                    && dir != repository.top
                    && dir.canonicalize().is_ok_and(|real| real == dir)
                    && let Some(submodule) = Repository::open_work_tree(&dir)?
                {
                    open.push((ByteString([&prefix.0[..], path, b"/"].concat()), submodule));
                }
            }
        }
        all.push(Site { prefix, repository, is_plain: false });
    }
    Ok(all)
}

pub(super) fn open_repository(top: &Path) -> Result<Option<Repository>> {
    match Repository::open_work_tree(&top.canonicalize().with_path(top)?) {
        Err(Error::NoGit) => Ok(None),
        other => other,
    }
}

/// Returns the default if there is no such note.
pub(super) fn read_note<T: DeserializeOwned + Default>(repository: &Repository, name: &str) -> Result<T> {
    let file = repository.git_dir.join(NOTES).join(name);
    match read_regular_file(&file) {
        Some(json) => serde_json::from_slice(&json).map_err(io::Error::from).with_path(&file),
        None => Ok(T::default()),
    }
}

pub(super) fn write_note(repository: &Repository, name: &str, note: &impl Serialize) -> Result<()> {
    let json = serde_json::to_vec(note).map_err(io::Error::from).with_path(&repository.git_dir)?;
    let path = format!("{NOTES}/{name}");
    TreeWriter::for_directory_in_use(&repository.git_dir)?.write_file(
        path.as_bytes(),
        FILE,
        0o644,
        &mut &json[..],
    )
}
