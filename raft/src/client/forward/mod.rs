//! Forwards proposals and reads from a follower or learner to the leader. There is one open stream per peer. Each message on it (a frame)
//! carries many requests, and answers are matched to requests by id.
//!
//! A request that was never sent may be retried elsewhere. One that was sent and not answered has an unknown outcome: the entry may be
//! in the leader's log.

mod link;
pub(crate) mod serve;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use model::NodeId;
use stratavore_model as model;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::network::client::Network;
use crate::types::Member;

/// Requests waiting to be put into a frame, per peer. A full queue makes callers wait.
const QUEUE_MAX: usize = 4096;

/// The outcome of a forwarded request.
#[derive(Debug)]
pub(crate) enum ForwardResult {
    /// The entry is committed, and the leader has applied it.
    Applied { index: u64, term: u64 },
    /// A node that has applied `index` has seen everything committed before the request. `member` is false if the asking node is no
    /// longer in the cluster.
    Read { index: u64, member: bool },
    /// The peer does not lead; nothing was written.
    NotLeader { leader: Option<NodeId> },
    /// The request was never sent.
    NotSent(String),
    /// The request was sent, and its outcome is unknown.
    Unknown(String),
    /// Nothing was written, and another try will not help.
    Refused(String),
    /// The read was not confirmed.
    Unavailable(String),
}

/// A request for the task that owns the stream, with the channel for its result.
#[derive(Debug)]
enum QueuedRequest {
    Propose(Bytes, oneshot::Sender<ForwardResult>),
    Read(oneshot::Sender<ForwardResult>),
}

impl QueuedRequest {
    /// The channel for the request's result.
    fn into_answer(self) -> oneshot::Sender<ForwardResult> {
        match self {
            Self::Propose(_, answer) | Self::Read(answer) => answer,
        }
    }
}

/// The task that serves the stream to one peer, and its queue.
struct Link {
    address: String,
    queue: mpsc::Sender<QueuedRequest>,
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The streams to peers; each is opened when it is first needed.
pub(crate) struct Forwarder {
    network: Network,
    me: NodeId,
    /// When a stream breaks, the peer's id is sent here, to the failure detector.
    broken_streams: mpsc::Sender<NodeId>,
    links: Mutex<BTreeMap<NodeId, Link>>,
}

impl Forwarder {
    pub(crate) fn new(network: Network, me: NodeId, broken_streams: mpsc::Sender<NodeId>) -> Self {
        Self { network, me, broken_streams, links: Mutex::default() }
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the queue of the stream to `node`. Starts a new stream task unless one is running for the address in `member`.
    fn queue(&self, node: NodeId, member: &Member) -> mpsc::Sender<QueuedRequest> {
        let mut links = self.links();
        if let Some(link) = links.get(&node)
            && link.address == member.raft_address
            && !link.queue.is_closed()
        {
            return link.queue.clone();
        }
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        let client = self.network.client(node.0, &member.raft_address);
        let notifier = link::StreamLossNotifier { node, to: self.broken_streams.clone() };
        let task = tokio::spawn(link::run(client, self.me, requests, notifier)).abort_handle();
        // A peer that moved is dialled at its new address; requests on the old stream have an unknown outcome.
        links.insert(node, Link { address: member.raft_address.clone(), queue: queue.clone(), task });
        queue
    }

    /// Queues a request for `node`, whose address is in `member`, and waits for the result.
    async fn send_request(
        &self,
        node: NodeId,
        member: &Member,
        make_request: impl FnOnce(oneshot::Sender<ForwardResult>) -> QueuedRequest,
    ) -> ForwardResult {
        let queue = self.queue(node, member);
        let (sender, answer) = oneshot::channel();
        if queue.send(make_request(sender)).await.is_err() {
            return ForwardResult::NotSent("the stream to the leader was closed".into());
        }
        answer.await.unwrap_or_else(|_| ForwardResult::Unknown("the stream to the leader ended".into()))
    }

    /// Asks `node` to write an encoded entry.
    pub(crate) async fn propose(&self, node: NodeId, member: &Member, entry: Bytes) -> ForwardResult {
        self.send_request(node, member, |answer| QueuedRequest::Propose(entry, answer)).await
    }

    /// Asks `node` to confirm that it leads.
    pub(crate) async fn read(&self, node: NodeId, member: &Member) -> ForwardResult {
        self.send_request(node, member, QueuedRequest::Read).await
    }
}
