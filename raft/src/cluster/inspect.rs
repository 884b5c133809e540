//! Reads a stopped node's view of its cluster from its directory, without changing anything.

use std::path::Path;

use stratavore_model::State;

use crate::cluster::membership::{MembershipView, view};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::state::db::StateDb;
use crate::state::store::active_database;

/// Returns the last applied state of the node in `data_dir`, and the Raft membership at that point.
///
/// # Errors
/// When the directory holds no state, or the state cannot be read.
pub fn read_applied_state(data_dir: &Path) -> Result<(State, MembershipView), OpenError> {
    let path = active_database(&Layout::new(data_dir))?;
    let read = || {
        let stored = StateDb::open_snapshot(&path)?;
        Ok((stored.load()?, view(&stored.membership()?)))
    };
    read().map_err(|error: std::io::Error| crate::db::corrupt(path.clone(), error.to_string()))
}
