//! Implements `stratavored recover --accept-loss`, which makes the node of a single-node cluster usable again after its files
//! were damaged or truncated. It keeps what is readable. It then increments the incarnation (rules P1 and P19 in
//! docs/internals/protocol.md).
//!
//! A node has two databases: the Raft *log*, and the *state* that results from applying the log. The high-water mark, or *mark*,
//! is a separate file that records how far the log had been synced to disk. The node has acknowledged the entries up to the mark,
//! so comparing the mark with the log shows which acknowledged entries are lost.
//!
//! A `Tail` summarises the log as it is now: the node's vote, the last entry, the last committed entry, and the last entry that
//! was *purged* (deleted from the start of the log).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::command::{RaiseIncarnation, RemoveNode};
use model::{Actor, ClusterId, Command, Entry, Millis, NodeId};
use openraft::LogIdOptionExt;
use prost::Message;
use rocksdb::{DB, WriteBatch};
use stratavore_model as model;

use crate::client::handle::Handle;
use crate::cluster::bootstrap::create_log;
use crate::cluster::lost_quorum::recover_lost_quorum;
use crate::cluster::recovering::{self, Kind};
use crate::cluster::timings::RaftTimings;
use crate::db::{self, LOGS, META, Recovery, column_family, to_io_error};
use crate::error::OpenError;
use crate::fatal::FatalFailures;
use crate::layout::Layout;
use crate::log::mark::{Mark, MarkFile};
use crate::log::store::{MetaCell, read_cell};
use crate::log::tail::{Scan, Tail};
use crate::metrics::Counters;
use crate::open::{Stores, assemble, open_stores, start};
use crate::record::raft_types::{log_id_to_pb, vote_to_pb};
use crate::state::db::Identity;
use crate::state::store::{self, StateStore};
use crate::types::Vote;

/// The recovering node, and the values that the caller must generate.
#[derive(Debug, Clone)]
pub struct RecoverParams {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// A random value that distinguishes the new incarnation from any other with the same number.
    pub nonce: [u8; 16],
    /// The current wall-clock time.
    pub at: Millis,
}

/// What recovery kept and discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The new incarnation.
    pub incarnation: u64,
    /// The index of the last entry that survived. The entries of the recovery itself follow it.
    pub last_kept: u64,
    /// The known losses, one human-readable sentence each.
    pub losses: Vec<String>,
}

/// Keeps what is readable in the data directory, and raises the incarnation. Damaged databases are renamed with the suffix
/// `.damaged`. If the recovery is interrupted, the node refuses to start until the recovery is run again.
///
/// [`recover_lost_quorum`] is the recovery for a cluster that has lost most of its voters. If such a recovery was interrupted,
/// this function calls [`recover_lost_quorum`] again and does nothing else.
///
/// # Errors
/// When the directory holds no cluster, a different cluster or a cluster with other voters, or when neither the log nor the state
/// can be read.
pub async fn recover_accepting_data_loss(
    data_dir: &Path,
    params: RecoverParams,
) -> Result<Recovered, OpenError> {
    let layout = Layout::new(data_dir);
    if recovering::unfinished_kind(&layout)? == Some(Kind::LostQuorum) {
        return recover_lost_quorum(data_dir, params).await;
    }
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    recovering::record_started(&layout, Kind::SingleVoter)?;
    let mut losses = Vec::new();
    let stores = open_and_repair_stores(&layout, identity, &mut losses)?;
    // `image()` is the in-memory copy of the state.
    let voters: Vec<u64> = stores.state.image().membership.voter_ids().collect();
    if voters.iter().any(|voter| *voter != params.node_id.0) {
        // This is not a single-node cluster, so refuse. But the repair above may already have discarded entries that this node
        // acknowledged to the other voters. The repair has also rewritten the mark, so the mark no longer reveals such a loss.
        // If anything was lost, the recovery is therefore left unfinished, which keeps the node from starting.
        if losses.is_empty() {
            recovering::record_finished(&layout)?;
        }
        return Err(OpenError::OtherVoters { dir: data_dir.to_path_buf(), voters: voters.len() });
    }
    let remove_others = false;
    let recovered = commit_recovery(stores, params, losses, remove_others).await?;
    recovering::record_finished(&layout)?;
    Ok(recovered)
}

/// The last step of [`recover_lost_quorum`]. Opens the repaired databases, raises the incarnation, and removes all other nodes
/// from the state, so that they cannot rejoin with their data from the old incarnation.
pub(crate) async fn raise_incarnation_and_remove_other_nodes(
    layout: &Layout,
    params: RecoverParams,
    losses: Vec<String>,
) -> Result<Recovered, OpenError> {
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    let remove_others = true;
    commit_recovery(open_stores(layout, identity)?, params, losses, remove_others).await
}

/// Runs Raft just long enough to commit the new incarnation and, with `remove_others`, the removal of all other nodes.
async fn commit_recovery(
    stores: Stores,
    params: RecoverParams,
    losses: Vec<String>,
    remove_others: bool,
) -> Result<Recovered, OpenError> {
    // Raft runs without a network here: it gets no connector for reaching other nodes, and its server is not used.
    let (handle, server) = start(stores, RaftTimings::default(), None).await?;
    drop(server);
    let last_kept = handle.metrics().last_applied;
    let incarnation = handle.read(model::State::incarnation) + 1;
    let reason = if remove_others { "recover --accept-loss --lost-quorum" } else { "recover --accept-loss" };
    let raise_incarnation = RaiseIncarnation { n: incarnation, nonce: params.nonce, reason: reason.into() };
    let is_other_node = |node: &&model::NodeRecord| !node.removed && node.id != params.node_id;
    let others: Vec<_> = handle.read(|state| {
        // At least one node must remain in the state. So remove the others only if the state has a record of this node.
        let should_remove = remove_others && state.node(params.node_id).is_some();
        state.nodes().filter(is_other_node).map(|node| node.id).filter(|_| should_remove).collect()
    });
    let removals = others.into_iter().map(|node| Command::RemoveNode(RemoveNode { node }));
    for command in std::iter::once(Command::RaiseIncarnation(raise_incarnation)).chain(removals) {
        let entry = Entry { actor: Actor::System, request_id: None, at: params.at, term: None, command };
        propose(&handle, entry).await?;
    }
    handle.shutdown().await;
    Ok(Recovered { incarnation, last_kept, losses })
}

/// Commits an entry, and turns a refusal of its command into an error.
pub(crate) async fn propose(handle: &Handle, entry: Entry) -> Result<(), OpenError> {
    let name = entry.command.name();
    let applied = handle.propose(entry).await.map_err(|error| OpenError::Core(error.to_string()))?;
    match applied.reply.rejected() {
        Some(refusal) => Err(OpenError::Core(format!("{name} was refused: {refusal}"))),
        None => Ok(()),
    }
}

/// Opens both databases as far as they are readable, and rewrites the mark to match the log that is left. Appends a sentence to
/// `losses` for each loss.
pub(crate) fn open_and_repair_stores(
    layout: &Layout,
    identity: Identity,
    losses: &mut Vec<String>,
) -> Result<Stores, OpenError> {
    // `fatal` collects the failures that must stop the node. If the disk is full, `fatal` makes room by deleting the reserve file,
    // which exists only to occupy space.
    let fatal = FatalFailures::new(layout.disk_reserve_file());
    let counters = Arc::new(Counters::default());
    let state = salvage_state(layout, &identity, &counters, &fatal, losses)?;
    let old_mark_file = MarkFile::open(&layout.high_water_mark_file()).ok().flatten();
    let acknowledged = old_mark_file.as_ref().map(|file| file.last_written().clone()).unwrap_or_default();
    let (log, tail) = salvage_log(layout, &identity, &state, &acknowledged, losses)?;
    let mut mark_file = match old_mark_file {
        Some(file) => file,
        None => replace_mark(layout)?,
    };
    let new_mark = Mark { vote: tail.vote, last: tail.last.or(tail.purged), purged: tail.purged };
    mark_file.write(new_mark).map_err(OpenError::io(layout.high_water_mark_file()))?;
    assemble(log, tail, mark_file, state, counters, fatal)
}

fn replace_mark(layout: &Layout) -> Result<MarkFile, OpenError> {
    let path = layout.high_water_mark_file();
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(OpenError::Io { path, source }),
        _ => MarkFile::create(&path).map_err(OpenError::io(path)),
    }
}

/// Opens the state database. A damaged one is renamed and replaced by an empty one, which openraft refills from the newest
/// snapshot and the log.
fn salvage_state(
    layout: &Layout,
    identity: &Identity,
    counters: &Arc<Counters>,
    fatal: &FatalFailures,
    losses: &mut Vec<String>,
) -> Result<StateStore, OpenError> {
    let open =
        || StateStore::open(layout.clone(), identity.clone(), model::apply, counters.clone(), fatal.clone());
    let damage = match open() {
        Err(OpenError::Corrupt { file, detail, .. }) => format!("{}: {detail}", file.display()),
        other => return other,
    };
    if let Ok(path) = store::active_database_path(layout)
        && path.exists()
    {
        rename_damaged(&path)?;
    }
    losses.push(format!("the state database ({damage}); it is rebuilt from snapshot and log"));
    store::create_replacement(layout, identity)?;
    open()
}

/// Opens the log as far as it is readable; everything after the first bad entry is dropped.
fn salvage_log(
    layout: &Layout,
    identity: &Identity,
    state: &StateStore,
    acknowledged: &Mark,
    losses: &mut Vec<String>,
) -> Result<(DB, Tail), OpenError> {
    let path = layout.log_dir();
    let create_if_missing = false;
    let opened = db::open_log(&path, create_if_missing, Recovery::KeepPrefix)
        .and_then(|log| Ok((scan(&path, &log)?, log)))
        .map(|(scan, log)| (log, scan));
    let (log, tail) = match opened {
        Ok((log, Scan::Intact(tail))) => (log, tail),
        Ok((log, Scan::Damaged { tail, index, error })) => {
            losses.push(format!("log entries from {index} on ({error})"));
            let end = u64::MAX.to_be_bytes();
            let truncate = || -> io::Result<()> {
                let mut batch = WriteBatch::default();
                batch.delete_range_cf(column_family(&log, LOGS)?, index.to_be_bytes(), end);
                log.write(batch).map_err(to_io_error)
            };
            truncate().map_err(OpenError::io(&path))?;
            (log, tail)
        }
        Err(OpenError::Corrupt { file, detail, .. }) => {
            losses.push(format!("the whole log ({}: {detail})", file.display()));
            if path.exists() {
                rename_damaged(&path)?;
            }
            (create_log(layout, identity)?, Tail::default())
        }
        Err(other) => return Err(other),
    };
    identity.check(&path, read_cell(&log, MetaCell::Identity).map_err(OpenError::io(&path))?)?;
    let tail = reconcile_log(&log, tail, state, acknowledged, losses).map_err(OpenError::io(&path))?;
    Ok((log, tail))
}

fn scan(path: &Path, log: &DB) -> Result<Scan, OpenError> {
    Tail::scan(log).map_err(|error| db::corruption_error(path.to_path_buf(), error.to_string()))
}

/// Makes what is left of the log consistent with the state, and with the vote that the old mark (`acknowledged`) records.
fn reconcile_log(
    log: &DB,
    mut tail: Tail,
    state: &StateStore,
    acknowledged: &Mark,
    losses: &mut Vec<String>,
) -> io::Result<Tail> {
    let mut batch = WriteBatch::default();
    // This column family holds the log's metadata. A `MetaCell` names one value in it, and `seal` adds a checksum to the value.
    let meta = column_family(log, META)?;
    let last_kept = tail.last.max(tail.purged).max(state.image().applied);
    if last_kept < acknowledged.last {
        let (first_lost, last_lost) =
            (last_kept.next_index(), acknowledged.last.next_index().saturating_sub(1));
        losses.push(format!("the acknowledged log entries {first_lost} to {last_lost}"));
    }
    // Keep the vote with the higher term, so that the node's next term is above every term in which it has voted.
    let term = |vote: Option<Vote>| vote.map_or(0, |vote| vote.leader_id.term);
    if term(acknowledged.vote) > term(tail.vote) {
        tail.vote = acknowledged.vote;
    }
    if let Some(vote) = &tail.vote {
        batch.put_cf(meta, MetaCell::Vote.key(), MetaCell::Vote.seal(&vote_to_pb(vote).encode_to_vec()));
    }
    if tail.last.is_none()
        && tail.purged < state.image().applied
        && let Some(applied) = state.image().applied
    {
        // The log is empty. Record everything up to the last applied entry as purged, so that new entries follow that one.
        batch.put_cf(
            meta,
            MetaCell::Purged.key(),
            MetaCell::Purged.seal(&log_id_to_pb(&applied).encode_to_vec()),
        );
        tail.purge(applied);
    }
    if tail.committed > last_kept {
        tail.committed = last_kept;
        if let Some(last_kept) = last_kept {
            batch.put_cf(
                meta,
                MetaCell::Committed.key(),
                MetaCell::Committed.seal(&log_id_to_pb(&last_kept).encode_to_vec()),
            );
        }
    }
    log.write(batch).map_err(to_io_error)?;
    log.flush_wal(true).map_err(to_io_error)?;
    Ok(tail)
}

/// Renames a damaged directory, so that an expert can still look at it.
fn rename_damaged(path: &Path) -> Result<(), OpenError> {
    let mut name = path.as_os_str().to_owned();
    name.push(".damaged");
    let new_path = PathBuf::from(name);
    if new_path.exists() {
        fs::remove_dir_all(&new_path).map_err(OpenError::io(&new_path))?;
    }
    fs::rename(path, &new_path).map_err(OpenError::io(path))
}
