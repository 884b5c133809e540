//! The leader's loop that announces nodes that go and return. Without it the first sign of a dead node would be the death of a second.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_model::command::RecordNodePresence;
use stratavore_model::{Command, NodeId, State};
use tokio_util::sync::CancellationToken;

use crate::term::Term;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// A restart is over before a node has missed this many checks.
const MISSES_MAX: u32 = 5;

/// Runs until the term of `leader`, which is this node, ends.
pub(crate) async fn run(term: Term, leader: NodeId, stop: CancellationToken) {
    let mut misses = BTreeMap::<NodeId, u32>::new();
    let watch = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let members = |state: &State| -> Vec<_> {
                let nodes = state.nodes().filter(|node| !node.removed);
                nodes.map(|node| (node.id, node.is_unreachable)).collect()
            };
            for (node, is_announced) in term.raft.read(members) {
                let is_reachable = node == leader || term.raft.answers(node).await;
                let missed = misses.entry(node).or_default();
                *missed = if is_reachable { 0 } else { missed.saturating_add(1) };
                let has_changed = if is_announced { is_reachable } else { *missed >= MISSES_MAX };
                if has_changed {
                    // If this fails, the next check finds the same.
                    term.propose(Command::RecordNodePresence(RecordNodePresence { node, is_reachable }))
                        .await
                        .ok();
                }
            }
        }
    };
    stop.run_until_cancelled(Box::pin(watch)).await;
}
