//! Relays the renewals of this node's agents to the leader, and the leader's answers back, both unchanged (P6). When this node leads
//! they go straight to its own queue.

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

/// Renewals that wait while no stream to a leader is open. Older ones are of no use: the agent has sent another.
const QUEUE: usize = crate::link::LINKS_MAX;

/// Renewals of one message: with the longest names below half of the bound of a message.
const BATCH_MAX: usize = 2048;

/// Pause between two messages: renewals that a gateway's agents send meanwhile share one. A lone renewal is sent immediately.
const MESSAGE_PAUSE: Duration = Duration::from_millis(50);

/// Messages queued for the leader; it answers a batch before the next one is needed.
const UP_QUEUE: usize = 16;

/// Maximum renewals that await their answer. More means that the leader does not answer; the oldest are dropped.
const PENDING_MAX: usize = 2 * crate::link::LINKS_MAX;

/// Between two attempts to open a stream.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a stream may take to open; a dead leader must not hold renewals back for longer than an election takes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

struct Waiting {
    link: LinkHandle,
    renewal: v1::Renewal,
}

/// Takes renewals from links.
#[derive(Clone)]
pub(crate) struct RenewalHandle {
    leadership: watch::Receiver<Leadership>,
    own: Renewals,
    relay: mpsc::Sender<Waiting>,
}

impl RenewalHandle {
    /// Queues a renewal for the leader. It is dropped if the queue is full: the agent sends the next one in two seconds.
    pub(crate) fn submit(&self, link: &LinkHandle, renewal: v1::Renewal) {
        let link = link.clone();
        if self.leadership.borrow().me {
            let (host, received) = (link.host(), Instant::now());
            self.own.judge(Request { host, renewal, received, reply: ReplyTo::AgentLink(link) });
        } else {
            self.relay.try_send(Waiting { link, renewal }).ok();
        }
    }
}

/// The loop that keeps one stream to the leader.
pub(crate) struct RenewalRelay {
    leadership: watch::Receiver<Leadership>,
    channels: Channels,
    waiting: mpsc::Receiver<Waiting>,
    tickets: u64,
}

impl RenewalRelay {
    pub(crate) fn new(raft: &Handle, own: Renewals, channels: Channels) -> (Self, RenewalHandle) {
        let (relay, waiting) = mpsc::channel(QUEUE);
        let leadership = raft.leadership();
        let handle = RenewalHandle { leadership: leadership.clone(), own, relay };
        (Self { leadership, channels: channels.apart(), waiting, tickets: 0 }, handle)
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
            let now = *self.leadership.borrow_and_update();
            match now.leader.filter(|_| !now.me) {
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

    /// Until the leader or the stream is gone.
    async fn relay_with(&mut self, leader: NodeId) -> Result<(), String> {
        let channel = self.channels.channel(leader).map_err(|error| error.to_string())?;
        let (up, requests) = mpsc::channel(UP_QUEUE);
        let mut client = PeerServiceClient::new(channel);
        let opening = client.renew(ReceiverStream::new(requests));
        let mut answers = match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(status.message().to_owned()),
            Err(_) => return Err("no answer in time".to_owned()),
        };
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
                taken = pace.next_batch(&mut self.waiting, &mut batch, BATCH_MAX) => {
                    if taken == 0 {
                        return Ok(());
                    }
                    let request = self.request(&mut batch, &mut pending);
                    if up.send(request).await.is_err() {
                        return Err("the stream broke".to_owned());
                    }
                }
            }
        }
    }

    fn request(
        &mut self,
        batch: &mut Vec<Waiting>,
        pending: &mut BTreeMap<u64, LinkHandle>,
    ) -> v1::RenewRequest {
        let relayed = batch.drain(..).map(|Waiting { link, renewal }| {
            self.tickets += 1;
            let relayed = v1::RelayedRenewal {
                host: link.host().to_string(),
                ticket: self.tickets,
                renewal: Some(renewal),
            };
            pending.insert(self.tickets, link);
            relayed
        });
        let renewals = relayed.collect();
        while pending.len() > PENDING_MAX {
            pending.pop_first();
        }
        v1::RenewRequest { renewals }
    }
}

/// Sends each answer, unchanged, to the link that sent the renewal (P6).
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
