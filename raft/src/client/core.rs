//! Wraps the running openraft instance, called the core, for the leader's two operations: writing an entry, and confirming with a quorum
//! that this node still leads.
//!
//! [`Core`] holds no reference to the stores, so a peer's open stream does not keep the databases open.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use model::{Millis, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{
    ClientWriteError, Fatal as CoreFatal, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::{LogIdOptionExt, ReadPolicy};
use stratavore_model as model;
use tokio::sync::watch;

use crate::client::handle::{Leadership, Raft};
use crate::error::{ProposeError, ReadError};
use crate::fatal::Fatal;
use crate::types::{Command, LogId, TypeConfig};

/// How long to retry while the leader has no *lease*, which is a recent answer from a quorum. openraft refuses all requests until then.
/// A new leader gets its lease after only one round trip.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);
const LEASE_RETRY: Duration = Duration::from_millis(10);

/// The clock from which the leader takes the timestamp of each entry. Only the leader's time enters the state (rule P4 in
/// docs/protocol.md).
pub type LeaderClock = Arc<dyn Fn() -> Millis + Send + Sync>;

/// A handle to the openraft instance. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) raft: Raft,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// Holds the first failure that has stopped this node, if any.
    pub(crate) fatal: Fatal,
    /// False while this node must not become leader, for example because its state is damaged.
    may_lead: Arc<AtomicBool>,
    /// True once this node has been told to shut down.
    leaving: Arc<AtomicBool>,
    /// The clock for the timestamps of entries; `None` until [`Self::set_stamp`] is called.
    clock: Arc<RwLock<Option<LeaderClock>>>,
}

/// A committed entry. The reply is absent for Raft's own blank and membership entries.
pub(crate) struct Written {
    pub(crate) id: LogId,
    pub(crate) reply: Option<model::Reply>,
}

impl Core {
    pub(crate) fn new(raft: Raft, leadership: watch::Receiver<Leadership>, fatal: Fatal) -> Self {
        let (may_lead, leaving) = (Arc::new(AtomicBool::new(true)), Arc::default());
        Self { raft, leadership, fatal, may_lead, leaving, clock: Arc::default() }
    }

    /// The current leader and term, as far as this node knows.
    pub(crate) fn current_leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(*self.raft.node_id())
    }

    pub(crate) fn may_lead(&self) -> bool {
        self.may_lead.load(Ordering::SeqCst)
    }

    pub(crate) fn set_may_lead(&self, may: bool) {
        self.may_lead.store(may, Ordering::SeqCst);
        self.raft.runtime_config().elect(may);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    pub(crate) fn set_leaving(&self) {
        self.leaving.store(true, Ordering::SeqCst);
    }

    /// Sets the clock from which entries get their timestamps.
    pub(crate) fn set_stamp(&self, clock: LeaderClock) {
        *self.clock.write().unwrap_or_else(PoisonError::into_inner) = Some(clock);
    }

    /// The time by the leader's clock; `None` if no clock has been set.
    pub(crate) fn clock_time(&self) -> Option<Millis> {
        self.clock.read().unwrap_or_else(PoisonError::into_inner).as_ref().map(|clock| clock())
    }

    /// Why openraft has stopped: the failure that this node has recorded, or else openraft's own error.
    pub(crate) fn stop_reason(&self, fatal: &CoreFatal<TypeConfig>) -> String {
        self.fatal.get().unwrap_or_else(|| fatal.to_string())
    }

    /// Replicates `command`. Fails unless this node is the leader.
    pub(crate) async fn write(&self, command: Command) -> Result<Written, ProposeError> {
        let deadline = Instant::now() + LEASE_TIMEOUT;
        loop {
            let error = match self.raft.client_write(command.clone()).await {
                Ok(response) => return Ok(Written { id: response.log_id, reply: response.data.reply }),
                Err(error) => error,
            };
            match error {
                RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                    // openraft refused the command before writing it, so a retry is safe.
                    if !self.is_waiting_for_lease(&forward) || Instant::now() >= deadline {
                        return Err(ProposeError::NotLeader { leader: forward.leader_id.map(NodeId) });
                    }
                    self.wait_before_retry().await;
                }
                RaftError::APIError(error) => return Err(ProposeError::Unknown(error.to_string())),
                RaftError::Fatal(fatal) => return Err(ProposeError::Stopped(self.stop_reason(&fatal))),
            }
        }
    }

    /// Confirms with a quorum that this node leads, and waits until everything committed before is applied here. Returns the log
    /// index that was waited for.
    pub(crate) async fn confirm(&self) -> Result<u64, ReadError> {
        self.retry_until_lease(|| async {
            self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map(|id| id.index())
        })
        .await
    }

    /// Confirms with a quorum that this node leads. A node that has applied the returned index has seen everything that was committed
    /// before the call.
    pub(crate) async fn read_index(&self) -> Result<u64, ReadError> {
        self.retry_until_lease(|| async {
            self.raft.get_read_log_id(ReadPolicy::ReadIndex).await.map(|(id, _)| id.index())
        })
        .await
    }

    /// Runs a confirmation round, and retries while this node leads but has no lease yet.
    async fn retry_until_lease<F>(&self, round: impl Fn() -> F) -> Result<u64, ReadError>
    where
        F: Future<Output = Result<u64, RaftError<TypeConfig, LinearizableReadError<TypeConfig>>>>,
    {
        let deadline = Instant::now() + LEASE_TIMEOUT;
        loop {
            match round().await {
                Ok(index) => return Ok(index),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    if !self.is_waiting_for_lease(&forward) || Instant::now() >= deadline {
                        return Err(ReadError::NotLeader { leader: forward.leader_id.map(NodeId) });
                    }
                    self.wait_before_retry().await;
                }
                Err(RaftError::APIError(error)) => return Err(ReadError::Unavailable(error.to_string())),
                Err(RaftError::Fatal(fatal)) => return Err(ReadError::Stopped(self.stop_reason(&fatal))),
            }
        }
    }

    /// Whether openraft refused the request only because this leader is still waiting for a quorum to answer.
    fn is_waiting_for_lease(&self, forward: &ForwardToLeader<TypeConfig>) -> bool {
        let me = *self.raft.node_id();
        match forward.reason {
            ForwardReason::LeaseExpired => true,
            // This node transferred leadership, so waiting will not help.
            ForwardReason::LeadershipTransfer => false,
            ForwardReason::NotLeader => {
                forward.leader_id.is_none_or(|leader| leader == me) && self.current_leadership().is_leader
            }
        }
    }

    /// Waits until openraft's metrics change, for at most [`LEASE_RETRY`].
    async fn wait_before_retry(&self) {
        let mut metrics = self.raft.metrics();
        // After a change and after a timeout alike, the caller tries again.
        drop(tokio::time::timeout(LEASE_RETRY, metrics.changed()).await);
    }

    /// Whether a node is in the newest configuration, committed or not, or in the last committed one.
    pub(crate) async fn is_member(&self, node: u64) -> Result<bool, ReadError> {
        self.raft
            .with_raft_state(move |state| {
                let membership = &state.membership_state;
                membership.effective().get_node(&node).is_some()
                    || membership.committed().get_node(&node).is_some()
            })
            .await
            .map_err(|fatal| ReadError::Stopped(self.stop_reason(&fatal)))
    }

    /// The raft address of a node in the newest configuration.
    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node.0).map(|member| member.raft_address.clone())
    }

    /// The voters of the newest configuration.
    pub(crate) fn voters(&self) -> std::collections::BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().map(NodeId).collect()
    }

    /// Whether this node leads a single-node cluster.
    pub(crate) fn leads_alone(&self) -> bool {
        leads_alone(&self.raft.metrics().borrow_watched())
    }

    /// The index of the last entry in this node's log, or 0 if the log is empty.
    pub(crate) fn last_log(&self) -> u64 {
        self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    /// For each peer, the highest index up to which its log is known to match the leader's. Empty unless this node leads.
    pub(crate) fn matched(&self) -> std::collections::BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: &Option<LogId>| (*id).next_index().saturating_sub(1);
        metrics.replication.iter().flatten().map(|(node, matched)| (*node, index(matched))).collect()
    }
}

/// Whether these metrics belong to the leader of a single-node cluster, which needs no heartbeats and no elections.
pub(crate) fn leads_alone(metrics: &openraft::RaftMetrics<TypeConfig>) -> bool {
    metrics.state == openraft::ServerState::Leader
        && metrics.membership_config.membership().nodes().count() == 1
}
