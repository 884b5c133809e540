//! Fault injection for the tests of other crates. Production code never calls it.

use std::io;
use std::path::Path;

use rocksdb::{IteratorMode, WriteBatch};
use stratavore_model as model;

use crate::db::{ROWS, column_family, to_io_error};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::record::{decode_row, encode_row};
use crate::state::db::{StateDb, put_digest, row_key};
use crate::state::store::active_database_path;

/// What [`alter_project_paths`] does with the digest, which is stored in the same database as the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestHandling {
    /// The digest is left unchanged, so the node detects the damage itself at startup. This simulates a broken disk.
    Kept,
    /// The digest is updated to match the altered rows, so only a comparison with other nodes detects the damage (rule P24 in
    /// docs/internals/protocol.md). This simulates a bug that makes one node apply a log entry differently from the others.
    Recomputed,
}

/// The result of [`alter_project_paths`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlteredProjects {
    /// Names of the projects whose paths were changed; empty when the cluster has no projects.
    pub projects: Vec<String>,
}

/// Appended to the path of every project.
const PATH_SUFFIX: &str = "/altered";

/// Changes the path of every project directly in a stopped node's state database, without going through the Raft log.
///
/// # Errors
/// Returns [`OpenError::Locked`] if the node is running, and [`OpenError::NotInitialized`] if `data_dir` is not a node's data
/// directory. Also fails if the database cannot be read or written.
pub fn alter_project_paths(
    data_dir: &Path,
    digest_handling: DigestHandling,
) -> Result<AlteredProjects, OpenError> {
    let layout = Layout::new(data_dir);
    // Every initialized data directory has a pointer file, which names the state database that is in use.
    if !layout.pointer_file().exists() {
        return Err(OpenError::NotInitialized { dir: data_dir.to_path_buf() });
    }
    let path = active_database_path(&layout)?;
    let create_if_missing = false;
    let state_db = StateDb::open(&path, create_if_missing)?;
    Ok(AlteredProjects {
        projects: append_suffix_to_paths(&state_db, digest_handling).map_err(OpenError::io(&path))?,
    })
}

/// Adds rows to a stopped node's state database, and makes its digest fit.
///
/// # Errors
/// As for [`alter_project_paths`].
pub fn add_rows(data_dir: &Path, rows: &[model::Row]) -> Result<(), OpenError> {
    let path = active_database_path(&Layout::new(data_dir))?;
    let create_if_missing = false;
    let state_db = StateDb::open(&path, create_if_missing)?;
    let write = || {
        let db = state_db.db()?;
        for row in rows {
            db.put_cf(column_family(db, ROWS)?, row_key(&row.key()), encode_row(row)).map_err(to_io_error)?;
        }
        let mut batch = WriteBatch::default();
        put_digest(db, &mut batch, &state_db.load()?.digest())?;
        db.write(batch).and_then(|()| db.flush_wal(true)).map_err(to_io_error)
    };
    write().map_err(OpenError::io(&path))
}

/// Appends [`PATH_SUFFIX`] to the path of every project, and returns the names of the projects.
fn append_suffix_to_paths(state_db: &StateDb, digest_handling: DigestHandling) -> io::Result<Vec<String>> {
    let db = state_db.db()?;
    let rows_family = column_family(db, ROWS)?;
    let mut batch = WriteBatch::default();
    let mut names = Vec::new();
    for item in db.iterator_cf(rows_family, IteratorMode::Start) {
        let (key, value) = item.map_err(to_io_error)?;
        if let model::Row::Project(project) = decode_row(&value)? {
            names.push(project.name.to_string());
            let path = [project.path.as_str(), PATH_SUFFIX].concat();
            let altered = model::ProjectRecord { path, ..model::ProjectRecord::clone(&project) };
            batch.put_cf(rows_family, key, encode_row(&altered.into()));
        }
    }
    db.write(batch).map_err(to_io_error)?;
    if digest_handling == DigestHandling::Recomputed {
        let mut batch = WriteBatch::default();
        put_digest(db, &mut batch, &state_db.load()?.digest())?;
        db.write(batch).map_err(to_io_error)?;
    }
    db.flush_wal(true).map_err(to_io_error)?;
    Ok(names)
}
