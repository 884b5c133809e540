//! Implements `stratavored recover --accept-loss`, which makes the node of a single-node cluster usable again after its files were
//! damaged or truncated. It keeps what is readable. It then raises the incarnation, a number by which nodes and agents tell the recovered
//! cluster from the old one (rules P1 and P19 in docs/protocol.md).
//!
//! The high-water mark, or "mark", is a file outside the log that records how far the log had been synced. It shows which acknowledged
//! entries are lost. The log's "tail" is a summary of the log as it is now: its vote, and its last, purged and committed positions.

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
use crate::db::{self, LOGS, META, Recovery, family, to_io};
use crate::error::OpenError;
use crate::fatal::Fatal;
use crate::layout::Layout;
use crate::log::mark::{Mark, MarkFile};
use crate::log::store::{Cell, read_cell};
use crate::log::tail::{Scan, Tail};
use crate::metrics::Counters;
use crate::open::{Stores, assemble, open_stores, start};
use crate::record::position::{log_id_to_pb, vote_to_pb};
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
    pub dropped: Vec<String>,
}

/// Keeps what is readable in the data directory, and raises the incarnation. Damaged databases are renamed with the suffix `.damaged`. An
/// interrupted recovery must be repeated before the node runs again. If [`recover_lost_quorum`] was interrupted, this function
/// continues it instead.
///
/// # Errors
/// When the directory holds no cluster, a different cluster or a cluster with other voters, or when neither the log nor the state can be
/// read.
pub async fn recover_accept_loss(data_dir: &Path, params: RecoverParams) -> Result<Recovered, OpenError> {
    let layout = Layout::new(data_dir);
    if recovering::unfinished(&layout)? == Some(Kind::LostQuorum) {
        return recover_lost_quorum(data_dir, params).await;
    }
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    recovering::begin(&layout, Kind::Alone)?;
    let mut dropped = Vec::new();
    let stores = salvage(&layout, identity, &mut dropped)?;
    let voters: Vec<u64> = stores.state.image().membership.voter_ids().collect();
    if voters.iter().any(|voter| *voter != params.node_id.0) {
        // If data was dropped, the recovery stays marked as unfinished so that the node cannot start. The log now lacks entries that the
        // node acknowledged, and the rewritten mark no longer shows that.
        if dropped.is_empty() {
            recovering::end(&layout)?;
        }
        return Err(OpenError::OtherVoters { dir: data_dir.to_path_buf(), voters: voters.len() });
    }
    let remove_others = false;
    let recovered = commit_recovery(stores, params, dropped, remove_others).await?;
    recovering::end(&layout)?;
    Ok(recovered)
}

/// Opens the repaired databases, raises the incarnation, and removes all other nodes from the state, so that they cannot rejoin with
/// their data from the old incarnation.
pub(crate) async fn raise_incarnation_alone(
    layout: &Layout,
    params: RecoverParams,
    dropped: Vec<String>,
) -> Result<Recovered, OpenError> {
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    let remove_others = true;
    commit_recovery(open_stores(layout, identity)?, params, dropped, remove_others).await
}

/// Runs Raft just long enough to commit the new incarnation and, with `remove_others`, the removal of all other nodes.
async fn commit_recovery(
    stores: Stores,
    params: RecoverParams,
    dropped: Vec<String>,
    remove_others: bool,
) -> Result<Recovered, OpenError> {
    let (handle, server) = start(stores, RaftTimings::default(), None).await?;
    drop(server);
    let last_kept = handle.metrics().last_applied;
    let incarnation = handle.read(model::State::incarnation) + 1;
    let reason = if remove_others { "recover --accept-loss --lost-quorum" } else { "recover --accept-loss" };
    let raise = RaiseIncarnation { n: incarnation, nonce: params.nonce, reason: reason.into() };
    let is_other_node = |node: &&model::NodeRecord| !node.removed && node.id != params.node_id;
    let others: Vec<_> = handle.read(|state| {
        let remove_others = remove_others && state.node(params.node_id).is_some();
        state.nodes().filter(is_other_node).map(|node| node.id).filter(|_| remove_others).collect()
    });
    let removals = others.into_iter().map(|node| Command::RemoveNode(RemoveNode { node }));
    for command in std::iter::once(Command::RaiseIncarnation(raise)).chain(removals) {
        let entry = Entry { actor: Actor::System, request_id: None, at: params.at, term: None, command };
        propose(&handle, entry).await?;
    }
    handle.shutdown().await;
    Ok(Recovered { incarnation, last_kept, dropped })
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

/// Opens both databases as far as they are readable, and resets the mark to match. Appends a sentence to `dropped` for each loss.
pub(crate) fn salvage(
    layout: &Layout,
    identity: Identity,
    dropped: &mut Vec<String>,
) -> Result<Stores, OpenError> {
    let fatal = Fatal::new(layout.reserve());
    let counters = Arc::new(Counters::default());
    let state = salvage_state(layout, &identity, &counters, &fatal, dropped)?;
    let mark = MarkFile::open(&layout.mark()).ok().flatten();
    let acknowledged = mark.as_ref().map(|file| file.written().clone()).unwrap_or_default();
    let (log, tail) = salvage_log(layout, &identity, &state, &acknowledged, dropped)?;
    let mut mark_file = match mark {
        Some(file) => file,
        None => replace_mark(layout)?,
    };
    let kept = Mark { vote: tail.vote, last: tail.last.or(tail.purged), purged: tail.purged };
    mark_file.write(kept).map_err(OpenError::io(layout.mark()))?;
    assemble(log, tail, mark_file, state, counters, fatal)
}

fn replace_mark(layout: &Layout) -> Result<MarkFile, OpenError> {
    let path = layout.mark();
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(OpenError::Io { path, source }),
        _ => MarkFile::create(&path).map_err(OpenError::io(path)),
    }
}

/// Opens the state database. A damaged one is renamed and replaced by an empty one, which openraft refills from the newest snapshot and
/// the log.
fn salvage_state(
    layout: &Layout,
    identity: &Identity,
    counters: &Arc<Counters>,
    fatal: &Fatal,
    dropped: &mut Vec<String>,
) -> Result<StateStore, OpenError> {
    let open =
        || StateStore::open(layout.clone(), identity.clone(), model::apply, counters.clone(), fatal.clone());
    let damage = match open() {
        Err(OpenError::Corrupt { file, detail, .. }) => format!("{}: {detail}", file.display()),
        other => return other,
    };
    if let Ok(path) = store::active_database(layout)
        && path.exists()
    {
        rename_damaged(&path)?;
    }
    dropped.push(format!("the state database ({damage}); it is rebuilt from snapshot and log"));
    store::create_replacement(layout, identity)?;
    open()
}

/// Opens the log as far as it is readable; everything after the first bad entry is dropped.
fn salvage_log(
    layout: &Layout,
    identity: &Identity,
    state: &StateStore,
    acknowledged: &Mark,
    dropped: &mut Vec<String>,
) -> Result<(DB, Tail), OpenError> {
    let path = layout.log();
    let create_if_missing = false;
    let opened = db::open_log(&path, create_if_missing, Recovery::KeepPrefix)
        .and_then(|log| Ok((scan(&path, &log)?, log)))
        .map(|(scan, log)| (log, scan));
    let (log, tail) = match opened {
        Ok((log, Scan::Intact(tail))) => (log, tail),
        Ok((log, Scan::Damaged { tail, index, error })) => {
            dropped.push(format!("log entries from {index} on ({error})"));
            let end = u64::MAX.to_be_bytes();
            let cut = || -> io::Result<()> {
                let mut batch = WriteBatch::default();
                batch.delete_range_cf(family(&log, LOGS)?, index.to_be_bytes(), end);
                log.write(batch).map_err(to_io)
            };
            cut().map_err(OpenError::io(&path))?;
            (log, tail)
        }
        Err(OpenError::Corrupt { file, detail, .. }) => {
            dropped.push(format!("the whole log ({}: {detail})", file.display()));
            if path.exists() {
                rename_damaged(&path)?;
            }
            (create_log(layout, identity)?, Tail::default())
        }
        Err(other) => return Err(other),
    };
    identity.check(&path, read_cell(&log, Cell::Identity).map_err(OpenError::io(&path))?)?;
    let tail = reconcile_log(&log, tail, state, acknowledged, dropped).map_err(OpenError::io(&path))?;
    Ok((log, tail))
}

fn scan(path: &Path, log: &DB) -> Result<Scan, OpenError> {
    Tail::scan(log).map_err(|error| db::corrupt(path.to_path_buf(), error.to_string()))
}

/// Makes the kept log consistent with the kept state and the votes that were cast.
fn reconcile_log(
    log: &DB,
    mut tail: Tail,
    state: &StateStore,
    acknowledged: &Mark,
    dropped: &mut Vec<String>,
) -> io::Result<Tail> {
    let mut batch = WriteBatch::default();
    // This column family holds the single values ("cells") of the log. `seal` adds a checksum to a value.
    let meta = family(log, META)?;
    let last_kept = tail.last.max(tail.purged).max(state.image().applied);
    if last_kept < acknowledged.last {
        let (kept, acknowledged) = (last_kept.next_index(), acknowledged.last.next_index());
        dropped.push(format!("entries {kept} to {} that were acknowledged", acknowledged.saturating_sub(1)));
    }
    // A new term must be above every term in which this node has voted.
    let term = |vote: Option<Vote>| vote.map_or(0, |vote| vote.leader_id.term);
    if term(acknowledged.vote) > term(tail.vote) {
        tail.vote = acknowledged.vote;
    }
    if let Some(vote) = &tail.vote {
        batch.put_cf(meta, Cell::Vote.key(), Cell::Vote.seal(&vote_to_pb(vote).encode_to_vec()));
    }
    if tail.last.is_none()
        && tail.purged < state.image().applied
        && let Some(applied) = state.image().applied
    {
        // Nothing of the log is left: it restarts after the applied position.
        batch.put_cf(meta, Cell::Purged.key(), Cell::Purged.seal(&log_id_to_pb(&applied).encode_to_vec()));
        tail.purge(applied);
    }
    if tail.committed > last_kept {
        tail.committed = last_kept;
        if let Some(last_kept) = last_kept {
            batch.put_cf(
                meta,
                Cell::Committed.key(),
                Cell::Committed.seal(&log_id_to_pb(&last_kept).encode_to_vec()),
            );
        }
    }
    log.write(batch).map_err(to_io)?;
    log.flush_wal(true).map_err(to_io)?;
    Ok(tail)
}

/// Renames a damaged directory, so that an expert can still look at it.
fn rename_damaged(path: &Path) -> Result<(), OpenError> {
    let mut name = path.as_os_str().to_owned();
    name.push(".damaged");
    let aside = PathBuf::from(name);
    if aside.exists() {
        fs::remove_dir_all(&aside).map_err(OpenError::io(&aside))?;
    }
    fs::rename(path, &aside).map_err(OpenError::io(path))
}
