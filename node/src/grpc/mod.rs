//! The gRPC servers of the three TLS ports, with HTTP/2 limits suited to their peers.

pub(crate) mod from_runner;
mod guard;
mod not_grpc;
mod services;
pub(crate) mod status;

use std::time::Duration;

use stratavore_model::Actor;
use stratavore_proto::v1::join_service_server::JoinServiceServer;
use stratavore_proto::window;
use stratavore_raft::Caller;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::{Error, Server};
use tonic::{Request, Status};

use self::guard::GuardLayer;
pub(crate) use self::guard::caller;
use self::not_grpc::NotGrpc;
pub(crate) use self::services::routes;
use crate::identity::join::{self, Join};
use crate::listen::accept::Incoming;
use crate::listen::stream::ConnectionInfo;
use crate::web::Web;

/// Calls in flight on one connection; more wait in the client.
pub(crate) const STREAMS_MAX: u32 = 256;
/// Calls in flight on an unauthenticated connection: it has one thing to ask.
const JOIN_STREAMS_MAX: u32 = 2;
/// Headers of one call: ours are below one KiB, details of errors below twelve.
pub(crate) const HEADERS_BYTES_MAX: u32 = 16 * 1024;
/// A dead client is noticed within half a minute.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Streams opened and reset at once (rapid reset) that are tolerated before the connection is closed.
pub(crate) const RESETS_PENDING_MAX: usize = 64;

fn builder(streams_max: u32) -> Server {
    Server::builder()
        .max_concurrent_streams(streams_max)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(RESETS_PENDING_MAX))
        .initial_stream_window_size(window::STREAM_BYTES)
        .initial_connection_window_size(window::of_connection(streams_max))
}

/// The API port: every caller is authenticated, and may use probes.
pub(crate) async fn api(
    routes: Routes,
    web: Web,
    incoming: Incoming,
    stop: CancellationToken,
) -> Result<(), Error> {
    builder(STREAMS_MAX)
        .layer(tower::layer::layer_fn(move |grpc| NotGrpc { grpc, web: web.clone() }))
        .layer(GuardLayer)
        .add_routes(routes)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}

/// The raft port: its listener admits nodes only.
pub(crate) async fn raft(routes: Routes, incoming: Incoming, stop: CancellationToken) -> Result<(), Error> {
    builder(STREAMS_MAX)
        .layer(InterceptorLayer::new(named))
        .add_routes(routes)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}

/// Adds to a request the node whose certificate the connection presented.
fn named(mut request: Request<()>) -> Result<Request<()>, Status> {
    let connection = request.extensions().get::<ConnectionInfo>();
    let Some(Actor::Node(node)) = connection.and_then(|connection| Some(&connection.peer.as_ref()?.actor))
    else {
        return Err(Status::unauthenticated("only nodes speak here"));
    };
    let caller = Caller(*node);
    request.extensions_mut().insert(caller);
    Ok(request)
}

/// The join port: one small call.
pub(crate) async fn join(join: Join, incoming: Incoming, stop: CancellationToken) -> Result<(), Error> {
    let service = JoinServiceServer::new(join).max_decoding_message_size(join::REQUEST_BYTES_MAX);
    builder(JOIN_STREAMS_MAX)
        .timeout(join::CALL_TIMEOUT)
        .add_service(service)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), stop.cancelled_owned())
        .await
}
