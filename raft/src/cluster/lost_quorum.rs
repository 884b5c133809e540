//! Implements `stratavored recover --accept-loss --lost-quorum`, for a cluster that has permanently lost most of its voters. One
//! voter continues alone with all its data. The other nodes must never start again with their old directories.
//!
//! The recovery raises the incarnation (rules P1 and P19 in docs/internals/protocol.md).
//!
//! A node has two databases: the Raft log, and the state that results from applying it. The *mark* is a file outside both that
//! records the Raft vote and the end of the log.
//!
//! The calls to `sync_point::reached` let crash tests abort the process, and otherwise do nothing.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use model::NodeId;
use openraft::LogIdOptionExt;
use prost::Message;
use rocksdb::WriteBatch;
use stratavore_model as model;

use crate::cluster::recover::{
    RecoverParams, Recovered, open_and_repair_stores, raise_incarnation_and_remove_other_nodes,
};
use crate::cluster::recovering::{self, Kind};
use crate::db::{self, LOGS, META, Recovery, column_family, to_io_error};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::log::mark::Mark;
use crate::log::store::MetaCell;
use crate::log::sync_point;
use crate::open::{Stores, open_mark};
use crate::record::raft_types::{log_id_to_pb, vote_to_pb};
use crate::state::db::{Identity, StateDb, put_membership};
use crate::state::store::active_database_path;
use crate::types::{LogId, Member, Membership, StoredMembership, Vote};

/// How many entries are applied at a time.
const APPLY_CHUNK_ENTRIES: u64 = 1024;

/// Makes this node the only member of its cluster and raises the incarnation. The node's whole log is applied, including
/// entries that it does not know to be committed, because no quorum is left to decide that. An interrupted recovery must be
/// repeated before the node runs again.
///
/// # Errors
/// When the directory holds no cluster, a different cluster or nothing readable, or when this node is not a member.
pub async fn recover_lost_quorum(data_dir: &Path, params: RecoverParams) -> Result<Recovered, OpenError> {
    let layout = Layout::new(data_dir);
    let identity = Identity { node_id: params.node_id, cluster_id: params.cluster_id };
    // Record on disk that a recovery is unfinished, until `recovering::record_finished` is called.
    recovering::record_started(&layout, Kind::LostQuorum)?;
    // One sentence for the operator about each thing that is lost.
    let mut losses = Vec::new();
    let stores = open_and_repair_stores(&layout, identity, &mut losses)?;
    let result = become_only_member(&layout, stores, params.node_id).await;
    // If the recovery was refused and no repair has discarded data, the node is allowed to run as before.
    if matches!(result, Err(OpenError::NotRecoverable(_))) && losses.is_empty() {
        recovering::record_finished(&layout)?;
    }
    let RecoveryFacts { removed_members, last_index, committed_index } = result?;
    if !removed_members.is_empty() {
        let names: Vec<String> = removed_members.iter().map(ToString::to_string).collect();
        let names = names.join(", ");
        losses.push(format!(
            "any entries that only the other members ({names}) had: this node's log ends at entry {last_index}, and \
             the last entry that it knew to be committed is {committed_index}"
        ));
        losses.push(format!(
            "the members {names}: they are removed from the recovered cluster. Add new nodes to replace them. If enough \
             of the removed members are still running to form a quorum, they continue as the old cluster, with the hosts that \
             can reach them"
        ));
    }
    let recovered = raise_incarnation_and_remove_other_nodes(&layout, params, losses).await?;
    recovering::record_finished(&layout)?;
    Ok(recovered)
}

/// The removed members, and the log positions that are reported to the operator.
struct RecoveryFacts {
    removed_members: Vec<NodeId>,
    /// The index of the last entry in this node's log.
    last_index: u64,
    /// The index of the last entry that this node knew to be committed.
    committed_index: u64,
}

/// Applies the whole log, makes this node the only member, and starts an empty log after the last entry.
async fn become_only_member(layout: &Layout, stores: Stores, me: NodeId) -> Result<RecoveryFacts, OpenError> {
    let io_error = OpenError::io(layout.root());
    // `image()` is the in-memory copy of the state.
    let known_committed = stores.state.image().applied.max(stores.log.committed());
    let (applied, membership) = apply_all(&stores).await.map_err(io_error)?;
    let nothing_applied = || OpenError::NotRecoverable("this node has applied nothing yet".into());
    let applied = applied.ok_or_else(nothing_applied)?;
    let is_removed = stores.state.image().state.node(me).is_some_and(|node| node.removed);
    let own_member =
        membership.membership().get_node(&me.0).cloned().filter(|_| !is_removed).ok_or_else(|| {
            OpenError::NotRecoverable(format!(
                "node {me} is not a cluster member: run the recovery on a member"
            ))
        })?;
    let removed_members = membership.nodes().map(|(id, _)| NodeId(*id)).filter(|id| *id != me).collect();
    let close_signals = [stores.log.subscribe_to_close(), stores.state.subscribe_to_close()];
    drop(stores);
    for mut closed in close_signals {
        // The sender is dropped when the database is closed; it never sends.
        while closed.changed().await.is_ok() {}
    }
    write_single_member_state(layout, me, applied, own_member).map_err(OpenError::io(layout.root()))?;
    let committed_index = known_committed.map_or(0, |id| id.index());
    Ok(RecoveryFacts { removed_members, last_index: applied.index(), committed_index })
}

/// Applies the rest of the log, committed or not. Returns the position of the last applied entry, and the membership at that
/// position.
async fn apply_all(stores: &Stores) -> io::Result<(Option<LogId>, StoredMembership)> {
    let end_index = stores.log.last_log_id().next_index();
    loop {
        let next = stores.state.image().applied.next_index();
        if next >= end_index {
            break;
        }
        let entries = stores.log.read_entries(next, (next + APPLY_CHUNK_ENTRIES).min(end_index))?;
        // Nobody waits for the replies to these entries, so they are dropped.
        stores.state.apply(&entries, drop).await?;
    }
    let image = stores.state.image();
    Ok((image.applied, image.membership.clone()))
}

/// Rewrites the closed databases: the state gets this node as its only member, and the log becomes empty and continues after
/// `applied`.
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
        let state =
            StateDb::open(&active_database_path(layout).map_err(io::Error::other)?, create_if_missing)
                .map_err(io::Error::other)?;
        let rocks = state.db()?;
        let mut batch = WriteBatch::default();
        put_membership(rocks, &mut batch, &StoredMembership::new(Some(applied), membership))?;
        rocks.write(batch).map_err(to_io_error)?;
        // The log is deleted below and can no longer repair the state, so the state must be synced first.
        rocks.flush_wal(true).map_err(to_io_error)?;
    }
    sync_point::reached();
    // The snapshots list the old members. The next start builds a new snapshot.
    fs::remove_dir_all(layout.snapshots_dir())?;
    sync_point::reached();
    let log = db::open_log(&layout.log_dir(), create_if_missing, Recovery::RefuseDamage)
        .map_err(io::Error::other)?;
    let mark = open_mark(layout).map_err(io::Error::other)?.last_written().clone();
    // Store a vote by which this node is the elected leader of the highest term that it knows.
    let term = applied.committed_leader_id().term.max(mark.vote.map_or(0, |vote| vote.leader_id.term));
    let vote = Vote::new_committed(term, me.0);
    let mut batch = WriteBatch::default();
    let meta = column_family(&log, META)?;
    batch.delete_range_cf(column_family(&log, LOGS)?, 0_u64.to_be_bytes(), u64::MAX.to_be_bytes());
    let position = log_id_to_pb(&applied).encode_to_vec();
    // A `MetaCell` names one value that is stored beside the log's entries, and `seal` adds a checksum to the value. `Purged` is
    // the position of the last deleted entry.
    batch.put_cf(meta, MetaCell::Purged.key(), MetaCell::Purged.seal(&position));
    batch.put_cf(meta, MetaCell::Committed.key(), MetaCell::Committed.seal(&position));
    batch.put_cf(meta, MetaCell::Vote.key(), MetaCell::Vote.seal(&vote_to_pb(&vote).encode_to_vec()));
    log.write(batch).map_err(to_io_error)?;
    log.flush_wal(true).map_err(to_io_error)?;
    sync_point::reached();
    let mut mark_file = open_mark(layout).map_err(io::Error::other)?;
    mark_file.write(Mark { vote: Some(vote), last: Some(applied), purged: Some(applied) })
}
