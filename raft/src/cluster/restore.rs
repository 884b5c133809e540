//! Restores a backup as a new single-node cluster. The restore raises the incarnation, a number by which nodes and agents tell the
//! restored cluster from the old one (rules P1 and P30 in docs/protocol.md).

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

use crate::cluster::backup::{Backup, BackupHeader};
use crate::cluster::bootstrap::{create_log, remove_all};
use crate::cluster::recover::propose;
use crate::cluster::timings::RaftTimings;
use crate::db::{META, family, to_io};
use crate::error::{BackupError, OpenError};
use crate::layout::{Layout, replace_file, sync_dir};
use crate::log::mark::{Mark, MarkFile};
use crate::log::store::Cell;
use crate::open::{is_initialized, open_stores, start};
use crate::record::position::{log_id_to_pb, vote_to_pb};
use crate::state::db::{Identity, StateDb, put_identity, put_membership};
use crate::state::snapshot::{clone_database, sync_tree};
use crate::state::snapshot_stream::{Received, Writer};
use crate::state::store::database_name;
use crate::types::{LogId, Member, Membership, StoredMembership, Vote};

/// The first node of the restored cluster.
#[derive(Debug, Clone)]
pub struct RestoreParams {
    /// An id that the cluster has never used: at least the backup's `ClusterRecord::next_node`.
    pub node_id: NodeId,
    /// The cluster that the backup must belong to. `None` accepts any cluster.
    pub cluster_id: Option<ClusterId>,
    /// `HOST:PORT` under which other nodes will reach this node's raft port.
    pub raft_address: String,
    /// A random value that distinguishes the new incarnation from any other with the same number.
    pub nonce: [u8; 16],
    /// The lowest acceptable new incarnation. It matters if the old cluster raised its incarnation after the backup was taken.
    pub incarnation_min: u64,
    /// The current wall-clock time.
    pub at: Millis,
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
/// When the file is not a backup, is damaged, or was written by a newer program.
pub fn read_backup_header(file: &Path) -> Result<BackupHeader, BackupError> {
    Ok(Backup::open(file)?.header)
}

/// Restores the backup into an empty data directory, with this node as the only voter, and raises the incarnation. `plan` is called with
/// the backup's verified header and state. It returns the parameters of the restore, and any value that the caller wants to take from the
/// backup.
///
/// # Errors
/// When the backup is unusable, the directory is not empty, or `plan` returns an error. Files that were already created are removed.
pub async fn restore_from_file<P, T>(
    file: &Path,
    data_dir: &Path,
    plan: P,
) -> Result<(Restored, T), BackupError>
where
    T: Send + 'static,
    P: FnOnce(&BackupHeader, &model::State) -> Result<(RestoreParams, T), String> + Send + 'static,
{
    if is_initialized(data_dir) {
        return Err(OpenError::AlreadyInitialized { dir: data_dir.to_path_buf() }.into());
    }
    let layout = Layout::new(data_dir);
    let restored = restore(&layout, Backup::open(file)?, plan).await;
    if restored.is_err() {
        remove_all(&layout);
    }
    restored
}

async fn restore<P, T>(layout: &Layout, backup: Backup, plan: P) -> Result<(Restored, T), BackupError>
where
    T: Send + 'static,
    P: FnOnce(&BackupHeader, &model::State) -> Result<(RestoreParams, T), String> + Send + 'static,
{
    let header = backup.header.clone();
    let writing = {
        let layout = layout.clone();
        tokio::task::spawn_blocking(move || write_stores(&layout, backup, plan))
    };
    let (params, extracted) = writing.await.map_err(|error| OpenError::Core(error.to_string()))??;
    let identity = Identity { node_id: params.node_id, cluster_id: header.cluster_id };
    let stores = open_stores(layout, identity)?;
    // Raft runs only to commit the entries below. It neither dials other nodes (`None`) nor serves them.
    let (handle, server) = start(stores, RaftTimings::default(), None).await?;
    drop(server);
    let incarnation = (handle.read(model::State::incarnation) + 1).max(params.incarnation_min);
    let raise =
        RaiseIncarnation { n: incarnation, nonce: params.nonce, reason: "restore from a backup".into() };
    let raise = Entry {
        actor: Actor::System,
        request_id: None,
        at: params.at,
        term: None,
        command: Command::RaiseIncarnation(raise),
    };
    for entry in [raise].into_iter().chain(params.follow_up_entries) {
        propose(&handle, entry).await?;
    }
    handle.shutdown().await;
    Ok((Restored { backup: header, incarnation }, extracted))
}

/// Writes the backup's state, an empty log that continues after it, and the high-water mark file, which records the log's end.
fn write_stores<T>(
    layout: &Layout,
    mut backup: Backup,
    plan: impl FnOnce(&BackupHeader, &model::State) -> Result<(RestoreParams, T), String>,
) -> Result<(RestoreParams, T), BackupError> {
    let io_error = BackupError::io(layout.root());
    fs::create_dir_all(layout.snapshots()).map_err(BackupError::io(layout.root()))?;
    let received = unpack_backup(layout, &mut backup)?;
    let state = StateDb::open_snapshot(received.snapshot.path()).and_then(|store| store.load());
    let state = state
        .map_err(|error| BackupError::Damaged { path: backup.path.clone(), detail: error.to_string() })?;
    let (params, extracted) = plan(&backup.header, &state).map_err(BackupError::Refused)?;
    drop(state);
    if let Some(expected) = params.cluster_id.as_ref().filter(|id| **id != backup.header.cluster_id) {
        return Err(BackupError::OtherCluster {
            path: backup.path,
            expected: expected.to_string(),
            found: backup.header.cluster_id.to_string(),
        });
    }
    let identity = Identity { node_id: params.node_id, cluster_id: backup.header.cluster_id };
    let applied = write_state(layout, &identity, received, &params.raft_address)?;
    let log = create_log(layout, &identity)?;
    // Record a vote in the backup's last term, so that this node's next term is above that of every restored entry.
    let vote = Vote::new_committed(applied.committed_leader_id().term, identity.node_id.0);
    let write = || -> io::Result<()> {
        let mut batch = WriteBatch::default();
        let meta = family(&log, META)?;
        // The log counts as purged up to the backup's position. A `Cell` is a single value that is stored with a checksum (`seal`).
        let purged = log_id_to_pb(&applied).encode_to_vec();
        batch.put_cf(meta, Cell::Purged.key(), Cell::Purged.seal(&purged));
        batch.put_cf(meta, Cell::Vote.key(), Cell::Vote.seal(&vote_to_pb(&vote).encode_to_vec()));
        log.write(batch).map_err(to_io)?;
        log.flush_wal(true).map_err(to_io)?;
        let mut mark = MarkFile::create(&layout.mark())?;
        mark.write(Mark { vote: Some(vote), last: Some(applied), purged: Some(applied) })?;
        sync_dir(layout.root())
    };
    write().map_err(io_error)?;
    Ok((params, extracted))
}

/// Makes the received snapshot the active state database, with this node as the only member. Returns the snapshot's log position.
fn write_state(
    layout: &Layout,
    identity: &Identity,
    received: Received,
    raft_address: &str,
) -> Result<LogId, BackupError> {
    let member = Member { raft_address: raft_address.to_owned() };
    let members = BTreeMap::from([(identity.node_id.0, member)]);
    let install = || -> io::Result<LogId> {
        let no_position = || io::Error::new(io::ErrorKind::InvalidData, "the backup has no position");
        let applied = received.meta.last_log_id.ok_or_else(no_position)?;
        let name = database_name(1);
        let path = layout.state().join(&name);
        clone_database(received.snapshot.path(), &path)?;
        let voters = members.keys().copied().collect();
        let membership = Membership::new(vec![voters], members).map_err(io::Error::other)?;
        {
            let create_if_missing = false;
            let store = StateDb::open(&path, create_if_missing).map_err(io::Error::other)?;
            let db = store.db()?;
            let mut batch = WriteBatch::default();
            put_identity(db, &mut batch, identity)?;
            put_membership(db, &mut batch, &StoredMembership::new(Some(applied), membership))?;
            db.write(batch).map_err(to_io)?;
            // There is no log from which this state could be repaired, so it must be synced now.
            db.flush_wal(true).map_err(to_io)?;
        }
        sync_tree(&path)?;
        replace_file(&layout.active(), name.as_bytes())?;
        Ok(applied)
    };
    install().map_err(BackupError::io(layout.root()))
}

/// Reads the backup into a temporary database. That database has the identity of the node that wrote the backup, because the new identity
/// is chosen only after the content has been read.
fn unpack_backup(layout: &Layout, backup: &mut Backup) -> Result<Received, BackupError> {
    let identity = Identity { node_id: backup.header.node_id, cluster_id: backup.header.cluster_id };
    let file = backup.path.clone();
    let damaged = |error: &dyn std::fmt::Display| BackupError::Damaged {
        path: file.clone(),
        detail: error.to_string(),
    };
    let Part::Header(header) = backup.part()? else {
        return Err(damaged(&"the snapshot in it has no header"));
    };
    let mut writer = Writer::begin(layout, &identity, header).map_err(|status| damaged(&status.message()))?;
    loop {
        match backup.part()? {
            Part::Chunk(chunk) => writer.write(&chunk).map_err(|error| damaged(&error))?,
            Part::Trailer(trailer) => return writer.close(&trailer).map_err(|error| damaged(&error)),
            Part::Header(_) => return Err(damaged(&"the snapshot in it has two headers")),
        }
    }
}
