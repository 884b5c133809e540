//! Creates the data directory of a new node before the node first runs. The node either becomes the only member of a new cluster,
//! or joins an existing cluster as a learner.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use model::{ClusterId, Entry, NodeId};
use prost::Message;
use rocksdb::WriteBatch;
use stratavore_model as model;

use crate::cluster::timings::RaftTimings;
use crate::db::{self, META, Recovery, column_family, to_io_error};
use crate::error::OpenError;
use crate::layout::{Layout, sync_dir};
use crate::log::mark::MarkFile;
use crate::log::store::MetaCell;
use crate::open::{is_initialized, open_stores, start};
use crate::state::db::Identity;
use crate::state::store;
use crate::types::Member;

/// The first node and the first log entry of a new cluster.
#[derive(Debug, Clone)]
pub struct BootstrapParams {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// `HOST:PORT` under which other nodes will reach this node's raft port.
    pub raft_address: String,
    /// The first entry, which must hold the command `InitCluster`.
    pub first: Entry,
}

/// Creates the log database and the state database in `data_dir`, makes this node the only voter, commits the first entry and
/// closes everything cleanly.
///
/// # Errors
/// [`OpenError::AlreadyInitialized`] if the directory already holds cluster data. [`OpenError::Core`] if the first entry is
/// refused; the new files are then removed.
pub async fn bootstrap(data_dir: &Path, params: BootstrapParams) -> Result<(), OpenError> {
    if is_initialized(data_dir) {
        return Err(OpenError::AlreadyInitialized { dir: data_dir.to_path_buf() });
    }
    let layout = Layout::new(data_dir);
    let result = create_cluster(&layout, params).await;
    if result.is_err() {
        remove_raft_files(&layout);
    }
    result
}

async fn create_cluster(layout: &Layout, params: BootstrapParams) -> Result<(), OpenError> {
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    create_stores(layout, &identity)?;
    let stores = open_stores(layout, identity)?;
    // This node has no peers yet, so it needs neither a way to connect to them (hence `None`) nor the Raft server.
    let (handle, server) = start(stores, RaftTimings::default(), None).await?;
    drop(server);
    let members = BTreeMap::from([(params.node_id.0, Member { raft_address: params.raft_address })]);
    let core_error = |error: String| OpenError::Core(error);
    handle.raft().initialize(members).await.map_err(|error| core_error(error.to_string()))?;
    // `initialize` has already started an election.
    handle.wait_to_lead().await?;
    let applied = handle.propose(params.first).await.map_err(|error| core_error(error.to_string()))?;
    handle.shutdown().await;
    match applied.reply.rejected() {
        Some(refusal) => Err(core_error(format!("the first entry was refused: {refusal}"))),
        None => Ok(()),
    }
}

/// Creates the empty databases of a node that joins an existing cluster. The node takes part once the leader adds it as a learner
/// (rule P21 in docs/internals/protocol.md).
///
/// # Errors
/// [`OpenError::AlreadyInitialized`] if the directory already holds cluster data. After any other failure, the new files are
/// removed.
pub fn prepare_learner(data_dir: &Path, node_id: NodeId, cluster_id: ClusterId) -> Result<(), OpenError> {
    if is_initialized(data_dir) {
        return Err(OpenError::AlreadyInitialized { dir: data_dir.to_path_buf() });
    }
    let layout = Layout::new(data_dir);
    create_stores(&layout, &Identity { node_id, cluster_id }).inspect_err(|_| remove_raft_files(&layout))
}

/// Creates empty log and state databases, and the high-water mark: the file that records how far the log has been synced.
pub(crate) fn create_stores(layout: &Layout, identity: &Identity) -> Result<(), OpenError> {
    fs::create_dir_all(layout.root()).map_err(OpenError::io(layout.root()))?;
    drop(create_log(layout, identity)?);
    store::create(layout, identity)?;
    MarkFile::create(&layout.high_water_mark_file()).map_err(OpenError::io(layout.high_water_mark_file()))?;
    sync_dir(layout.root()).map_err(OpenError::io(layout.root()))
}

/// Creates an empty log database that records which node of which cluster it belongs to.
pub(crate) fn create_log(layout: &Layout, identity: &Identity) -> Result<rocksdb::DB, OpenError> {
    let path = layout.log_dir();
    let create_if_missing = true;
    let log = db::open_log(&path, create_if_missing, Recovery::RefuseDamage)?;
    let write_identity = || -> io::Result<()> {
        let mut batch = WriteBatch::default();
        let body = identity.to_pb().encode_to_vec();
        // A cell is a single value of metadata in the log database. `seal` adds a checksum to it.
        batch.put_cf(column_family(&log, META)?, MetaCell::Identity.key(), MetaCell::Identity.seal(&body));
        log.write(batch).map_err(to_io_error)?;
        log.flush_wal(true).map_err(to_io_error)
    };
    write_identity().map_err(OpenError::io(&path))?;
    Ok(log)
}

/// Removes both databases, the high-water mark and the file that keeps some disk space in reserve. Failures are only logged.
pub(crate) fn remove_raft_files(layout: &Layout) {
    let results = [
        fs::remove_dir_all(layout.log_dir()),
        fs::remove_dir_all(layout.state_dir()),
        fs::remove_file(layout.high_water_mark_file()),
        fs::remove_file(layout.disk_reserve_file()),
    ];
    for error in results.into_iter().filter_map(Result::err).filter(|e| e.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(%error, "a file of the failed bootstrap was not removed");
    }
}
