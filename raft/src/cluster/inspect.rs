//! Reads a stopped node's view of its cluster from its directory, without changing anything.

use std::path::Path;

use stratavore_model::State;

use crate::cluster::membership::{MembershipView, view};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::state::db::StateDb;
use crate::state::store::active_database;

/// The state as it was applied last, and the members then.
///
/// # Errors
/// There is none, or it cannot be read.
pub fn known(data_dir: &Path) -> Result<(State, MembershipView), OpenError> {
    let path = active_database(&Layout::new(data_dir))?;
    let read = || {
        let stored = StateDb::open_snapshot(&path)?;
        Ok((stored.load()?, view(&stored.membership()?)))
    };
    read().map_err(|error: std::io::Error| crate::db::corrupt(path.clone(), error.to_string()))
}
