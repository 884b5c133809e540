//! Forwards the lease renewals of this node's agents to the Raft leader, and the leader's answers back to the
//! agents, both unchanged (rule P6 in docs/protocol.md). A *link* is an agent's connection to this node. Each
//! forwarded renewal gets a number, its *ticket*, by which the answer finds the right link. If this node is the
//! leader, renewals go straight to its own queue.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use stratavore_model::NodeId;
use stratavore_proto::v1;
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_proto::v1::{node_message, relayed_answer};
use stratavore_raft::{Handle, Leadership};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::leader::liveness::{Renewals, Request};
use crate::link::hub::LinkHandle;
use crate::pace::Pace;
use crate::peer::channels::Channels;
use crate::peer::reply_to::ReplyTo;

/// The most renewals that wait while no stream to the leader is open: one per agent. More would be useless,
/// since agents keep sending new ones.
const QUEUE_CAPACITY: usize = crate::link::LINKS_MAX;

/// The most renewals in one message. Even with the longest ids they take less than half of the message size
/// limit.
const BATCH_MAX: usize = 2048;

/// The shortest time between two messages, so that renewals are batched. After an idle period a renewal is
/// sent at once.
const MESSAGE_PAUSE: Duration = Duration::from_millis(50);

/// The most messages that are queued for the leader, which normally answers one batch before the next is
/// ready.
const REQUEST_QUEUE_CAPACITY: usize = 16;

/// Maximum renewals that await their answer. More means that the leader does not answer; the oldest are dropped.
const PENDING_MAX: usize = 2 * crate::link::LINKS_MAX;

/// The pause between two attempts to open a stream.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a stream may take to open; a dead leader must not hold renewals back for longer than an election takes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

struct QueuedRenewal {
    link: LinkHandle,
    renewal: v1::Renewal,
}

/// Passes renewals from agents' connections to the leader or to the relay.
#[derive(Clone)]
pub(crate) struct RenewalHandle {
    leadership: watch::Receiver<Leadership>,
    local_queue: Renewals,
    relay: mpsc::Sender<QueuedRenewal>,
}

impl RenewalHandle {
    /// Queues a renewal for the leader. It is dropped if the queue is full: the agent sends the next one in two seconds.
    pub(crate) fn submit(&self, link: &LinkHandle, renewal: v1::Renewal) {
        let link = link.clone();
        if self.leadership.borrow().is_leader {
            let (host, received) = (link.host(), Instant::now());
            self.local_queue.submit(Request { host, renewal, received, reply: ReplyTo::AgentLink(link) });
        } else {
            self.relay.try_send(QueuedRenewal { link, renewal }).ok();
        }
    }
}

/// The loop that keeps one stream to the leader.
pub(crate) struct RenewalRelay {
    leadership: watch::Receiver<Leadership>,
    /// The gRPC connections to other nodes.
    channels: Channels,
    waiting: mpsc::Receiver<QueuedRenewal>,
    last_ticket: u64,
}

impl RenewalRelay {
    pub(crate) fn new(raft: &Handle, local_queue: Renewals, channels: Channels) -> (Self, RenewalHandle) {
        let (relay, waiting) = mpsc::channel(QUEUE_CAPACITY);
        let leadership = raft.leadership();
        let handle = RenewalHandle { leadership: leadership.clone(), local_queue, relay };
        (Self { leadership, channels: channels.with_own_connections(), waiting, last_ticket: 0 }, handle)
    }

    /// Runs until cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            () = self.relay() => Ok(()),
        }
    }

    async fn relay(&mut self) {
        loop {
            let leadership = *self.leadership.borrow_and_update();
            match leadership.leader.filter(|_| !leadership.is_leader) {
                Some(leader) => {
                    if let Err(error) = self.relay_with(leader).await {
                        tracing::debug!(%leader, %error, "no renewals through this leader");
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                None => {
                    if self.leadership.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Relays renewals to `leader` until the leader changes or the stream breaks.
    async fn relay_with(&mut self, leader: NodeId) -> Result<(), String> {
        let channel = self.channels.channel(leader).map_err(|error| error.to_string())?;
        let (to_leader, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let mut client = PeerServiceClient::new(channel);
        let opening = client.renew(ReceiverStream::new(requests));
        let mut answers = match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(status.message().to_owned()),
            Err(_) => return Err("no answer in time".to_owned()),
        };
        // The links that await an answer, by ticket.
        let mut pending: BTreeMap<u64, LinkHandle> = BTreeMap::new();
        let mut batch = Vec::new();
        let mut pace = Pace::new(MESSAGE_PAUSE);
        loop {
            tokio::select! {
                changed = self.leadership.changed() => {
                    if changed.is_err() || self.leadership.borrow_and_update().leader != Some(leader) {
                        return Ok(());
                    }
                }
                answer = answers.message() => match answer {
                    Ok(Some(response)) => deliver(&mut pending, response),
                    Ok(None) => return Err("the leader ended the stream".to_owned()),
                    Err(status) => return Err(status.message().to_owned()),
                },
                batch_len = pace.next_batch(&mut self.waiting, &mut batch, BATCH_MAX) => {
                    if batch_len == 0 {
                        // The queue is closed.
                        return Ok(());
                    }
                    let request = self.build_request(&mut batch, &mut pending);
                    if to_leader.send(request).await.is_err() {
                        return Err("the stream broke".to_owned());
                    }
                }
            }
        }
    }

    /// Drains `batch` into one message. Each renewal gets a ticket, under which its link is put in `pending`.
    fn build_request(
        &mut self,
        batch: &mut Vec<QueuedRenewal>,
        pending: &mut BTreeMap<u64, LinkHandle>,
    ) -> v1::RenewRequest {
        let relayed = batch.drain(..).map(|QueuedRenewal { link, renewal }| {
            self.last_ticket += 1;
            let relayed = v1::RelayedRenewal {
                host: link.host().to_string(),
                ticket: self.last_ticket,
                renewal: Some(renewal),
            };
            pending.insert(self.last_ticket, link);
            relayed
        });
        let renewals = relayed.collect();
        while pending.len() > PENDING_MAX {
            pending.pop_first();
        }
        v1::RenewRequest { renewals }
    }
}

/// Sends each answer, unchanged, to the link that sent the renewal (rule P6).
fn deliver(pending: &mut BTreeMap<u64, LinkHandle>, response: v1::RenewResponse) {
    for v1::RelayedAnswer { ticket, answer } in response.answers {
        let Some(link) = pending.remove(&ticket) else { continue };
        match answer {
            Some(relayed_answer::Answer::Grant(grant)) => link.send(node_message::Message::Grant(grant)),
            Some(relayed_answer::Answer::Refused(refused)) => {
                link.send(node_message::Message::Refused(refused));
            }
            None => {}
        }
    }
}
