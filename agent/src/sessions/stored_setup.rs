//! Lets the project's stored setup stand in for a `.stratavore.yaml` that a session's files lack, or that has no setup.
//!
//! That file is never put into the session's tree, where it would join the task's change, or where an edit of it would be lost.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_journal::Terms;
use stratavore_journal::setup::Files;
use stratavore_proto::v1;
use stratavore_settings::project::{NAME, lacks_setup};

use super::Error;
use super::session_dir::join_inside;
use super::work::Git;

/// In the coding agent's home.
const COPY: &str = "stored-setup.yaml";

/// What a reading of the terms falls back on.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Fallback {
    pub(super) stored: Files,
    /// The cluster decides by the digest of the sources whether a project without a committed file needs a new setup.
    pub(super) needs_digest: bool,
}

pub(super) fn files_of(stored: Option<&v1::StoredSetup>) -> Files {
    let Some(stored) = stored.filter(|stored| !stored.text.is_empty()) else { return Files::new() };
    stored.files.clone().into_iter().chain([(NAME.into(), stored.text.clone())]).collect()
}

/// The stored project file, if the session uses it.
pub(super) fn text(terms: &Terms) -> Option<String> {
    terms.source.as_ref()?.stored.get(NAME).cloned()
}

/// The stored project file, unless the session has written a setup of its own in `tree`.
pub(super) fn text_for(terms: &Terms, tree: &Path) -> Option<String> {
    text(terms).filter(|_| lacks_setup(tree))
}

/// A job: writes the stored `files` that the tree lacks, and has git ignore them. A tree with its own setup gets none.
pub(super) fn place_stored(tree: PathBuf, files: Files) -> Result<(), Error> {
    if !lacks_setup(&tree) {
        return Ok(());
    }
    for (name, content) in files {
        let Some(path) = join_inside(&tree, &name).filter(|_| !name.contains('/')) else { continue };
        if tree.join(".git").is_dir() && path.symlink_metadata().is_err() {
            Git(&tree).ignore(Path::new(&name))?;
        }
        match File::create_new(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            file => file?.write_all(content.as_bytes())?,
        }
    }
    Ok(())
}

/// Gives the coding agent a copy in its `home`, and returns what it is told of that.
pub(super) fn describe(terms: &Terms, tree: &Path, home: &Path) -> Option<String> {
    let copy = home.join(COPY);
    let stored = text_for(terms, tree)?;
    let own = fs::read_to_string(tree.join(NAME)).unwrap_or_default();
    fs::write(&copy, stratavore_proposal::with_stored_setup(&own, &stored)).ok()?;
    Some(format!(
        "The repository has no setup in {NAME}, so the cluster's stored one applies; {0} is a copy. If your work needs another setup or service, \
         copy all of it to {NAME} at the top of the repository, and edit it there. Otherwise, do not copy it.",
        copy.display()
    ))
}
