//! Reads the replicated state and the Raft membership from the data directory of a stopped node, without changing any file.

use std::path::Path;

use stratavore_model::State;

use crate::cluster::membership::{MembershipView, membership_view};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::state::db::StateDb;
use crate::state::store::active_database_path;

/// Returns the last applied state of the node in `data_dir`, and the Raft membership at that point.
///
/// # Errors
/// When the directory holds no state, or the state cannot be read.
pub fn read_applied_state(data_dir: &Path) -> Result<(State, MembershipView), OpenError> {
    let path = active_database_path(&Layout::new(data_dir))?;
    let load = || {
        // The database is not a snapshot, but `open_snapshot` is the way to open it read-only.
        let state_db = StateDb::open_snapshot(&path)?;
        Ok((state_db.load()?, membership_view(&state_db.membership()?)))
    };
    load().map_err(|error: std::io::Error| crate::db::corruption_error(path.clone(), error.to_string()))
}
