//! Opens a node's databases: the Raft log and the replicated state. If that fails, it chooses the exit code and the next step that is
//! suggested to the operator.

use std::path::Path;

use stratavore_model::NodeId;
use stratavore_raft::{Connector, Handle, OpenError, OpenParams, RaftServer, RaftTimings};
use stratavore_settings::chain;

use crate::program::data_dir::NodeFile;
use crate::program::exit::{Code, Failure};

/// Opens the databases of a node and starts its part in the consensus. `connector` opens connections to the other nodes.
///
/// # Errors
/// A [`Failure`] with the exit code for the kind of error.
pub(crate) async fn open(
    data_dir: &Path,
    node: &NodeFile,
    timings: RaftTimings,
    connector: Connector,
) -> Result<(Handle, RaftServer), Failure> {
    let params = OpenParams {
        data_dir: data_dir.to_owned(),
        node_id: NodeId(node.node_id),
        cluster_id: node.cluster_id,
        timings,
        connector: Some(connector),
    };
    stratavore_raft::open(params).await.map_err(|error| failure(&error))
}

/// What an operator sees when the databases cannot be opened.
pub(crate) fn failure(error: &OpenError) -> Failure {
    // The error and its causes, on one line. The last argument of each `Failure::saying` below is the suggested next step.
    let message = chain(error);
    match error {
        OpenError::Corrupt { .. } => Failure::saying(
            Code::Corrupt,
            message,
            "keep a copy of the directory, then do what the message says",
        ),
        OpenError::BelowHighWaterMark { dir, .. } => Failure::saying(
            Code::BelowHighWaterMark,
            message,
            format!(
                "a cluster of one node: `stratavored recover --accept-loss --data-dir {}`; else join again under a new id",
                dir.display()
            ),
        ),
        OpenError::OtherVoters { dir, .. } => Failure::saying(
            Code::Conflict,
            message,
            format!(
                "remove this node through another one with `stratavore cluster remove` and join again with an empty \
                 directory; only if most voters are gone for good, use the most up-to-date node: \
                 `stratavored recover --accept-loss --lost-quorum --data-dir {}`",
                dir.display()
            ),
        ),
        OpenError::HalfRecovered { dir, flags } => Failure::saying(
            Code::Corrupt,
            message,
            format!("repeat it: `stratavored recover {flags} --data-dir {}`", dir.display()),
        ),
        OpenError::NotRecoverable(_) => {
            Failure::saying(Code::Usage, message, "choose another node's directory, or restore a backup")
        }
        OpenError::Locked { .. } | OpenError::Foreign { .. } | OpenError::AlreadyInitialized { .. } => {
            Failure::saying(Code::Conflict, message, "give each node its own --data-dir")
        }
        OpenError::UnknownFormat { .. }
        | OpenError::NewerCluster { .. }
        | OpenError::NotInitialized { .. }
        | OpenError::Timings(_) => Failure::saying(Code::Usage, message, ""),
        OpenError::Core(_) => Failure::saying(Code::Fatal, message, "restart it; report it if it persists"),
        OpenError::Io { .. } => Failure::saying(
            Code::Fatal,
            message,
            "check that the disk has room and the directory is writable",
        ),
    }
}
