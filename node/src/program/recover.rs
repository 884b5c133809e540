//! The `stratavored recover` command, which has two forms. With `--accept-loss`, a one-node cluster continues with the intact
//! part of its damaged Raft log. If `--lost-quorum` is added, one voter of a larger cluster continues alone.
//!
//! Both forms raise the incarnation, which is part of the id of each event, and of the id of each start of a runner. New ids
//! therefore cannot collide with the ids in lost log entries (rule P1 in docs/internals/protocol.md).

use std::path::Path;

use stratavore_model::NodeId;
use stratavore_raft::RecoverParams;

use crate::convert::id;
use crate::data_dir::DataDir;
use crate::exit::Failure;
use crate::program::lost_quorum_check;
use crate::storage;

/// What the recovery kept and dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The new incarnation.
    pub incarnation: u64,
    /// The index of the last log entry that was kept.
    pub last_kept: u64,
    /// One sentence for each thing that was dropped. The list is empty if nothing is known to be lost.
    pub dropped: Vec<String>,
}

impl std::fmt::Display for Recovered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "incarnation {}, kept everything up to index {}", self.incarnation, self.last_kept)?;
        self.dropped.iter().try_for_each(|dropped| writeln!(f, "dropped: {dropped}"))
    }
}

/// Recovers the node in `data_dir`. Set `lost_quorum` if the node is one of several voters and the others are permanently gone.
///
/// # Errors
/// Fails if the directory does not belong to a node, is in use, or cannot be recovered. With `lost_quorum`, it also fails if the
/// other nodes' answers show that the quorum is not lost.
pub async fn recover_accepting_data_loss(data_dir: &Path, lost_quorum: bool) -> Result<Recovered, Failure> {
    let (dir, node) = DataDir::open(data_dir)?;
    if lost_quorum {
        lost_quorum_check::check_quorum_is_lost(&dir, &node).await?;
    }
    // The nonce is stored with the new incarnation. It distinguishes this recovery from any other recovery that arrives at the
    // same incarnation number.
    let nonce = id::random().map_err(|error| Failure::generic("cannot recover", &error))?;
    let wall_clock_time = id::now();
    let params = RecoverParams {
        node_id: NodeId(node.node_id),
        cluster_id: node.cluster_id,
        nonce,
        at: wall_clock_time,
    };
    let recovered = if lost_quorum {
        stratavore_raft::recover_lost_quorum(dir.path(), params).await
    } else {
        stratavore_raft::recover_accepting_data_loss(dir.path(), params).await
    };
    let recovered = recovered.map_err(|error| storage::open_failure(&error))?;
    Ok(Recovered {
        incarnation: recovered.incarnation,
        last_kept: recovered.last_kept,
        dropped: recovered.losses,
    })
}
