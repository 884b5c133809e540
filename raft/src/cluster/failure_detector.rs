//! Detects that the Raft leader's process has exited, and starts an election without waiting for the usual timeouts.
//!
//! Every follower keeps a stream open to the leader and sends a request on it twice a second. When that stream breaks, the
//! follower connects to the leader's Raft port. A refused connection means that the machine is up and the process is gone. The
//! follower then cancels the leader lease (the time after a heartbeat during which a follower refuses to vote). Next it starts
//! a pre-vote, the trial round that precedes a real election.
//!
//! This is safe because no step of the election is skipped. A quorum must grant the pre-vote, and each node does so only if it
//! has detected the exit too or its own leader lease has expired. Cancelling the lease early cannot cause stale answers either,
//! because a leader never takes the lease as proof that it still leads. Instead, the leader checks with a quorum before it
//! answers a read or a host's keep-alive message (rule P5 in docs/internals/protocol.md).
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

/// The capacity of the channel [`FailureDetector::broken_streams`]. It can be small, because only a broken stream to the leader
/// matters.
pub(crate) const BROKEN_STREAMS_MAX: usize = 4;

/// The total time for probing the leader's port. The first probe can be too early, because an exiting process might close its port
/// a few milliseconds after its streams. Probing for longer than this would gain nothing over the ordinary election timeout.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_millis(5);

/// Voters campaign one after another with this delay, so that they do not split the vote. The delay is long enough for a
/// pre-vote and a vote, which take two connection setups, two round trips and two disk syncs.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(150);

/// Interval between repeated pre-votes. They are repeated because the other nodes notice the failure at different times.
const PRE_VOTE_INTERVAL: Duration = Duration::from_millis(25);

/// How many times a pre-vote is repeated before the election is left to the ordinary timeouts.
const PRE_VOTE_RETRIES: u32 = 20;

/// The task that probes the leader when a stream to it breaks.
pub(crate) struct FailureDetector {
    /// This node's Raft instance.
    pub(crate) core: Core,
    pub(crate) network: Network,
    /// Receives a node's id whenever a stream to that node breaks.
    pub(crate) broken_streams: mpsc::Receiver<NodeId>,
}

impl FailureDetector {
    /// Runs until all senders of `broken_streams` are dropped.
    pub(crate) async fn run(mut self) {
        while let Some(node) = self.broken_streams.recv().await {
            let old_leadership = self.core.current_leadership();
            if old_leadership.leader == Some(node) && self.refuses_connections(node).await {
                self.replace_leader(node, old_leadership).await;
            }
        }
    }

    /// Whether the node's machine refuses connections to its port.
    async fn refuses_connections(&self, node: NodeId) -> bool {
        let Some(address) = self.core.raft_address(node) else { return false };
        let probes = async {
            loop {
                match self.network.check_reachable(node, &address).await {
                    Ok(()) => return false,
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
                    Err(_) => sleep(PROBE_PAUSE).await,
                }
            }
        };
        timeout(PROBE_TIMEOUT, probes).await.unwrap_or(false)
    }

    /// Campaigns until the term or the leader differs from `old_leadership`. Voters with lower ids campaign first.
    async fn replace_leader(&self, dead_leader: NodeId, old_leadership: Leadership) {
        tracing::info!(node = %dead_leader, term = old_leadership.term, "the leader's process has exited; electing a new leader");
        self.cancel_leader_lease(dead_leader).await;
        // A node can be unwilling to lead, for example because its replicated state is damaged. It then only votes.
        let Some(position) = self.campaign_position(dead_leader).filter(|_| self.core.is_willing_to_lead())
        else {
            return;
        };
        let mut leadership = self.core.leadership.clone();
        let mut wait = CAMPAIGN_STAGGER * position;
        for _ in 0..=PRE_VOTE_RETRIES {
            // Stop as soon as the term or the leader changes. Another node's election counts too, because it raises this node's
            // term. If nothing changes within `wait`, `elect(true)` starts a pre-vote.
            let changed = leadership.wait_for(|current| {
                current.term != old_leadership.term || current.leader != old_leadership.leader
            });
            if timeout(wait, changed).await.is_ok() || self.core.raft.trigger().elect(true).await.is_err() {
                return;
            }
            wait = PRE_VOTE_INTERVAL;
        }
    }

    /// Lets this node vote and campaign at once. openraft drops the leader lease when the leader announces a transfer of
    /// leadership, so this function gives openraft such an announcement as if it came from the dead leader.
    async fn cancel_leader_lease(&self, dead_leader: NodeId) {
        let vote = self.core.raft.metrics().borrow_watched().vote;
        // If this node has meanwhile voted for another node, the dead leader has no lease left to cancel.
        if vote.leader_id.voted_for != dead_leader.0 {
            return;
        }
        let request = TransferLeaderRequest::new(vote, dead_leader.0, None);
        if let Err(error) = self.core.raft.handle_transfer_leader(request).await {
            tracing::debug!(%error, "cannot cancel the leader lease, because Raft has stopped");
        }
    }

    /// How many voters campaign before this node. `None` if this node is not a voter.
    fn campaign_position(&self, dead_leader: NodeId) -> Option<u32> {
        let me = self.core.id();
        let voters = self.core.voters();
        let before = voters.iter().filter(|voter| **voter != dead_leader && **voter < me).count();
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
        // Node 1 is the leader. Each follower needs a stream to it that can break. The proposals above made node 2 open a
        // stream, and this read (`linearize`) makes node 3 open one.
        nodes[&3].handle().linearize().await.unwrap();
        nodes.get_mut(&1).unwrap().stop().await;
        for id in [2, 3] {
            let mut leadership = nodes[&id].handle().leadership();
            let new_leader =
                leadership.wait_for(|current| current.leader.is_some_and(|leader| leader != NodeId(1)));
            timeout(TIMEOUT, new_leader).await.expect("a new leader should be elected").unwrap();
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

    /// The prefix `p21` refers to rule P21 (cluster members) in docs/internals/protocol.md.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn p21_a_leader_with_a_wrong_recorded_address_stays_leader() {
        let nodes = cluster_with(timings_without_elections()).await;
        let leader = nodes[&1].handle();
        let term = leader.metrics().term;
        // Record an address for the leader that refuses connections. The followers can then no longer connect to the leader,
        // but the streams that the leader has opened to them keep working.
        let (_socket, wrong_address) = refusing_port();
        leader.set_address(&leader.membership(), NodeId(1), wrong_address).await.unwrap();
        let last = propose(leader, 10..20).await;
        for id in [2, 3] {
            wait_until_applied(&nodes[&id], last).await;
            // The timeout is long enough for every follower to have tried a pre-vote.
            assert!(
                timeout(4 * CAMPAIGN_STAGGER, nodes[&id].handle().linearize()).await.is_err(),
                "the read should time out, because the follower cannot connect to the leader"
            );
        }
        propose(leader, 20..30).await;
        assert_eq!(nodes.values().map(term_of).collect::<Vec<_>>(), [term; 3]);
    }

    fn term_of(node: &Node) -> u64 {
        node.handle().metrics().term
    }
}
