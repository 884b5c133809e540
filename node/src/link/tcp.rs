//! Accepts the TCP streams over which host agents carry QUIC where UDP is blocked. The port has the number of the UDP port.
//!
//! All streams together appear to quinn as one UDP socket, [`StreamSocket`], so admission and everything above it is the same as
//! over UDP. A stream carries one QUIC connection and ends with it. Until that connection's handshake has authenticated the peer,
//! the stream holds a slot for unauthenticated connections, and is limited in time and in datagrams.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_proto::datagrams::{self, DatagramReader};
use stratavore_proto::stream_socket::StreamSocket;
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::listen;
use crate::listen::accept::ACCEPT_ERROR_PAUSE;
use crate::listen::bounds::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX};
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::tasks::{TaskKind, Tasks};

/// How often the node tries again to bind a port that another process has.
const BIND_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stream may stay unauthenticated. Its handshake might have to queue for as long as it takes itself.
const AUTHENTICATION_TIMEOUT: Duration = HANDSHAKE_TIMEOUT.saturating_mul(2);
/// The most datagrams that are read from an unauthenticated stream. A handshake takes fewer than ten, and some repetitions.
const UNAUTHENTICATED_DATAGRAMS_MAX: u32 = 48;
/// How long a stream outlives its QUIC connection, so that the agent learns why the connection was closed.
const LINGER: Duration = Duration::from_secs(1);

/// The open streams.
#[derive(Debug)]
pub(super) struct Streams {
    local: SocketAddr,
    pub(super) socket: Arc<StreamSocket>,
    /// By peer, the streams that no QUIC connection has taken yet.
    unclaimed: Mutex<HashMap<SocketAddr, StreamClaim>>,
}

/// Ties a QUIC connection to its stream. Dropping it ends the stream.
#[derive(Debug)]
pub(super) struct StreamClaim {
    authenticated: CancellationToken,
    ended: CancellationToken,
    _release: DropGuard,
}

impl StreamClaim {
    /// Lifts the limits of an unauthenticated stream.
    pub(super) fn mark_authenticated(&self) {
        self.authenticated.cancel();
    }

    /// Waits until the stream has ended.
    pub(super) async fn ended(&self) {
        self.ended.cancelled().await;
    }
}

impl Streams {
    pub(super) fn new(local: SocketAddr) -> Self {
        Self { local, socket: Arc::new(StreamSocket::new(local)), unclaimed: Mutex::default() }
    }

    /// Takes the stream of `peer` for a new QUIC connection. `None` if it has ended, or has had a connection already.
    pub(super) fn claim(&self, peer: SocketAddr) -> Option<StreamClaim> {
        self.unclaimed.lock().remove(&peer)
    }

    /// Accepts streams until `tasks` is stopped.
    pub(super) async fn listen(self: Arc<Self>, tasks: Tasks) {
        tokio::select! {
            () = tasks.cancellation_token().cancelled() => {}
            () = self.accept_streams(&tasks) => {}
        }
    }

    async fn accept_streams(self: Arc<Self>, tasks: &Tasks) {
        let listener = bind_when_free(self.local).await;
        let preauth = PreauthLimiter::new(HANDSHAKES_MAX);
        loop {
            match listener.accept().await {
                Ok((tcp, peer)) => {
                    let slot = preauth.acquire_slot(peer.ip());
                    let serving =
                        Arc::clone(&self).serve(tcp, peer, slot, tasks.cancellation_token().clone());
                    tasks.spawn_infallible(TaskKind::AgentLink, serving);
                    // Yield, so that a flood of connections cannot starve the node's other tasks.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(port = listen::QUIC.name, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }

    async fn serve(
        self: Arc<Self>,
        tcp: TcpStream,
        peer: SocketAddr,
        slot: PreauthSlot,
        stop: CancellationToken,
    ) {
        let [authenticated, ended, released] = std::array::from_fn(|_| CancellationToken::new());
        let claim = StreamClaim {
            authenticated: authenticated.clone(),
            ended: ended.clone(),
            _release: released.clone().drop_guard(),
        };
        let Ok(outgoing) = self.socket.add_stream(peer) else { return };
        self.unclaimed.lock().insert(peer, claim);
        tcp.set_nodelay(true).ok();
        let (reader, writer) = tcp.into_split();
        // An authenticated stream ignores `stop`, because it has to carry its connection's last messages.
        let supervise = async {
            tokio::select! {
                () = authenticated.cancelled() => slot.mark_authenticated(),
                () = slot.eviction_token().cancelled() => return,
                () = tokio::time::sleep(AUTHENTICATION_TIMEOUT) => return,
                () = stop.cancelled() => return,
            }
            drop(slot);
            std::future::pending::<()>().await;
        };
        let linger = async {
            released.cancelled().await;
            tokio::time::sleep(LINGER).await;
        };
        let result = tokio::select! {
            result = self.receive(reader, peer, &authenticated) => result,
            result = datagrams::write_queued(outgoing, writer) => result,
            () = supervise => Ok(()),
            () = linger => Ok(()),
        };
        if let Err(error) = result {
            tracing::debug!(address = %peer, %error, "an agent's TCP stream ended");
        }
        self.unclaimed.lock().remove(&peer);
        self.socket.remove_stream(peer);
        ended.cancel();
    }

    async fn receive(
        &self,
        reader: OwnedReadHalf,
        peer: SocketAddr,
        authenticated: &CancellationToken,
    ) -> io::Result<()> {
        let mut reader = DatagramReader::new(reader);
        reader.expect_preface().await?;
        for _ in 0..UNAUTHENTICATED_DATAGRAMS_MAX {
            self.socket.deliver(peer, reader.read().await?).await?;
        }
        authenticated.cancelled().await;
        loop {
            self.socket.deliver(peer, reader.read().await?).await?;
        }
    }
}

/// Binds the TCP port. Another process might have it, and the node must work without it.
async fn bind_when_free(address: SocketAddr) -> TcpListener {
    let mut has_warned = false;
    loop {
        match listen::bind_tcp(listen::QUIC, address) {
            Ok(listener) => {
                if has_warned {
                    tracing::info!(%address, "hosts can now connect over TCP too");
                }
                return listener;
            }
            Err(failure) if !has_warned => {
                has_warned = true;
                tracing::warn!(
                    "{}; until it is free, hosts reach this node over UDP only; {}",
                    failure.message(),
                    failure.next
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_INTERVAL).await;
    }
}
