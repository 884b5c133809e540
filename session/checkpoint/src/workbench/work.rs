//! What `git add -A` would make of a checkpoint's files, which are stored byte for byte. Git's own conversions are applied. Filters
//! cannot be run, so their files are judged by what is known about them.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::PathBuf;

use sha2::{Digest, Sha256};

use crate::error::{Result, WithPath, damaged_error};
use crate::git::{Git, bytes_to_path, is_object_id, join_terminated, lossy_string, split_at_nul};
use crate::manifest::{EXECUTABLE, FILE, Manifest, SUBMODULE_MODE, TreeMetadata};
use crate::state::RepositoryState;
use crate::store::{Entry, Store};
use crate::tree_writer::{TreeWriter, ancestors};
use crate::{Checkpoint, config};

pub(super) const LFS_HEADER: &[u8] = b"version https://git-lfs.github.com/spec/";
pub(super) const CRYPT_HEADER: &[u8] = b"\0GITCRYPT\0";
/// Git-crypt adds its header and a nonce.
const CRYPT_EXTRA_BYTES: u64 = 22;
/// The mode of the side of a [`Difference`] that lacks the file.
pub(crate) const ABSENT: u32 = 0;

pub(crate) struct Difference {
    pub(crate) old: Entry,
    pub(crate) new: Entry,
}

/// Compares two trees, or one commit with its parents. A merge has only the files that differ from all of them.
pub(crate) fn differences(store: &Store, sides: &[&str]) -> Result<Vec<Difference>> {
    let git =
        store.git("diff-tree -r -z -c --raw --root --no-commit-id --no-renames --ignore-submodules=none");
    let output = git.args(sides).args(["--"]).run()?;
    let parse = |[status, path]: &[&[u8]; 2]| {
        // The modes of all sides, then their ids, then a letter.
        let words: Vec<_> = str::from_utf8(status).ok()?.trim_start_matches(':').split(' ').collect();
        let count = words.len() / 2;
        let side = |at: usize| {
            let mode = u32::from_str_radix(words[at], 8).ok()?;
            Some(Entry { path: path.to_vec(), mode, id: words[count + at].into() })
        };
        Some(Difference { old: side(0)?, new: side(count.checked_sub(1)?)? })
    };
    let all: Option<_> = Vec::from_iter(split_at_nul(&output)).as_chunks().0.iter().map(parse).collect();
    all.ok_or_else(|| damaged_error("git cannot list its changes"))
}

pub(super) fn is_plain(file: &Entry) -> bool {
    matches!(file.mode, FILE | EXECUTABLE)
}

/// A temporary index and work tree.
pub(crate) struct Stage<'a> {
    store: &'a Store,
    dir: tempfile::TempDir,
}

impl<'a> Stage<'a> {
    pub(crate) fn empty(store: &'a Store) -> Result<Self> {
        let stage = Self { store, dir: tempfile::tempdir_in(&store.scratch).with_path(&store.scratch)? };
        std::fs::create_dir(stage.top()).with_path(&store.scratch)?;
        Ok(stage)
    }

    /// The index has `tree`, and the work tree is empty.
    pub(crate) fn of(store: &'a Store, tree: &str) -> Result<Self> {
        let stage = Self::empty(store)?;
        stage.git("read-tree").args([tree]).run()?;
        Ok(stage)
    }

    pub(super) fn top(&self) -> PathBuf {
        self.dir.path().join("tree")
    }

    pub(crate) fn git(&self, arguments: &str) -> Git {
        let git = self.store.git_in(&self.top(), arguments).env("GIT_WORK_TREE", self.top());
        git.env("GIT_INDEX_FILE", self.dir.path().join("index"))
    }

    pub(crate) fn write(&self, files: &[Entry]) -> Result<()> {
        let permissions = TreeMetadata::with_default_permissions();
        TreeWriter::for_private_directory(&self.top()).write_entries(self.store, files, &permissions, &|_| ())
    }

    /// The filters that the attributes in the index give to these paths.
    pub(super) fn filters(
        &self,
        paths: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<BTreeMap<Vec<u8>, String>> {
        let output =
            self.git("check-attr --cached -z --stdin filter").run_with_input(&join_terminated(paths, 0))?;
        let fields: Vec<_> = output.split(|byte| *byte == 0).collect();
        let all = fields.as_chunks().0.iter().map(|[path, _, filter]| (path.to_vec(), lossy_string(filter)));
        Ok(all
            .filter(|(_, filter)| !["unspecified", "unset", "set", ""].contains(&filter.as_str()))
            .collect())
    }

    pub(crate) fn set<'e>(&self, files: impl Iterator<Item = &'e Entry>) -> Result<()> {
        let records =
            files.map(|file| [format!("{:o} {}\t", file.mode, file.id).as_bytes(), &file.path].concat());
        self.git("update-index -z --index-info").run_with_input(&join_terminated(records, 0)).map(drop)
    }
}

/// A checkpoint that has been taken in.
pub(crate) struct Work<'a> {
    pub(super) store: &'a Store,
    pub(crate) checkpoint: &'a Checkpoint,
    pub(super) manifest: Manifest,
}

impl<'a> Work<'a> {
    pub(crate) fn read(store: &'a Store, checkpoint: &'a Checkpoint) -> Result<Self> {
        Ok(Self { store, checkpoint, manifest: store.read_manifest(&checkpoint.commit)? })
    }

    /// The repository at `prefix` and its HEAD, if it has a commit.
    pub(crate) fn repository(&self, prefix: &[u8]) -> Option<(&RepositoryState, &str)> {
        let state = self.manifest.repositories.iter().find(|state| state.prefix.0 == prefix)?;
        Some((state, state.head.as_deref().filter(|_| state.format == self.store.format)?))
    }

    pub(crate) fn is_carried(&self, path: &[u8]) -> bool {
        ancestors(path).chain([path]).any(|name| self.manifest.carried.contains(name))
    }

    pub(super) fn find(&self, tree: &str, path: &[u8]) -> Result<Option<String>> {
        let name = [tree.as_bytes(), b":", path].concat();
        self.store.git("rev-parse -q --verify").args([bytes_to_path(&name)]).run_to_optional_string()
    }

    pub(crate) fn has_uncommitted(&self, state: &RepositoryState, head: &str) -> Result<bool> {
        Ok(Some(self.tree_to_commit(state, head)?) != self.find(head, b"")?)
    }

    /// The tree of a commit with all the work in one repository. A filter's changed files are in clear, so it must not be published.
    pub(crate) fn tree_to_commit(&self, state: &RepositoryState, head: &str) -> Result<String> {
        let (stage, mut changes) = (Stage::of(self.store, head)?, self.changes(state, head)?);
        if !changes.is_empty() {
            let edited = changes.iter().filter(|change| is_plain(&change.old) && is_plain(&change.new));
            let filters = stage.filters(edited.map(|change| &change.new.path))?;
            let filtered: Vec<_> =
                changes.extract_if(.., |change| filters.contains_key(&change.new.path)).collect();
            changes.extend(self.really_changed(state, filtered)?);

            let (plain, others): (Vec<_>, Vec<_>) =
                changes.into_iter().map(|change| change.new).partition(is_plain);
            stage.set(others.iter())?;
            stage.write(&plain)?;
            let attributes = state.files.get(&b"info/attributes"[..]).cloned().unwrap_or_default();
            let attributes = self.store.create_temporary_file(&attributes.0)?;
            let mut add = stage
                .git("update-index --add --replace -z --stdin")
                .with_config("core.attributesFile", &attributes);
            for key in ["core.autocrlf", "core.eol", "core.filemode", "core.symlinks"] {
                add = config::get(&state.config, key)
                    .into_iter()
                    .fold(add, |add, value| add.with_config(key, value));
            }
            add.run_with_input(&join_terminated(plain.iter().map(|file| &file.path), 0))?;
        }
        stage.git("write-tree --missing-ok").run_to_string()
    }

    /// The bytewise differences from HEAD that git would look at.
    fn changes(&self, state: &RepositoryState, head: &str) -> Result<Vec<Difference>> {
        let prefix = &state.prefix.0[..];
        let Some(files) = self.find(&self.checkpoint.tree, prefix)? else { return Ok(Vec::new()) };
        let inner = self.manifest.repositories.iter();
        let inner: BTreeMap<_, _> = inner
            .filter_map(|other| Some((other.prefix.0.strip_prefix(prefix)?.strip_suffix(b"/")?, other)))
            .collect();
        let mut changes = differences(self.store, &[head, &files])?;
        let submodules = changes.iter().filter(|change| change.old.mode == SUBMODULE_MODE);
        let submodules: Vec<_> = submodules.map(|change| change.old.path.clone()).collect();
        let is_inner = |path: &[u8]| {
            inner.contains_key(path)
                || (submodules.iter().any(|other| other == path) && !state.index.staged.contains_key(path))
        };
        changes.retain(|Difference { old, .. }| {
            let (path, whole) = (&old.path[..], [prefix, &old.path].concat());
            !(ancestors(path).chain([path]).any(is_inner)
                || state.index.skipped.contains(path)
                || state.index.assumed.contains(path)
                || (old.mode == ABSENT && self.is_carried(&whole))
                || ancestors(&whole).chain([&whole[..]]).any(|name| self.manifest.withheld.contains(name)))
        });

        for (path, other) in &inner {
            if let Some((_, id)) = self.repository(&other.prefix.0)
                && other.link.is_none()
                && !self.is_carried(&other.prefix.0)
                && !ancestors(path).any(is_inner)
            {
                let new = Entry { path: path.to_vec(), mode: SUBMODULE_MODE, id: id.into() };
                changes.push(Difference { old: new.clone(), new });
            }
        }
        Ok(changes)
    }

    /// Those files of a filter that are known to differ from what is committed.
    fn really_changed(&self, state: &RepositoryState, files: Vec<Difference>) -> Result<Vec<Difference>> {
        let (both, mut contents) =
            (files.iter().flat_map(|file| [file.old.clone(), file.new.clone()]), Vec::new());
        self.store.read_contents(&Vec::from_iter(both), |_, content| {
            contents.push(Content::read(content).with_path(&self.store.dir)?);
            Ok(())
        })?;
        let (origin, mut changed) = (&self.checkpoint.line.origin, Vec::new());
        for (file, [old, new]) in files.into_iter().zip(contents.as_chunks().0) {
            let differs = if old.start.starts_with(LFS_HEADER) {
                !lossy_string(&old.start).contains(&new.sha256)
            } else if old.start.starts_with(CRYPT_HEADER) {
                old.bytes != new.bytes + CRYPT_EXTRA_BYTES
            } else {
                // If the session began with the committed bytes, no filter explains the difference.
                let path = [&state.prefix.0[..], &file.old.path].concat();
                is_object_id(origin) && self.find(origin, &path)?.as_ref() == Some(&file.old.id)
            };
            changed.extend(differs.then_some(file));
        }
        Ok(changed)
    }
}

pub(super) struct Content {
    start: Vec<u8>,
    bytes: u64,
    pub(super) sha256: String,
}

impl Content {
    pub(super) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let (mut start, mut bytes, mut hash, mut piece) = (Vec::new(), 0, Sha256::new(), Vec::new());
        while from.take(1 << 16).read_to_end(&mut piece)? > 0 {
            start.extend(piece.iter().take(256 - start.len()));
            bytes += piece.len() as u64;
            hash.update(&piece);
            piece.clear();
        }
        Ok(Self { start, bytes, sha256: hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect() })
    }
}
