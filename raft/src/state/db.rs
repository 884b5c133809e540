//! The RocksDB database that stores the replicated state on disk. It holds the state's rows, the event log, and a few single
//! values called *cells*, such as the id of the last applied Raft entry. One cell holds the digest, which reveals rows that were
//! changed by a disk fault or by another program (rule P24 in docs/internals/protocol.md).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::LogIdOptionExt;
use prost::Message;
use rocksdb::{DB, IteratorMode, WriteBatch};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use crate::codec;
use crate::db::{self, FORMAT_VERSION, META, ROWS, column_family, to_io_error};
use crate::error::OpenError;
use crate::record::raft_types::{
    decode_message, log_id_from_pb, log_id_to_pb, stored_membership_from_pb, stored_membership_to_pb,
};
use crate::record::{Stored, decode_row};
use crate::types::{LogId, StoredMembership};

/// The single values in the `meta` column family. The numbers are stored on disk as keys, so they must never be changed or
/// reused.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Cell {
    Applied = 1,
    Membership = 2,
    Identity = 3,
    /// The newest event that was deleted from the event log.
    TrimmedUpto = 4,
    Digest = 5,
}

/// The node and cluster that a database belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) node_id: model::NodeId,
    pub(crate) cluster_id: model::ClusterId,
}

impl Identity {
    pub(crate) fn to_pb(&self) -> pb::StoreIdentity {
        pb::StoreIdentity {
            node_id: self.node_id.0,
            cluster_id: self.cluster_id.to_string(),
            format: FORMAT_VERSION,
        }
    }

    /// Checks that the database in `dir` belongs to this node and cluster, and that its storage format is supported. `found` is
    /// the identity that is stored in that database.
    pub(crate) fn check(&self, dir: &Path, found: Option<pb::StoreIdentity>) -> Result<(), OpenError> {
        let found = found.ok_or_else(|| {
            db::corruption_error(dir.to_path_buf(), "the database has no node and cluster id")
        })?;
        if found.format > FORMAT_VERSION {
            return Err(OpenError::UnknownFormat {
                dir: dir.to_path_buf(),
                found: found.format,
                known: FORMAT_VERSION,
            });
        }
        let describe = |node: u64, cluster: &str| format!("node {node} of cluster {cluster}");
        if (found.node_id, found.cluster_id.as_str()) != (self.node_id.0, self.cluster_id.as_str()) {
            return Err(OpenError::Foreign {
                dir: dir.to_path_buf(),
                expected: describe(self.node_id.0, self.cluster_id.as_str()),
                found: describe(found.node_id, &found.cluster_id),
            });
        }
        Ok(())
    }
}

/// An open state database. Installing a Raft snapshot creates a new database, which supersedes this one. Dropping a superseded
/// database deletes its directory.
#[derive(Debug)]
pub(crate) struct StateDb {
    /// `None` only while this value is being dropped.
    db: Option<DB>,
    path: PathBuf,
    superseded: AtomicBool,
}

impl Drop for StateDb {
    fn drop(&mut self) {
        // Close the database first, because RocksDB writes to its directory while it closes.
        drop(self.db.take());
        if self.superseded.load(Ordering::Relaxed)
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "an old state database was not removed");
        }
    }
}

impl StateDb {
    pub(crate) fn open(path: &Path, create: bool) -> Result<Self, OpenError> {
        let db = db::open_state(path, create)?;
        Ok(Self { db: Some(db), path: path.to_path_buf(), superseded: AtomicBool::new(false) })
    }

    /// Opens a finished snapshot read-only.
    pub(crate) fn open_snapshot(path: &Path) -> io::Result<Self> {
        let db = db::open_snapshot(path)?;
        Ok(Self { db: Some(db), path: path.to_path_buf(), superseded: AtomicBool::new(false) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the directory for deletion when this value is dropped.
    pub(crate) fn mark_superseded(&self) {
        self.superseded.store(true, Ordering::Relaxed);
    }

    pub(crate) fn db(&self) -> io::Result<&DB> {
        self.db.as_ref().ok_or_else(|| io::Error::other("the state database is closed"))
    }

    fn read_cell<M: Message + Default>(&self, cell: Cell) -> io::Result<Option<M>> {
        let db = self.db()?;
        let Some(value) = db.get_cf(column_family(db, META)?, [cell as u8]).map_err(to_io_error)? else {
            return Ok(None);
        };
        // This verifies the value's checksum, and that it was written for this cell.
        let record = codec::verify_and_unwrap(cell as u64, &value)
            .map_err(|error| invalid_data(format!("cell {cell:?}: {error}")))?;
        Ok(Some(decode_message(record.body)?))
    }

    pub(crate) fn identity(&self) -> io::Result<Option<pb::StoreIdentity>> {
        self.read_cell(Cell::Identity)
    }

    pub(crate) fn applied(&self) -> io::Result<Option<LogId>> {
        Ok(self.read_cell::<pb::LogId>(Cell::Applied)?.map(log_id_from_pb))
    }

    pub(crate) fn membership(&self) -> io::Result<StoredMembership> {
        match self.read_cell::<pb::StoredMembership>(Cell::Membership)? {
            Some(stored) => Ok(stored_membership_from_pb(stored)?),
            None => Ok(StoredMembership::default()),
        }
    }

    /// The newest event that was deleted from the event log to limit its size or age.
    pub(crate) fn trimmed_upto(&self) -> io::Result<Option<model::EventId>> {
        let stored = self.read_cell::<pb::EventId>(Cell::TrimmedUpto)?;
        Ok(stored.map(model::EventId::load).transpose()?)
    }

    /// The digest that was written with the rows. Returns `None` for a database from Stratavore's first release, which stored
    /// no digest.
    pub(crate) fn digest(&self) -> io::Result<Option<[u8; 32]>> {
        let db = self.db()?;
        let value = db.get_cf(column_family(db, META)?, [Cell::Digest as u8]).map_err(to_io_error)?;
        value.map(|value| decode_digest(&value)).transpose()
    }

    /// Compares the digest of `loaded` with the stored digest. Returns a description of the damage if they differ.
    pub(crate) fn check_digest(&self, loaded: &model::State) -> io::Result<Option<String>> {
        let written = self.digest()?;
        Ok(written.filter(|written| *written != loaded.digest()).map(|_| altered_rows_message(&self.path)))
    }

    /// Rereads every row from one consistent view of the database, and compares their digest with the stored one. Returns a
    /// description of the damage if they differ. This is slow.
    pub(crate) fn check_rows_on_disk(&self) -> io::Result<Option<String>> {
        let db = self.db()?;
        let view = db.snapshot();
        let Some(written) =
            view.get_cf(column_family(db, META)?, [Cell::Digest as u8]).map_err(to_io_error)?
        else {
            return Ok(None);
        };
        let written = decode_digest(&written)?;
        let rows = view.iterator_cf(column_family(db, ROWS)?, IteratorMode::Start);
        Ok((read_rows(rows, |rows| model::State::digest_of(rows))? != written)
            .then(|| altered_rows_message(&self.path)))
    }

    /// Decodes all rows into a state. Fails if a row is stored under the wrong key.
    pub(crate) fn load(&self) -> io::Result<model::State> {
        let db = self.db()?;
        read_rows(db.iterator_cf(column_family(db, ROWS)?, IteratorMode::Start), |rows| {
            model::State::from_rows(rows)
        })
    }

    /// The digest of the state that [`Self::load`] would return.
    pub(crate) fn compute_state_digest(&self) -> io::Result<[u8; 32]> {
        let db = self.db()?;
        read_rows(db.iterator_cf(column_family(db, ROWS)?, IteratorMode::Start), |rows| {
            model::State::digest_of(rows)
        })
    }
}

/// A key and its value, as a RocksDB iterator yields them.
type KeyValueResult = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>;

/// Passes the rows to `consume` one at a time, because all rows together can take a gigabyte of memory. If a row cannot be read,
/// `consume` sees no further rows. Its result is then discarded, and this function returns the error.
fn read_rows<T>(
    items: impl Iterator<Item = KeyValueResult>,
    consume: impl FnOnce(&mut dyn Iterator<Item = model::Row>) -> T,
) -> io::Result<T> {
    let mut first_error = None;
    let result =
        consume(&mut items.map_while(|item| read_row(item).map_err(|error| first_error = Some(error)).ok()));
    first_error.map_or(Ok(result), Err)
}

fn read_row(item: KeyValueResult) -> io::Result<model::Row> {
    let (key, value) = item.map_err(to_io_error)?;
    let row = decode_row(&value)?;
    if row_key(&row.key()) != *key {
        return Err(invalid_data(format!("a row of {:?} is stored under the wrong key", row.table())));
    }
    Ok(row)
}

/// Verifies and decodes the stored value of the digest's cell.
fn decode_digest(value: &[u8]) -> io::Result<[u8; 32]> {
    let record = codec::verify_and_unwrap(Cell::Digest as u64, value)
        .map_err(|error| invalid_data(format!("cell {:?}: {error}", Cell::Digest)))?;
    record.body.try_into().map_err(|_| invalid_data("a digest must be 32 bytes".into()))
}

fn altered_rows_message(path: &Path) -> String {
    format!(
        "the rows in {} are not those that were written: their digest differs; a disk fault or another program changed them",
        path.display()
    )
}

fn invalid_data(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

/// The database key of a row: the table's number, followed by the row's key within the table.
pub(crate) fn row_key(key: &model::RowKey) -> Vec<u8> {
    let mut bytes = vec![key.table().number()];
    bytes.extend_from_slice(&key.to_bytes());
    bytes
}

fn put_cell(db: &DB, batch: &mut WriteBatch, cell: Cell, body: &[u8]) -> io::Result<()> {
    // Cells are wrapped in the same format as Raft log entries. That format includes the checksum of the previous entry, which
    // does not exist for a cell.
    let previous_checksum = 0;
    let (value, _checksum) = codec::wrap_with_checksum(cell as u64, previous_checksum, body);
    batch.put_cf(column_family(db, META)?, [cell as u8], value);
    Ok(())
}

pub(crate) fn put_applied(db: &DB, batch: &mut WriteBatch, applied: &LogId) -> io::Result<()> {
    put_cell(db, batch, Cell::Applied, &log_id_to_pb(applied).encode_to_vec())
}

pub(crate) fn put_membership(
    db: &DB,
    batch: &mut WriteBatch,
    membership: &StoredMembership,
) -> io::Result<()> {
    put_cell(db, batch, Cell::Membership, &stored_membership_to_pb(membership).encode_to_vec())
}

pub(crate) fn put_identity(db: &DB, batch: &mut WriteBatch, identity: &Identity) -> io::Result<()> {
    put_cell(db, batch, Cell::Identity, &identity.to_pb().encode_to_vec())
}

pub(crate) fn put_digest(db: &DB, batch: &mut WriteBatch, digest: &[u8; 32]) -> io::Result<()> {
    put_cell(db, batch, Cell::Digest, digest)
}

pub(crate) fn put_trimmed_upto(db: &DB, batch: &mut WriteBatch, upto: &model::EventId) -> io::Result<()> {
    put_cell(db, batch, Cell::TrimmedUpto, &upto.store().encode_to_vec())
}

/// The name of a snapshot's directory: `TERM-INDEX`, or `empty` before any entry is applied.
pub(crate) fn snapshot_dir_name(id: Option<&LogId>) -> String {
    id.map_or_else(|| "empty".into(), |id| format!("{}-{}", id.committed_leader_id().term, id.index()))
}

/// The index of the last applied entry, or 0 if there is none.
pub(crate) fn applied_index(applied: Option<&LogId>) -> u64 {
    applied.copied().next_index().saturating_sub(1)
}
