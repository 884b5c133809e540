//! Marks a forced recovery as unfinished. Until it finishes, the directory holds neither the old node nor the new one, and may look like
//! a healthy single-node cluster under the old incarnation (P1). So a marker file keeps the node from running until the recovery has
//! been repeated.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::OpenError;
use crate::layout::{Layout, replace_file, sync_dir};

/// The kind of recovery requested with `--accept-loss`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Alone,
    LostQuorum,
}

impl Kind {
    const fn flags(self) -> &'static str {
        match self {
            Self::Alone => "--accept-loss",
            Self::LostQuorum => "--accept-loss --lost-quorum",
        }
    }
}

/// Call before anything is changed.
pub(crate) fn begin(layout: &Layout, kind: Kind) -> Result<(), OpenError> {
    let path = layout.recovering();
    replace_file(&path, kind.flags().as_bytes()).map_err(OpenError::io(path))
}

/// Call when the recovery has finished, or has changed nothing.
pub(crate) fn end(layout: &Layout) -> Result<(), OpenError> {
    let path = layout.recovering();
    fs::remove_file(&path).and_then(|()| sync_dir(layout.root())).map_err(OpenError::io(path))
}

/// What was begun here.
pub(crate) fn begun(layout: &Layout) -> Result<Option<Kind>, OpenError> {
    let path = layout.recovering();
    match fs::read_to_string(&path) {
        Ok(flags) if flags.trim() == Kind::Alone.flags() => Ok(Some(Kind::Alone)),
        Ok(_) => Ok(Some(Kind::LostQuorum)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(OpenError::Io { path, source }),
    }
}

/// Whether a recovery was begun here that has to be repeated before the node runs.
#[must_use]
pub fn is_half_recovered(data_dir: &Path) -> bool {
    Layout::new(data_dir).recovering().exists()
}

/// # Errors
/// [`OpenError::HalfRecovered`].
pub(crate) fn refuse(layout: &Layout) -> Result<(), OpenError> {
    match begun(layout)? {
        Some(kind) => Err(OpenError::HalfRecovered { dir: layout.root().to_path_buf(), flags: kind.flags() }),
        None => Ok(()),
    }
}
