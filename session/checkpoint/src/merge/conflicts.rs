//! Keeps track of a merge's conflicts in the successor's tree until they are resolved.
//!
//! A conflict in a text has git's markers. Any other has a line in [`CONFLICT_LIST`], which serves where the index cannot: in a tree
//! without git, and for a model that may only edit files.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Result, WithPath};
use crate::git::{join_terminated, lossy_string};
use crate::location::fingerprint;
use crate::manifest::FILE;
use crate::repository::read_regular_file;
use crate::store::{Entry, Store};
use crate::tree_writer::TreeWriter;
use crate::vault::Need;
use crate::{Checkpoint, Vault};

/// Has the list, and each task's version of the files as `PATH~TASK`. Git ignores it, and checkpoints carry it.
pub(crate) const DIRECTORY: &str = ".stratavore-conflicts";
/// The conflicts without markers, one to a line.
pub const CONFLICT_LIST: &str = ".stratavore-conflicts/list";
/// Tells the markers of this merge from those that a file has on purpose.
pub(super) const LABEL_PREFIX: &str = "task/";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// A conflict of a rename has several.
    pub paths: Vec<String>,
    /// In git's words.
    pub what: String,
    /// Markers show all of it, if the file can have any.
    pub(super) is_about_content: bool,
}

impl Conflict {
    pub(super) fn new(path: &[u8], what: &str) -> Self {
        Self { paths: vec![lossy_string(path)], what: what.into(), is_about_content: false }
    }
}

/// A line of the list.
#[derive(Serialize, Deserialize)]
struct Listed {
    paths: Vec<String>,
    what: String,
    /// How the merge has left the paths.
    hash: String,
}

fn hash_of(tree: &Path, paths: &[String]) -> String {
    paths.iter().map(|path| fingerprint(&tree.join(path))).collect()
}

fn has_markers(content: &[u8]) -> bool {
    let is_marker = |line: &[u8], sign: u8| {
        let length = line.iter().take_while(|byte| **byte == sign).count();
        length >= 7
            && line[length..].strip_prefix(b" ").is_some_and(|rest| rest.starts_with(LABEL_PREFIX.as_bytes()))
    };
    content.split(|byte| *byte == b'\n').any(|line| is_marker(line, b'<') || is_marker(line, b'>'))
}

fn is_marked(tree: &Path, path: &str) -> bool {
    read_regular_file(&tree.join(path)).is_some_and(|content| has_markers(&content))
}

/// The paths that the list names. A line that cannot be read names the list itself.
fn listed_paths(list: &str) -> impl Iterator<Item = String> {
    let lines = list.lines().filter(|line| !line.trim().is_empty());
    lines.flat_map(|line| {
        serde_json::from_str(line).map_or_else(|_| vec![CONFLICT_LIST.into()], |it: Listed| it.paths)
    })
}

fn save_list(tree: &Path, lines: &[String]) -> Result<()> {
    let dir = tree.join(DIRECTORY);
    if lines.is_empty() {
        return if dir.exists() { fs::remove_dir_all(&dir).with_path(&dir) } else { Ok(()) };
    }
    let mut writer = TreeWriter::for_directory_in_use(tree)?;
    writer.write_file(format!("{DIRECTORY}/.gitignore").as_bytes(), FILE, 0o644, &mut &b"*\n"[..])?;
    writer.write_file(CONFLICT_LIST.as_bytes(), FILE, 0o644, &mut &join_terminated(lines, b'\n')[..])
}

/// Lists the conflicts without markers in a tree that has just got the merged files. Returns the paths of all conflicts.
pub fn record_conflicts(tree: &Path, conflicts: &[Conflict]) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for Conflict { paths, what, is_about_content } in conflicts {
        if !(*is_about_content && paths.iter().any(|path| is_marked(tree, path))) {
            let listed = Listed { paths: paths.clone(), what: what.clone(), hash: hash_of(tree, paths) };
            lines.push(serde_json::to_string(&listed).map_err(std::io::Error::from).with_path(tree)?);
        }
    }
    save_list(tree, &lines)?;
    let paths = BTreeSet::from_iter(conflicts.iter().flat_map(|conflict| &conflict.paths));
    Ok(paths.into_iter().cloned().collect())
}

/// The paths whose conflict is still there. `paths` are those of [`record_conflicts`]. A conflict without markers is resolved once one
/// of its paths has changed, or its line is deleted. This takes the resolved ones off the list.
pub fn unresolved_conflicts(tree: &Path, paths: &[String]) -> Result<Vec<String>> {
    let file = tree.join(CONFLICT_LIST);
    let list = if file.is_file() { fs::read(&file).with_path(&file)? } else { Vec::new() };
    let is_open = |line: &&str| match serde_json::from_str::<Listed>(line) {
        Ok(listed) => listed.hash == hash_of(tree, &listed.paths),
        Err(_) => !line.trim().is_empty(),
    };
    let open = Vec::from_iter(lossy_string(&list).lines().filter(is_open).map(String::from));
    save_list(tree, &open)?;
    let marked = paths.iter().filter(|path| is_marked(tree, path)).cloned();
    Ok(BTreeSet::from_iter(marked.chain(listed_paths(&open.join("\n")))).into_iter().collect())
}

/// Those of `files` that have markers, and what the list names if it is among them.
pub(super) fn find_in(store: &Store, files: &[Entry]) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    store.read_contents(files, |file, reader| {
        let mut content = Vec::new();
        reader.read_to_end(&mut content).with_path(&store.dir)?;
        if file.path == CONFLICT_LIST.as_bytes() {
            found.extend(listed_paths(&lossy_string(&content)));
        } else if has_markers(&content) {
            found.insert(lossy_string(&file.path));
        }
        Ok(())
    })?;
    Ok(found)
}

impl Vault {
    /// Like [`unresolved_conflicts`] for a checkpoint, with the list as the last check has left it.
    pub fn unresolved_conflicts(&self, checkpoint: &Checkpoint, paths: &[String]) -> Result<Vec<String>> {
        let _lock = self.lock()?;
        let (store, _) = self.load(checkpoint, Need::Files)?;
        let mut files = store.list_folder(&checkpoint.commit, "tree")?;
        files.retain(|file| {
            file.path == CONFLICT_LIST.as_bytes() || paths.contains(&lossy_string(&file.path))
        });
        Ok(find_in(&store, &files)?.into_iter().collect())
    }
}
