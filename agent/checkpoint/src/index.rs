//! Reads a git repository's index for a checkpoint, and recreates it on restore. The index is stored as its difference from HEAD,
//! because the index file is megabytes of inode numbers and times, which differ in every clone and mean nothing elsewhere.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;

use serde::{Deserialize, Serialize};

use crate::error::{At, Result};
use crate::git::{cut, list, records, text};
use crate::manifest::{Raw, SUBMODULE};
use crate::repository::Repository;
use crate::store::{Entry, Store};

/// Every path of an index, with its git file mode and object id if HEAD has the path.
pub(crate) type Tracked = HashMap<Vec<u8>, Option<(u32, String)>>;

/// One index entry of a path: git file mode, object id and merge stage.
type Version = (u32, String, u8);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Index {
    /// The paths that differ from HEAD. An empty list means that the path was removed; several entries mean a conflict.
    pub(crate) staged: BTreeMap<Raw, Vec<Version>>,
    /// The conflicts that `git checkout -m` can bring back.
    resolved: BTreeMap<Raw, Vec<Version>>,
    /// Paths added with `git add --intent-to-add`.
    intended: BTreeSet<Raw>,
    /// Paths with the `assume-unchanged` flag.
    assumed: BTreeSet<Raw>,
    /// Paths with the `skip-worktree` flag.
    pub(crate) skipped: BTreeSet<Raw>,
}

fn version(record: &[u8]) -> Option<(&[u8], Version)> {
    let (head, path) = cut(record, b'\t')?;
    let mut words = str::from_utf8(head).ok()?.split(' ');
    Some((
        path,
        (u32::from_str_radix(words.next()?, 8).ok()?, words.next()?.into(), words.next()?.parse().ok()?),
    ))
}

/// Maps each path in the output of a raw diff to its status line.
fn differences(output: &[u8]) -> HashMap<&[u8], &[u8]> {
    records(output).skip(1).step_by(2).zip(records(output).step_by(2)).collect()
}

/// The old mode and object id in a status line of a raw diff; `None` for an added file.
fn before(line: &[u8]) -> Option<(u32, String)> {
    let line = text(line.get(1..)?);
    let mut words = line.split(' ');
    Some((u32::from_str_radix(words.next()?, 8).ok().filter(|kind| *kind != 0)?, words.nth(1)?.into()))
}

impl Index {
    pub(crate) fn read(
        repository: &Repository,
        head: Option<&str>,
        store: &Store,
    ) -> Result<(Self, Tracked)> {
        // Work on a copy of the index, since all queries must see the same state.
        let (file, copy) = (repository.git_dir.join("index"), store.temporary(b"")?);
        match if file.is_file() { std::fs::copy(&file, &copy) } else { Err(ErrorKind::NotFound.into()) } {
            Err(error) if error.kind() == ErrorKind::NotFound => std::fs::remove_file(&copy).at(&copy)?,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(error).at(&file)?,
            other => other.map(drop).at(&store.scratch)?,
        }
        // Reading a sparse index can write trees; they must not land in the person's repository.
        let ours = store.sibling(repository.format)?;
        ours.borrow(&repository.objects())?;
        let query = |words| {
            repository
                .query(words)
                .env("GIT_INDEX_FILE", &copy)
                .env("GIT_OBJECT_DIRECTORY", ours.dir.join("objects"))
        };
        let against =
            head.map_or_else(|| query("hash-object -t tree --stdin").line(), |head| Ok(head.into()))?;
        let diff = |intended: &str| {
            query("diff-index --cached --raw -z --no-renames --ignore-submodules=none")
                .args([intended, &against, "--"])
                .run()
        };
        let output = diff("--ita-visible-in-index")?;
        let changed = differences(&output);
        let mut index = Self::default();
        index.staged.extend(changed.keys().map(|path| (Raw(path.to_vec()), Vec::new())));
        let listing = query("ls-files -z --stage -v --resolve-undo").run()?;
        let mut tracked = Tracked::with_capacity(listing.len() / 64);
        for record in records(&listing) {
            let Some((path, version)) = record.get(2..).and_then(version) else { continue };
            if record[0] == b'U' {
                index.resolved.entry(Raw(path.into())).or_default().push(version);
                continue;
            }
            index.assumed.extend(matches!(record[0], b'h' | b's').then(|| Raw(path.into())));
            index.skipped.extend(matches!(record[0], b'S' | b's').then(|| Raw(path.into())));
            if let Some(versions) = index.staged.get_mut(path) {
                versions.push(version);
                tracked.insert(path.into(), changed.get(path).copied().and_then(before));
            } else {
                tracked.insert(path.into(), Some((version.0, version.1)));
            }
        }
        // A path added with `git add -N` looks like an empty file. These are the prefixes of the empty blob's id in SHA-1 and
        // SHA-256.
        if index.blobs().any(|blob| blob.id.starts_with("e69de29b") || blob.id.starts_with("473a0f4c")) {
            let output = diff("--ita-invisible-in-index")?;
            let real = differences(&output);
            let only_intended = changed.iter().filter(|(path, line)| real.get(*path) != Some(line));
            index.intended = only_intended.map(|(path, _)| Raw(path.to_vec())).collect();
            index.staged.extend(index.intended.iter().map(|path| (path.clone(), Vec::new())));
        }
        Ok((index, tracked))
    }

    /// The blobs that the index needs besides those of HEAD.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = Entry> {
        self.staged.iter().chain(&self.resolved).flat_map(|(path, versions)| {
            let blobs = versions.iter().filter(|version| version.0 != SUBMODULE);
            blobs.map(|(kind, id, _)| Entry { path: path.0.clone(), kind: *kind, id: id.clone() })
        })
    }

    pub(crate) fn unstage(&mut self, path: &[u8]) {
        self.staged.remove(path);
        self.resolved.remove(path);
        self.assumed.remove(path);
        self.skipped.remove(path);
    }

    /// Writes the index into a newly created repository whose work tree files are already in place.
    pub(crate) fn write(&self, repository: &Repository, head: Option<&str>) -> Result<()> {
        let git = |words| repository.git(words).set("core.sparseCheckout", "false");
        let feed =
            |words, input: Vec<u8>| if input.is_empty() { Ok(()) } else { git(words).feed(&input).map(drop) };
        let set = |paths: &BTreeMap<Raw, Vec<Version>>| {
            let mut lines: Vec<_> = paths.keys().map(|path| repository.format.removal(&path.0)).collect();
            for (path, versions) in paths {
                let line = |(kind, id, stage): &Version| {
                    [format!("{kind:o} {id} {stage}\t").as_bytes(), &path.0].concat()
                };
                lines.extend(versions.iter().map(line));
            }
            feed("update-index -z --index-info", list(lines, 0))
        };
        if let Some(head) = head {
            git("read-tree").args([head]).run()?;
        }
        if !self.resolved.is_empty() {
            // Git records resolve-undo data only when a conflict is replaced. So stage each conflict again, then put the old
            // entry back.
            let mut back: BTreeMap<_, _> =
                self.resolved.keys().map(|path| (path.clone(), Vec::new())).collect();
            for (path, version) in records(&git("ls-files -z --stage").run()?).filter_map(version) {
                if let Some(versions) = back.get_mut(path) {
                    versions.push(version);
                }
            }
            set(&self.resolved)?;
            set(&back)?;
        }
        set(&self.staged)?;
        let there = |path: &&Raw| repository.top.join(crate::git::path(&path.0)).symlink_metadata().is_ok();
        let intended = self.intended.iter().filter(there).map(|path| [b":(literal)", &path.0[..]].concat());
        feed("add -N -f --pathspec-from-file=- --pathspec-file-nul", list(intended, 0))?;
        feed("update-index -z --assume-unchanged --stdin", list(&self.assumed, 0))?;
        feed("update-index -z --skip-worktree --stdin", list(&self.skipped, 0))?;
        // Without a refresh, `git merge --abort` treats every file as changed. A failure is harmless: the next `git status`
        // refreshes too.
        git("update-index -q --unmerged --ignore-submodules --refresh").run().ok();
        Ok(())
    }
}
