//! Restores a backup as a new single-node cluster. The restore increases the cluster's incarnation, by which nodes and host
//! agents tell the restored cluster from the old one (rules P1 and P30 in docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use model::command::RaiseIncarnation;
use model::{Actor, ClusterId, Command, Entry, Millis, NodeId};
use prost::Message;
use rocksdb::WriteBatch;
use stratavore_model as model;
use stratavore_proto::raft::snapshot_request::Part;

use crate::cluster::backup::{BackupHeader, BackupReader};
use crate::cluster::bootstrap::{create_log, remove_raft_files};
use crate::cluster::recover::propose;
use crate::cluster::timings::RaftTimings;
use crate::db::{META, column_family, to_io_error};
use crate::error::{BackupError, OpenError};
use crate::layout::{Layout, replace_file, sync_dir};
use crate::log::mark::{Mark, MarkFile};
use crate::log::store::MetaCell;
use crate::open::{is_initialized, open_stores, start};
use crate::record::raft_types::{log_id_to_pb, vote_to_pb};
use crate::state::db::{Identity, StateDb, put_identity, put_membership};
use crate::state::snapshot::{copy_database, sync_dir_and_files};
use crate::state::snapshot_stream::{Received, Writer};
use crate::state::store::database_name;
use crate::types::{LogId, Member, Membership, StoredMembership, Vote};

/// The parameters of a restore, including the id and the address of the restored cluster's first node.
#[derive(Debug, Clone)]
pub struct RestoreParams {
    /// A node id that the cluster has never used: at least the backup's `ClusterRecord::next_node`.
    pub node_id: NodeId,
    /// The cluster that the backup must belong to. `None` accepts any cluster.
    pub cluster_id: Option<ClusterId>,
    /// The `HOST:PORT` at which other nodes will reach this node's Raft port.
    pub raft_address: String,
    /// A random value that tells two restores apart if they arrive at the same incarnation number.
    pub nonce: [u8; 16],
    /// The lowest acceptable new incarnation. Normally the new incarnation is the backup's plus one. That is too low if the old
    /// cluster raised its incarnation after the backup was taken.
    pub incarnation_min: u64,
    /// The current wall-clock time.
    pub now: Millis,
    /// Entries to propose, in order, once the incarnation is raised. One example is the registration of the new node.
    pub follow_up_entries: Vec<Entry>,
}

/// What was restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub backup: BackupHeader,
    /// The new incarnation.
    pub incarnation: u64,
}

/// Reads a backup's header only.
///
/// # Errors
/// When the file is not a backup, is damaged, or was written by a newer release of Stratavore.
pub fn read_backup_header(file: &Path) -> Result<BackupHeader, BackupError> {
    Ok(BackupReader::open(file)?.header)
}

/// Restores the backup into an empty data directory, with this node as the only voter, and raises the incarnation.
///
/// `choose_params` is called with the backup's verified header and state. It returns the parameters of the restore, and a value
/// of type `T` that is passed back to the caller, such as data that it has extracted from the state.
///
/// # Errors
/// When the backup is unusable, the directory is not empty, or `choose_params` returns an error. Files that were already
/// created are removed.
pub async fn restore_from_file<P, T>(
    file: &Path,
    data_dir: &Path,
    choose_params: P,
) -> Result<(Restored, T), BackupError>
where
    T: Send + 'static,
    P: FnOnce(&BackupHeader, &model::State) -> Result<(RestoreParams, T), String> + Send + 'static,
{
    if is_initialized(data_dir) {
        return Err(OpenError::AlreadyInitialized { dir: data_dir.to_path_buf() }.into());
    }
    let layout = Layout::new(data_dir);
    let restored = restore(&layout, BackupReader::open(file)?, choose_params).await;
    if restored.is_err() {
        remove_raft_files(&layout);
    }
    restored
}

async fn restore<P, T>(
    layout: &Layout,
    backup: BackupReader,
    choose_params: P,
) -> Result<(Restored, T), BackupError>
where
    T: Send + 'static,
    P: FnOnce(&BackupHeader, &model::State) -> Result<(RestoreParams, T), String> + Send + 'static,
{
    let header = backup.header.clone();
    let write_task = {
        let layout = layout.clone();
        tokio::task::spawn_blocking(move || write_stores(&layout, backup, choose_params))
    };
    let (params, extracted) = write_task.await.map_err(|error| OpenError::Core(error.to_string()))??;
    let identity = Identity { node_id: params.node_id, cluster_id: header.cluster_id };
    let stores = open_stores(layout, identity)?;
    // Raft runs only to commit the entries below, so it gets no connector for dialling other nodes, and its server is dropped.
    let connector = None;
    let (handle, server) = start(stores, RaftTimings::default(), connector).await?;
    drop(server);
    let incarnation = (handle.read(model::State::incarnation) + 1).max(params.incarnation_min);
    let raise_command =
        RaiseIncarnation { n: incarnation, nonce: params.nonce, reason: "restore from a backup".into() };
    let raise_entry = Entry {
        actor: Actor::System,
        request_id: None,
        at: params.now,
        term: None,
        command: Command::RaiseIncarnation(raise_command),
    };
    for entry in [raise_entry].into_iter().chain(params.follow_up_entries) {
        propose(&handle, entry).await?;
    }
    handle.shutdown().await;
    Ok((Restored { backup: header, incarnation }, extracted))
}

/// Writes the backup's state, an empty Raft log, and the high-water mark file. The log continues after the backup's *position*,
/// the last log entry that its state includes. The mark file records where the log ends, so that a loss of entries is noticed.
fn write_stores<T>(
    layout: &Layout,
    mut backup: BackupReader,
    choose_params: impl FnOnce(&BackupHeader, &model::State) -> Result<(RestoreParams, T), String>,
) -> Result<(RestoreParams, T), BackupError> {
    let io_error = BackupError::io(layout.root());
    fs::create_dir_all(layout.snapshots_dir()).map_err(BackupError::io(layout.root()))?;
    let unpacked = unpack_backup(layout, &mut backup)?;
    let state = StateDb::open_snapshot(unpacked.snapshot.path()).and_then(|state_db| state_db.load());
    let state = state
        .map_err(|error| BackupError::Damaged { path: backup.path.clone(), detail: error.to_string() })?;
    let (params, extracted) = choose_params(&backup.header, &state).map_err(BackupError::Refused)?;
    drop(state);
    if let Some(expected) = params.cluster_id.as_ref().filter(|id| **id != backup.header.cluster_id) {
        return Err(BackupError::OtherCluster {
            path: backup.path,
            expected: expected.to_string(),
            found: backup.header.cluster_id.to_string(),
        });
    }
    let identity = Identity { node_id: params.node_id, cluster_id: backup.header.cluster_id };
    let applied = write_state(layout, &identity, unpacked, &params.raft_address)?;
    let log = create_log(layout, &identity)?;
    // Record a vote in the backup's last term, so that this node's next term is above that of every restored entry.
    let vote = Vote::new_committed(applied.committed_leader_id().term, identity.node_id.0);
    let initialize_log = || -> io::Result<()> {
        let mut batch = WriteBatch::default();
        let meta_family = column_family(&log, META)?;
        // The log counts as purged up to the backup's position. A `MetaCell` names a single value in the log's metadata, and
        // `seal` adds a checksum to the value.
        let purged = log_id_to_pb(&applied).encode_to_vec();
        batch.put_cf(meta_family, MetaCell::Purged.key(), MetaCell::Purged.seal(&purged));
        batch.put_cf(
            meta_family,
            MetaCell::Vote.key(),
            MetaCell::Vote.seal(&vote_to_pb(&vote).encode_to_vec()),
        );
        log.write(batch).map_err(to_io_error)?;
        log.flush_wal(true).map_err(to_io_error)?;
        let mut mark = MarkFile::create(&layout.high_water_mark_file())?;
        mark.write(Mark { vote: Some(vote), last: Some(applied), purged: Some(applied) })?;
        sync_dir(layout.root())
    };
    initialize_log().map_err(io_error)?;
    Ok((params, extracted))
}

/// Makes the unpacked snapshot the active state database, with this node as the only member. Returns the snapshot's log position.
fn write_state(
    layout: &Layout,
    identity: &Identity,
    unpacked: Received,
    raft_address: &str,
) -> Result<LogId, BackupError> {
    let member = Member { raft_address: raft_address.to_owned() };
    let members = BTreeMap::from([(identity.node_id.0, member)]);
    let install = || -> io::Result<LogId> {
        let no_position_error =
            || io::Error::new(io::ErrorKind::InvalidData, "the backup has no Raft log position");
        let applied = unpacked.meta.last_log_id.ok_or_else(no_position_error)?;
        let name = database_name(1);
        let path = layout.state_dir().join(&name);
        copy_database(unpacked.snapshot.path(), &path)?;
        let voters = members.keys().copied().collect();
        let membership = Membership::new(vec![voters], members).map_err(io::Error::other)?;
        {
            let create_if_missing = false;
            let state_db = StateDb::open(&path, create_if_missing).map_err(io::Error::other)?;
            let db = state_db.db()?;
            let mut batch = WriteBatch::default();
            put_identity(db, &mut batch, identity)?;
            put_membership(db, &mut batch, &StoredMembership::new(Some(applied), membership))?;
            db.write(batch).map_err(to_io_error)?;
            // The Raft log is empty, so this state could not be rebuilt from it after a crash. Sync the state now.
            db.flush_wal(true).map_err(to_io_error)?;
        }
        sync_dir_and_files(&path)?;
        // The pointer file names the state database that is in use.
        replace_file(&layout.pointer_file(), name.as_bytes())?;
        Ok(applied)
    };
    install().map_err(BackupError::io(layout.root()))
}

/// Unpacks the backup's snapshot into a temporary database, in the same way as a snapshot that is received from a peer. The
/// database gets the id of the node that wrote the backup, because the new node's id is chosen only after the backup's state has
/// been read.
fn unpack_backup(layout: &Layout, backup: &mut BackupReader) -> Result<Received, BackupError> {
    let identity = Identity { node_id: backup.header.node_id, cluster_id: backup.header.cluster_id };
    let file = backup.path.clone();
    let damaged = |error: &dyn std::fmt::Display| BackupError::Damaged {
        path: file.clone(),
        detail: error.to_string(),
    };
    let Part::Header(header) = backup.read_next_part()? else {
        return Err(damaged(&"the snapshot in the backup has no header"));
    };
    let mut writer = Writer::begin(layout, &identity, header).map_err(|status| damaged(&status.message()))?;
    loop {
        match backup.read_next_part()? {
            Part::Chunk(chunk) => writer.write(&chunk).map_err(|error| damaged(&error))?,
            Part::Trailer(trailer) => return writer.close(&trailer).map_err(|error| damaged(&error)),
            Part::Header(_) => return Err(damaged(&"the snapshot in the backup has two headers")),
        }
    }
}
