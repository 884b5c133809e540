//! One HTTP connection. Until a request on it has presented a valid secret, it holds a pre-auth slot and can be evicted like an idle
//! handshake; from then on it is among the node's connections, and is cut with its identity.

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
use crate::api::error::Kind;
use crate::grpc::{HEADERS_BYTES_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, RESETS_PENDING_MAX};
use crate::identity::admission::{ConnectionPlace, Connections, Peer};
use crate::listen::preauth::PreauthSlot;
use crate::server::tasks::TaskKind;

/// From one request to the next. Longer than reverse proxies keep idle connections, so that they close first.
const IDLE: Duration = Duration::from_secs(130);
/// Grace period for responses in flight when the node stops or a secret expires.
const LAST_ANSWER: Duration = Duration::from_secs(1);
/// What a connection can make the node hold unread, in either version of HTTP.
const UNREAD_BYTES_MAX: u32 = 64 * 1024;
const STREAMS_MAX: u32 = 128;

enum Standing {
    Unauthenticated { slot: PreauthSlot, until: Instant },
    Known { peer: Peer, slot: ConnectionPlace, until: Option<Instant> },
    KeptElsewhere,
}

pub(super) struct Connection {
    certified: Option<Peer>,
    standing: watch::Sender<Standing>,
}

pub(super) fn node_is_full() -> Problem {
    Problem::new(
        Kind::Unavailable,
        "too_many",
        "this node has no room for another connection",
        "use another node",
    )
}

impl Connection {
    pub(super) fn kept_elsewhere(certified: Option<Peer>) -> Self {
        Self { certified, standing: watch::Sender::new(Standing::KeptElsewhere) }
    }

    /// The peer, if it has presented a certificate.
    pub(super) const fn certified(&self) -> Option<&Peer> {
        self.certified.as_ref()
    }

    pub(super) fn heard(&self) {
        self.standing.send_if_modified(|standing| {
            let Standing::Unauthenticated { slot, until } = standing else { return false };
            slot.heard();
            *until = Instant::now() + IDLE;
            true
        });
    }

    /// A reverse proxy sends different people's requests in turn: the connection then belongs to the latest. Streams are registered
    /// separately.
    pub(super) fn proved(&self, caller: &Caller, connections: &Connections) -> Result<(), Problem> {
        match &*self.standing.borrow() {
            _ if self.certified.is_some() => return Ok(()),
            Standing::Known { peer, .. } if *peer == caller.peer => return Ok(()),
            Standing::Unauthenticated { slot, .. } => slot.proved(),
            Standing::Known { .. } | Standing::KeptElsewhere => {}
        }
        let slot = connections.enter(Some(&caller.peer)).ok_or_else(node_is_full)?;
        let until = caller.until.map(|until| until + LAST_ANSWER);
        self.standing.send_replace(Standing::Known { peer: caller.peer.clone(), slot, until });
        Ok(())
    }

    async fn must_end(&self) {
        let mut standing = self.standing.subscribe();
        loop {
            let (cut, until) = match &*standing.borrow_and_update() {
                Standing::Unauthenticated { slot, until } => (slot.evicted().clone(), Some(*until)),
                Standing::Known { slot, until, .. } => (slot.token().clone(), *until),
                Standing::KeptElsewhere => return,
            };
            tokio::select! {
                biased;
                _ = standing.changed() => {}
                () = cut.cancelled() => return,
                () = reached(until) => return,
            }
        }
    }
}

/// Never completes if there is no time.
pub(super) async fn reached(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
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

impl Web {
    /// Takes over a connection, after its handshake if it had one.
    pub(crate) fn serve(
        &self,
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        certified: Option<Peer>,
        slot: PreauthSlot,
    ) {
        let standing = match &certified {
            None => Standing::Unauthenticated { slot, until: Instant::now() + IDLE },
            Some(peer) => {
                slot.proved();
                let Some(slot) = self.connections.enter(Some(peer)) else { return };
                Standing::Known { peer: peer.clone(), slot, until: None }
            }
        };
        let connection = Arc::new(Connection { certified, standing: watch::Sender::new(standing) });
        let (web, asked, stop) = (self.clone(), connection.clone(), self.tasks.token().clone());
        let service = service_fn(move |request: http::Request<Incoming>| {
            web.clone().answer(request.map(Body::new), asked.clone()).map(Ok::<_, Infallible>).boxed()
        });
        let mut serving =
            Box::pin(builder().serve_connection_with_upgrades(TokioIo::new(io), service).into_owned());
        self.tasks.spawn_infallible(TaskKind::Web, async move {
            tokio::select! {
                _ = serving.as_mut() => return,
                () = connection.must_end() => return,
                () = stop.cancelled() => {}
            }
            serving.as_mut().graceful_shutdown();
            tokio::time::timeout(LAST_ANSWER, serving).await.ok();
        });
    }
}
