//! [`Core`] is a wrapper around the running openraft instance. It offers the leader's two operations, which are writing an
//! entry and confirming with a quorum that this node still leads, and it answers queries about the Raft state.
//!
//! [`Core`] holds no reference to this node's databases. A task that serves a connection from another node can therefore keep a
//! `Core` without preventing the databases from closing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use model::{Millis, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{
    ClientWriteError, Fatal as OpenraftFatal, ForwardReason, ForwardToLeader, LinearizableReadError,
    RaftError,
};
use openraft::{LogIdOptionExt, ReadPolicy};
use parking_lot::RwLock;
use stratavore_model as model;
use tokio::sync::watch;

use crate::client::handle::{Leadership, Raft};
use crate::error::{ProposeError, ReadError};
use crate::fatal::FatalFailures;
use crate::state::refusals::Refusals;
use crate::types::{Command, LogId, TypeConfig};

/// How long to retry a request while the leader has no *lease*, which is a recent answer from a quorum. Without a lease, openraft
/// refuses all requests. The wait is normally short, because a new leader gets its lease after one round trip.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause between two such retries.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The clock from which the leader takes the timestamp of each entry. No other node's time enters the replicated state (rule P4
/// in docs/internals/protocol.md).
pub type LeaderClock = Arc<dyn Fn() -> Millis + Send + Sync>;

/// A handle to the openraft instance. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) raft: Raft,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// Holds the first failure that has stopped this node, if any.
    pub(crate) fatal: FatalFailures,
    pub(crate) refusals: Refusals,
    /// False while this node must not become leader, for example because its copy of the replicated state is damaged.
    is_willing_to_lead: Arc<AtomicBool>,
    /// True once this node has been told to shut down. It remains a member of the cluster.
    is_shutting_down: Arc<AtomicBool>,
    /// The clock for the timestamps of entries; `None` until [`Self::set_leader_clock`] is called.
    clock: Arc<RwLock<Option<LeaderClock>>>,
}

/// The id of a committed entry, and the state machine's reply to it. Entries that Raft itself writes, such as membership changes,
/// have no reply.
pub(crate) struct CommittedEntry {
    pub(crate) id: LogId,
    pub(crate) reply: Option<model::Reply>,
}

impl Core {
    pub(crate) fn new(
        raft: Raft,
        leadership: watch::Receiver<Leadership>,
        fatal: FatalFailures,
        refusals: Refusals,
    ) -> Self {
        let (is_willing_to_lead, is_shutting_down) = (Arc::new(AtomicBool::new(true)), Arc::default());
        Self {
            raft,
            leadership,
            fatal,
            refusals,
            is_willing_to_lead,
            is_shutting_down,
            clock: Arc::default(),
        }
    }

    /// The current leader and term, as far as this node knows.
    pub(crate) fn current_leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(*self.raft.node_id())
    }

    pub(crate) fn is_willing_to_lead(&self) -> bool {
        self.is_willing_to_lead.load(Ordering::SeqCst)
    }

    pub(crate) fn set_willing_to_lead(&self, is_willing: bool) {
        self.is_willing_to_lead.store(is_willing, Ordering::SeqCst);
        self.raft.runtime_config().elect(is_willing);
    }

    /// Whether this node is shutting down. This does not mean that it gives up its membership.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::SeqCst)
    }

    /// Records that this node is shutting down.
    pub(crate) fn set_shutting_down(&self) {
        self.is_shutting_down.store(true, Ordering::SeqCst);
    }

    /// Sets the clock from which entries get their timestamps.
    pub(crate) fn set_leader_clock(&self, clock: LeaderClock) {
        *self.clock.write() = Some(clock);
    }

    /// The time by the clock with which this node, as leader, timestamps entries; `None` if no clock has been set.
    pub(crate) fn clock_time(&self) -> Option<Millis> {
        self.clock.read().as_ref().map(|clock| clock())
    }

    /// Why openraft has stopped: the failure that this node has recorded, or else openraft's own error.
    pub(crate) fn stop_reason(&self, openraft_error: &OpenraftFatal<TypeConfig>) -> String {
        self.fatal.first_reason().unwrap_or_else(|| openraft_error.to_string())
    }

    /// Replicates `command`. Fails unless this node is the leader.
    pub(crate) async fn write(&self, command: Command) -> Result<CommittedEntry, ProposeError> {
        let deadline = Instant::now() + LEASE_TIMEOUT;
        loop {
            let error = match self.raft.client_write(command.clone()).await {
                Ok(response) => {
                    return Ok(CommittedEntry { id: response.log_id, reply: response.data.reply });
                }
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
                RaftError::Fatal(error) => return Err(ProposeError::Stopped(self.stop_reason(&error))),
            }
        }
    }

    /// Confirms with a quorum that this node leads, and waits until this node has applied everything that was committed before
    /// the call. Returns the log index that it waited for.
    pub(crate) async fn confirm_leadership_and_wait(&self) -> Result<u64, ReadError> {
        self.retry_while_no_lease(|| async {
            self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map(|id| id.index())
        })
        .await
    }

    /// Confirms with a quorum that this node leads, and returns a log index without waiting for it to be applied. A node that has
    /// applied that index has seen everything that was committed before the call.
    pub(crate) async fn read_index(&self) -> Result<u64, ReadError> {
        self.retry_while_no_lease(|| async {
            self.raft.get_read_log_id(ReadPolicy::ReadIndex).await.map(|(id, _)| id.index())
        })
        .await
    }

    /// Calls `ask_quorum`, and retries while this node leads but has no lease.
    async fn retry_while_no_lease<F>(&self, ask_quorum: impl Fn() -> F) -> Result<u64, ReadError>
    where
        F: Future<Output = Result<u64, RaftError<TypeConfig, LinearizableReadError<TypeConfig>>>>,
    {
        let deadline = Instant::now() + LEASE_TIMEOUT;
        loop {
            match ask_quorum().await {
                Ok(index) => return Ok(index),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    if !self.is_waiting_for_lease(&forward) || Instant::now() >= deadline {
                        return Err(ReadError::NotLeader { leader: forward.leader_id.map(NodeId) });
                    }
                    self.wait_before_retry().await;
                }
                Err(RaftError::APIError(error)) => return Err(ReadError::Unavailable(error.to_string())),
                Err(RaftError::Fatal(error)) => return Err(ReadError::Stopped(self.stop_reason(&error))),
            }
        }
    }

    /// Whether openraft refused the request only because this leader is still waiting for a quorum to answer.
    fn is_waiting_for_lease(&self, forward: &ForwardToLeader<TypeConfig>) -> bool {
        let own_id = *self.raft.node_id();
        match forward.reason {
            ForwardReason::LeaseExpired => true,
            // This node transferred leadership, so waiting will not help.
            ForwardReason::LeadershipTransfer => false,
            // Wait only if this node regards itself as the leader, and openraft names no other node as the leader.
            ForwardReason::NotLeader => {
                forward.leader_id.is_none_or(|leader| leader == own_id) && self.current_leadership().is_leader
            }
        }
    }

    /// Waits until openraft's metrics change, for at most [`LEASE_RETRY_INTERVAL`].
    async fn wait_before_retry(&self) {
        let mut metrics = self.raft.metrics();
        // After a change and after a timeout alike, the caller tries again.
        drop(tokio::time::timeout(LEASE_RETRY_INTERVAL, metrics.changed()).await);
    }

    /// Whether `node` is in the newest membership configuration, committed or not, or in the last committed configuration.
    pub(crate) async fn is_member(&self, node: u64) -> Result<bool, ReadError> {
        self.raft
            .with_raft_state(move |state| {
                let membership = &state.membership_state;
                membership.effective().get_node(&node).is_some()
                    || membership.committed().get_node(&node).is_some()
            })
            .await
            .map_err(|error| ReadError::Stopped(self.stop_reason(&error)))
    }

    /// The address at which `node` accepts Raft messages, according to the newest membership configuration.
    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node.0).map(|member| member.raft_address.clone())
    }

    /// The voters of the newest membership configuration.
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
    pub(crate) fn matched_indexes(&self) -> std::collections::BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index_or_zero = |id: &Option<LogId>| (*id).next_index().saturating_sub(1);
        metrics.replication.iter().flatten().map(|(node, matched)| (*node, index_or_zero(matched))).collect()
    }
}

/// Whether these metrics belong to the leader of a single-node cluster.
pub(crate) fn leads_alone(metrics: &openraft::RaftMetrics<TypeConfig>) -> bool {
    metrics.state == openraft::ServerState::Leader
        && metrics.membership_config.membership().nodes().count() == 1
}
