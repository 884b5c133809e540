//! Serves one HTTP connection. Until its client has authenticated, the connection holds one of a limited number of
//! pre-authentication slots, and the node can close it to make space for a newer connection. Once the client has authenticated,
//! the connection is registered under the client's identity, and the node closes it when that identity is removed or loses a
//! role.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use futures::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::Web;
use super::access::Caller;
use super::reply::Problem;
use crate::error::Kind;
use crate::identity::admission::{ConnectionGuard, Connections, Peer};
use crate::limits::HEADERS_BYTES_MAX;
use crate::limits::KEEPALIVE_INTERVAL;
use crate::limits::KEEPALIVE_TIMEOUT;
use crate::limits::RESETS_PENDING_MAX;
use crate::listen::accept::WebServer;
use crate::listen::preauth::PreauthSlot;
use crate::tasks::TaskKind;

/// The longest wait for the next request. It is longer than the idle timeout of reverse proxies, so that the proxy closes an idle
/// connection first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(130);
/// Grace period for responses in flight when the node stops or the caller's token or cookie expires.
const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// The most unread bytes that the node buffers for a connection, in both HTTP/1.1 and HTTP/2.
const UNREAD_BYTES_MAX: u32 = 64 * 1024;
/// The most concurrent HTTP/2 requests on a connection.
const STREAMS_MAX: u32 = 128;

enum AuthState {
    Unauthenticated {
        slot: PreauthSlot,
        /// When the connection is closed for being idle.
        close_at: Instant,
    },
    Authenticated {
        peer: Peer,
        /// The connection's entry in the node's list of open connections. The node uses it to close the connection.
        registration: ConnectionGuard,
        /// When the connection is closed because the caller's token or cookie has expired; `None` for a certificate.
        close_at: Option<Instant>,
    },
    /// The connection belongs to the gRPC server, which hands any non-gRPC requests to the web server. The gRPC server also closes
    /// the connection when necessary.
    OwnedByGrpc,
}

pub(super) struct Connection {
    /// The identity in the client's certificate, if it has presented one.
    certificate_identity: Option<Peer>,
    auth_state: watch::Sender<AuthState>,
}

pub(super) fn too_many_connections() -> Problem {
    Problem::new(
        Kind::Unavailable,
        "too_many",
        "this node has no room for another connection",
        "use another node",
    )
}

impl Connection {
    pub(super) fn owned_by_grpc(certificate_identity: Option<Peer>) -> Self {
        Self { certificate_identity, auth_state: watch::Sender::new(AuthState::OwnedByGrpc) }
    }

    /// Returns the client's identity, if it has presented a certificate.
    pub(super) const fn certificate_identity(&self) -> Option<&Peer> {
        self.certificate_identity.as_ref()
    }

    /// Restarts the idle timer of an unauthenticated connection.
    pub(super) fn record_activity(&self) {
        self.auth_state.send_if_modified(|auth_state| {
            let AuthState::Unauthenticated { slot, close_at } = auth_state else { return false };
            slot.record_activity();
            *close_at = Instant::now() + IDLE_TIMEOUT;
            true
        });
    }

    /// Registers the connection under the identity of a caller that has authenticated.
    ///
    /// A reverse proxy sends the requests of several people over one connection. Such a connection is registered under the person
    /// who sent the latest request. The other people's API calls can still be cancelled, because the request handler also
    /// registers each call under its own caller.
    pub(super) fn register_caller(&self, caller: &Caller, connections: &Connections) -> Result<(), Problem> {
        match &*self.auth_state.borrow() {
            _ if self.certificate_identity.is_some() => return Ok(()),
            AuthState::Authenticated { peer, .. } if *peer == caller.peer => return Ok(()),
            AuthState::Unauthenticated { slot, .. } => slot.mark_authenticated(),
            AuthState::Authenticated { .. } | AuthState::OwnedByGrpc => {}
        }
        let registration = connections.register(Some(&caller.peer)).ok_or_else(too_many_connections)?;
        let close_at = caller.valid_until.map(|expiry| expiry + CLOSE_GRACE);
        let peer = caller.peer.clone();
        self.auth_state.send_replace(AuthState::Authenticated { peer, registration, close_at });
        Ok(())
    }

    /// Waits until the connection must be closed, because the node has cancelled it or `close_at` has passed.
    async fn wait_for_cancellation(&self) {
        let mut auth_state = self.auth_state.subscribe();
        loop {
            let (cancellation, close_at) = match &*auth_state.borrow_and_update() {
                AuthState::Unauthenticated { slot, close_at } => {
                    (slot.eviction_token().clone(), Some(*close_at))
                }
                AuthState::Authenticated { registration, close_at, .. } => {
                    (registration.cancellation_token().clone(), *close_at)
                }
                // This state does not occur here, because `serve` never creates it.
                AuthState::OwnedByGrpc => return,
            };
            tokio::select! {
                biased;
                _ = auth_state.changed() => {}
                () = cancellation.cancelled() => return,
                () = sleep_until_optional(close_at) => return,
            }
        }
    }
}

/// Sleeps until `time`, or forever if it is `None`.
pub(super) async fn sleep_until_optional(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

fn http_server_builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(UNREAD_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(RESETS_PENDING_MAX)
        .initial_connection_window_size(UNREAD_BYTES_MAX)
        .initial_stream_window_size(UNREAD_BYTES_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}

impl WebServer for Web {
    fn take_over(
        &self,
        stream: tokio_rustls::server::TlsStream<tokio::net::TcpStream>,
        peer: Option<Peer>,
        slot: PreauthSlot,
    ) {
        self.serve(stream, peer, slot);
    }
}

impl Web {
    /// Serves a connection in a new task. Its TLS handshake, if any, is already complete.
    pub(crate) fn serve(
        &self,
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        certificate_identity: Option<Peer>,
        slot: PreauthSlot,
    ) {
        let auth_state = match &certificate_identity {
            None => AuthState::Unauthenticated { slot, close_at: Instant::now() + IDLE_TIMEOUT },
            Some(peer) => {
                slot.mark_authenticated();
                let Some(registration) = self.connections.register(Some(peer)) else { return };
                AuthState::Authenticated { peer: peer.clone(), registration, close_at: None }
            }
        };
        let connection =
            Arc::new(Connection { certificate_identity, auth_state: watch::Sender::new(auth_state) });
        let (web, shared_connection, stop) =
            (self.clone(), connection.clone(), self.tasks.cancellation_token().clone());
        let service = service_fn(move |request: http::Request<Incoming>| {
            web.clone()
                .handle(request.map(Body::new), shared_connection.clone())
                .map(Ok::<_, Infallible>)
                .boxed()
        });
        let mut serving = Box::pin(
            http_server_builder().serve_connection_with_upgrades(TokioIo::new(io), service).into_owned(),
        );
        self.tasks.spawn_infallible(TaskKind::Web, async move {
            tokio::select! {
                _ = serving.as_mut() => return,
                () = connection.wait_for_cancellation() => return,
                () = stop.cancelled() => {}
            }
            serving.as_mut().graceful_shutdown();
            tokio::time::timeout(CLOSE_GRACE, serving).await.ok();
        });
    }
}
