//! Fails over to another node while the current *link* (connection to a node) stays up (rule P17 in docs/protocol.md). The agent dials
//! another node, sends its *hello* message, and receives the node's *welcome*. It then tests the node by asking for a *renewal* of the
//! host's lease, as it does periodically on every link. It switches only when the answer, a *grant*, arrives. If the current node is
//! stopping, the test is skipped.
//!
//! Once the agent has sent a hello on a new connection, the cluster may refuse the older one.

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
use super::dial::{Dialer, Revoked, Welcomed, query_shell};
use crate::shell::Input;
use crate::supervisor::FailoverCause;

/// How many renewal periods a new node has to send its first grant; the current node had as many.
const TRIAL_PERIODS: u32 = 2;

/// The least time that a new node has to send its first grant: two default renewal periods.
const TRIAL_MIN: Duration = Duration::from_secs(4);

/// The most messages that are buffered while the agent waits for the first grant.
const EARLY_MAX: usize = 256;

/// One failover attempt, aborted when dropped.
#[derive(Debug)]
pub(super) struct Failover {
    task: JoinSet<Result<Box<Welcomed>, Revoked>>,
    cause: FailoverCause,
    hello_sent: Arc<AtomicBool>,
}

impl Failover {
    /// Starts to search for a node to replace the node `current`. `hello_sent` says that an earlier attempt has already sent a hello.
    pub(super) fn start(dialer: Dialer, current: u64, cause: FailoverCause, hello_sent: bool) -> Self {
        let hello_sent = Arc::new(AtomicBool::new(hello_sent));
        let mut task = JoinSet::new();
        task.spawn(find_node(dialer, current, cause, Arc::clone(&hello_sent)));
        Self { task, cause, hello_sent }
    }

    /// Waits for the new link. Cancel-safe.
    pub(super) async fn found(&mut self) -> Option<Result<Box<Welcomed>, Revoked>> {
        self.task.join_next().await.and_then(Result::ok)
    }

    /// Whether a new failover for `cause` must replace this one. Only a failover from an unresponsive node also redials that same node.
    pub(super) fn is_superseded_by(&self, cause: FailoverCause) -> bool {
        self.cause != FailoverCause::Unresponsive && cause == FailoverCause::Unresponsive
    }

    /// Whether this failover can be cancelled now that the current link has answered a renewal. That is so if it began because the link
    /// was unresponsive, and it has not sent a hello yet (rule P14).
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
    current: u64,
    cause: FailoverCause,
    hello_sent: Arc<AtomicBool>,
) -> Result<Box<Welcomed>, Revoked> {
    let mut backoff = Backoff::default();
    loop {
        let mut order = choose::order(&dialer.trust.nodes, Some(current));
        // Skip the current node if it has no leader or is stopping, because it would be no better on a new connection.
        order.retain(|node| cause == FailoverCause::Unresponsive || node.id != current);
        if let Some(welcomed) = dialer.dial_round(order, &hello_sent).await? {
            if cause == FailoverCause::NodeStopping {
                return Ok(Box::new(welcomed));
            }
            if let Some(tested) = test_with_renewal(&dialer, welcomed).await {
                return Ok(Box::new(tested));
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Sends a renewal to the new node, and returns the connection if the node grants it. The node's messages are kept in
/// `welcomed.early`, to be handled after the switch.
async fn test_with_renewal(dialer: &Dialer, mut welcomed: Welcomed) -> Option<Welcomed> {
    let host_epoch = welcomed.welcome.host_epoch;
    // The task that supervises the runners builds the renewal. The host epoch identifies the lease to renew.
    let renewal = query_shell(&dialer.inputs, |reply| Input::Renewal(host_epoch, reply)).await?;
    // The node has just readmitted this host under a new lease, so there is nothing to renew yet. Readmitting takes a Raft commit,
    // which already shows that the node has a leader.
    let Some(renewal) = renewal else { return Some(welcomed) };
    let period = Duration::from_millis(welcomed.welcome.renew_ms);
    let limit = period.saturating_mul(TRIAL_PERIODS).max(TRIAL_MIN);
    match timeout(limit, await_grant(&mut welcomed, renewal)).await {
        Ok(true) => {
            info!(node = welcomed.node, "the other node answers; the link moves");
            Some(welcomed)
        }
        Ok(false) => None,
        Err(_) => {
            warn!(node = welcomed.node, "the other node does not answer a renewal either");
            None
        }
    }
}

async fn await_grant(welcomed: &mut Welcomed, renewal: v1::Renewal) -> bool {
    let message = v1::AgentMessage { message: Some(ToNode::Renewal(renewal)) };
    if frame::write(&mut welcomed.send, &message).await.is_err() {
        return false;
    }
    while welcomed.early.len() < EARLY_MAX {
        let Ok(Some(message)) = welcomed.reader.next::<v1::NodeMessage>().await else { return false };
        let Some(message) = message.message else { continue };
        let rejected = matches!(message, FromNode::Refused(_) | FromNode::Removed(_) | FromNode::GoAway(_));
        let granted = matches!(message, FromNode::Grant(_));
        welcomed.early.push(message);
        if rejected || granted {
            return granted;
        }
    }
    false
}
