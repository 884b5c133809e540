//! Detects that the leader's process has exited, and starts an election without waiting for the usual timeouts.
//!
//! Every follower keeps a stream open to the leader and sends a request on it twice a second. When that stream breaks, the follower
//! connects to the leader's raft port. A refused connection means that the machine is up and the process is gone. The follower then
//! cancels the leader lease (the time after a heartbeat during which it refuses to vote) and asks for a pre-vote.
//!
//! This is safe because no step of the election is skipped. A quorum must grant the pre-vote, and each node does so only if it has
//! detected the exit too or its own leader lease has expired. Reads and the renewals of hosts never rely on the leader lease: a quorum
//! confirms each of them (rule P5 in docs/protocol.md).
//!
//! A leader that is cut off, frozen or without power does not refuse connections. The ordinary timeouts handle those cases.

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
pub(crate) const BROKEN_STREAMS_MAX: usize = 4;

/// Total time for probing the leader's port. An exiting process closes its streams and its port within milliseconds of each other, in any
/// order. A longer wait would be no faster than an election timeout.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_millis(5);

/// Voters campaign one after another with this delay, so that they do not split the vote. It covers a pre-vote and a vote: two
/// connections, two round trips and two syncs.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(150);

/// Interval between repeated pre-votes. They are repeated because the other nodes notice the failure at different times.
const PRE_VOTE_INTERVAL: Duration = Duration::from_millis(25);

/// How often a pre-vote is repeated before the election is left to the ordinary timeouts.
const PRE_VOTE_RETRIES: u32 = 20;

/// The task that probes the leader when a stream to it breaks.
pub(crate) struct FailureDetector {
    pub(crate) core: Core,
    pub(crate) network: Network,
    /// Nodes to which a stream broke.
    pub(crate) broken_streams: mpsc::Receiver<NodeId>,
}

impl FailureDetector {
    /// Runs until all senders of `broken_streams` are dropped.
    pub(crate) async fn run(mut self) {
        while let Some(node) = self.broken_streams.recv().await {
            let observed = self.core.current_leadership();
            if observed.leader == Some(node) && self.refuses_connections(node).await {
                self.replace_leader(node, observed).await;
            }
        }
    }

    /// Whether the node's machine refuses connections to its port.
    async fn refuses_connections(&self, node: NodeId) -> bool {
        let Some(address) = self.core.raft_address(node) else { return false };
        let probes = async {
            loop {
                match self.network.dial(node, &address).await {
                    Ok(()) => return false,
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
                    Err(_) => sleep(PROBE_PAUSE).await,
                }
            }
        };
        timeout(PROBE_TIMEOUT, probes).await.unwrap_or(false)
    }

    /// Campaigns until the term or the leader differs from `observed`. Voters with lower ids campaign first.
    async fn replace_leader(&self, dead: NodeId, observed: Leadership) {
        tracing::info!(node = %dead, term = observed.term, "the leader's process has ended, another is elected");
        self.cancel_leader_lease(dead).await;
        let Some(position) = self.campaign_position(dead).filter(|_| self.core.may_lead()) else {
            return;
        };
        let mut leadership = self.core.leadership.clone();
        let mut wait = CAMPAIGN_STAGGER * position;
        for _ in 0..=PRE_VOTE_RETRIES {
            // Another node's election increments the term here too.
            let changed =
                leadership.wait_for(|now| now.term != observed.term || now.leader != observed.leader);
            if timeout(wait, changed).await.is_ok() || self.core.raft.trigger().elect(true).await.is_err() {
                return;
            }
            wait = PRE_VOTE_INTERVAL;
        }
    }

    /// Lets this node vote and campaign at once. openraft drops the leader lease when the leader announces a transfer of leadership, so
    /// this passes it such an announcement in the dead leader's name.
    async fn cancel_leader_lease(&self, dead: NodeId) {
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
    fn campaign_position(&self, dead: NodeId) -> Option<u32> {
        let me = self.core.id();
        let voters = self.core.voters();
        let before = voters.iter().filter(|voter| **voter != dead && **voter < me).count();
        voters.contains(&me).then(|| u32::try_from(before).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::timings::RaftTimings;
    use crate::tests::three_nodes::{
        Node, TIMEOUT, cluster_with, propose, refusing_port, wait_until_applied,
    };

    use super::*;

    /// Timings with which no election timeout fires during a test.
    fn timings_without_elections() -> RaftTimings {
        RaftTimings { election_min_ms: 3_600_000, election_max_ms: 7_200_000, ..RaftTimings::slow() }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_whose_process_ended_is_replaced_before_any_timeout() {
        let mut nodes = cluster_with(timings_without_elections()).await;
        let last = propose(nodes[&2].handle(), 10..20).await;
        wait_until_applied(&nodes[&3], last).await;
        // The read makes node 3 open its stream to the leader, which will break. Node 2 opened its own with the proposals.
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
    async fn a_leader_that_only_lost_its_connections_stays_leader() {
        let nodes = cluster_with(timings_without_elections()).await;
        let last = propose(nodes[&2].handle(), 10..20).await;
        wait_until_applied(&nodes[&3], last).await;
        nodes[&3].handle().linearize().await.unwrap();
        let term = nodes[&1].handle().metrics().term;
        nodes[&1].cut_connections();
        // Wait long enough for every follower to have tried a pre-vote.
        sleep(4 * CAMPAIGN_STAGGER).await;
        for node in nodes.values() {
            node.handle().linearize().await.unwrap();
        }
        assert_eq!(nodes.values().map(term_of).collect::<Vec<_>>(), [term; 3]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p21_a_leader_with_a_wrong_recorded_address_stays_leader() {
        let nodes = cluster_with(timings_without_elections()).await;
        let leader = nodes[&1].handle();
        let term = leader.metrics().term;
        // The new address refuses connections, and the leader's own streams keep working.
        let (_socket, dead) = refusing_port();
        leader.set_address(&leader.membership(), NodeId(1), dead).await.unwrap();
        let last = propose(leader, 10..20).await;
        for id in [2, 3] {
            wait_until_applied(&nodes[&id], last).await;
            // The timeout is long enough for every follower to have tried a pre-vote.
            assert!(
                timeout(4 * CAMPAIGN_STAGGER, nodes[&id].handle().linearize()).await.is_err(),
                "it finds the leader"
            );
        }
        propose(leader, 20..30).await;
        assert_eq!(nodes.values().map(term_of).collect::<Vec<_>>(), [term; 3]);
    }

    fn term_of(node: &Node) -> u64 {
        node.handle().metrics().term
    }
}
