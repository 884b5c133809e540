//! Implements `PeerService`, the gRPC calls that nodes make to each other outside Raft. As leader, this node
//! answers the lease renewals that other nodes forward: a host renews its lease to show that it is alive. A
//! host's *gateway* is the node to which the host's agent is connected. As a gateway, this node relays terminal
//! streams. It also serves the session store, reports its clock, and records other nodes' new addresses.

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
use crate::leader::liveness::{self, Renewals};
use crate::link::hub::Hub;
use crate::link::relay::{self, RelayError, Replies, Requests};
use crate::peer::dial::Dialer;
use crate::peer::reply_to::ReplyTo;
use crate::server::tasks::{TaskKind, Tasks};

/// The most answers to renewals that wait to be sent to one gateway: enough for all its agents at once.
const ANSWERS_QUEUE: usize = crate::link::LINKS_MAX;

/// The most answers in one message.
const ANSWERS_MAX: usize = 512;

/// The most response messages that are buffered for a slow reader.
const STREAM_QUEUE: usize = 16;

/// `PeerService` of one node.
pub(crate) struct Peers {
    pub(crate) raft: Handle,
    /// The agents that are connected to this node.
    pub(crate) hub: Hub,
    /// The queue of renewals that this node answers while it leads.
    pub(crate) renewals: Renewals,
    pub(crate) tasks: Tasks,
    /// Says whether this node's state differs from the majority's.
    pub(crate) quarantine: Quarantine,
    pub(crate) dialer: Dialer,
    /// This node's part of the session store, which keeps the conversations and files of sessions.
    pub(crate) store: stratavore_store::Store,
}

#[tonic::async_trait]
impl PeerService for Peers {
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
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let serving = serve_renewals(self.raft.clone(), self.renewals.clone(), request.into_inner(), out);
        self.spawn_stream(serving);
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn store(&self, request: Request<v1::StoreMessage>) -> Result<Response<v1::StoreMessage>, Status> {
        require_node(&request)?;
        Ok(Response::new(v1::StoreMessage { data: self.store.answer(request.into_inner().data).await }))
    }

    async fn clock(&self, request: Request<ClockRequest>) -> Result<Response<ClockResponse>, Status> {
        require_node(&request)?;
        Ok(Response::new(ClockResponse { unix_ms: id::millis(id::now()) }))
    }

    async fn announce(
        &self,
        request: Request<AnnounceRequest>,
    ) -> Result<Response<AnnounceResponse>, Status> {
        let caller = require_node(&request)?;
        let Actor::Node(node) = caller.actor() else {
            return Err(Status::permission_denied("only nodes may announce addresses"));
        };
        let AnnounceRequest { node: announced, version, max_version } = request.into_inner();
        let v1::NodeAddress { grpc, quic, raft, join, .. } =
            announced.ok_or_else(|| Status::invalid_argument("node"))?;
        let addresses = NodeAddresses { grpc, quic, raft, join };
        // Give Raft the address at once. The caller may have reached no other node, and nothing can be
        // committed until Raft can dial it.
        self.dialer.set_found(*node, addresses.raft.clone());
        let announcement = SetNodeAddress { node: *node, addresses, version, max_version };
        if !announce::is_recorded(&self.raft, &announcement) {
            let applied = self.raft.propose(announce::entry(announcement)).await;
            let applied = applied.map_err(|error| Status::unavailable(error.to_string()))?;
            applied
                .reply
                .into_result()
                .map_err(|refused| Status::failed_precondition(refused.to_string()))?;
        }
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
        let opened = self.open(open).await?;
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        self.spawn_stream(relay::relay_both_ways(
            requests.map_while(viewer_input),
            opened,
            out,
            to_peer_response,
        ));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Checks that the caller is a node.
fn require_node<T>(request: &Request<T>) -> Result<Authorized<Peer>, Status> {
    Ok(caller(request.extensions())?.as_peer()?)
}

impl Peers {
    fn spawn_stream(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.tasks.token().clone();
        self.tasks.spawn_infallible(TaskKind::Relay, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = work => {}
            }
        });
    }

    /// Opens the requested stream to the agent of a host that is connected to this node.
    async fn open(&self, open: HostStreamOpen) -> Result<(Requests, Replies), Status> {
        // A node whose state may be wrong or outdated must not open terminals, since it cannot tell who is
        // still allowed to (rule P17 in docs/protocol.md).
        self.quarantine.check().map_err(Status::unavailable)?;
        if !self.raft.is_fresh() {
            return Err(Status::unavailable("the host's gateway has lost touch with the cluster"));
        }
        self.check_caller(&open.caller)?;
        let host: HostId = open.host.parse().map_err(|_| Status::invalid_argument("host"))?;
        let request = open.header.and_then(|header| header.request);
        let request = request.ok_or_else(|| Status::invalid_argument("header"))?;
        let link = self.raft.read(|state| state.host(host).and_then(|host| self.hub.connected(host)));
        let link = link.ok_or_else(|| Status::not_found("the host is not connected to this node"))?;
        relay::open(&link, request).await.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Checks the user who wants the terminal. The node that forwards the stream has already authenticated and authorised that user, so
    /// this only catches a removal that the other node does not know of yet.
    fn check_caller(&self, caller: &str) -> Result<(), Status> {
        let known = match caller.parse() {
            Ok(Actor::User(name)) => {
                self.raft.read(|state| state.user(&name).is_some_and(|user| !user.removed))
            }
            _ => false,
        };
        if known { Ok(()) } else { Err(Status::permission_denied(format!("{caller} may not use terminals"))) }
    }
}

/// Serves another node's stream of renewals for as long as this node leads.
async fn serve_renewals(
    raft: Handle,
    renewals: Renewals,
    mut requests: Streaming<RenewRequest>,
    out: mpsc::Sender<Result<RenewResponse, Status>>,
) {
    let mut leadership = raft.leadership();
    let (answers, mut answers_to_send) = mpsc::channel(ANSWERS_QUEUE);
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            changed = leadership.changed() => {
                if changed.is_err() || !leadership.borrow_and_update().is_leader {
                    out.send(Err(Status::failed_precondition("this node no longer leads"))).await.ok();
                    return;
                }
            }
            request = requests.message() => match request {
                Ok(Some(request)) => submit(&renewals, request, &answers),
                Ok(None) | Err(_) => return,
            },
            _ = answers_to_send.recv_many(&mut batch, ANSWERS_MAX) => {
                let response = RenewResponse { answers: std::mem::take(&mut batch) };
                if out.send(Ok(response)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Queues the forwarded renewals. Each answer carries the `ticket` by which the gateway matches it to its renewal.
fn submit(renewals: &Renewals, request: RenewRequest, answers: &mpsc::Sender<v1::RelayedAnswer>) {
    let received = Instant::now();
    for v1::RelayedRenewal { host, ticket, renewal } in request.renewals {
        let (Ok(host), Some(renewal)) = (host.parse(), renewal) else { continue };
        let reply = ReplyTo::Peer { ticket, answers: answers.clone() };
        renewals.submit(liveness::Request { host, renewal, received, reply });
    }
}

/// Extracts the input of the viewer, the client at the terminal, from a message that follows the opening one. `None` ends the input.
fn viewer_input(request: Result<HostStreamRequest, Status>) -> Option<v1::AttachRequest> {
    match request.ok()?.message? {
        host_stream_request::Message::Attach(request) => Some(request),
        host_stream_request::Message::Open(_) => None,
    }
}

fn to_peer_response(
    reply: Result<host_stream_reply::Reply, RelayError>,
) -> Result<HostStreamResponse, Status> {
    match reply {
        Ok(reply) => Ok(response(reply)),
        // The host's refusal is passed on unchanged.
        Err(RelayError::Refused { code, message }) => {
            Ok(response(host_stream_reply::Reply::Error(v1::StreamError { code, message })))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

fn response(reply: host_stream_reply::Reply) -> HostStreamResponse {
    HostStreamResponse { reply: Some(HostStreamReply { reply: Some(reply) }) }
}
