//! Records the setup's edits, and keeps them out of the way of a session's merges.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

use stratavore_checkpoint::{LiveTree, Reason, SetupWatch, forget_setup_edits};
use stratavore_settings::remove::force_remove_dir;

use super::git::{Git, join, names, path_of, split};
use super::{Purpose, snapshot};
use crate::sessions::RunPlan;

/// Exists while a merge has taken the setup's edits out of the tree. It has the following.
const ASIDE: &str = ".git/stratavore/aside";
const COPIES: &str = "files";
/// The commit that was checked out.
const HEAD_FILE: &str = "head";
/// It is written last, and removed first.
const PATHS_FILE: &str = "paths";

impl RunPlan {
    /// The files of a trial or a preview go nowhere.
    pub(in crate::sessions) fn leaves_out_setup_edits(&self) -> bool {
        self.work.owns_tree && self.work.purpose == Purpose::Session && self.preview.is_none()
    }
}

/// Why the edits of a setup are not recorded.
#[derive(Debug, thiserror::Error)]
pub(in crate::sessions) enum Unrecorded {
    /// The setup has not run, or is still watched. Nothing else may edit the tree until [`record`] succeeds.
    #[error(
        "the disk is full, so the setup's edits cannot be told from the session's work; next: free some space on the host, and resume \
         the session"
    )]
    DiskFull,
    #[error("the setup's edits count as the session's work, because they cannot be recorded ({0})")]
    Other(stratavore_checkpoint::Error),
}

impl Unrecorded {
    fn of(error: stratavore_checkpoint::Error, edits: SetupWatch<'_>) -> Self {
        let is_full = matches!(error, stratavore_checkpoint::Error::DiskFull { .. })
            || error.to_string().contains("No space left on device")
            || snapshot::is_disk_full(edits.home);
        if is_full { Self::DiskFull } else { Self::Other(error) }
    }
}

/// Runs a part of the setup, records its edits, and returns them.
pub(in crate::sessions) fn watch(
    edits: SetupWatch<'_>,
    setup: impl FnOnce(),
) -> Result<Vec<PathBuf>, Unrecorded> {
    let begun = edits.begin().map_err(|error| Unrecorded::of(error, edits));
    if !matches!(begun, Err(Unrecorded::DiskFull)) {
        setup();
    }
    begun.and_then(|()| record(edits))
}

/// Records the edits of a setup that is still watched.
pub(in crate::sessions) fn record(edits: SetupWatch<'_>) -> Result<Vec<PathBuf>, Unrecorded> {
    if !edits.is_open() {
        return Ok(Vec::new());
    }
    let recorded = edits.record().map_err(|error| Unrecorded::of(error, edits));
    if let Err(Unrecorded::Other(_)) = recorded {
        // Or the session's work would later be taken for the setup's.
        edits.forget().ok();
    }
    recorded
}

/// For the model, to which git shows these `files` as changed.
pub(in crate::sessions) fn describe(files: &[PathBuf]) -> String {
    format!("the setup has changed {}; such a file is left out of your work unless you edit it", names(files))
}

/// The files that still are as the setup has left them.
pub(super) fn paths(live: &LiveTree) -> BTreeSet<PathBuf> {
    let of_setup = live.left_out().iter().filter(|left| matches!(left.reason, Reason::Setup));
    of_setup.map(|left| path_of(&left.path)).collect()
}

/// Takes the edits out of the tree that a merge of `tip` would refuse or destroy. All work must be committed.
pub(super) fn set_aside(git: Git<'_>, live: &LiveTree, tip: &str) -> io::Result<()> {
    let mut paths = paths(live);
    if paths.is_empty() {
        return Ok(());
    }
    let tracked = BTreeSet::from_iter(git.paths("ls-files -z", &[])?);
    let incoming = BTreeSet::from_iter(git.paths("ls-tree -rz --name-only", &[tip])?);
    paths.retain(|path| (tracked.contains(path) || incoming.contains(path)) && !git.0.join(path).is_dir());
    let folder = git.0.join(ASIDE);
    force_remove_dir(&folder)?;
    fs::create_dir_all(&folder)?;
    for path in &paths {
        snapshot::copy(git.0, &folder.join(COPIES), path)?;
    }
    fs::write(folder.join(HEAD_FILE), git.run("rev-parse HEAD", &[])?)?;
    fs::write(folder.join(PATHS_FILE), join(&paths))?;
    for path in &paths {
        snapshot::remove(&git.0.join(path))?;
    }
    git.with_paths("checkout-index -f -u -z --stdin", &Vec::from_iter(&paths & &tracked)).map(drop)
}

/// Undoes [`set_aside`], except that a file which the merge has changed stays as it is. It can be repeated wherever it is interrupted.
pub(super) fn put_back(git: Git<'_>) -> io::Result<()> {
    let folder = git.0.join(ASIDE);
    let Ok(list) = fs::read(folder.join(PATHS_FILE)) else { return Ok(()) };
    let head = fs::read_to_string(folder.join(HEAD_FILE))?;
    let merged = BTreeSet::from_iter(git.paths("diff --cached -z --name-only --no-renames", &[&head, "--"])?);
    let (replaced, untouched): (Vec<_>, Vec<_>) =
        split(&list).into_iter().partition(|path| merged.contains(path));
    for path in &untouched {
        snapshot::remove(&git.0.join(path))?;
        snapshot::copy(&folder.join(COPIES), git.0, path)?;
    }
    forget_setup_edits(git.0, &replaced).map_err(io::Error::other)?;
    fs::remove_file(folder.join(PATHS_FILE))?;
    force_remove_dir(&folder)
}
