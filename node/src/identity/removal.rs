//! Detects that this node was removed from its cluster: from its own configuration, or from other nodes refusing its key. A refusal is
//! not always trusted: a member that was only cut off and continued alone (`recover --lost-quorum`) has removed all others, in its own
//! incarnation (P1). So as long as this node has a quorum, it stays.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stratavore_model::NodeId;
use stratavore_raft::Handle;
use tokio::sync::watch;

/// How long a node without a quorum waits for one after being told that it was removed: longer than the other members need to restart,
/// all at once.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Pause between two checks while a node reports the removal.
const LOOK: Duration = Duration::from_millis(250);

/// How this node learnt that it is out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RemovalSource {
    /// For good.
    Removed(String),
    /// These nodes report the removal, there is no quorum, and the other members are unresponsive: they may have continued without this
    /// node, and it may hold the only copy of the cluster's earlier state.
    LeftBehind(BTreeSet<NodeId>),
}

/// The nodes that say that this node's key was removed.
#[derive(Debug, Clone)]
pub(crate) struct Removal {
    told: watch::Sender<BTreeSet<NodeId>>,
}

impl Removal {
    pub(crate) fn new() -> Self {
        Self { told: watch::Sender::new(BTreeSet::new()) }
    }

    /// `node` has authenticated as a node, and reports the removal.
    pub(crate) fn told_by(&self, node: NodeId) {
        self.told.send_if_modified(|told| told.insert(node));
    }

    /// Whether any node has reported the removal.
    pub(crate) fn is_told(&self) -> bool {
        !self.told.borrow().is_empty()
    }

    /// Resolves when this node is out.
    pub(crate) async fn happened(&self, raft: Handle) -> RemovalSource {
        let mut left = raft.removed();
        let left = async {
            // An error means that raft has ended, which is reported elsewhere.
            if left.wait_for(|left| *left).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            out = self.proven(&raft) => out,
            () = left => RemovalSource::Removed("it is no longer in the raft membership".to_owned()),
        }
    }

    async fn proven(&self, raft: &Handle) -> RemovalSource {
        let mut told = self.told.subscribe();
        let mut ignored = BTreeSet::new();
        let (mut with_quorum_since, mut alone_since) = (None, None);
        loop {
            // The sender is part of `self`.
            let by =
                told.wait_for(|told| !told.is_empty()).await.map(|told| told.clone()).unwrap_or_default();
            if raft.is_fresh() {
                alone_since = None;
                // A node that is on its way out still hears the leader for a moment.
                if with_quorum_since.get_or_insert_with(Instant::now).elapsed() >= TIMEOUT {
                    with_quorum_since = None;
                    self.told.send_replace(BTreeSet::new());
                    by.into_iter().filter(|node| ignored.insert(*node)).for_each(refuted);
                }
            } else {
                with_quorum_since = None;
                let voters = raft.membership().voters().collect();
                if no_quorum_is_left(&voters, &by) {
                    return RemovalSource::Removed(format!("{} say so", names(&by)));
                }
                if alone_since.get_or_insert_with(Instant::now).elapsed() >= TIMEOUT {
                    return RemovalSource::LeftBehind(by);
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

fn refuted(node: NodeId) {
    tracing::warn!(
        %node,
        "that node reports this one as removed, but this one has a quorum and keeps running: the other was recovered \
         alone into a new incarnation; stop it, and let it join again with an empty directory"
    );
}

/// Whether the members that do not report the removal, including this node, are too few for a quorum.
pub(crate) fn no_quorum_is_left(voters: &BTreeSet<NodeId>, told: &BTreeSet<NodeId>) -> bool {
    voters.difference(told).count() <= voters.len() / 2
}

/// `node 3`, or `nodes 1, 2`.
pub(crate) fn names(nodes: &BTreeSet<NodeId>) -> String {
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
        assert!(!no_quorum_is_left(&set(&[1, 2, 3]), &set(&[2, 7, 8])), "who had no vote has none here");
    }

    #[test]
    fn nodes_are_named() {
        assert_eq!(names(&set(&[3])), "node 3");
        assert_eq!(names(&set(&[2, 1])), "nodes 1, 2");
    }
}
