//! Linked worktrees beside a sandbox's tree, as from `git worktree add ../side`.
//!
//! A checkpoint has them in a folder of the tree. So whatever reads it finds ordinary linked worktrees.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::error::{Result, WithPath};
use crate::git::{bytes_to_path, path_to_bytes};
use crate::repository::read_regular_file;

/// A file in a tree's parent directory, if all of that directory belongs to the session.
pub const WORKSPACE_MARKER: &str = ".stratavore-workspace";
const FOLDER: &str = ".stratavore-beside";

/// The directory for which [`FOLDER`] stands. `tree` is canonical.
fn workspace_of(tree: &Path) -> Option<&Path> {
    tree.parent()
        .filter(|dir| dir.join(WORKSPACE_MARKER).exists() && tree.join(FOLDER).symlink_metadata().is_err())
}

/// Where the file is that has this name in a checkpoint.
pub(crate) fn on_disk(tree: &Path, name: &[u8]) -> PathBuf {
    let name = bytes_to_path(name);
    let beside = name.strip_prefix(FOLDER).ok().and_then(|rest| Some(workspace_of(tree)?.join(rest)));
    beside.unwrap_or_else(|| tree.join(name))
}

/// The reverse, for a directory outside of the tree.
pub(crate) fn name_of(tree: &Path, dir: &Path) -> Option<PathBuf> {
    let rest = dir
        .strip_prefix(workspace_of(tree)?)
        .ok()
        .filter(|_| !dir.starts_with(tree) && !tree.starts_with(dir))?;
    Some(Path::new(FOLDER).join(rest))
}

/// A worktree's name in a checkpoint, as the session knows it.
#[must_use]
pub fn worktree_label(name: &str) -> String {
    let name = name.trim_end_matches('/');
    name.strip_prefix(FOLDER).map_or_else(|| name.into(), |rest| format!("..{rest}"))
}

/// Puts the worktrees of a restored tree where they were, and makes git's files name them as a sandbox sees them. `restored_at` is
/// now a link to the tree, which the sandbox has at `seen_at`. It can be repeated after an interruption.
pub fn place_worktrees(restored_at: &Path, seen_at: &Path) -> Result<()> {
    let tree = restored_at.canonicalize().with_path(restored_at)?;
    let former = restored_at
        .with_file_name("")
        .canonicalize()
        .with_path(restored_at)?
        .join(restored_at.file_name().unwrap_or_default());
    let registrations = tree.join(".git/worktrees").read_dir().into_iter().flatten().flatten();
    let mut restored = Vec::from_iter(registrations.filter_map(|entry| {
        let pointer = read_regular_file(&entry.path().join("gitdir"))?;
        let name = bytes_to_path(pointer.trim_ascii_end()).parent()?.strip_prefix(&former).ok()?;
        Some((name.to_owned(), Path::new(".git/worktrees").join(entry.file_name())))
    }));
    // One that lies in another moves with it.
    restored.sort();
    for (name, registration) in restored {
        let place_in = |tree: &Path| {
            name.strip_prefix(FOLDER).map_or_else(|_| tree.join(&name), |rest| tree.with_file_name(rest))
        };
        let from = tree.join(&name);
        let to = place_in(&tree);
        if from != to && from.exists() {
            move_out(&from, &to).with_path(&to)?;
        }
        if to.is_dir() {
            let pointer = [b"gitdir: ", path_to_bytes(&seen_at.join(&registration)), b"\n"].concat();
            fs::write(to.join(".git"), pointer).with_path(&to)?;
            let pointer = [path_to_bytes(&place_in(seen_at).join(".git")), b"\n"].concat();
            fs::write(tree.join(&registration).join("gitdir"), pointer).with_path(&tree)?;
        }
    }
    Ok(())
}

fn move_out(from: &Path, to: &Path) -> io::Result<()> {
    set_aside(to)?;
    fs::create_dir_all(to.with_file_name(""))?;
    fs::rename(from, to)?;
    from.ancestors().skip(1).try_for_each(fs::remove_dir).ok();
    Ok(())
}

/// Renames what an earlier run has left at `path`, since no checkpoint need have all of it.
pub fn set_aside(path: &Path) -> io::Result<()> {
    let is_free = |path: &Path| path.symlink_metadata().is_err();
    let other = (1..u32::MAX)
        .map(|number| path.with_added_extension(format!("old-{number}")))
        .find(|other| is_free(other));
    other.filter(|_| !is_free(path)).map_or(Ok(()), |other| fs::rename(path, other))
}
