//! Fault injection for the tests of other crates. The product never calls it.

use std::io;
use std::path::Path;

use rocksdb::{IteratorMode, WriteBatch};
use stratavore_model as model;

use crate::db::{ROWS, family, to_io};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::record::{decode_row, encode_row};
use crate::state::db::{StateDb, put_digest};
use crate::state::store::active_database;

/// What happens to the digest, the hash over all rows that is stored with them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlteredDigest {
    /// Unchanged, so that the node detects the damage itself at startup: simulates a broken disk.
    Kept,
    /// Updated to match the altered rows, so that only a comparison with other nodes detects the damage (rule P24 in docs/protocol.md).
    /// Simulates a bug that makes nodes apply an entry differently.
    Recomputed,
}

/// What was changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Altered {
    /// Names of the projects whose paths were changed; empty when the cluster has none.
    pub projects: Vec<String>,
}

/// Appended to the path of every project.
const PATH_SUFFIX: &str = "/altered";

/// Changes the path of every project directly in a stopped node's state database, without going through the Raft log.
///
/// # Errors
/// [`OpenError::Locked`] while the node runs; also when the directory does not belong to a node.
pub fn alter_rows(data_dir: &Path, digest: AlteredDigest) -> Result<Altered, OpenError> {
    let layout = Layout::new(data_dir);
    if !layout.active().exists() {
        return Err(OpenError::NotInitialized { dir: data_dir.to_path_buf() });
    }
    let path = active_database(&layout)?;
    let create = false;
    let store = StateDb::open(&path, create)?;
    Ok(Altered { projects: alter_paths(&store, digest).map_err(OpenError::io(&path))? })
}

/// Appends [`PATH_SUFFIX`] to the path of every project, and returns the names of the projects.
fn alter_paths(store: &StateDb, digest: AlteredDigest) -> io::Result<Vec<String>> {
    let db = store.db()?;
    let rows_family = family(db, ROWS)?;
    let mut batch = WriteBatch::default();
    let mut names = Vec::new();
    for item in db.iterator_cf(rows_family, IteratorMode::Start) {
        let (key, value) = item.map_err(to_io)?;
        if let model::Row::Project(project) = decode_row(&value)? {
            names.push(project.name.to_string());
            let path = [project.path.as_str(), PATH_SUFFIX].concat();
            let altered = model::ProjectRecord { path, ..model::ProjectRecord::clone(&project) };
            batch.put_cf(rows_family, key, encode_row(&altered.into()));
        }
    }
    db.write(batch).map_err(to_io)?;
    if digest == AlteredDigest::Recomputed {
        let mut batch = WriteBatch::default();
        put_digest(db, &mut batch, &store.load()?.digest())?;
        db.write(batch).map_err(to_io)?;
    }
    db.flush_wal(true).map_err(to_io)?;
    Ok(names)
}
