//! Forwards Raft proposals and read requests from a follower or learner to the leader. There is one open stream per peer. Each
//! message on a stream (a *frame*) carries many requests, and results are matched to requests by id.
//!
//! A request that was never sent can safely be retried on another node. If a proposal was sent and no result came back, its
//! outcome is unknown: the entry might be in the leader's log.

mod link;
pub(crate) mod serve;

use std::collections::BTreeMap;

use bytes::Bytes;
use model::NodeId;
use parking_lot::{Mutex, MutexGuard};
use stratavore_model as model;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::network::client::Network;
use crate::types::Member;

/// The most requests that can wait to be sent to one peer. When the queue is full, callers wait.
const QUEUE_MAX: usize = 4096;

/// The outcome of a forwarded request.
#[derive(Debug)]
pub(crate) enum ForwardResult {
    /// The entry is committed, and the leader has applied it.
    Applied { index: u64, term: u64 },
    /// The leader has confirmed the read. Once the requesting node has applied the log up to `index`, it has everything that was
    /// committed before the request. `is_member` is false if the requesting node is no longer in the cluster.
    ReadConfirmed { index: u64, is_member: bool },
    /// The peer is not the leader; nothing was written.
    NotLeader { leader: Option<NodeId> },
    /// The request was never sent.
    NotSent(String),
    /// The request was sent, and its outcome is unknown.
    Unknown(String),
    /// Nothing was written, and retrying will not help.
    Refused(String),
    /// The peer could not confirm that it is still the leader, so the read failed.
    Unavailable(String),
}

/// A request for the task that owns the stream, with the channel for its result.
#[derive(Debug)]
enum QueuedRequest {
    /// An entry, and the index that this node had applied when it was proposed.
    Propose(Bytes, u64, oneshot::Sender<ForwardResult>),
    Read(oneshot::Sender<ForwardResult>),
}

impl QueuedRequest {
    /// The channel for the request's result.
    fn into_result_sender(self) -> oneshot::Sender<ForwardResult> {
        match self {
            Self::Propose(_, _, sender) | Self::Read(sender) => sender,
        }
    }
}

/// The connection to one peer: the task that owns the stream, and the queue of requests for that task.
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
    /// When a stream breaks, the peer's id is sent on this channel. The receiver is the task that detects a failed leader.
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

    fn lock_links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock()
    }

    /// Returns the request queue for `node`. `member` is that node's entry in the Raft membership, and holds its address. Starts
    /// a new stream task unless one is already running for that address.
    fn queue_for(&self, node: NodeId, member: &Member) -> mpsc::Sender<QueuedRequest> {
        let mut links = self.lock_links();
        if let Some(link) = links.get(&node)
            && link.address == member.raft_address
            && !link.queue.is_closed()
        {
            return link.queue.clone();
        }
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        let client = self.network.client(node.0, &member.raft_address);
        let notifier = link::StreamLossNotifier { node, failure_detector: self.broken_streams.clone() };
        let task = tokio::spawn(link::run(client, self.me, requests, notifier)).abort_handle();
        // If the peer's address has changed, this drops the old link. The outcome of the requests on the old stream is then
        // unknown.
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
        let queue = self.queue_for(node, member);
        let (sender, receiver) = oneshot::channel();
        if queue.send(make_request(sender)).await.is_err() {
            return ForwardResult::NotSent("the stream to the leader was closed".into());
        }
        receiver.await.unwrap_or_else(|_| ForwardResult::Unknown("the stream to the leader ended".into()))
    }

    /// Asks `node` to append an encoded entry to the Raft log.
    pub(crate) async fn propose(
        &self,
        node: NodeId,
        member: &Member,
        entry: Bytes,
        applied: u64,
    ) -> ForwardResult {
        self.send_request(node, member, |sender| QueuedRequest::Propose(entry, applied, sender)).await
    }

    /// Asks `node` to confirm that it is the leader, and to return the log index that a linearizable read must wait for.
    pub(crate) async fn read_index(&self, node: NodeId, member: &Member) -> ForwardResult {
        self.send_request(node, member, QueuedRequest::Read).await
    }
}
