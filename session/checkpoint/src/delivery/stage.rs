//! Reads, compares and edits git trees in a store.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use crate::config;
use crate::error::{Result, WithPath, damaged_error};
use crate::git::{Git, bytes_to_path, join_terminated, split_at_nul, split_once};
use crate::manifest::{EXECUTABLE, FILE, TreeMetadata};
use crate::state::RepositoryState;
use crate::store::{Entry, Files, Store};
use crate::tree_writer::TreeWriter;

/// The mode of the side of a [`Difference`] that lacks the file.
pub(crate) const ABSENT: u32 = 0;
/// With more paths than this, listing the whole tree is quicker than naming each.
const NAMED_PATHS_MAX: usize = 200;

#[derive(Clone)]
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

pub(crate) fn is_plain(file: &Entry) -> bool {
    matches!(file.mode, FILE | EXECUTABLE)
}

pub(super) fn absent(store: &Store, path: &[u8]) -> Entry {
    Entry { path: path.into(), mode: ABSENT, id: "0".repeat(store.format.id_hex_digits()) }
}

/// The entry with its path in the whole tree, given the prefix of its repository.
pub(super) fn below(prefix: &[u8], file: &Entry) -> Entry {
    Entry { path: [prefix, &file.path].concat(), ..file.clone() }
}

/// The entries of `tree` at exactly these paths, including directories. `ls_tree` is a prepared `git ls-tree` command.
pub(super) fn entries_at(
    ls_tree: Git,
    tree: &str,
    paths: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<Files> {
    let paths = BTreeSet::from_iter(paths.into_iter().map(|path| path.as_ref().to_vec()));
    let mut found = Files::new();
    if paths.is_empty() {
        return Ok(found);
    }
    let git = ls_tree.env("GIT_LITERAL_PATHSPECS", "1").args(["-z", "-t"]);
    let git = if paths.len() > NAMED_PATHS_MAX {
        git.args(["-r", tree])
    } else {
        git.args([tree, "--"]).args(paths.iter().map(|path| bytes_to_path(path)))
    };
    let parse = |record| {
        let (fields, path) = split_once(record, b'\t')?;
        let mut words = str::from_utf8(fields).ok()?.split(' ');
        let mode = u32::from_str_radix(words.next()?, 8).ok()?;
        Some(Entry { path: path.into(), mode, id: words.nth(1)?.into() })
    };
    let output = git.run()?;
    for entry in split_at_nul(&output).filter_map(parse) {
        if paths.contains(&entry.path) {
            found.insert(entry.path.clone(), entry);
        }
    }
    Ok(found)
}

/// The id of `tree` with these entries set or removed.
pub(crate) fn edited_tree(store: &Store, tree: &str, entries: &[Entry]) -> Result<String> {
    if entries.is_empty() {
        return Ok(tree.into());
    }
    let stage = Stage::of(store, tree)?;
    stage.set(entries.iter())?;
    stage.git("write-tree --missing-ok").run_to_string()
}

/// The input of `update-index -z --index-info` that sets or removes these entries.
pub(super) fn index_records<'a>(files: impl Iterator<Item = &'a Entry>) -> Vec<u8> {
    join_terminated(
        files.map(|file| [format!("{:o} {}\t", file.mode, file.id).as_bytes(), &file.path].concat()),
        0,
    )
}

/// A temporary index and work tree.
pub(crate) struct Stage<'a> {
    store: &'a Store,
    dir: tempfile::TempDir,
    git_dir: PathBuf,
}

impl<'a> Stage<'a> {
    pub(crate) fn empty(store: &'a Store) -> Result<Self> {
        let dir = tempfile::tempdir_in(&store.scratch).with_path(&store.scratch)?;
        let stage = Self { store, dir, git_dir: store.dir.clone() };
        fs::create_dir(stage.top()).with_path(&store.scratch)?;
        Ok(stage)
    }

    /// The index has `tree`, and the work tree is empty.
    pub(crate) fn of(store: &'a Store, tree: &str) -> Result<Self> {
        let stage = Self::empty(store)?;
        stage.git("read-tree").args([tree]).run()?;
        Ok(stage)
    }

    /// An empty stage in which git converts line endings as it does in the repository with this state. It runs no filter.
    pub(super) fn like(store: &'a Store, state: &RepositoryState) -> Result<Self> {
        let mut stage = Self::empty(store)?;
        stage.git_dir = stage.dir.path().join("git");
        let keys = ["core.autocrlf", "core.eol"];
        let settings = keys.into_iter().filter_map(|key| Some((key, config::get(&state.config, key)?)));
        let settings =
            [store.format.config_header(), "\tcompression = 1\n", &config::render(settings)].concat();
        let attributes = state.files.get(&b"info/attributes"[..]).map_or(&[][..], |content| &content.0);
        let mut writer = TreeWriter::for_private_directory(stage.dir.path());
        writer.create_directory(b"git/refs")?;
        for (name, mut content) in [
            ("git/HEAD", &b"ref: refs/heads/none\n"[..]),
            ("git/config", settings.as_bytes()),
            ("git/info/attributes", attributes),
        ] {
            writer.write_file(name.as_bytes(), FILE, 0o644, &mut content)?;
        }
        Ok(stage)
    }

    pub(super) fn top(&self) -> PathBuf {
        self.dir.path().join("tree")
    }

    pub(crate) fn git(&self, arguments: &str) -> Git {
        self.store
            .git_in(&self.top(), arguments)
            .env("GIT_DIR", &self.git_dir)
            .env("GIT_OBJECT_DIRECTORY", self.store.dir.join("objects"))
            .env("GIT_WORK_TREE", self.top())
            .env("GIT_INDEX_FILE", self.dir.path().join("index"))
    }

    pub(crate) fn write(&self, files: &[Entry]) -> Result<()> {
        let permissions = TreeMetadata::with_default_permissions();
        TreeWriter::for_private_directory(&self.top()).write_entries(self.store, files, &permissions, &|_| ())
    }

    pub(crate) fn set<'e>(&self, files: impl Iterator<Item = &'e Entry>) -> Result<()> {
        self.git("update-index -z --index-info").run_with_input(&index_records(files)).map(drop)
    }
}
