//! Detects that this node was removed from its cluster, either from its own Raft membership or because other
//! nodes refuse its key as revoked.
//!
//! Such a refusal is called a *report* here, and it can be wrong. A node that was cut off and then forced to continue alone
//! (`recover --lost-quorum`) has removed all the others in its own copy of the state (rule P1 in docs/protocol.md). So
//! this node keeps running for as long as it is part of a quorum.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stratavore_model::NodeId;
use stratavore_raft::Handle;
use tokio::sync::watch;

/// How long a node without a quorum waits for one after being told that it was removed. That is longer than the other members
/// need to restart all at once. A quorum must also last this long before the reports are dismissed as false.
const QUORUM_WAIT: Duration = Duration::from_secs(15);

/// The interval between checks while some node reports the removal.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why this node considers itself removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RemovalSource {
    /// The removal is certain. The text gives the evidence.
    Removed(String),
    /// These nodes report the removal, this node has no quorum, and the remaining members do not respond. The
    /// cluster may have been recovered without this node, which may then hold the only copy of the earlier
    /// state.
    LeftBehind(BTreeSet<NodeId>),
}

/// The nodes that say that this node's key was removed.
#[derive(Debug, Clone)]
pub(crate) struct Removal {
    reporters: watch::Sender<BTreeSet<NodeId>>,
}

impl Removal {
    pub(crate) fn new() -> Self {
        Self { reporters: watch::Sender::new(BTreeSet::new()) }
    }

    /// Records that `node`, which has authenticated, refused this node's key as revoked.
    pub(crate) fn record_report(&self, node: NodeId) {
        self.reporters.send_if_modified(|reporters| reporters.insert(node));
    }

    /// Whether any node has reported the removal.
    pub(crate) fn is_reported(&self) -> bool {
        !self.reporters.borrow().is_empty()
    }

    /// Waits until this node must stop because it was removed.
    pub(crate) async fn wait_until_removed(&self, raft: Handle) -> RemovalSource {
        let mut is_removed = raft.removed();
        let left_raft = async {
            // An error means that raft has ended, which is reported elsewhere.
            if is_removed.wait_for(|removed| *removed).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            source = self.confirmed_by_peers(&raft) => source,
            () = left_raft => RemovalSource::Removed("it is no longer in the raft membership".to_owned()),
        }
    }

    /// Waits until other nodes report the removal and this node has no quorum that would contradict them.
    async fn confirmed_by_peers(&self, raft: &Handle) -> RemovalSource {
        let mut reporters = self.reporters.subscribe();
        let mut warned_about = BTreeSet::new();
        let (mut with_quorum_since, mut alone_since) = (None, None);
        loop {
            // This cannot fail, because `self` owns the sender.
            let reported_by = reporters
                .wait_for(|reporters| !reporters.is_empty())
                .await
                .map(|reporters| reporters.clone())
                .unwrap_or_default();
            // Fresh means that this node's state was confirmed recently, which takes a quorum.
            if raft.is_fresh() {
                alone_since = None;
                // A node that is really being removed still hears from the leader for a moment, so dismiss
                // the reports only after a lasting quorum.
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
                if no_quorum_is_left(&voters, &reported_by) {
                    return RemovalSource::Removed(format!("{} say so", format_nodes(&reported_by)));
                }
                if alone_since.get_or_insert_with(Instant::now).elapsed() >= QUORUM_WAIT {
                    return RemovalSource::LeftBehind(reported_by);
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

fn warn_of_false_report(node: NodeId) {
    tracing::warn!(
        %node,
        "that node reports this one as removed, but this one has a quorum and keeps running: the other was recovered \
         alone into a new incarnation; stop it, and let it join again with an empty directory"
    );
}

/// Whether the voters that do not report the removal are too few for a quorum. This node counts as one of them, if it is a voter.
pub(crate) fn no_quorum_is_left(voters: &BTreeSet<NodeId>, reporters: &BTreeSet<NodeId>) -> bool {
    voters.difference(reporters).count() <= voters.len() / 2
}

/// Formats node ids as `node 3` or `nodes 1, 2`.
pub(crate) fn format_nodes(nodes: &BTreeSet<NodeId>) -> String {
    let list: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("node{} {}", if list.len() == 1 { "" } else { "s" }, list.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn p1_one_of_three_cannot_remove_the_others_and_two_can() {
        assert!(!no_quorum_is_left(&set(&[1, 2, 3]), &set(&[2])));
        assert!(no_quorum_is_left(&set(&[1, 2, 3]), &set(&[1, 2])));
        assert!(!no_quorum_is_left(&set(&[1, 2, 3, 4, 5]), &set(&[1, 2])));
        assert!(no_quorum_is_left(&set(&[1, 2, 3, 4, 5]), &set(&[1, 2, 3])));
        assert!(no_quorum_is_left(&set(&[1, 2]), &set(&[1])), "one of two is no quorum");
        assert!(!no_quorum_is_left(&set(&[1, 2, 3]), &set(&[2, 7, 8])), "reports of non-voters do not count");
    }

    #[test]
    fn nodes_are_named() {
        assert_eq!(format_nodes(&set(&[3])), "node 3");
        assert_eq!(format_nodes(&set(&[2, 1])), "nodes 1, 2");
    }
}
