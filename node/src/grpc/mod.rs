//! The gRPC servers on a node's three TLS ports. The *API port* serves clients, and the *Raft port* serves other nodes. On the
//! *join port*, a new node, host or user exchanges a secret join token for a certificate.

pub(crate) mod from_runner;
mod guard;
mod node_addresses;
mod not_grpc;
pub(crate) mod peer_service;
mod services;

use stratavore_model::Actor;
use stratavore_proto::v1::join_service_server::JoinServiceServer;
use stratavore_proto::window;
use stratavore_raft::{Caller, Handle};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::{Error, Server};
use tonic::{Request, Status};

use self::guard::GuardLayer;
pub(crate) use self::guard::caller;
use self::node_addresses::WithNodeAddresses;
use self::not_grpc::GrpcOrRest;
pub(crate) use self::services::routes;
use crate::join::{self, JoinHandler};
use crate::limits::HEADERS_BYTES_MAX;
use crate::limits::KEEPALIVE_INTERVAL;
use crate::limits::KEEPALIVE_TIMEOUT;
use crate::limits::RESETS_PENDING_MAX;
use crate::limits::STREAMS_MAX;
use crate::listen::accept::Incoming;
use crate::listen::stream::ConnectionInfo;
use crate::web::Web;

/// The same limit for the join port, whose clients are not authenticated and need only one call.
const JOIN_STREAMS_MAX: u32 = 2;

/// Returns a server builder with the HTTP/2 limits that all three ports share. `streams_max` limits the concurrent calls on one
/// connection.
fn server_builder(streams_max: u32) -> Server {
    Server::builder()
        .max_concurrent_streams(streams_max)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(RESETS_PENDING_MAX))
        .initial_stream_window_size(window::STREAM_BYTES)
        .initial_connection_window_size(window::connection_bytes(streams_max))
}

/// Serves the API port for clients that have presented a certificate. The layer [`GrpcOrRest`] passes REST requests
/// to the web server `web`. [`GuardLayer`] refuses callers that are not allowed to use the API at all.
pub(crate) async fn serve_api(
    routes: Routes,
    web: Web,
    raft: Handle,
    incoming: Incoming,
    stop: CancellationToken,
) -> Result<(), Error> {
    server_builder(STREAMS_MAX)
        .layer(tower::layer::layer_fn(move |grpc| GrpcOrRest { grpc, web: web.clone() }))
        .layer(GuardLayer)
        .layer(tower::layer::layer_fn(move |inner| WithNodeAddresses { inner, raft: raft.clone() }))
        .add_routes(routes)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}

/// Answers every call on the API port with `UNAVAILABLE`, so that the caller learns the `reason` and tries again.
pub(crate) async fn serve_unavailable(
    reason: &'static str,
    incoming: Incoming,
    stop: CancellationToken,
) -> Result<(), Error> {
    let refuse = async move || Status::unavailable(reason).into_http::<axum::body::Body>();
    server_builder(STREAMS_MAX)
        .add_routes(Routes::from(axum::Router::new().fallback(refuse)))
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}

/// Serves the Raft port. The listener accepts connections only from nodes.
pub(crate) async fn serve_raft(
    routes: Routes,
    incoming: Incoming,
    stop: CancellationToken,
) -> Result<(), Error> {
    server_builder(STREAMS_MAX)
        .layer(InterceptorLayer::new(add_calling_node))
        .add_routes(routes)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}

/// Adds the id of the calling node, taken from its certificate, to a request.
fn add_calling_node(mut request: Request<()>) -> Result<Request<()>, Status> {
    let connection = request.extensions().get::<ConnectionInfo>();
    let Some(Actor::Node(node)) = connection.and_then(|connection| Some(&connection.peer.as_ref()?.actor))
    else {
        return Err(Status::unauthenticated("only nodes may call this service"));
    };
    let caller = Caller(*node);
    request.extensions_mut().insert(caller);
    Ok(request)
}

/// Serves the join port, which has a single method with a small request.
pub(crate) async fn serve_join(
    join: JoinHandler,
    incoming: Incoming,
    stop: CancellationToken,
) -> Result<(), Error> {
    let service = JoinServiceServer::new(join).max_decoding_message_size(join::REQUEST_BYTES_MAX);
    server_builder(JOIN_STREAMS_MAX)
        .timeout(join::CALL_TIMEOUT)
        .add_service(service)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}
