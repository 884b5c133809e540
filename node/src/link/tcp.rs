//! Accepts the TCP streams over which host agents carry QUIC where UDP is blocked. The port has the number of the UDP port.
//!
//! All streams together appear to quinn as one UDP socket, [`StreamSocket`], so admission and everything above it is the same as
//! over UDP. A stream carries one QUIC connection and ends with it. Until that connection's handshake has authenticated the peer,
//! the stream holds a slot for unauthenticated connections, and is limited in time and in datagrams.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use stratavore_proto::datagrams::{self, DatagramReader};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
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
/// The most datagrams of all streams that wait for quinn. While that many wait, no stream is read.
const INBOX_CAPACITY: usize = 1024;
/// How long a stream outlives its QUIC connection, so that the agent learns why the connection was closed.
const LINGER: Duration = Duration::from_secs(1);

/// The open streams, as a socket on which each has the address of its TCP peer.
#[derive(Debug)]
pub(super) struct StreamSocket {
    local: SocketAddr,
    streams: Mutex<HashMap<SocketAddr, OpenStream>>,
    inbox_sender: mpsc::Sender<(SocketAddr, Bytes)>,
    inbox: Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
}

#[derive(Debug)]
struct OpenStream {
    outbox: mpsc::Sender<Bytes>,
    /// `None` once a QUIC connection has taken it.
    claim: Option<StreamClaim>,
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

impl StreamSocket {
    pub(super) fn new(local: SocketAddr) -> Self {
        let (inbox_sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        Self { local, streams: Mutex::default(), inbox_sender, inbox: Mutex::new(inbox) }
    }

    /// Takes the stream of `peer` for a new QUIC connection. `None` if it has ended, or has had a connection already.
    pub(super) fn claim(&self, peer: SocketAddr) -> Option<StreamClaim> {
        self.streams.lock().get_mut(&peer)?.claim.take()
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
        let (outbox, outgoing) = mpsc::channel(datagrams::QUEUE_CAPACITY);
        if !self.add_stream(peer, OpenStream { outbox, claim: Some(claim) }) {
            return;
        }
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
        self.streams.lock().remove(&peer);
        ended.cancel();
    }

    /// Returns false if `peer` has a stream already, as it can to another address of this machine.
    fn add_stream(&self, peer: SocketAddr, stream: OpenStream) -> bool {
        let mut streams = self.streams.lock();
        let Entry::Vacant(entry) = streams.entry(peer) else { return false };
        entry.insert(stream);
        true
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
            self.deliver(peer, reader.read().await?).await?;
        }
        authenticated.cancelled().await;
        loop {
            self.deliver(peer, reader.read().await?).await?;
        }
    }

    async fn deliver(&self, peer: SocketAddr, datagram: Bytes) -> io::Result<()> {
        self.inbox_sender.send((peer, datagram)).await.map_err(io::Error::other)
    }
}

/// Binds the TCP port. Earlier releases did not use it, so another process might have it, and the node must work without it.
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

impl AsyncUdpSocket for StreamSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    /// Drops the datagram if its stream is full or gone, so that one slow agent cannot hold up the others.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let datagram = Bytes::copy_from_slice(transmit.contents);
        if let Some(stream) = self.streams.lock().get(&transmit.destination) {
            stream.outbox.try_send(datagram).ok();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // The inbox never closes, because `self` has a sender.
        let Some((addr, datagram)) = ready!(self.inbox.lock().poll_recv(cx)) else { return Poll::Pending };
        let len = datagram.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&datagram[..len]);
        meta[0] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
