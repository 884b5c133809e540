//! Opens a node's two databases (the Raft log and the replicated state), checks them, and starts openraft.
//!
//! The main check uses the high-water mark, or "mark": a separate file that records the node's vote and how far the log has been
//! synced. A node whose log ends below its mark has lost entries that it acknowledged, and must not start (rule P19 in
//! docs/internals/protocol.md). The mark is compared with the [`Tail`], a summary of the log database: the stored vote, and the ids of the
//! last entry, the last purged entry and the last committed entry.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openraft::{LogIdOptionExt, ServerState};
use stratavore_model::{ClusterId, NodeId};

use crate::client::handle::Handle;
use crate::cluster::recovering;
use crate::cluster::reserve;
use crate::cluster::timings::RaftTimings;
use crate::db::{self, RECOVERY_ADVICE, Recovery};
use crate::error::OpenError;
use crate::fatal::FatalFailures;
use crate::layout::Layout;
use crate::log::mark::{Mark, MarkFile, MarkKeeper, is_at_or_after};
use crate::log::store::{LogStore, MetaCell, read_cell};
use crate::log::tail::{Scan, Tail};
use crate::metrics::Counters;
use crate::network::Connector;
use crate::network::client::Network;
use crate::network::server::RaftServer;
use crate::state::db::Identity;
use crate::state::machine::StateMachine;
use crate::state::store::StateStore;
use crate::types::LogId;

/// How long to wait for a cluster's only voter to become leader. The election takes only two disk syncs, so this timeout is
/// long enough for any working disk.
const SOLE_VOTER_ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The parameters for opening a node.
#[derive(Clone)]
pub struct OpenParams {
    pub data_dir: PathBuf,
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    pub timings: RaftTimings,
    /// Opens connections to other nodes. `None` for a node that has no peers.
    pub connector: Option<Connector>,
}

impl std::fmt::Debug for OpenParams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenParams")
            .field("data_dir", &self.data_dir)
            .field("node_id", &self.node_id)
            .field("cluster_id", &self.cluster_id)
            .field("timings", &self.timings)
            .finish_non_exhaustive()
    }
}

/// The two databases after they have been opened and checked, with the metrics and the failure reporting that they share.
pub(crate) struct Stores {
    pub(crate) log: LogStore,
    pub(crate) state: StateStore,
    pub(crate) counters: Arc<Counters>,
    /// Receives reports of failures that must stop the node.
    pub(crate) fatal: FatalFailures,
}

/// Opens the node and starts Raft. When this returns, the node has applied every entry that it knew to be committed (rule P20).
/// If it is the only voter, it is also the leader of a new term.
///
/// # Errors
/// See [`OpenError`]. After an error, the data on disk is unchanged and the node must not serve requests.
pub async fn open(params: OpenParams) -> Result<(Handle, RaftServer), OpenError> {
    let layout = Layout::new(&params.data_dir);
    // Refuse a directory in which the operator's command `stratavored recover` was interrupted.
    recovering::check_finished(&layout)?;
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    let stores = tokio::task::spawn_blocking(move || open_stores(&layout, identity))
        .await
        .map_err(|error| OpenError::Core(error.to_string()))??;
    start(stores, params.timings, params.connector).await
}

/// Starts openraft over opened stores.
pub(crate) async fn start(
    stores: Stores,
    timings: RaftTimings,
    connector: Option<Connector>,
) -> Result<(Handle, RaftServer), OpenError> {
    let identity = stores.state.identity().clone();
    let config = timings.config(identity.cluster_id.as_str())?;
    let network = Network::new(identity.cluster_id, connector);
    let machine = StateMachine::new(stores.state.clone());
    let raft = openraft::Raft::new(identity.node_id.0, config, network.clone(), stores.log.clone(), machine)
        .await
        .map_err(|error| OpenError::Core(error.to_string()))?;
    let state = stores.state.clone();
    let handle = Handle::start(raft, stores, network, timings);
    let server = RaftServer::new(handle.core().clone(), &state);
    drop(state);
    handle.elect_if_sole_voter().await?;
    Ok((handle, server))
}

/// Opens and checks both databases and the mark.
pub(crate) fn open_stores(layout: &Layout, identity: Identity) -> Result<Stores, OpenError> {
    if !layout.log_dir().exists() && !layout.high_water_mark_file().exists() {
        return Err(OpenError::NotInitialized { dir: layout.root().to_path_buf() });
    }
    let log_dir = layout.log_dir();
    let create = false;
    let log = db::open_log(&log_dir, create, Recovery::RefuseDamage)?;
    let corruption_error = |error: io::Error| db::corruption_error(log_dir.clone(), error.to_string());
    // A *cell* is a single value that the log database stores beside the entries. The cell `Identity` names the node and the
    // cluster that the database belongs to.
    identity.check(&log_dir, read_cell(&log, MetaCell::Identity).map_err(corruption_error)?)?;
    let tail = match Tail::scan(&log).map_err(corruption_error)? {
        Scan::Intact(tail) => tail,
        Scan::Damaged { error, .. } => return Err(corruption_error(error)),
    };
    let fatal = FatalFailures::new(layout.disk_reserve_file());
    let counters = Arc::new(Counters::default());
    let state =
        StateStore::open(layout.clone(), identity, stratavore_model::apply, counters.clone(), fatal.clone())?;
    check_version(layout, &state)?;
    let mark_file = open_mark(layout)?;
    check_mark(layout, &tail, &state, mark_file.last_written())?;
    // The reserve file only occupies disk space. It is deleted when the disk is full, so that the node has room to restart.
    if let Err(error) = reserve::create_if_missing(&layout.disk_reserve_file()) {
        // This is only a warning. The node must be able to start on a full disk, so that an operator can send it requests that
        // delete data (rule P26).
        tracing::warn!(%error, "the reserve file could not be made; free disk space");
    }
    assemble(log, tail, mark_file, state, counters, fatal)
}

/// Refuses a cluster version that is newer than this program knows. With such a version, this node would apply entries
/// differently from the other nodes (rule P22).
fn check_version(layout: &Layout, state: &StateStore) -> Result<(), OpenError> {
    let known = stratavore_model::NEWEST_CLUSTER_VERSION;
    // `image` is the in-memory copy of the replicated state.
    let found = state.image().state.cluster().map_or(0, |cluster| cluster.version);
    if found > known {
        return Err(OpenError::NewerCluster { dir: layout.root().to_path_buf(), found, known });
    }
    Ok(())
}

/// Builds [`Stores`] from the checked databases, and starts the threads that sync the log and write the mark.
pub(crate) fn assemble(
    log: rocksdb::DB,
    tail: Tail,
    mark_file: MarkFile,
    state: StateStore,
    counters: Arc<Counters>,
    fatal: FatalFailures,
) -> Result<Stores, OpenError> {
    let path = state.layout().log_dir();
    // If every entry has been purged, the last purged entry counts as the end of the log.
    let durable = Mark { vote: tail.vote, last: tail.last.or(tail.purged), purged: tail.purged };
    let fatal_for_mark = fatal.clone();
    let start_threads = || {
        // After a crash, the log may contain unsynced entries. Sync them before the mark records them as durable.
        log.flush_wal(true).map_err(db::to_io_error)?;
        let mark = MarkKeeper::start(mark_file, durable, move |error| fatal_for_mark.report(error))?;
        LogStore::start(log, tail, mark, counters.clone(), fatal.clone())
    };
    let log = start_threads().map_err(OpenError::io(path))?;
    Ok(Stores { log, state, counters, fatal })
}

/// Opens the mark's file, which stores the mark in two slots that are written alternately. A missing or unreadable file is an
/// error, because the log could then not be checked for lost entries.
pub(crate) fn open_mark(layout: &Layout) -> Result<MarkFile, OpenError> {
    let path = layout.high_water_mark_file();
    match MarkFile::open(&path) {
        Ok(Some(file)) => Ok(file),
        Ok(None) => Err(db::corruption_error(path, "neither of its two slots is readable")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(db::corruption_error(path, "the high-water mark is missing"))
        }
        Err(source) => Err(OpenError::Io { path, source }),
    }
}

/// Refuses a node that has lost a vote or entries after acknowledging them. An entry counts as present if it is in the log, was
/// purged, is in a snapshot, or was applied.
fn check_mark(layout: &Layout, tail: &Tail, state: &StateStore, mark: &Mark) -> Result<(), OpenError> {
    let snapshot = state.lock_newest_snapshot().as_ref().and_then(|(meta, _)| meta.last_log_id);
    let last_present = tail.last.max(tail.purged).max(snapshot).max(state.image().applied);
    let below_mark_error = |have: String, mark: String| OpenError::BelowHighWaterMark {
        dir: layout.root().to_path_buf(),
        have,
        mark,
        way_out: RECOVERY_ADVICE.into(),
    };
    let describe_entry = |id: Option<LogId>| match id {
        Some(id) => format!("entry {} of term {}", id.index(), id.committed_leader_id().term),
        None => "no entry".to_string(),
    };
    if !is_at_or_after(last_present.as_ref(), mark.last.as_ref()) {
        return Err(below_mark_error(describe_entry(last_present), describe_entry(mark.last)));
    }
    let term_of = |vote: Option<crate::types::Vote>| vote.map_or(0, |vote| vote.leader_id.term);
    if term_of(tail.vote) < term_of(mark.vote) {
        return Err(below_mark_error(
            format!("a vote of term {}", term_of(tail.vote)),
            format!("term {}", term_of(mark.vote)),
        ));
    }
    // An entry is always written before it is recorded as committed, so an intact log contains the last committed entry.
    if tail.committed.next_index() > last_present.next_index() {
        return Err(below_mark_error(
            describe_entry(last_present),
            format!("{} committed", describe_entry(tail.committed)),
        ));
    }
    Ok(())
}

/// Whether the directory contains any cluster data.
pub(crate) fn is_initialized(data_dir: &Path) -> bool {
    let layout = Layout::new(data_dir);
    [layout.log_dir(), layout.state_dir(), layout.high_water_mark_file()].iter().any(|path| path.exists())
}

impl Handle {
    /// If this node is the only voter, elects it now instead of after an election timeout.
    async fn elect_if_sole_voter(&self) -> Result<(), OpenError> {
        let raft = self.raft();
        let id = *raft.node_id();
        // Ask openraft directly, because its metrics are empty until its main loop has run once.
        let is_sole_voter = raft
            .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([id]))
            .await
            .map_err(|error| OpenError::Core(error.to_string()))?;
        if !is_sole_voter {
            return Ok(());
        }
        let pre_vote = false;
        raft.trigger().elect(pre_vote).await.map_err(|error| OpenError::Core(error.to_string()))?;
        self.wait_to_lead().await
    }

    /// Waits until this node leads and has committed an entry of its term.
    pub(crate) async fn wait_to_lead(&self) -> Result<(), OpenError> {
        let to_open_error = |error: String| OpenError::Core(self.fatal_reason().unwrap_or(error));
        self.raft()
            .wait(Some(SOLE_VOTER_ELECTION_TIMEOUT))
            .metrics(|metrics| metrics.state == ServerState::Leader, "leading as the only voter")
            .await
            .map_err(|error| to_open_error(error.to_string()))?;
        // A linearizable read returns only after the leader has committed an entry of its term.
        self.linearize().await.map_err(|error| to_open_error(error.to_string()))?;
        Ok(())
    }
}
