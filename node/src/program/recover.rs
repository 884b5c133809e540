//! `stratavored recover --accept-loss`: lets a one-node cluster continue with the intact part of its damaged
//! Raft log. With `--lost-quorum`, one voter of a larger cluster continues alone.
//!
//! The *incarnation* is a counter that is part of the id of every event and of every start of a runner. Both
//! kinds of recovery raise it, so that new ids cannot collide with lost ones (rule P1 in docs/protocol.md).

use std::path::Path;

use stratavore_model::NodeId;
use stratavore_raft::RecoverParams;

use crate::convert::id;
use crate::program::data_dir::DataDir;
use crate::program::exit::Failure;
use crate::program::{storage, survivors};

/// What the recovery kept and discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub incarnation: u64,
    /// The index of the last log entry that was kept.
    pub last_kept: u64,
    /// One sentence for each loss; empty when nothing is known to be lost.
    pub dropped: Vec<String>,
}

impl std::fmt::Display for Recovered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "incarnation {}, kept everything up to index {}", self.incarnation, self.last_kept)?;
        self.dropped.iter().try_for_each(|dropped| writeln!(f, "given up: {dropped}"))
    }
}

/// Recovers the node in `data_dir`. With `lost_quorum` it may be one of several voters, if the others are permanently gone.
///
/// # Errors
/// The directory is not a node's, is in use, or cannot be recovered; or the quorum is not lost.
pub async fn recover_accept_loss(data_dir: &Path, lost_quorum: bool) -> Result<Recovered, Failure> {
    let (dir, node) = DataDir::open(data_dir)?;
    if lost_quorum {
        survivors::check_quorum_is_lost(&dir, &node).await?;
    }
    // The nonce distinguishes the new incarnation from any other with the same number.
    let nonce = id::random().map_err(|error| Failure::generic("cannot recover", &error))?;
    let params =
        RecoverParams { node_id: NodeId(node.node_id), cluster_id: node.cluster_id, nonce, at: id::now() };
    let recovered = if lost_quorum {
        stratavore_raft::recover_lost_quorum(dir.path(), params).await
    } else {
        stratavore_raft::recover_accept_loss(dir.path(), params).await
    };
    let recovered = recovered.map_err(|error| storage::failure(&error))?;
    Ok(Recovered {
        incarnation: recovered.incarnation,
        last_kept: recovered.last_kept,
        dropped: recovered.dropped,
    })
}
