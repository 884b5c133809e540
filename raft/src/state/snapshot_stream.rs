//! Sends and receives a Raft snapshot as a stream of parts: a header, chunks of rows, and a trailer with the row count and a
//! checksum. Backup files use the same parts.
//!
//! A snapshot has two tables: `Rows` holds the replicated state, and `Events` holds the event log. In this file a *row* is a
//! key-value pair of either table.

use std::io;
use std::sync::Arc;

use crc32fast::Hasher;
use futures::Stream;
use rocksdb::{IteratorMode, WriteBatch};
use stratavore_model::EventId;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::snapshot_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::db::{EVENTS, FORMAT_VERSION, ROWS, column_family, to_io_error};
use crate::layout::Layout;
use crate::record::raft_types::{
    log_id_from_pb, log_id_to_pb, required_vote_from_pb, stored_membership_from_pb, stored_membership_to_pb,
    vote_to_pb,
};
use crate::record::{Field, RecordError, decode_event, decode_row};
use crate::state::db::{
    Identity, StateDb, put_applied, put_identity, put_membership, put_trimmed_upto, snapshot_dir_name,
};
use crate::state::events;
use crate::state::machine::SnapshotData;
use crate::state::snapshot::SnapshotDir;
use crate::state::store::StateStore;
use crate::types::{LogId, SnapshotMeta, Vote};

/// A chunk is sent once it reaches this size. Its last row can take it over this size, but even with a large row it stays well
/// below the size limit of a gRPC message.
const CHUNK_BYTES: usize = 1 << 20;

/// The maximum number of chunks that wait in memory to be sent. This limits a transfer's memory to a few megabytes.
const CHUNKS_BUFFERED: usize = 4;

/// The tables of a snapshot, each with the name of its RocksDB column family.
const TABLES: [(pb::SnapshotTable, &str); 2] =
    [(pb::SnapshotTable::Rows, ROWS), (pb::SnapshotTable::Events, EVENTS)];

fn family_name_of(table: i32) -> Result<&'static str, RecordError> {
    let entry = TABLES.into_iter().find(|(known, _)| *known as i32 == table);
    entry.map(|(_, name)| name).ok_or(RecordError::Unknown("snapshot table"))
}

/// The count and checksum of all rows. Sender and receiver both compute them.
#[derive(Default)]
struct RowChecksum {
    rows: u64,
    hasher: Hasher,
}

impl RowChecksum {
    fn add(&mut self, row: &pb::SnapshotRow) {
        self.rows += 1;
        self.hasher.update(&row.table.to_le_bytes());
        for field in [&row.key, &row.value] {
            self.hasher.update(&(field.len() as u64).to_le_bytes());
            self.hasher.update(field);
        }
    }

    fn trailer(self) -> pb::SnapshotTrailer {
        pb::SnapshotTrailer { rows: self.rows, checksum: self.hasher.finalize() }
    }
}

/// Returns the parts of a snapshot as a stream, which a background thread fills. If a read fails, the stream ends without a
/// trailer, and the receiving node refuses the snapshot.
pub(crate) fn stream_parts(
    vote: Vote,
    meta: SnapshotMeta,
    snapshot: SnapshotData,
) -> impl Stream<Item = pb::SnapshotRequest> + Send + 'static {
    let (sender, receiver) = mpsc::channel(CHUNKS_BUFFERED);
    tokio::task::spawn_blocking(move || {
        let push = |part: Part| {
            sender
                .blocking_send(pb::SnapshotRequest { part: Some(part) })
                .map_err(|_| io::ErrorKind::BrokenPipe.into())
        };
        if let Err(error) = read_parts(&vote, &meta, &snapshot, push) {
            tracing::warn!(%error, "a snapshot could not be sent");
        }
    });
    ReceiverStream::new(receiver)
}

/// Reads a snapshot, and calls `push` with each part in order.
pub(crate) fn read_parts(
    vote: &Vote,
    meta: &SnapshotMeta,
    snapshot: &SnapshotDir,
    mut push: impl FnMut(Part) -> io::Result<()>,
) -> io::Result<()> {
    let state_db = StateDb::open_snapshot(snapshot.path())?;
    push(Part::Header(pb::SnapshotHeader {
        vote: Some(vote_to_pb(vote)),
        last: meta.last_log_id.as_ref().map(log_id_to_pb),
        membership: Some(stored_membership_to_pb(&meta.last_membership)),
        row_format: FORMAT_VERSION,
        // `Field::put` converts a value to its protobuf form.
        trimmed_upto: state_db.trimmed_upto()?.put(),
        digest: state_db.digest()?.map(|digest| bytes::Bytes::copy_from_slice(&digest)),
    }))?;
    let mut row_checksum = RowChecksum::default();
    let mut chunk = pb::SnapshotChunk::default();
    let mut chunk_bytes = 0;
    let db = state_db.db()?;
    for (table, name) in TABLES {
        for item in db.iterator_cf(column_family(db, name)?, IteratorMode::Start) {
            let (key, value) = item.map_err(to_io_error)?;
            chunk_bytes += key.len() + value.len();
            let row = pb::SnapshotRow {
                table: table as i32,
                key: key.into_vec().into(),
                value: value.into_vec().into(),
            };
            row_checksum.add(&row);
            chunk.rows.push(row);
            if chunk_bytes >= CHUNK_BYTES {
                push(Part::Chunk(std::mem::take(&mut chunk)))?;
                chunk_bytes = 0;
            }
        }
    }
    if !chunk.rows.is_empty() {
        push(Part::Chunk(chunk))?;
    }
    push(Part::Trailer(row_checksum.trailer()))
}

/// A completely received snapshot, in its own directory.
pub(crate) struct Received {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) snapshot: SnapshotData,
}

/// Receives a snapshot into a new directory. The node's state is unaffected until the snapshot is installed.
pub(crate) async fn receive(
    store: &StateStore,
    mut parts: Streaming<pb::SnapshotRequest>,
) -> Result<Received, Status> {
    let Some(Part::Header(header)) = next_part(&mut parts).await? else {
        return Err(Status::invalid_argument("a snapshot must begin with its header"));
    };
    let mut writer = Writer::begin(store.layout(), store.identity(), header)?;
    loop {
        match next_part(&mut parts).await? {
            Some(Part::Chunk(chunk)) => writer = writer.write_on_thread(chunk).await?,
            Some(Part::Trailer(trailer)) => return writer.close_on_thread(trailer).await,
            Some(Part::Header(_)) => {
                return Err(Status::invalid_argument("the snapshot has a second header"));
            }
            None => return Err(Status::invalid_argument("the snapshot broke off before its trailer")),
        }
    }
}

async fn next_part(parts: &mut Streaming<pb::SnapshotRequest>) -> Result<Option<Part>, Status> {
    match parts.message().await? {
        None => Ok(None),
        Some(request) => {
            request.part.map(Some).ok_or_else(|| Status::invalid_argument("a part of the snapshot is empty"))
        }
    }
}

/// Fills a fresh database with the parts of a snapshot.
pub(crate) struct Writer {
    /// The hash of the replicated state, as stored in the sender's database, if that has one. The checksum detects damage in
    /// transit, whereas this digest also detects damage on the sender's disk.
    digest: Option<bytes::Bytes>,
    vote: Vote,
    meta: SnapshotMeta,
    db: StateDb,
    /// The database's directory (`SnapshotData` is an `Arc<SnapshotDir>`). Dropping it removes the directory, which cleans up
    /// after a failed transfer.
    dir: SnapshotData,
    row_checksum: RowChecksum,
}

/// The content of a snapshot's header.
pub(crate) struct DecodedHeader {
    vote: Vote,
    meta: SnapshotMeta,
    /// The last log entry that the snapshot includes.
    last: LogId,
    /// The newest of the old events that have been deleted from the event log.
    trimmed_upto: Option<EventId>,
    digest: Option<bytes::Bytes>,
}

impl DecodedHeader {
    pub(crate) fn from_pb(header: pb::SnapshotHeader) -> Result<Self, Status> {
        let to_status = |error: RecordError| Status::invalid_argument(error.to_string());
        if header.row_format > FORMAT_VERSION {
            return Err(Status::failed_precondition(format!(
                "the snapshot has row format {}, but this node reads only formats up to {FORMAT_VERSION}",
                header.row_format
            )));
        }
        let last = header.last.map(log_id_from_pb);
        let membership = header.membership.ok_or(RecordError::Missing("membership")).map_err(to_status)?;
        Ok(Self {
            vote: required_vote_from_pb(header.vote).map_err(to_status)?,
            meta: SnapshotMeta {
                last_log_id: last,
                last_membership: stored_membership_from_pb(membership).map_err(to_status)?,
            },
            last: last
                .ok_or_else(|| Status::invalid_argument("the snapshot does not name its last log entry"))?,
            // `Field::take` converts a value from its protobuf form.
            trimmed_upto: Field::take(header.trimmed_upto, "trimmed_upto").map_err(to_status)?,
            digest: header.digest,
        })
    }
}

/// Checks that a row of a snapshot can be decoded. Only the fuzz targets use this.
pub(crate) fn check_row(row: &pb::SnapshotRow) -> Result<(), RecordError> {
    match family_name_of(row.table)? {
        EVENTS => decode_event(&row.value).map(drop),
        _ => decode_row(&row.value).map(drop),
    }
}

fn internal_error(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

impl Writer {
    pub(crate) fn begin(
        layout: &Layout,
        identity: &Identity,
        header: pb::SnapshotHeader,
    ) -> Result<Self, Status> {
        let DecodedHeader { vote, meta, last, trimmed_upto, digest } = DecodedHeader::from_pb(header)?;
        let path = layout.state_dir().join(format!("incoming-{}", snapshot_dir_name(Some(&last))));
        if path.exists() {
            std::fs::remove_dir_all(&path).map_err(internal_error)?;
        }
        let create = true;
        let db = StateDb::open(&path, create).map_err(internal_error)?;
        let dir: SnapshotData = Arc::new(SnapshotDir::temporary(path));
        let write = || -> io::Result<()> {
            let rocksdb_handle = db.db()?;
            let mut batch = WriteBatch::default();
            put_applied(rocksdb_handle, &mut batch, &last)?;
            put_membership(rocksdb_handle, &mut batch, &meta.last_membership)?;
            put_identity(rocksdb_handle, &mut batch, identity)?;
            if let Some(trimmed) = trimmed_upto {
                put_trimmed_upto(rocksdb_handle, &mut batch, &trimmed)?;
            }
            rocksdb_handle.write(batch).map_err(to_io_error)
        };
        write().map_err(internal_error)?;
        Ok(Self { digest, vote, meta, db, dir, row_checksum: RowChecksum::default() })
    }

    /// Runs [`Self::write`] on a thread where blocking is allowed.
    async fn write_on_thread(self, chunk: pb::SnapshotChunk) -> Result<Self, Status> {
        run_blocking(move || {
            let mut writer = self;
            writer.write(&chunk)?;
            Ok(writer)
        })
        .await
    }

    pub(crate) fn write(&mut self, chunk: &pb::SnapshotChunk) -> io::Result<()> {
        let db = self.db.db()?;
        let mut batch = WriteBatch::default();
        for row in &chunk.rows {
            self.row_checksum.add(row);
            match family_name_of(row.table)? {
                // `put_event` also rebuilds the index of the events, which is not transferred.
                EVENTS => events::put_event(db, &mut batch, &decode_event(&row.value)?)?,
                name => batch.put_cf(column_family(db, name)?, &row.key, &row.value),
            }
        }
        db.write(batch).map_err(to_io_error)
    }

    /// Runs [`Self::close`] on a thread where blocking is allowed.
    async fn close_on_thread(self, trailer: pb::SnapshotTrailer) -> Result<Received, Status> {
        run_blocking(move || self.close(&trailer)).await
    }

    /// Checks that all rows arrived, and that the state matches the sender's digest, so that a damaged state does not spread
    /// (rule P24 in docs/internals/protocol.md). Then syncs and closes the database.
    pub(crate) fn close(self, trailer: &pb::SnapshotTrailer) -> io::Result<Received> {
        let invalid_data = |message: &str| io::Error::new(io::ErrorKind::InvalidData, message.to_string());
        if self.row_checksum.trailer() != *trailer {
            return Err(invalid_data("the snapshot's checksum does not match"));
        }
        if let Some(digest) = &self.digest
            && self.db.compute_state_digest()? != digest.as_ref()
        {
            return Err(invalid_data(
                "the snapshot's rows do not match its digest: the sender's state was altered",
            ));
        }
        let sync_to_disk = true;
        self.db.db()?.flush_wal(sync_to_disk).map_err(to_io_error)?;
        drop(self.db);
        Ok(Received { vote: self.vote, meta: self.meta, snapshot: self.dir })
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(internal_error)?.map_err(internal_error)
}
