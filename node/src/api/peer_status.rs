//! Collects the status of the other nodes for `stratavore status`. The nodes are asked concurrently and with a short time limit.
//! A node that does not reply in time is shown as unreachable, and its details come from the replicated state.
//!
//! This file also estimates when runners will be stopped during an outage. When a `stop` runner's hold runs out, the host stops
//! the runner without an order from the cluster. This is called a *self-stop*.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use stratavore_model::host::LeaseBound;
use stratavore_model::state::query;
use stratavore_model::{HostId, NodeId, NodeRecord, OnDisconnect, State};
use stratavore_proto::v1::{self, GetStatusResponse};
use stratavore_raft::{MembershipView, RaftMetrics, Role};

use crate::api::Api;

/// A node on the same site answers in a few milliseconds. The limit is short so that a hung node does not make `status` slow.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// A host stops a runner after this percentage of the runner's hold, to allow for clock drift (rule P5 in docs/internals/protocol.md).
const HOLD_PERCENT: i64 = 99;

/// The replies of the other nodes.
#[derive(Debug, Default)]
pub(super) struct Survey {
    nodes: BTreeMap<NodeId, v1::Node>,
    /// The remaining time of each host's lease, by host id.
    lease_ms_left: BTreeMap<String, i64>,
}

impl Survey {
    fn from_replies(replies: impl IntoIterator<Item = (NodeId, GetStatusResponse)>) -> Self {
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
    /// Asks every other node for its status.
    pub(super) async fn survey(&self) -> Survey {
        let others: Vec<NodeId> = self.raft.read(|state| {
            state.nodes().filter(|node| !node.removed && node.id != self.node).map(|node| node.id).collect()
        });
        Survey::from_replies(
            join_all(others.into_iter().map(|node| self.request_status(node))).await.into_iter().flatten(),
        )
    }

    /// Asks only the leader for its status, in order to learn the hosts' leases. The result is empty if this node is the leader,
    /// or if there is no leader.
    pub(super) async fn survey_leader(&self) -> Survey {
        match self.raft.metrics().leader.filter(|leader| *leader != self.node) {
            Some(leader) => Survey::from_replies(self.request_status(leader).await),
            None => Survey::default(),
        }
    }

    async fn request_status(&self, node: NodeId) -> Option<(NodeId, GetStatusResponse)> {
        let reply = tokio::time::timeout(REPLY_TIMEOUT, self.channels.fetch_status(node)).await.ok()??;
        Some((node, reply))
    }
}

/// This node's own status.
#[derive(Clone)]
pub(super) struct LocalStatus {
    pub(super) raft_metrics: RaftMetrics,
    /// The reason why this node is quarantined. Empty if it is not quarantined.
    pub(super) quarantined: String,
    /// How far this node's clock is ahead of the median of the voters' clocks, if that is known.
    pub(super) clock_ahead_ms: Option<i64>,
    /// Other problems that need an operator's action.
    pub(super) alarms: Vec<String>,
    pub(super) store_catching_up: bool,
    pub(super) store_short_of_room: bool,
}

/// Builds the status of the node that `record` describes. `local` is set if that node is this node; `reply` is set if it is
/// another node and has replied. If neither is set, the node's role is inferred from `leader` and `membership`.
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
        (Some(local), _) => v1::Node {
            role: local.raft_metrics.role.as_str().to_owned(),
            term: local.raft_metrics.term,
            last_applied: local.raft_metrics.last_applied,
            quarantined: local.quarantined,
            clock_ahead_ms: local.clock_ahead_ms,
            alarms: local.alarms,
            store_catching_up: local.store_catching_up,
            store_short_of_room: local.store_short_of_room,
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

/// Returns a lower bound for the time until the first self-stop, assuming that no more leases are renewed. `since_quorum` is the
/// time since this node last knew that the leader had a quorum.
///
/// Returns `None` if `since_quorum` is `None`, or if no runner would be stopped. For example, the host of a single-host cluster
/// never stops its runners. Its lease does not expire, because there is no other host that could take over the runners (rule P13).
pub(super) fn ms_until_self_stop(state: &State, since_quorum: Option<Duration>) -> Option<i64> {
    let with_expiring_lease = state.hosts().filter(|host| host.lease.bound == LeaseBound::Bounded);
    let runners = with_expiring_lease.flat_map(|host| state.runners_on(host.id));
    // A runner's effective `--on-disconnect` policy and hold can differ from those given at launch. For example, planned
    // maintenance extends the hold.
    let stopped_on_disconnect = runners.filter(|runner| {
        !runner.state.is_ended() && query::effective_policy(state, runner) == OnDisconnect::Stop
    });
    let shortest_hold_ms =
        stopped_on_disconnect.map(|runner| query::effective_hold_ms(state, runner)).min()?;
    Some(hold_ms_left(shortest_hold_ms, state.cluster()?.lease.renew_ms, since_quorum?))
}

/// Computes how much of a hold is left. The result assumes the worst case: that the host's last successful renewal was one
/// renewal period (`renew_ms`) before the last time at which the leader is known to have had a quorum.
fn hold_ms_left(hold_ms: u64, renew_ms: u64, since_quorum: Duration) -> i64 {
    let to_i64 = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let since_quorum = i64::try_from(since_quorum.as_millis()).unwrap_or(i64::MAX);
    let usable_hold_ms = to_i64(hold_ms) / 100 * HOLD_PERCENT;
    usable_hold_ms.saturating_sub(to_i64(renew_ms)).saturating_sub(since_quorum).max(0)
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
