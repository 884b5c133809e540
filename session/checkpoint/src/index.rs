//! Reads a git repository's index (the staging area) for a checkpoint, and recreates the index when the checkpoint is restored.
//! Only the index's difference from HEAD is saved, because the index file itself is megabytes of inode numbers and timestamps
//! that are valid only in the clone that wrote them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;

use serde::{Deserialize, Serialize};

use crate::checkout::Written;
use crate::delivery::SetupEdits;
use crate::error::{Result, WithPath};
use crate::git::{join_terminated, lossy_string, split_at_nul, split_once};
use crate::manifest::{ByteString, SUBMODULE_MODE};
use crate::repository::Repository;
use crate::stat_cache::IndexFile;
use crate::store::{Entry, Store};

/// Maps every path in the index to the path's git file mode and object id in HEAD, or to `None` if HEAD does not have the path.
pub(crate) type TrackedPaths = HashMap<Vec<u8>, Option<(u32, String)>>;

/// One index entry of a path: git file mode, object id and merge stage.
type IndexEntry = (u32, String, u8);

/// The difference between a git index and HEAD.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Index {
    /// The index entries of each path that differs from HEAD. A path normally has one entry, and has several during a merge
    /// conflict. The list is empty for a path whose removal is staged, and for a path in `intended`.
    pub(crate) staged: BTreeMap<ByteString, Vec<IndexEntry>>,
    /// Git's resolve-undo data: the conflicting entries of each conflict that has been resolved. `git checkout -m` uses them to
    /// recreate the conflict.
    resolved: BTreeMap<ByteString, Vec<IndexEntry>>,
    /// Paths added with `git add --intent-to-add`.
    pub(crate) intended: BTreeSet<ByteString>,
    /// Paths with the `assume-unchanged` flag.
    pub(crate) assumed: BTreeSet<ByteString>,
    /// Paths with the `skip-worktree` flag.
    pub(crate) skipped: BTreeSet<ByteString>,
    /// Like the flags, they say which files are not committed as they are on the disk.
    #[serde(default, skip_serializing_if = "SetupEdits::is_empty")]
    pub(crate) setup_edits: SetupEdits,
}

/// Parses a record of `git ls-files --stage` into the path and its entry.
pub(crate) fn parse_entry(record: &[u8]) -> Option<(&[u8], IndexEntry)> {
    let (fields, path) = split_once(record, b'\t')?;
    let mut words = str::from_utf8(fields).ok()?.split(' ');
    Some((
        path,
        (u32::from_str_radix(words.next()?, 8).ok()?, words.next()?.into(), words.next()?.parse().ok()?),
    ))
}

/// Maps each path in the output of `git diff-index --raw -z` to its status line, which has the old and new modes and object ids.
fn parse_raw_diff(output: &[u8]) -> HashMap<&[u8], &[u8]> {
    // The output alternates between a status line and its path.
    split_at_nul(output).skip(1).step_by(2).zip(split_at_nul(output).step_by(2)).collect()
}

/// The old mode and object id in a status line of a raw diff; `None` for an added file.
fn old_mode_and_id(line: &[u8]) -> Option<(u32, String)> {
    let line = lossy_string(line.get(1..)?);
    let mut words = line.split(' ');
    Some((u32::from_str_radix(words.next()?, 8).ok().filter(|mode| *mode != 0)?, words.nth(1)?.into()))
}

impl Index {
    /// Reads the repository's index. `head` is the commit id of HEAD, if there is a commit. `store` is the private git object
    /// store in which checkpoints are kept.
    pub(crate) fn read(
        repository: &Repository,
        head: Option<&str>,
        store: &Store,
    ) -> Result<(Self, TrackedPaths)> {
        // Work on a copy of the index, since all queries must see the same state.
        let (file, copy) = (repository.git_dir.join("index"), store.create_temporary_file(b"")?);
        match if file.is_file() { std::fs::copy(&file, &copy) } else { Err(ErrorKind::NotFound.into()) } {
            // The repository has no index yet. Git treats a missing index file as an empty index, but rejects an empty file.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                std::fs::remove_file(&copy).with_path(&copy)?
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(error).with_path(&file)?,
            other => other.map(drop).with_path(&store.scratch)?,
        }
        // Git can write tree objects while it reads a sparse index. They must not end up in the user's repository, so git gets a
        // private object directory, with the repository's objects as an alternate.
        let private_store = store.for_object_format(repository.format)?;
        private_store.add_alternate(&repository.objects_dir())?;
        let query = |arguments| {
            repository
                .query(arguments)
                .env("GIT_INDEX_FILE", &copy)
                .env("GIT_OBJECT_DIRECTORY", private_store.dir.join("objects"))
        };
        // Compare with HEAD, or with the empty tree if there is no commit yet.
        let base = head
            .map_or_else(|| query("hash-object -t tree --stdin").run_to_string(), |head| Ok(head.into()))?;
        let diff = |intent_to_add_flag: &str| {
            query("diff-index --cached --raw -z --no-renames --ignore-submodules=none")
                .args([intent_to_add_flag, &base, "--"])
                .run()
        };
        let (output, listing) = crate::parallel::both(
            || diff("--ita-visible-in-index"),
            || query("ls-files -z --stage -v --resolve-undo").run(),
        );
        let output = output?;
        let changed = parse_raw_diff(&output);
        let mut index = Self { setup_edits: SetupEdits::read(repository), ..Self::default() };
        index.staged.extend(changed.keys().map(|path| (ByteString(path.to_vec()), Vec::new())));
        let listing = listing?;
        let mut tracked = TrackedPaths::with_capacity(listing.len() / 64);
        // Each record starts with a tag and a space. The tag `U` marks resolve-undo data, `h` assume-unchanged, `S`
        // skip-worktree, and `s` both flags.
        for record in split_at_nul(&listing) {
            let Some((path, entry)) = record.get(2..).and_then(parse_entry) else { continue };
            if record[0] == b'U' {
                index.resolved.entry(ByteString(path.into())).or_default().push(entry);
                continue;
            }
            index.assumed.extend(matches!(record[0], b'h' | b's').then(|| ByteString(path.into())));
            index.skipped.extend(matches!(record[0], b'S' | b's').then(|| ByteString(path.into())));
            if let Some(entries) = index.staged.get_mut(path) {
                entries.push(entry);
                tracked.insert(path.into(), changed.get(path).copied().and_then(old_mode_and_id));
            } else {
                tracked.insert(path.into(), Some((entry.0, entry.1)));
            }
        }
        // A path added with `git add --intent-to-add` looks like an empty file. If any staged file is empty, run the diff again
        // without such paths to tell the two cases apart. The prefixes below are those of the empty blob's id in SHA-1 and
        // SHA-256.
        if index.extra_blobs().any(|blob| blob.id.starts_with("e69de29b") || blob.id.starts_with("473a0f4c"))
        {
            let output = diff("--ita-invisible-in-index")?;
            let changed_without_intended = parse_raw_diff(&output);
            let only_intended =
                changed.iter().filter(|(path, line)| changed_without_intended.get(*path) != Some(line));
            index.intended = only_intended.map(|(path, _)| ByteString(path.to_vec())).collect();
            index.staged.extend(index.intended.iter().map(|path| (path.clone(), Vec::new())));
        }
        Ok((index, tracked))
    }

    /// The blobs that the index needs besides those of HEAD.
    pub(crate) fn extra_blobs(&self) -> impl Iterator<Item = Entry> {
        let staged = self.staged.iter().chain(&self.resolved).flat_map(|(path, entries)| {
            let blobs = entries.iter().filter(|(mode, ..)| *mode != SUBMODULE_MODE);
            blobs.map(|(mode, id, _)| Entry { path: path.0.clone(), mode: *mode, id: id.clone() })
        });
        staged.chain(self.setup_edits.blobs())
    }

    /// Forgets the staged change of `path`, along with its resolve-undo data and its flags.
    pub(crate) fn unstage(&mut self, path: &[u8]) {
        self.staged.remove(path);
        self.resolved.remove(path);
        self.assumed.remove(path);
        self.skipped.remove(path);
        self.setup_edits.forget(path);
    }

    /// Writes the index into a newly created repository whose work tree files are already in place. `prefix` is its
    /// path among the `written` files.
    pub(crate) fn write(
        &self,
        repository: &Repository,
        head: Option<&str>,
        written: &Written<'_>,
        prefix: &[u8],
    ) -> Result<()> {
        let git = |arguments| repository.git(arguments).with_config("core.sparseCheckout", "false");
        let run_if_any_input = |arguments, input: Vec<u8>| {
            if input.is_empty() { Ok(()) } else { git(arguments).run_with_input(&input).map(drop) }
        };
        let replace_entries = |paths: &BTreeMap<ByteString, Vec<IndexEntry>>| {
            let mut lines: Vec<_> =
                paths.keys().map(|path| repository.format.removal_record(&path.0)).collect();
            for (path, entries) in paths {
                let line = |(mode, id, stage): &IndexEntry| {
                    [format!("{mode:o} {id} {stage}\t").as_bytes(), &path.0].concat()
                };
                lines.extend(entries.iter().map(line));
            }
            run_if_any_input("update-index -z --index-info", join_terminated(lines, b'\0'))
        };
        if let Some(head) = head {
            git("read-tree").args([head]).run()?;
        }
        if !self.resolved.is_empty() {
            // Git records resolve-undo data only when a conflict is resolved. To recreate the data, stage each conflict again,
            // and then resolve it by restoring the path's entry from HEAD.
            let mut head_entries: BTreeMap<_, _> =
                self.resolved.keys().map(|path| (path.clone(), Vec::new())).collect();
            for (path, entry) in split_at_nul(&git("ls-files -z --stage").run()?).filter_map(parse_entry) {
                if let Some(entries) = head_entries.get_mut(path) {
                    entries.push(entry);
                }
            }
            replace_entries(&self.resolved)?;
            replace_entries(&head_entries)?;
        }
        replace_entries(&self.staged)?;
        let exists_on_disk = |path: &&ByteString| {
            repository.top.join(crate::git::bytes_to_path(&path.0)).symlink_metadata().is_ok()
        };
        let intended =
            self.intended.iter().filter(exists_on_disk).map(|path| [b":(literal)", &path.0[..]].concat());
        run_if_any_input(
            "add -N -f --pathspec-from-file=- --pathspec-file-nul",
            join_terminated(intended, b'\0'),
        )?;
        run_if_any_input(
            "update-index -z --assume-unchanged --stdin",
            join_terminated(&self.assumed, b'\0'),
        )?;
        run_if_any_input("update-index -z --skip-worktree --stdin", join_terminated(&self.skipped, b'\0'))?;
        self.setup_edits.write(repository)?;
        record_times(repository, written, prefix)
    }
}

/// Tells git which files are unchanged. Otherwise it would read them all, and `git merge --abort` would treat each as changed.
fn record_times(repository: &Repository, written: &Written<'_>, prefix: &[u8]) -> Result<()> {
    /// Git compares each of these paths with each entry.
    const NAMED_MAX: usize = 20;
    let Some(index) = IndexFile::read(&repository.git_dir, repository.format) else { return Ok(()) };
    let start = written.0.partition_point(|(file, _)| file.path[..] < *prefix);
    let mut files = written.0[start..]
        .iter()
        .map_while(|(file, stat)| Some((file.path.strip_prefix(prefix)?, file, stat)))
        .peekable();
    let mut different = Vec::new();
    index.record(|entry| {
        while files.next_if(|(path, ..)| *path < entry.path).is_some() {}
        let (path, file, stat) = files.next_if(|(path, ..)| *path == entry.path)?;
        let is_same = file.mode == entry.mode() && file.id == entry.id();
        different.extend((!is_same).then(|| [b":(literal)", path].concat()));
        is_same.then_some(*stat)
    })?;
    // These can be unchanged once git has converted them. If the refresh fails, the next `git status` makes up for it.
    let git = |arguments| repository.git(arguments).with_config("core.sparseCheckout", "false");
    match different.len() {
        0 => {}
        1..=NAMED_MAX => drop(
            git("add --refresh --pathspec-from-file=- --pathspec-file-nul")
                .run_with_input(&join_terminated(different, 0)),
        ),
        _ => drop(git("update-index -q --unmerged --ignore-submodules --refresh").run()),
    }
    Ok(())
}
