//! Forwards lease renewals from host agents to the Raft leader, and the leader's answers back to the agents, both unchanged (rule
//! P6 in docs/internals/protocol.md). A *link* is an agent's connection to this node.
//!
//! If this node is the leader, renewals go straight to a local queue. Otherwise a task called the *relay* sends them to the
//! leader over a gRPC stream. The relay gives each renewal a number, the *ticket*. The leader's answer repeats the ticket, so
//! the relay knows which link must get the answer.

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

use crate::hub::LinkHandle;
use crate::leader::liveness::{RenewalQueue, RenewalRequest};
use crate::pace::Pacer;
use crate::peer::channels::Channels;
use crate::peer::reply_to::ReplyTo;

/// The maximum number of renewals that wait while no stream to the leader is open. It equals the maximum number of connected
/// agents. A longer queue would be useless, because agents keep sending new renewals.
const QUEUE_CAPACITY: usize = crate::limits::LINKS_MAX;

/// The maximum number of renewals in one message. Even with the longest host ids, such a message is less than half of the gRPC
/// message size limit.
const BATCH_MAX: usize = 2048;

/// The shortest time between two messages, so that renewals are batched. After an idle period a renewal is
/// sent at once.
const MESSAGE_PAUSE: Duration = Duration::from_millis(50);

/// The maximum number of messages that are queued on the stream to the leader. It can be small, because the leader normally
/// answers one message before the next is ready.
const REQUEST_QUEUE_CAPACITY: usize = 16;

/// The maximum number of forwarded renewals that await an answer. This limit is reached only if the leader does not answer. The
/// relay then forgets the oldest renewals.
const UNANSWERED_MAX: usize = 2 * crate::limits::LINKS_MAX;

/// The pause between two attempts to open a stream.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The time limit for opening a stream. An attempt to reach a dead leader must not delay renewals for longer than it takes to
/// elect a new leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

struct QueuedRenewal {
    link: LinkHandle,
    renewal: v1::Renewal,
}

/// Accepts renewals from links. It passes them to the local queue if this node is the leader, and otherwise to the relay.
#[derive(Clone)]
pub(crate) struct RenewalHandle {
    leadership: watch::Receiver<Leadership>,
    local_queue: RenewalQueue,
    relay_sender: mpsc::Sender<QueuedRenewal>,
}

impl RenewalHandle {
    /// Queues a renewal for the leader. If the queue is full, the renewal is dropped. That is harmless, because the agent sends
    /// another one in two seconds.
    pub(crate) fn submit(&self, link: &LinkHandle, renewal: v1::Renewal) {
        let link = link.clone();
        if self.leadership.borrow().is_leader {
            let (host, received) = (link.host(), Instant::now());
            self.local_queue.submit(RenewalRequest {
                host,
                renewal,
                received,
                reply: ReplyTo::AgentLink(link),
            });
        } else {
            self.relay_sender.try_send(QueuedRenewal { link, renewal }).ok();
        }
    }
}

/// The relay. It keeps one stream open to the leader whenever another node is the leader.
pub(crate) struct RenewalRelay {
    leadership: watch::Receiver<Leadership>,
    /// The gRPC connections to other nodes.
    channels: Channels,
    renewal_receiver: mpsc::Receiver<QueuedRenewal>,
    last_ticket: u64,
}

impl RenewalRelay {
    pub(crate) fn new(raft: &Handle, local_queue: RenewalQueue, channels: Channels) -> (Self, RenewalHandle) {
        let (relay_sender, renewal_receiver) = mpsc::channel(QUEUE_CAPACITY);
        let leadership = raft.leadership();
        let handle = RenewalHandle { leadership: leadership.clone(), local_queue, relay_sender };
        // The relay opens its own connections, so that renewals do not queue behind other traffic.
        (
            Self { leadership, channels: channels.into_separate_cache(), renewal_receiver, last_ticket: 0 },
            handle,
        )
    }

    /// Runs until cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            () = self.relay_to_current_leader() => Ok(()),
        }
    }

    async fn relay_to_current_leader(&mut self) {
        loop {
            let leadership = *self.leadership.borrow_and_update();
            match leadership.leader.filter(|_| !leadership.is_leader) {
                Some(leader) => {
                    if let Err(error) = self.relay_to(leader).await {
                        tracing::debug!(%leader, %error, "cannot relay renewals to the leader");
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
    async fn relay_to(&mut self, leader: NodeId) -> Result<(), String> {
        let channel = self.channels.channel(leader).map_err(|error| error.to_string())?;
        let (to_leader, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let mut client = PeerServiceClient::new(channel);
        let opening = client.renew(ReceiverStream::new(requests));
        let mut answers = match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(status.message().to_owned()),
            Err(_) => return Err("timed out opening the stream".to_owned()),
        };
        // The links that await an answer, by ticket.
        let mut unanswered: BTreeMap<u64, LinkHandle> = BTreeMap::new();
        let mut batch = Vec::new();
        let mut pace = Pacer::new(MESSAGE_PAUSE);
        loop {
            tokio::select! {
                changed = self.leadership.changed() => {
                    if changed.is_err() || self.leadership.borrow_and_update().leader != Some(leader) {
                        return Ok(());
                    }
                }
                answer = answers.message() => match answer {
                    Ok(Some(response)) => deliver_answers(&mut unanswered, response),
                    Ok(None) => return Err("the leader ended the stream".to_owned()),
                    Err(status) => return Err(status.message().to_owned()),
                },
                batch_len = pace.next_batch(&mut self.renewal_receiver, &mut batch, BATCH_MAX) => {
                    if batch_len == 0 {
                        // The queue is closed.
                        return Ok(());
                    }
                    let request = self.build_request(&mut batch, &mut unanswered);
                    if to_leader.send(request).await.is_err() {
                        return Err("the stream broke".to_owned());
                    }
                }
            }
        }
    }

    /// Drains `batch` into one message. Each renewal gets a ticket, under which its link is stored in `unanswered`.
    fn build_request(
        &mut self,
        batch: &mut Vec<QueuedRenewal>,
        unanswered: &mut BTreeMap<u64, LinkHandle>,
    ) -> v1::RenewRequest {
        let relayed = batch.drain(..).map(|QueuedRenewal { link, renewal }| {
            self.last_ticket += 1;
            let relayed = v1::RelayedRenewal {
                host: link.host().to_string(),
                ticket: self.last_ticket,
                renewal: Some(renewal),
            };
            unanswered.insert(self.last_ticket, link);
            relayed
        });
        let renewals = relayed.collect();
        while unanswered.len() > UNANSWERED_MAX {
            unanswered.pop_first();
        }
        v1::RenewRequest { renewals }
    }
}

/// Sends each answer, unchanged, to the link that sent the renewal (rule P6). An answer either grants or refuses the
/// extension of the lease.
fn deliver_answers(unanswered: &mut BTreeMap<u64, LinkHandle>, response: v1::RenewResponse) {
    for v1::RelayedAnswer { ticket, answer } in response.answers {
        let Some(link) = unanswered.remove(&ticket) else { continue };
        match answer {
            Some(relayed_answer::Answer::Grant(grant)) => link.send(node_message::Message::Grant(grant)),
            Some(relayed_answer::Answer::Refused(refused)) => {
                link.send(node_message::Message::Refused(refused));
            }
            None => {}
        }
    }
}
