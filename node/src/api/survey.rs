//! Collects the status of the other nodes for `stratavore status`. They are asked concurrently and with a short time limit. A node that
//! does not reply in time is shown as unreachable, with the data that the replicated state has about it.
//!
//! This file also estimates when runners will stop during an outage. A host renews its lease with the leader regularly. If renewals fail,
//! it stops each runner with the policy `stop` once that runner's hold has passed. A hold is the time allowed without contact.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use stratavore_model::host::LeaseBound;
use stratavore_model::{HostId, NodeId, NodeRecord, OnDisconnect, State, query};
use stratavore_proto::v1::{self, GetStatusResponse};
use stratavore_raft::{MembershipView, RaftMetrics, Role};

use crate::api::Api;

/// A node on the same site answers in a few milliseconds; a frozen one must not make `status` slow.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// An agent stops a runner after this percentage of its hold, to allow for clock drift (rule P5 in docs/protocol.md).
const HOLD_PERCENT: i64 = 99;

/// The replies of the other nodes.
#[derive(Debug, Default)]
pub(super) struct Survey {
    nodes: BTreeMap<NodeId, v1::Node>,
    /// The remaining time of each host's lease, by host id.
    lease_ms_left: BTreeMap<String, i64>,
}

impl Survey {
    fn of(replies: impl IntoIterator<Item = (NodeId, GetStatusResponse)>) -> Self {
        let mut survey = Self::default();
        for (id, reply) in replies {
            survey.nodes.extend(reply.nodes.into_iter().find(|node| node.id == id.0).map(|node| (id, node)));
            let leases = reply.hosts.into_iter().filter_map(|host| Some((host.id, host.lease_ms_left?)));
            survey.lease_ms_left.extend(leases);
        }
        survey
    }

    /// Returns what a node reported about itself.
    pub(super) fn node(&self, id: NodeId) -> Option<&v1::Node> {
        self.nodes.get(&id)
    }

    /// Returns the remaining time of a host's lease, which only the leader's reply contains.
    pub(super) fn lease_ms_left(&self, host: HostId) -> Option<i64> {
        self.lease_ms_left.get(host.as_str()).copied()
    }
}

impl Api {
    /// Asks every other node.
    pub(super) async fn survey(&self) -> Survey {
        let others: Vec<NodeId> = self.raft.read(|state| {
            state.nodes().filter(|node| !node.removed && node.id != self.node).map(|node| node.id).collect()
        });
        Survey::of(join_all(others.into_iter().map(|node| self.ask(node))).await.into_iter().flatten())
    }

    /// Asks only the leader, for the leases. The result is empty if this node is the leader or there is none.
    pub(super) async fn survey_leader(&self) -> Survey {
        match self.raft.metrics().leader.filter(|leader| *leader != self.node) {
            Some(leader) => Survey::of(self.ask(leader).await),
            None => Survey::default(),
        }
    }

    async fn ask(&self, node: NodeId) -> Option<(NodeId, GetStatusResponse)> {
        let reply = tokio::time::timeout(REPLY_TIMEOUT, self.channels.status(node)).await.ok()??;
        Some((node, reply))
    }
}

/// This node's own status.
#[derive(Clone)]
pub(super) struct LocalStatus {
    pub(super) raft_metrics: RaftMetrics,
    /// Why this node refuses to serve requests; empty while it serves them.
    pub(super) quarantined: String,
    /// How far this node's clock is ahead of the median of the voters' clocks, if that is known.
    pub(super) clock_ahead_ms: Option<i64>,
    /// Other problems that need an operator's action.
    pub(super) alarms: Vec<String>,
}

/// Builds a node's status from `local` if it is this node, otherwise from its reply. Without either, its role is inferred from the Raft
/// membership.
pub(super) fn node_to_proto(
    record: &NodeRecord,
    local: Option<LocalStatus>,
    reply: Option<&v1::Node>,
    leader: Option<NodeId>,
    membership: &MembershipView,
) -> v1::Node {
    let voter = membership.voters().any(|voter| voter == record.id);
    let assumed_role = match (leader == Some(record.id), voter) {
        (true, _) => Role::Leader,
        (false, true) => Role::Follower,
        (false, false) => Role::Learner,
    };
    let reachable = local.is_some() || reply.is_some();
    let reported = match (local, reply) {
        (Some(LocalStatus { raft_metrics, quarantined, clock_ahead_ms, alarms }), _) => v1::Node {
            role: raft_metrics.role.as_str().to_owned(),
            term: raft_metrics.term,
            last_applied: raft_metrics.last_applied,
            quarantined,
            clock_ahead_ms,
            alarms,
            ..Default::default()
        },
        (None, Some(reply)) => reply.clone(),
        (None, None) => v1::Node { role: assumed_role.as_str().to_owned(), ..Default::default() },
    };
    v1::Node {
        id: record.id.0,
        address: record.addresses.grpc.clone(),
        reachable,
        version: record.version.clone(),
        voter,
        ..reported
    }
}

/// Returns a lower bound for the time until the first runner stops itself if no more leases are renewed. `since_quorum` is the time since
/// this node last knew that the leader had a quorum. Returns `None` if that is unknown, or if no runner would stop, as on a cluster's
/// only host, whose lease never expires (rule P13).
pub(super) fn self_stop_ms(state: &State, since_quorum: Option<Duration>) -> Option<i64> {
    let with_expiring_lease = state.hosts().filter(|host| host.lease.bound == LeaseBound::Bounded);
    let runners = with_expiring_lease.flat_map(|host| state.runners_on(host.id));
    let may_stop = runners.filter(|runner| {
        !runner.state.is_ended() && query::effective_policy(state, runner) == OnDisconnect::Stop
    });
    let hold = may_stop.map(|runner| query::hold_ms(state, runner)).min()?;
    Some(hold_ms_left(hold, state.cluster()?.lease.renew_ms, since_quorum?))
}

/// Computes the time left of a hold. It assumes the worst case, in which the host's last successful renewal was one renewal period before
/// the last known quorum.
fn hold_ms_left(hold_ms: u64, renew_ms: u64, since_quorum: Duration) -> i64 {
    let ms = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let since_quorum = i64::try_from(since_quorum.as_millis()).unwrap_or(i64::MAX);
    let hold = ms(hold_ms) / 100 * HOLD_PERCENT;
    hold.saturating_sub(ms(renew_ms)).saturating_sub(since_quorum).max(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p13_the_time_until_self_stop_is_never_overestimated() {
        assert_eq!(hold_ms_left(120_000, 2_000, Duration::ZERO), 116_800);
        assert_eq!(hold_ms_left(120_000, 2_000, Duration::from_secs(100)), 16_800);
        assert_eq!(hold_ms_left(120_000, 2_000, Duration::from_secs(1000)), 0);
    }
}
