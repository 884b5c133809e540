//! Moves the host agent to another node while its current *link* (connection to a node) stays up (rule P17 in docs/internals/protocol.md).
//!
//! On every link, the agent periodically sends a *renewal*, a request to extend the host's lease. The node answers with a
//! *grant*.
//!
//! In a failover, the agent dials another node, sends its *hello* message, and receives the node's *welcome*. It then tests the
//! new node by sending it a renewal, and switches only when the grant arrives. If the current node is stopping, the test is
//! skipped.
//!
//! Once the agent has sent a hello on a new connection, the cluster might refuse the older connection. A failover therefore
//! records whether it has sent a hello.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stratavore_proto::frame;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use super::backoff::Backoff;
use super::choose;
use super::dial::{Dialer, Revoked, Welcomed, query_event_loop};
use crate::event_loop::Input;
use crate::supervisor::FailoverCause;

/// How many renewal periods the agent waits for a new node's first grant. The current node counts as unresponsive after it has
/// been silent for the same number of periods.
const TEST_PERIODS: u32 = 2;

/// The shortest timeout for a new node's first grant: two default renewal periods.
const TEST_TIMEOUT_MIN: Duration = Duration::from_secs(4);

/// The most messages that are buffered while the agent waits for the first grant.
const EARLY_MESSAGES_MAX: usize = 256;

/// One failover attempt, aborted when dropped.
#[derive(Debug)]
pub(super) struct Failover {
    task: JoinSet<Result<Box<Welcomed>, Revoked>>,
    cause: FailoverCause,
    hello_sent: Arc<AtomicBool>,
}

impl Failover {
    /// Starts to search for a node to replace `current_node`. `hello_sent` says whether an earlier attempt has already sent a
    /// hello.
    pub(super) fn start(dialer: Dialer, current_node: u64, cause: FailoverCause, hello_sent: bool) -> Self {
        let hello_sent = Arc::new(AtomicBool::new(hello_sent));
        let mut task = JoinSet::new();
        task.spawn(find_node(dialer, current_node, cause, Arc::clone(&hello_sent)));
        Self { task, cause, hello_sent }
    }

    /// Waits for the new link. The error `Revoked` means that the cluster has removed this host. Returns `None` if the task has
    /// panicked or its result was already taken. Cancel-safe.
    pub(super) async fn wait_for_link(&mut self) -> Option<Result<Box<Welcomed>, Revoked>> {
        self.task.join_next().await.and_then(Result::ok)
    }

    /// Whether a new failover for `cause` must replace this one. A failover from an unresponsive node replaces any other kind,
    /// because it tries more nodes: it also redials the current node.
    pub(super) fn is_superseded_by(&self, cause: FailoverCause) -> bool {
        self.cause != FailoverCause::Unresponsive && cause == FailoverCause::Unresponsive
    }

    /// Whether this failover can be cancelled now that the current link has answered a renewal. It can if the link's silence was
    /// its cause, and no hello has been sent yet (rule P14).
    pub(super) fn is_obsolete(&self) -> bool {
        self.cause == FailoverCause::Unresponsive && !self.has_sent_hello()
    }

    /// Whether a hello has been sent since the current link was established.
    pub(super) fn has_sent_hello(&self) -> bool {
        self.hello_sent.load(Ordering::Relaxed)
    }
}

async fn find_node(
    dialer: Dialer,
    current_node: u64,
    cause: FailoverCause,
    hello_sent: Arc<AtomicBool>,
) -> Result<Box<Welcomed>, Revoked> {
    let mut backoff = Backoff::default();
    // For a host that reaches the advertised addresses, another address might only lead back to the current node.
    let is_advertised = dialer.trust.nodes.iter().any(|node| node.id == current_node);
    let others: &[_] =
        if is_advertised && cause != FailoverCause::Unresponsive { &[] } else { &dialer.other_addresses };
    let nodes = choose::with_others(&dialer.trust.nodes, others);
    loop {
        let mut order = choose::connection_order(&nodes, Some(current_node));
        // Redial the current node only if it is unresponsive. With the other causes it has no leader or is stopping, and a new
        // connection would not change that.
        order.retain(|node| cause == FailoverCause::Unresponsive || node.id != current_node);
        if let Some(welcomed) = dialer.dial_round(order, &hello_sent).await? {
            if cause == FailoverCause::NodeStopping {
                return Ok(Box::new(welcomed));
            }
            if let Some(tested) = test_with_renewal(&dialer, welcomed).await {
                return Ok(Box::new(tested));
            }
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

/// Sends a renewal to the new node, and returns the connection if the node grants it. The node's messages are kept in
/// `welcomed.pending_messages`, to be handled after the switch.
async fn test_with_renewal(dialer: &Dialer, mut welcomed: Welcomed) -> Option<Welcomed> {
    let host_epoch = welcomed.welcome.host_epoch;
    // The event loop, which is the agent's task that supervises the host's commands, builds the renewal. The host epoch
    // identifies the lease to renew.
    let renewal =
        query_event_loop(&dialer.event_loop_inputs, |reply| Input::Renewal(host_epoch, reply)).await?;
    // `None` means that the node has just readmitted this host under a new lease, so there is nothing to renew yet. Readmitting
    // takes a Raft commit, which already shows that the node has a leader.
    let Some(renewal) = renewal else { return Some(welcomed) };
    let period = Duration::from_millis(welcomed.welcome.renew_ms);
    let limit = period.saturating_mul(TEST_PERIODS).max(TEST_TIMEOUT_MIN);
    match timeout(limit, await_grant(&mut welcomed, renewal)).await {
        Ok(true) => {
            info!(node = welcomed.node, "the new node has granted a renewal; switching to it");
            Some(welcomed)
        }
        Ok(false) => None,
        Err(_) => {
            warn!(node = welcomed.node, "the new node did not answer a renewal in time");
            None
        }
    }
}

async fn await_grant(welcomed: &mut Welcomed, renewal: v1::Renewal) -> bool {
    let message = v1::AgentMessage { message: Some(ToNode::Renewal(renewal)) };
    if frame::write(&mut welcomed.send, &message).await.is_err() {
        return false;
    }
    while welcomed.pending_messages.len() < EARLY_MESSAGES_MAX {
        let Ok(Some(message)) = welcomed.reader.next::<v1::NodeMessage>().await else { return false };
        let Some(message) = message.message else { continue };
        let rejected = matches!(message, FromNode::Refused(_) | FromNode::Removed(_) | FromNode::GoAway(_));
        let granted = matches!(message, FromNode::Grant(_));
        welcomed.pending_messages.push(message);
        if rejected || granted {
            return granted;
        }
    }
    false
}
