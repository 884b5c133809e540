//! A marker file for a forced recovery (`stratavored recover`) that has not finished.
//!
//! A half-recovered directory can look like a healthy single-node cluster whose incarnation was not yet raised. The incarnation is the
//! number by which agents tell the recovered cluster from the old one (rule P1 in docs/protocol.md). So the marker keeps the node from
//! starting until the recovery has been repeated.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::OpenError;
use crate::layout::{Layout, replace_file, sync_dir};

/// The kind of recovery requested with `--accept-loss`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The cluster had a single voter, whose files are damaged.
    Alone,
    /// The cluster has lost most of its voters, and this one continues alone.
    LostQuorum,
}

impl Kind {
    /// The command-line flags that request this kind. They are also the content of the marker.
    const fn flags(self) -> &'static str {
        match self {
            Self::Alone => "--accept-loss",
            Self::LostQuorum => "--accept-loss --lost-quorum",
        }
    }
}

/// Creates the marker. Call it before the recovery changes anything.
pub(crate) fn begin(layout: &Layout, kind: Kind) -> Result<(), OpenError> {
    let path = layout.recovering();
    replace_file(&path, kind.flags().as_bytes()).map_err(OpenError::io(path))
}

/// Removes the marker. Call it when the recovery has finished, or has failed without changing anything.
pub(crate) fn end(layout: &Layout) -> Result<(), OpenError> {
    let path = layout.recovering();
    fs::remove_file(&path).and_then(|()| sync_dir(layout.root())).map_err(OpenError::io(path))
}

/// The kind of the unfinished recovery in this directory, if there is one.
pub(crate) fn unfinished(layout: &Layout) -> Result<Option<Kind>, OpenError> {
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

/// Checks that no recovery is unfinished in this directory.
///
/// # Errors
/// [`OpenError::HalfRecovered`] if the marker exists.
pub(crate) fn check_finished(layout: &Layout) -> Result<(), OpenError> {
    match unfinished(layout)? {
        Some(kind) => Err(OpenError::HalfRecovered { dir: layout.root().to_path_buf(), flags: kind.flags() }),
        None => Ok(()),
    }
}
