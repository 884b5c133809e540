//! Reads the `.stratavore.yaml` that a task has edited.

use std::io::ErrorKind;
use std::path::Path;

use stratavore_settings::project::{NAME, ProjectFile};

use crate::sessions::core::own_edit::Sections;

/// A missing file is an empty one. Outside of a sandbox, call it only for a tree that no program can write to.
pub(in crate::sessions) fn read_sections(tree: &Path) -> Result<Sections, String> {
    // This refuses a link, a pipe and a huge file.
    ProjectFile::read(tree)?;
    match std::fs::read(tree.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Sections::parse(b""),
        content => Sections::parse(&content.map_err(|error| error.to_string())?),
    }
}
