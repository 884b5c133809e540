//! Tracks which node is the leader, lets a node decline to lead, and transfers leadership to another voter on request. "The core"
//! is the running openraft instance, and `shared.core` is this crate's wrapper around it.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use model::{Millis, NodeId};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal as CoreFatal;
use stratavore_model as model;
use stratavore_proto::raft as pb;
use tokio::sync::watch;

use crate::client::core::{LeaderClock, leads_alone};
use crate::client::handle::{Handle, Leadership, Raft};
use crate::error::TransferError;
use crate::fatal::FatalFailures;

/// How long the leader waits for a successor to catch up with its log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A node that lags by at most this many entries counts as caught up, because it gets the rest within one round trip.
pub(crate) const CAUGHT_UP_LAG: u64 = 100;

/// How long to wait for one transfer before trying the next candidate. This is ample for an election, which takes two round trips
/// and two disk syncs.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for an ordinary election after all transfers have failed, as a multiple of the longest election timeout.
const ELECTION_WAIT_FACTOR: u32 = 6;

/// Pause between two checks of a successor's log.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Handle {
    /// Returns a receiver that tracks the current leader and term. Works on every node.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.core.leadership.clone()
    }

    /// Sets whether this node is willing to lead. A node whose replicated state is damaged must be set to unwilling (rule P24 in
    /// docs/internals/protocol.md). A restart resets the setting to true.
    ///
    /// An unwilling node still votes and keeps its log, but it accepts no transfer of leadership. It campaigns only as a last
    /// resort, when no other node can win. If it does become the leader, or already is, it transfers leadership as soon as
    /// possible.
    pub fn set_willing_to_lead(&self, is_willing: bool) {
        self.shared.core.set_willing_to_lead(is_willing);
    }

    /// Whether this node is willing to lead.
    #[must_use]
    pub fn is_willing_to_lead(&self) -> bool {
        self.shared.core.is_willing_to_lead()
    }

    /// Sets the clock that timestamps log entries while this node leads (rule P4). This includes entries that other nodes forward
    /// to it. Without a clock, an entry keeps the time that its proposer gave it.
    pub fn set_leader_clock(&self, clock: LeaderClock) {
        self.shared.core.set_leader_clock(clock);
    }

    /// Reads the clock that was set with [`Self::set_leader_clock`], or returns `fallback` if none is set. The leader's
    /// background tasks use this as the current time.
    #[must_use]
    pub fn leader_time_or(&self, fallback: Millis) -> Millis {
        self.shared.core.clock_time().unwrap_or(fallback)
    }

    /// Transfers leadership to `to`, and waits until another node leads. If `to` is `None`, it tries the willing voters, starting
    /// with the one that has the longest log. Returns the new leader.
    ///
    /// # Errors
    /// See [`TransferError`]. The leader might still change after [`TransferError::Failed`], but not after the other errors.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let current = self.shared.core.current_leadership();
        if !current.is_leader {
            return Err(TransferError::NotLeader { leader: current.leader });
        }
        let candidates = self.find_candidates(to).await?;
        let mut leadership = self.leadership();
        let mut transfer_started = false;
        for candidate in &candidates {
            if !self.wait_until_caught_up(*candidate).await {
                tracing::info!(node = %candidate, "this candidate is too far behind to take over leadership");
                continue;
            }
            tracing::info!(node = %candidate, "handing leadership over");
            let trigger = self.raft().trigger();
            trigger
                .transfer_leader(candidate.0)
                .await
                .map_err(|error| TransferError::Failed(error.to_string()))?;
            transfer_started = true;
            if let Some(leader) = wait_for_other_leader(&mut leadership, TRANSFER_TIMEOUT).await {
                return Ok(leader);
            }
        }
        if !transfer_started {
            return Err(TransferError::Refused("no other voter has caught up with the leader's log".into()));
        }
        self.force_election(&mut leadership).await
    }

    /// Returns the other voters that respond and are willing to lead, sorted by log length, longest first. If `to` is set, only
    /// that voter is considered.
    async fn find_candidates(&self, to: Option<NodeId>) -> Result<Vec<NodeId>, TransferError> {
        let me = self.shared.core.id();
        let membership = self.membership();
        let mut voters: Vec<NodeId> = membership.voters().filter(|voter| *voter != me).collect();
        if let Some(to) = to {
            if to == me {
                return Err(TransferError::Refused(format!("node {to} leads already")));
            }
            if !voters.contains(&to) {
                return Err(TransferError::Refused(format!("node {to} is not a voter")));
            }
            voters = vec![to];
        }
        let requests =
            voters.iter().map(|voter| async { (*voter, self.check_willing_to_lead(*voter).await) });
        let answers = futures::future::join_all(requests).await;
        let refusals: Vec<String> =
            answers.iter().filter_map(|(_, answer)| answer.as_ref().err().cloned()).collect();
        let replicated_upto = self.shared.core.matched_indexes();
        let mut willing: Vec<NodeId> =
            answers.into_iter().filter(|(_, answer)| answer.is_ok()).map(|(voter, _)| voter).collect();
        willing.sort_by_key(|voter| Reverse(replicated_upto.get(&voter.0).copied().unwrap_or(0)));
        match willing.is_empty() {
            false => Ok(willing),
            true if refusals.is_empty() => Err(TransferError::Refused("there is no other voter".into())),
            true => Err(TransferError::Refused(refusals.join("; "))),
        }
    }

    async fn check_willing_to_lead(&self, node: NodeId) -> Result<(), String> {
        // `StandingResponse` is the protobuf message in which a node reports its status.
        let status = self.peer_status(node).await?;
        match status {
            pb::StandingResponse { leaving: true, .. } => Err(format!("node {node} is stopping")),
            pb::StandingResponse { may_lead: false, .. } => Err(format!("node {node} may not lead")),
            _ => Ok(()),
        }
    }

    async fn wait_until_caught_up(&self, node: NodeId) -> bool {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while !self.is_caught_up(node) {
            if Instant::now() >= deadline || !self.shared.core.current_leadership().is_leader {
                return false;
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        true
    }

    /// Stops the heartbeats, so that the other nodes hold an ordinary election. This is needed when a transfer has begun but no
    /// node took over. This node cannot simply go on leading, because openraft accepts no more proposals once a transfer has
    /// begun.
    async fn force_election(
        &self,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> Result<NodeId, TransferError> {
        tracing::warn!("no node took over leadership, so an ordinary election will choose the leader");
        let config = self.raft().runtime_config();
        config.heartbeat(false);
        let wait = Duration::from_millis(self.raft().config().election_timeout_max) * ELECTION_WAIT_FACTOR;
        let leader = wait_for_other_leader(leadership, wait).await;
        config.heartbeat(true);
        leader.ok_or_else(|| TransferError::Failed("no other node could be elected".into()))
    }
}

/// Waits until another node leads.
async fn wait_for_other_leader(
    leadership: &mut watch::Receiver<Leadership>,
    max_wait: Duration,
) -> Option<NodeId> {
    let other = leadership.wait_for(|current| !current.is_leader && current.leader.is_some());
    tokio::time::timeout(max_wait, other).await.ok()?.ok()?.leader
}

/// Follows the core's metrics until the core ends. Publishes changes of leadership to `leadership` and this node's removal from
/// the cluster to `removed`, and reports a crash of the core to `fatal`. Also pauses the core's heartbeat timer while this node
/// leads a single-node cluster, so that an idle node does not wake up needlessly.
pub(crate) async fn watch_core(
    raft: Raft,
    leadership: watch::Sender<Leadership>,
    removed: watch::Sender<bool>,
    fatal: FatalFailures,
) {
    let me = *raft.node_id();
    let mut metrics = raft.metrics();
    let mut was_member = false;
    let mut was_alone = false;
    loop {
        let is_alone = leads_alone(&metrics.borrow_watched());
        // The call wakes the core, which then publishes its metrics again.
        if is_alone != was_alone {
            raft.runtime_config().tick(!is_alone);
            was_alone = is_alone;
        }
        let (current, failure) = {
            let latest = metrics.borrow_watched();
            // A node counts as removed only when the membership changes from listing it to not listing it. Being unlisted is not
            // enough, because a new node that is catching up also applies memberships from before it joined.
            let is_member = latest.committed_membership_config.membership().get_node(&me).is_some();
            if was_member && !is_member {
                removed.send_replace(true);
            }
            was_member = is_member;
            let is_leader = latest.state == ServerState::Leader && latest.running_state.is_ok();
            let leader = latest.current_leader.map(NodeId);
            let current = Leadership { leader, term: latest.current_term, is_leader };
            (current, latest.running_state.as_ref().err().cloned())
        };
        leadership.send_if_modified(|before| std::mem::replace(before, current) != current);
        match failure {
            None => {}
            // A clean shutdown ends the core too.
            Some(CoreFatal::Stopped) => return,
            Some(failure) => return fatal.report(format!("the raft core has ended: {failure}")),
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::three_nodes::{Node, TIMEOUT};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_core_of_a_single_idle_node_comes_to_rest() {
        let node = Node::start(1).await;
        let mut metrics = node.handle().raft().metrics();
        let rest =
            async { while tokio::time::timeout(Duration::from_secs(1), metrics.changed()).await.is_ok() {} };
        tokio::time::timeout(TIMEOUT, rest).await.expect("the core keeps publishing its metrics");
        assert!(leads_alone(&metrics.borrow_watched()));
    }
}
