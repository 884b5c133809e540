//! Finds the git worktrees that end with a sandbox. It reads the session's files, so call it only inside.

use std::path::{Path, PathBuf};

use super::sandbox::{HOME, WORKSPACE};

/// The linked worktrees of `tree` that lie outside of all that is kept, whether they still exist or not.
pub(super) fn unkept(tree: &Path) -> Vec<PathBuf> {
    let entries = tree.join(".git/worktrees").read_dir().into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.path().join("gitdir")).filter(|file| file.is_file());
    let texts = files.filter_map(|file| stratavore_settings::file::read(&file).ok()?);
    let dirs = texts.filter_map(|text| Some(Path::new(text.trim_end()).parent()?.to_owned()));
    let kept = [WORKSPACE, HOME];
    dirs.filter(|dir| dir.is_absolute() && !kept.iter().any(|kept| dir.starts_with(kept))).collect()
}
