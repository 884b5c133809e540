//! Implements `PeerService`, the gRPC calls that nodes make to each other outside Raft.
//!
//! Through this service, a node:
//!
//! - answers the renewals that gateways forward to it, if it is the Raft leader;
//! - relays terminal streams between another node and a host, if it is that host's gateway;
//! - answers requests for the stored conversations and files of coding-agent sessions;
//! - reports the time on its clock;
//! - records the new addresses of other nodes.

use std::time::Instant;

use stratavore_model::command::SetNodeAddress;
use stratavore_model::{Actor, HostId, NodeAddresses};
use stratavore_proto::v1;
use stratavore_proto::v1::peer_service_server::PeerService;
use stratavore_proto::v1::{
    AnnounceRequest, AnnounceResponse, ClockRequest, ClockResponse, HostStreamOpen, HostStreamReply,
    HostStreamRequest, HostStreamResponse, RenewRequest, RenewResponse, host_stream_reply,
    host_stream_request,
};
use stratavore_raft::Handle;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::address::announce;
use crate::api::caller::{Authorized, Peer};
use crate::convert::id;
use crate::grpc::caller;
use crate::health::quarantine::Quarantine;
use crate::hub::Hub;
use crate::hub::relay::{self, RelayError, Replies, Requests};
use crate::leader::liveness::{self, RenewalQueue};
use crate::peer::dial::Dialer;
use crate::peer::reply_to::ReplyTo;
use crate::tasks::{TaskKind, Tasks};

/// How many answers to renewals can wait to be sent to one gateway. This allows one answer for each host that a gateway can
/// serve.
const ANSWER_QUEUE_CAPACITY: usize = crate::limits::LINKS_MAX;

const ANSWERS_PER_MESSAGE_MAX: usize = 512;

/// How many response messages are buffered for a slow reader.
const RESPONSE_QUEUE_CAPACITY: usize = 16;

/// This node's implementation of `PeerService`.
pub(crate) struct PeerServiceImpl {
    pub(crate) raft: Handle,
    /// The connections of the host agents that use this node as their gateway.
    pub(crate) hub: Hub,
    /// The queue of renewals that this node answers while it is the leader.
    pub(crate) renewals: RenewalQueue,
    pub(crate) tasks: Tasks,
    /// Says whether this node's copy of the replicated state differs from the majority's.
    pub(crate) quarantine: Quarantine,
    /// Opens connections to other nodes.
    pub(crate) dialer: Dialer,
    /// This node's part of the session store, which keeps the conversations and files of sessions.
    pub(crate) store: stratavore_store::Store,
}

#[tonic::async_trait]
impl PeerService for PeerServiceImpl {
    type RenewStream = ReceiverStream<Result<RenewResponse, Status>>;
    type HostStreamStream = ReceiverStream<Result<HostStreamResponse, Status>>;

    async fn renew(
        &self,
        request: Request<Streaming<RenewRequest>>,
    ) -> Result<Response<Self::RenewStream>, Status> {
        require_node(&request)?;
        if !self.raft.leadership().borrow().is_leader {
            return Err(Status::failed_precondition("this node does not lead"));
        }
        let (response_sender, response_receiver) = mpsc::channel(RESPONSE_QUEUE_CAPACITY);
        let out = response_sender.clone();
        let serving =
            serve_renewals(self.raft.clone(), self.renewals.clone(), request.into_inner(), response_sender);
        self.spawn_stream(out, serving);
        Ok(Response::new(ReceiverStream::new(response_receiver)))
    }

    async fn store(&self, request: Request<v1::StoreMessage>) -> Result<Response<v1::StoreMessage>, Status> {
        require_node(&request)?;
        Ok(Response::new(v1::StoreMessage {
            data: self.store.handle_request(request.into_inner().data).await,
        }))
    }

    async fn clock(&self, request: Request<ClockRequest>) -> Result<Response<ClockResponse>, Status> {
        require_node(&request)?;
        Ok(Response::new(ClockResponse { unix_ms: id::millis_to_proto(id::now()) }))
    }

    async fn announce(
        &self,
        request: Request<AnnounceRequest>,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let caller = require_node(&request)?;
        let Actor::Node(node) = caller.actor() else {
            return Err(Status::permission_denied("only nodes may announce addresses"));
        };
        // `version` is the caller's software release, and `max_version` is the newest cluster version that it supports.
        let AnnounceRequest { node: announced_addresses, version, max_version } = request.into_inner();
        let v1::NodeAddress { grpc, quic, raft, join, .. } =
            announced_addresses.ok_or_else(|| Status::invalid_argument("node"))?;
        // A node listens separately for API clients (`grpc`), host agents (`quic`), other nodes (`raft`) and newcomers (`join`).
        let addresses = NodeAddresses { grpc, quic, raft, join };
        // Let Raft use the new address at once, before the address is committed. The commit might be impossible until Raft can
        // connect to the caller, and this node might be the only one that has heard of the new address.
        self.dialer.set_last_seen_address(*node, addresses.raft.clone());
        let announcement = SetNodeAddress { node: *node, addresses, version, max_version };
        if !announce::is_recorded(&self.raft, &announcement) {
            let applied = self.raft.propose(announce::build_log_entry(announcement)).await;
            let applied = applied.map_err(|error| Status::unavailable(error.to_string()))?;
            applied
                .reply
                .into_result()
                .map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        }
        // Return the hashes of all nodes' public keys, so that the caller can accept nodes that joined while it was away.
        Ok(Response::new(AnnounceResponse { trusted: self.raft.read(announce::admitted_node_keys) }))
    }

    async fn host_stream(
        &self,
        request: Request<Streaming<HostStreamRequest>>,
    ) -> Result<Response<Self::HostStreamStream>, Status> {
        require_node(&request)?;
        let mut requests = request.into_inner();
        let Some(host_stream_request::Message::Open(open)) =
            requests.message().await?.and_then(|request| request.message)
        else {
            return Err(Status::invalid_argument("the first message must open the stream"));
        };
        let host_stream = self.open_host_stream(open).await?;
        let (response_sender, response_receiver) = mpsc::channel(RESPONSE_QUEUE_CAPACITY);
        self.spawn_stream(
            response_sender.clone(),
            relay::relay_both_ways(
                requests.map_while(terminal_input),
                host_stream,
                response_sender,
                to_peer_response,
            ),
        );
        Ok(Response::new(ReceiverStream::new(response_receiver)))
    }
}

/// Checks that the caller is a node.
fn require_node<T>(request: &Request<T>) -> Result<Authorized<Peer>, Status> {
    Ok(caller(request.extensions())?.authorize_as_node()?)
}

impl PeerServiceImpl {
    /// Spawns the task that serves a stream. The task is cancelled when the node shuts down.
    fn spawn_stream<T: Send + 'static>(
        &self,
        out: mpsc::Sender<Result<T, Status>>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.spawn_stream(TaskKind::Relay, out, Status::unavailable("the node is shutting down"), work);
    }

    /// Opens the requested stream to a host agent that is connected to this node.
    async fn open_host_stream(&self, open: HostStreamOpen) -> Result<(Requests, Replies), Status> {
        // A quarantined node's state might be wrong, and the state of a node that is not *fresh* might be outdated. Such a node
        // cannot tell which users still have access, so it must not open terminals (rule P17 in docs/internals/protocol.md).
        self.quarantine.check_can_serve().map_err(Status::unavailable)?;
        if !self.raft.is_fresh() {
            return Err(Status::unavailable("the host's gateway has lost touch with the cluster"));
        }
        let request = open.header.and_then(|header| header.request);
        // A node asks for these on its own behalf, and shows the answer to nobody.
        if !matches!(
            request,
            Some(v1::stream_header::Request::Resend(_) | v1::stream_header::Request::Warm(_))
        ) {
            self.check_user(&open.caller)?;
        }
        let host: HostId = open.host.parse().map_err(|_| Status::invalid_argument("host"))?;
        let request = request.ok_or_else(|| Status::invalid_argument("header"))?;
        // A link is a host agent's connection. `get_current` finds none if the host has since moved to another gateway.
        let link = self.raft.read(|state| state.host(host).and_then(|host| self.hub.get_current(host)));
        let link = link.ok_or_else(|| Status::not_found("the host is not connected to this node"))?;
        relay::open(&link, request).await.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Checks that `actor`, who wants to use the terminal, is still a user of the cluster. The forwarding node has already
    /// authenticated and authorised the user, but it might not know yet that the user has been removed.
    fn check_user(&self, actor: &str) -> Result<(), Status> {
        let is_current_user = match actor.parse() {
            Ok(Actor::User(name)) => {
                self.raft.read(|state| state.user(&name).is_some_and(|user| !user.removed))
            }
            _ => false,
        };
        if is_current_user {
            Ok(())
        } else {
            Err(Status::permission_denied(format!("{actor} may not use terminals")))
        }
    }
}

/// Serves another node's stream of renewals for as long as this node is the leader.
async fn serve_renewals(
    raft: Handle,
    renewals: RenewalQueue,
    mut requests: Streaming<RenewRequest>,
    response_sender: mpsc::Sender<Result<RenewResponse, Status>>,
) {
    let mut leadership = raft.leadership();
    let (answers, mut answers_to_send) = mpsc::channel(ANSWER_QUEUE_CAPACITY);
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            changed = leadership.changed() => {
                if changed.is_err() || !leadership.borrow_and_update().is_leader {
                    response_sender.send(Err(Status::failed_precondition("this node no longer leads"))).await.ok();
                    return;
                }
            }
            request = requests.message() => match request {
                Ok(Some(request)) => submit_renewals(&renewals, request, &answers),
                Ok(None) | Err(_) => return,
            },
            _ = answers_to_send.recv_many(&mut batch, ANSWERS_PER_MESSAGE_MAX) => {
                let response = RenewResponse { answers: std::mem::take(&mut batch) };
                if response_sender.send(Ok(response)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Queues the forwarded renewals. Each renewal has a `ticket`, an id that is copied into the answer so that the gateway can match
/// the two.
fn submit_renewals(
    renewals: &RenewalQueue,
    request: RenewRequest,
    answers: &mpsc::Sender<v1::RelayedAnswer>,
) {
    let received = Instant::now();
    for v1::RelayedRenewal { host, ticket, renewal } in request.renewals {
        let (Ok(host), Some(renewal)) = (host.parse(), renewal) else { continue };
        let reply = ReplyTo::Peer { ticket, answers: answers.clone() };
        renewals.submit(liveness::RenewalRequest { host, renewal, received, reply });
    }
}

/// Extracts the user's terminal input from a message that follows the stream's `Open` message. Returning `None` ends the input.
fn terminal_input(request: Result<HostStreamRequest, Status>) -> Option<v1::AttachRequest> {
    match request.ok()?.message? {
        host_stream_request::Message::Attach(request) => Some(request),
        host_stream_request::Message::Open(_) => None,
    }
}

fn to_peer_response(
    reply: Result<host_stream_reply::Reply, RelayError>,
) -> Result<HostStreamResponse, Status> {
    match reply {
        Ok(reply) => Ok(wrap_reply(reply)),
        // The host's refusal is passed on unchanged.
        Err(RelayError::Refused { code, message }) => {
            Ok(wrap_reply(host_stream_reply::Reply::Error(v1::StreamError { code, message })))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

fn wrap_reply(reply: host_stream_reply::Reply) -> HostStreamResponse {
    HostStreamResponse { reply: Some(HostStreamReply { reply: Some(reply) }) }
}
