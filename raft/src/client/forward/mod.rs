//! Forwards proposals and reads from a non-leader to the leader: one open stream per peer, many requests per frame, answers matched by
//! id.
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

/// The outcome of a request.
#[derive(Debug)]
pub(crate) enum ForwardResult {
    /// Committed, and applied by the leader.
    Applied { index: u64, term: u64 },
    /// A node that has applied `index` has seen everything committed before the request.
    Read { index: u64, member: bool },
    /// The peer does not lead; nothing was written.
    NotLeader { leader: Option<NodeId> },
    /// It never left this node.
    NotSent(String),
    /// It left this node, and the outcome is unknown.
    Unknown(String),
    /// Nothing was written, and another try will not help.
    Refused(String),
    /// The read was not confirmed.
    Unavailable(String),
}

/// One request on its way to the task that owns the stream.
#[derive(Debug)]
enum Item {
    Propose(Bytes, oneshot::Sender<ForwardResult>),
    Read(oneshot::Sender<ForwardResult>),
}

impl Item {
    fn into_answer(self) -> oneshot::Sender<ForwardResult> {
        match self {
            Self::Propose(_, answer) | Self::Read(answer) => answer,
        }
    }
}

struct Link {
    address: String,
    queue: mpsc::Sender<Item>,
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
    /// Receives the nodes to which a stream broke.
    lost: mpsc::Sender<NodeId>,
    links: Mutex<BTreeMap<NodeId, Link>>,
}

impl Forwarder {
    pub(crate) fn new(network: Network, me: NodeId, lost: mpsc::Sender<NodeId>) -> Self {
        Self { network, me, lost, links: Mutex::default() }
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The queue of the stream to `node`, which is expected at `member`'s address.
    fn queue(&self, node: NodeId, member: &Member) -> mpsc::Sender<Item> {
        let mut links = self.links();
        if let Some(link) = links.get(&node)
            && link.address == member.raft_address
            && !link.queue.is_closed()
        {
            return link.queue.clone();
        }
        let (queue, items) = mpsc::channel(QUEUE_MAX);
        let client = self.network.client(node.0, &member.raft_address);
        let lost = link::Lost { node, to: self.lost.clone() };
        let task = tokio::spawn(link::run(client, self.me, items, lost)).abort_handle();
        // A peer that moved is dialled at its new address; requests on the old stream have an unknown outcome.
        links.insert(node, Link { address: member.raft_address.clone(), queue: queue.clone(), task });
        queue
    }

    async fn ask(
        &self,
        node: NodeId,
        member: &Member,
        item: impl FnOnce(oneshot::Sender<ForwardResult>) -> Item,
    ) -> ForwardResult {
        let queue = self.queue(node, member);
        let (sender, answer) = oneshot::channel();
        if queue.send(item(sender)).await.is_err() {
            return ForwardResult::NotSent("the stream to the leader was closed".into());
        }
        answer.await.unwrap_or_else(|_| ForwardResult::Unknown("the stream to the leader ended".into()))
    }

    /// Asks `node` to write an encoded entry.
    pub(crate) async fn propose(&self, node: NodeId, member: &Member, entry: Bytes) -> ForwardResult {
        self.ask(node, member, |answer| Item::Propose(entry, answer)).await
    }

    /// Asks `node` to confirm that it leads.
    pub(crate) async fn read(&self, node: NodeId, member: &Member) -> ForwardResult {
        self.ask(node, member, Item::Read).await
    }
}
