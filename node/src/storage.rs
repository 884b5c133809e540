//! Opens a node's databases: the Raft log and the replicated state. If that fails, this module chooses the exit code and
//! suggests a next step to the operator.

use std::path::Path;

use stratavore_model::NodeId;
use stratavore_raft::{Connector, Handle, OpenError, OpenParams, RaftServer, RaftTimings};
use stratavore_settings::format_error_chain;

use crate::data_dir::NodeFile;
use crate::exit::{Code, Failure};

/// Opens the databases of a node and starts Raft on it. `node` holds the ids of the node and its cluster, as read from
/// `node.json`. `connector` opens connections to the other nodes.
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
    stratavore_raft::open(params).await.map_err(|error| open_failure(&error))
}

/// Converts an error in opening the databases into the message and the exit code for the operator.
pub(crate) fn open_failure(error: &OpenError) -> Failure {
    let message = format_error_chain(error);
    // The last argument of each `Failure::from_message` is the suggested next step.
    match error {
        OpenError::Corrupt { .. } => Failure::from_message(
            Code::Corrupt,
            message,
            "keep a copy of the directory, then follow the advice in the error message",
        ),
        // The Raft log has lost entries that this node had acknowledged. The high-water mark records how far the log had been
        // synced to disk.
        OpenError::BelowHighWaterMark { dir, .. } => Failure::from_message(
            Code::BelowHighWaterMark,
            message,
            format!(
                "if this is the cluster's only node, run `stratavored recover --accept-loss --data-dir {}`; \
                 otherwise join the cluster again as a new node",
                dir.display()
            ),
        ),
        // The operator ran `stratavored recover --accept-loss`, but the cluster has other voting nodes, which might still have
        // the lost entries.
        OpenError::OtherVoters { dir, .. } => Failure::from_message(
            Code::Conflict,
            message,
            format!(
                "run `stratavore cluster remove` against another node to remove this node, then join again with an empty \
                 directory. Only if most voters are gone for good, go to the most up-to-date node and run \
                 `stratavored recover --accept-loss --lost-quorum --data-dir {}`",
                dir.display()
            ),
        ),
        // `stratavored recover`, which restarts a cluster from whatever data is left, was interrupted.
        OpenError::HalfRecovered { dir, flags } => Failure::from_message(
            Code::Corrupt,
            message,
            format!("run the recovery again: `stratavored recover {flags} --data-dir {}`", dir.display()),
        ),
        OpenError::NotRecoverable(_) => Failure::from_message(
            Code::Usage,
            message,
            "choose another node's directory, or restore a backup",
        ),
        // The directory is in use by another process, belongs to another node (`Foreign`), or already holds a cluster.
        OpenError::Locked { .. } | OpenError::Foreign { .. } | OpenError::AlreadyInitialized { .. } => {
            Failure::from_message(Code::Conflict, message, "give each node its own --data-dir")
        }
        OpenError::UnknownFormat { .. }
        | OpenError::NewerCluster { .. }
        | OpenError::NotInitialized { .. }
        | OpenError::Timings(_) => Failure::from_message(Code::Usage, message, ""),
        // The Raft library did not start.
        OpenError::Core(_) => Failure::from_message(
            Code::Fatal,
            message,
            "restart the node; if the error persists, report it as a bug",
        ),
        OpenError::Io { .. } => Failure::from_message(
            Code::Fatal,
            message,
            "check that the disk has room and the directory is writable",
        ),
    }
}
