//! Detects that the leader's process has exited, and replaces it without waiting for its lease and an election timeout.
//!
//! Every follower keeps a stream open to its leader and sends a request on it twice a second. When that stream breaks, the follower
//! dials the leader's raft port: a refused connection means that the machine is up and nothing listens there. The follower then
//! disregards the dead leader's lease and asks for a pre-vote. No step of the election is skipped: a quorum must agree to hold one,
//! which other nodes do only if they have detected the same or have not heard from the leader for its lease; then the term is
//! incremented and votes are synced. No read or grant depends on that lease (P5: they are confirmed by a quorum round). A leader that is
//! cut off, frozen or without power refuses no connection; the ordinary timeouts handle that case.

use std::io;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use stratavore_model::NodeId;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::client::core::Core;
use crate::client::handle::Leadership;
use crate::network::client::Network;

/// Maximum broken streams waiting to be checked. Only one node leads, so more would add no information.
pub(crate) const LOSSES_MAX: usize = 4;

/// Timeout for all probes of the port: an exiting process closes its streams and its port within milliseconds of each other, in any
/// order. Anything longer is no faster than an election timeout.
const LOOK_TIMEOUT: Duration = Duration::from_millis(500);

/// Between two looks.
const LOOK_PAUSE: Duration = Duration::from_millis(5);

/// Delay between two voters' turns, so that they do not split the vote: a pre-vote and a vote take two connections, two round trips and
/// two syncs.
const TURN: Duration = Duration::from_millis(150);

/// Interval between repeated pre-votes: the other nodes notice the failure at different times.
const AGAIN: Duration = Duration::from_millis(25);

/// Maximum pre-votes; after them the ordinary timeouts decide.
const ROUNDS: u32 = 20;

/// The task that investigates broken streams.
pub(crate) struct FailureDetector {
    pub(crate) core: Core,
    pub(crate) network: Network,
    /// Nodes to which a stream broke.
    pub(crate) losses: mpsc::Receiver<NodeId>,
}

impl FailureDetector {
    /// Runs as long as streams may be lost.
    pub(crate) async fn run(mut self) {
        while let Some(node) = self.losses.recv().await {
            let seen = self.core.now();
            if seen.leader == Some(node) && self.is_gone(node).await {
                self.replace(node, seen).await;
            }
        }
    }

    /// Whether the node's machine refuses connections to its port.
    async fn is_gone(&self, node: NodeId) -> bool {
        let Some(address) = self.core.raft_address(node) else { return false };
        let looks = async {
            loop {
                match self.network.dial(node, &address).await {
                    Ok(()) => return false,
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
                    Err(_) => sleep(LOOK_PAUSE).await,
                }
            }
        };
        timeout(LOOK_TIMEOUT, looks).await.unwrap_or(false)
    }

    /// Has the leader of `seen` replaced, in the order of the voters' ids.
    async fn replace(&self, dead: NodeId, seen: Leadership) {
        tracing::info!(node = %dead, term = seen.term, "the leader's process has ended, another is elected");
        self.set_lease_aside(dead).await;
        let Some(turn) = self.turn(dead).filter(|_| self.core.may_lead()) else { return };
        let mut leadership = self.core.leadership.clone();
        let mut wait = TURN * turn;
        for _ in 0..=ROUNDS {
            // Another node's election increments the term here too.
            let moved = leadership.wait_for(|now| now.term != seen.term || now.leader != seen.leader);
            if timeout(wait, moved).await.is_ok() || self.core.raft.trigger().elect(true).await.is_err() {
                return;
            }
            wait = AGAIN;
        }
    }

    /// As followers do for a leader that hands over: until the next vote, its lease forbids no election here.
    async fn set_lease_aside(&self, dead: NodeId) {
        let vote = self.core.raft.metrics().borrow_watched().vote;
        if vote.leader_id.voted_for != dead.0 {
            return;
        }
        let request = TransferLeaderRequest::new(vote, dead.0, None);
        if let Err(error) = self.core.raft.handle_transfer_leader(request).await {
            tracing::debug!(%error, "the core has ended");
        }
    }

    /// How many voters campaign before this one; `None` if it is not a voter.
    fn turn(&self, dead: NodeId) -> Option<u32> {
        let me = self.core.id();
        let voters = self.core.voters();
        let before = voters.iter().filter(|voter| **voter != dead && **voter < me).count();
        voters.contains(&me).then(|| u32::try_from(before).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::timings::RaftTimings;
    use crate::tests::three_nodes::{Node, TIMEOUT, cluster_with, propose, reaches};

    use super::*;

    /// Timings with which no election timeout fires during a test.
    fn endless() -> RaftTimings {
        RaftTimings { election_min_ms: 3_600_000, election_max_ms: 7_200_000, ..RaftTimings::slow() }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_whose_process_ended_is_replaced_before_any_timeout() {
        let mut nodes = cluster_with(endless()).await;
        let last = propose(nodes[&2].handle(), 10..20).await;
        reaches(&nodes[&3], last).await;
        // After this, followers have sent their leader a request: that opens the stream that will break.
        nodes[&3].handle().linearize().await.unwrap();
        nodes.get_mut(&1).unwrap().stop().await;
        for id in [2, 3] {
            let mut leadership = nodes[&id].handle().leadership();
            let other = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != NodeId(1)));
            timeout(TIMEOUT, other).await.expect("another is elected").unwrap();
        }
        propose(nodes[&2].handle(), 20..30).await;
        propose(nodes[&3].handle(), 30..40).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_that_only_lost_its_connections_goes_on() {
        let nodes = cluster_with(endless()).await;
        let last = propose(nodes[&2].handle(), 10..20).await;
        reaches(&nodes[&3], last).await;
        nodes[&3].handle().linearize().await.unwrap();
        let term = nodes[&1].handle().metrics().term;
        nodes[&1].cut_connections();
        // Longer than a round of pre-votes of each would take.
        sleep(4 * TURN).await;
        for node in nodes.values() {
            node.handle().linearize().await.unwrap();
        }
        assert_eq!(nodes.values().map(term_of).collect::<Vec<_>>(), [term; 3]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p21_a_leader_that_is_heard_and_not_found_leads_on() {
        let nodes = cluster_with(endless()).await;
        let leader = nodes[&1].handle();
        let term = leader.metrics().term;
        // Nothing listens on the discard port, and the leader's own streams keep working.
        leader.set_address(&leader.membership(), NodeId(1), "127.0.0.1:9".into()).await.unwrap();
        let last = propose(leader, 10..20).await;
        for id in [2, 3] {
            reaches(&nodes[&id], last).await;
            // Longer than a round of pre-votes of each would take.
            assert!(timeout(4 * TURN, nodes[&id].handle().linearize()).await.is_err(), "it finds the leader");
        }
        propose(leader, 20..30).await;
        assert_eq!(nodes.values().map(term_of).collect::<Vec<_>>(), [term; 3]);
    }

    fn term_of(node: &Node) -> u64 {
        node.handle().metrics().term
    }
}
