//! A marker file for a forced recovery (`stratavored recover`) that has not finished.
//!
//! A recovery raises the cluster's incarnation, by which hosts distinguish the recovered cluster from the old one (rule P1 in
//! docs/internals/protocol.md). If the recovery is interrupted before it has raised the incarnation, the data directory can look like
//! that of a healthy single-node cluster. Hosts would mistake a node that started from this directory for the old cluster.
//! The marker prevents this: the node refuses to start until the recovery has been run again and has finished.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::OpenError;
use crate::layout::{Layout, replace_file, sync_dir};

/// The kind of recovery that the operator requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The cluster had a single voter, whose files are damaged.
    SingleVoter,
    /// The cluster has lost most of its voters, and this node continues alone.
    LostQuorum,
}

impl Kind {
    /// The command-line flags that request this kind. They are also the content of the marker.
    const fn flags(self) -> &'static str {
        match self {
            Self::SingleVoter => "--accept-loss",
            Self::LostQuorum => "--accept-loss --lost-quorum",
        }
    }
}

/// Creates the marker. Call it before the recovery changes anything.
pub(crate) fn record_started(layout: &Layout, kind: Kind) -> Result<(), OpenError> {
    let path = layout.recovery_marker();
    replace_file(&path, kind.flags().as_bytes()).map_err(OpenError::io(path))
}

/// Removes the marker. Call it when the recovery has finished, or has failed without changing anything.
pub(crate) fn record_finished(layout: &Layout) -> Result<(), OpenError> {
    let path = layout.recovery_marker();
    fs::remove_file(&path).and_then(|()| sync_dir(layout.root())).map_err(OpenError::io(path))
}

/// The kind of the unfinished recovery in this directory, if there is one.
pub(crate) fn unfinished_kind(layout: &Layout) -> Result<Option<Kind>, OpenError> {
    let path = layout.recovery_marker();
    match fs::read_to_string(&path) {
        Ok(flags) if flags.trim() == Kind::SingleVoter.flags() => Ok(Some(Kind::SingleVoter)),
        Ok(_) => Ok(Some(Kind::LostQuorum)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(OpenError::Io { path, source }),
    }
}

/// Whether `data_dir` holds an unfinished recovery, which must be run again before the node can start.
#[must_use]
pub fn is_half_recovered(data_dir: &Path) -> bool {
    Layout::new(data_dir).recovery_marker().exists()
}

/// Checks that no recovery is unfinished in this directory.
///
/// # Errors
/// [`OpenError::HalfRecovered`] if the marker exists.
pub(crate) fn check_finished(layout: &Layout) -> Result<(), OpenError> {
    match unfinished_kind(layout)? {
        Some(kind) => Err(OpenError::HalfRecovered { dir: layout.root().to_path_buf(), flags: kind.flags() }),
        None => Ok(()),
    }
}
