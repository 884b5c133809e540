//! Detects that this node was removed from its cluster. There are two signs of that: the node is no longer in its own copy of the
//! Raft membership, or other nodes refuse its TLS key as revoked.
//!
//! Such a refusal is called a *report* here, and it can be wrong. Suppose that node B was cut off, and an operator forced it to
//! continue alone with `stratavored recover --lost-quorum`. B has then removed all other nodes from its own copy of the
//! replicated state, and refuses their keys. But those nodes are still a working cluster (rule P1 in docs/internals/protocol.md). A node
//! therefore ignores reports for as long as it is part of a quorum.

use crate::data_dir::{DataDir, node_was_removed_failure};
use crate::exit::{Code, Failure};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stratavore_model::NodeId;
use stratavore_raft::Handle;
use tokio::sync::watch;

/// After a report, a node that has no quorum waits this long for one before it stops. The time is enough for the other members to
/// restart, even if they all restart at once.
///
/// A node that has a quorum must keep it for this long before it dismisses the reports as false.
const QUORUM_WAIT: Duration = Duration::from_secs(15);

/// The interval between checks while some node reports the removal.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why this node considers itself removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RemovalReason {
    /// The removal is certain. The text gives the evidence.
    Removed(String),
    /// The given nodes report the removal, this node has no quorum, and the remaining members do not respond. The cluster might
    /// have been recovered without this node. In that case, this node might hold the only copy of the state from before the
    /// recovery.
    LeftBehind(BTreeSet<NodeId>),
}

/// Collects the reports, and decides when this node must stop.
#[derive(Debug, Clone)]
pub(crate) struct RemovalDetector {
    /// The nodes that have refused this node's key as revoked.
    reporters: watch::Sender<BTreeSet<NodeId>>,
}

impl RemovalDetector {
    pub(crate) fn new() -> Self {
        Self { reporters: watch::Sender::new(BTreeSet::new()) }
    }

    /// Records that `node` refused this node's key as revoked. The caller must have verified the identity of `node`.
    pub(crate) fn record_report(&self, node: NodeId) {
        self.reporters.send_if_modified(|reporters| reporters.insert(node));
    }

    /// Whether any node has reported the removal.
    pub(crate) fn is_reported(&self) -> bool {
        !self.reporters.borrow().is_empty()
    }

    /// Waits until this node must stop because it was removed.
    pub(crate) async fn wait_until_removed(&self, raft: Handle) -> RemovalReason {
        let mut is_removed = raft.subscribe_to_removal();
        let left_membership = async {
            // An error means that Raft has shut down. Other code handles that, so this future never completes.
            if is_removed.wait_for(|removed| *removed).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            reason = self.wait_until_reports_are_believed(&raft) => reason,
            () = left_membership => RemovalReason::Removed("it is no longer in the raft membership".to_owned()),
        }
    }

    /// Waits until other nodes report the removal and this node has no quorum that would contradict them.
    async fn wait_until_reports_are_believed(&self, raft: &Handle) -> RemovalReason {
        let mut reporters = self.reporters.subscribe();
        let mut warned_about = BTreeSet::new();
        let (mut with_quorum_since, mut without_quorum_since) = (None, None);
        loop {
            // This cannot fail, because `self` owns the sender.
            let reported_by = reporters
                .wait_for(|reporters| !reporters.is_empty())
                .await
                .map(|reporters| reporters.clone())
                .unwrap_or_default();
            // *Fresh* means that this node's state was recently confirmed to be up to date. That is only possible with a quorum.
            if raft.is_fresh() {
                without_quorum_since = None;
                // A node that is really being removed still hears from the leader for a moment, so dismiss
                // the reports only after the quorum has lasted for `QUORUM_WAIT`.
                if with_quorum_since.get_or_insert_with(Instant::now).elapsed() >= QUORUM_WAIT {
                    with_quorum_since = None;
                    self.reporters.send_replace(BTreeSet::new());
                    reported_by
                        .into_iter()
                        .filter(|node| warned_about.insert(*node))
                        .for_each(warn_of_false_report);
                }
            } else {
                with_quorum_since = None;
                let voters = raft.membership().voters().collect();
                // The reporters will not form a quorum with this node. If too few voters remain without them, waiting is
                // pointless.
                if no_quorum_is_left(&voters, &reported_by) {
                    return RemovalReason::Removed(format!("{} say so", format_nodes(&reported_by)));
                }
                if without_quorum_since.get_or_insert_with(Instant::now).elapsed() >= QUORUM_WAIT {
                    return RemovalReason::LeftBehind(reported_by);
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

fn warn_of_false_report(node: NodeId) {
    tracing::warn!(
        %node,
        "another node reports that this node was removed, but this node has a quorum and keeps running. The other node \
         was recovered on its own and has split off from the cluster. Stop the other node, and let it join again with \
         an empty data directory"
    );
}

/// Whether too few voters remain for a quorum once the `reporters` are left out. If this node is a voter, it counts among the
/// remaining voters.
pub(crate) fn no_quorum_is_left(voters: &BTreeSet<NodeId>, reporters: &BTreeSet<NodeId>) -> bool {
    voters.difference(reporters).count() <= voters.len() / 2
}

/// Formats node ids as `node 3` or `nodes 1, 2`.
pub(crate) fn format_nodes(nodes: &BTreeSet<NodeId>) -> String {
    let list: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("node{} {}", if list.len() == 1 { "" } else { "s" }, list.join(", "))
}

/// Builds the error with which this node exits when it learns that it was removed from the cluster.
///
/// If the removal is certain, this also writes the marker in the data directory. With `LeftBehind`, the removal is uncertain: some nodes report
/// it, but this node cannot reach a quorum to confirm it. The reporting nodes might have lost their quorum, and then been
/// *recovered*: forced to continue as a smaller cluster, without this node.
pub(crate) fn removal_failure(node: NodeId, source: &RemovalReason, dir: &DataDir) -> Failure {
    match source {
        RemovalReason::Removed(reason) => {
            DataDir::mark_removed(dir.path(), reason);
            node_was_removed_failure(node.0, reason)
        }
        RemovalReason::LeftBehind(reporting_nodes) => Failure::from_message(
            Code::Removed,
            format!(
                "node {node} has no quorum: according to {}, it was removed when the cluster was recovered, and no other member answers",
                format_nodes(reporting_nodes)
            ),
            format!(
                "if you want to use the recovered cluster, join again with a new token and an empty --data-dir. Do not delete \
                 this directory, because it might hold data that the recovered cluster lacks. To use that data, start the \
                 former members, or recover this node alone by running \
                 `stratavored recover --accept-loss --lost-quorum --data-dir {}`",
                dir.path().display()
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn p1_a_removal_is_certain_only_if_too_few_voters_remain_for_a_quorum() {
        assert!(!no_quorum_is_left(&nodes(&[1, 2, 3]), &nodes(&[2])));
        assert!(no_quorum_is_left(&nodes(&[1, 2, 3]), &nodes(&[1, 2])));
        assert!(!no_quorum_is_left(&nodes(&[1, 2, 3, 4, 5]), &nodes(&[1, 2])));
        assert!(no_quorum_is_left(&nodes(&[1, 2, 3, 4, 5]), &nodes(&[1, 2, 3])));
        assert!(no_quorum_is_left(&nodes(&[1, 2]), &nodes(&[1])), "one of two is no quorum");
        assert!(
            !no_quorum_is_left(&nodes(&[1, 2, 3]), &nodes(&[2, 7, 8])),
            "reports of non-voters do not count"
        );
    }

    #[test]
    fn node_ids_are_formatted_in_singular_and_plural() {
        assert_eq!(format_nodes(&nodes(&[3])), "node 3");
        assert_eq!(format_nodes(&nodes(&[2, 1])), "nodes 1, 2");
    }
}
