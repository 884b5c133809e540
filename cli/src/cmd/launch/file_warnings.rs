//! Remembers the warnings about a `.stratavore.yaml`, so that a person reads them once for each version of the file.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use stratavore_journal::names::with_content_hash;
use stratavore_settings::{dirs, project};

/// The notes of a launch from `dir`, without the warnings about the file's lines if an earlier launch has shown just those. A file that
/// only a host has is told apart by its warnings alone.
pub(super) fn without_repeated<'a>(dir: &Path, notes: &'a [String]) -> Vec<&'a String> {
    let prefix = format!("warning: {}:", project::NAME);
    let warnings = Vec::from_iter(notes.iter().filter(|note| note.starts_with(&prefix)));
    let is_repeated = !warnings.is_empty() && record(dir, &warnings).is_ok_and(|is_new| !is_new);
    notes.iter().filter(|note| !(is_repeated && warnings.contains(note))).collect()
}

/// Returns whether this version is new.
fn record(dir: &Path, warnings: &[&String]) -> io::Result<bool> {
    let file = dir.canonicalize()?.join(project::NAME);
    let content = if file.is_file() { fs::read(&file)? } else { Vec::new() };
    let version = [format!("{} {warnings:?}", file.display()).into_bytes(), content].concat();
    let shown = dirs::state_dir().map_err(io::Error::other)?.join("shown-warnings");
    DirBuilder::new().recursive(true).mode(0o700).create(&shown)?;
    match File::create_new(shown.join(with_content_hash("", &version))) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        created => created.map(|_| true),
    }
}
