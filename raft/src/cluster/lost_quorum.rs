//! Implements `stratavored recover --accept-loss --lost-quorum`, for a cluster that has permanently lost most of its voters. One voter
//! continues alone with all its data. The other nodes must never start again with their old directories.
//!
//! The recovery raises the incarnation, a number by which nodes and agents tell the recovered cluster from the old one (rules P1 and P19
//! in docs/protocol.md).
//!
//! The *mark* is a file outside the log database that records the vote and the end of the log. A `Cell` is a single value that the log
//! database stores with a checksum. `sync_point::reached` lets crash tests abort the process, and otherwise does nothing.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use model::NodeId;
use openraft::LogIdOptionExt;
use prost::Message;
use rocksdb::WriteBatch;
use stratavore_model as model;

use crate::cluster::recover::{RecoverParams, Recovered, raise_incarnation_alone, salvage};
use crate::cluster::recovering::{self, Kind};
use crate::db::{self, LOGS, META, Recovery, family, to_io};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::log::mark::Mark;
use crate::log::store::Cell;
use crate::log::sync_point;
use crate::open::{Stores, open_mark};
use crate::record::position::{log_id_to_pb, vote_to_pb};
use crate::state::db::{Identity, StateDb, put_membership};
use crate::state::store::active_database;
use crate::types::{LogId, Member, Membership, StoredMembership, Vote};

/// How many entries are applied at a time.
const APPLY_CHUNK_ENTRIES: u64 = 1024;

/// Makes this node the only member of its cluster and raises the incarnation. Its whole log is kept, including entries not known to be
/// committed, since no node is left that could tell. The other nodes are removed. An interrupted recovery must be repeated before the
/// node runs again.
///
/// # Errors
/// When the directory holds no cluster, a different cluster or nothing readable, or when this node is not a member.
pub async fn recover_lost_quorum(data_dir: &Path, params: RecoverParams) -> Result<Recovered, OpenError> {
    let layout = Layout::new(data_dir);
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    // A marker file records that a recovery is unfinished, until `recovering::end` removes it.
    recovering::begin(&layout, Kind::LostQuorum)?;
    // One sentence for the operator about each thing that is lost.
    let mut losses = Vec::new();
    let stores = salvage(&layout, identity, &mut losses)?;
    let result = become_only_member(&layout, stores, params.node_id).await;
    // Nothing was changed in this case, so the node may run as before.
    if matches!(result, Err(OpenError::NotRecoverable(_))) && losses.is_empty() {
        recovering::end(&layout)?;
    }
    let Abandoned { others, last_index, committed } = result?;
    if !others.is_empty() {
        let names: Vec<String> = others.iter().map(ToString::to_string).collect();
        let names = names.join(", ");
        losses.push(format!(
            "what only the other members {names} had: this node's log ends at entry {last_index}, and it knew {committed} to \
             be committed"
        ));
        losses.push(format!(
            "the members {names}: they are removed here, let new ones join. Any that still have a quorum continue as \
             the old cluster, with the hosts that they reach"
        ));
    }
    let recovered = raise_incarnation_alone(&layout, params, losses).await?;
    recovering::end(&layout)?;
    Ok(recovered)
}

/// The removed members, and the log positions that are reported to the operator.
struct Abandoned {
    others: Vec<NodeId>,
    /// The index of the last entry in this node's log.
    last_index: u64,
    /// The index of the last entry that this node knew to be committed.
    committed: u64,
}

/// Applies the whole log, makes this node the only member, and starts an empty log after the last entry.
async fn become_only_member(layout: &Layout, stores: Stores, me: NodeId) -> Result<Abandoned, OpenError> {
    let io_error = OpenError::io(layout.root());
    let known_committed = stores.state.image().applied.max(stores.log.committed());
    let (applied, membership) = apply_all(&stores).await.map_err(io_error)?;
    let nothing_applied = || OpenError::NotRecoverable("this node has applied nothing yet".into());
    let applied = applied.ok_or_else(nothing_applied)?;
    let removed = stores.state.image().state.node(me).is_some_and(|node| node.removed);
    let own_member =
        membership.membership().get_node(&me.0).cloned().filter(|_| !removed).ok_or_else(|| {
            OpenError::NotRecoverable(format!("node {me} is not a cluster member: recover one that is"))
        })?;
    let others = membership.nodes().map(|(id, _)| NodeId(*id)).filter(|id| *id != me).collect();
    let close_signals = [stores.log.closed(), stores.state.closed()];
    drop(stores);
    for mut closed in close_signals {
        // The sender is dropped when the database is closed; it never sends.
        while closed.changed().await.is_ok() {}
    }
    write_single_member_state(layout, me, applied, own_member).map_err(OpenError::io(layout.root()))?;
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
    Ok(Abandoned { others, last_index: applied.index(), committed: index(known_committed) })
}

/// Applies the rest of the log, committed or not. Returns the last applied position and the membership there.
async fn apply_all(stores: &Stores) -> io::Result<(Option<LogId>, StoredMembership)> {
    let end_index = stores.log.last().next_index();
    loop {
        let next = stores.state.image().applied.next_index();
        if next >= end_index {
            break;
        }
        let entries = stores.log.entries(next, (next + APPLY_CHUNK_ENTRIES).min(end_index))?;
        stores.state.apply(&entries, drop).await?;
    }
    let image = stores.state.image();
    Ok((image.applied, image.membership.clone()))
}

/// Rewrites the closed databases: the state gets this node as its only member, and the log becomes empty and continues after `applied`.
fn write_single_member_state(
    layout: &Layout,
    me: NodeId,
    applied: LogId,
    own_member: Member,
) -> io::Result<()> {
    let membership = Membership::new(vec![[me.0].into()], BTreeMap::from([(me.0, own_member)]))
        .map_err(io::Error::other)?;
    let create_if_missing = false;
    {
        let state = StateDb::open(&active_database(layout).map_err(io::Error::other)?, create_if_missing)
            .map_err(io::Error::other)?;
        let rocks = state.db()?;
        let mut batch = WriteBatch::default();
        put_membership(rocks, &mut batch, &StoredMembership::new(Some(applied), membership))?;
        rocks.write(batch).map_err(to_io)?;
        // The log is deleted below and can no longer repair the state, so the state must be synced first.
        rocks.flush_wal(true).map_err(to_io)?;
    }
    sync_point::reached();
    // The snapshots list the old members. The next start builds a new snapshot.
    fs::remove_dir_all(layout.snapshots())?;
    sync_point::reached();
    let log =
        db::open_log(&layout.log(), create_if_missing, Recovery::RefuseDamage).map_err(io::Error::other)?;
    let mark = open_mark(layout).map_err(io::Error::other)?.written().clone();
    let term = applied.committed_leader_id().term.max(mark.vote.map_or(0, |vote| vote.leader_id.term));
    let vote = Vote::new_committed(term, me.0);
    let mut batch = WriteBatch::default();
    let meta = family(&log, META)?;
    batch.delete_range_cf(family(&log, LOGS)?, 0_u64.to_be_bytes(), u64::MAX.to_be_bytes());
    let position = log_id_to_pb(&applied).encode_to_vec();
    batch.put_cf(meta, Cell::Purged.key(), Cell::Purged.seal(&position));
    batch.put_cf(meta, Cell::Committed.key(), Cell::Committed.seal(&position));
    batch.put_cf(meta, Cell::Vote.key(), Cell::Vote.seal(&vote_to_pb(&vote).encode_to_vec()));
    log.write(batch).map_err(to_io)?;
    log.flush_wal(true).map_err(to_io)?;
    sync_point::reached();
    let mut mark_file = open_mark(layout).map_err(io::Error::other)?;
    mark_file.write(Mark { vote: Some(vote), last: Some(applied), purged: Some(applied) })
}
