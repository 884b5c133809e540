//! Wraps an accepted TLS connection for the gRPC server. The wrapper carries the peer's identity. When this node wants to close
//! the connection, the wrapper makes the next read fail.
//!
//! The *join port* is where new nodes, hosts and users get their first certificate. Peers on that port therefore present no
//! certificate.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use stratavore_proto::gather::Gather;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

use crate::identity::admission::{ConnectionGuard, Peer};
use crate::listen::preauth::PreauthSlot;

/// The information about a connection that request handlers receive.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionInfo {
    /// The identity from the peer's certificate; `None` on the join port.
    pub(crate) peer: Option<Peer>,
    /// The peer's address.
    pub(crate) address: SocketAddr,
}

pub(crate) struct AcceptedConnection {
    /// `Gather` coalesces small writes.
    tls: Gather<TlsStream<TcpStream>>,
    info: ConnectionInfo,
    /// Resolves when the cluster revokes the peer's public key, or when this node stops.
    close_requested: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Set only on the join port.
    join_port_limits: Option<JoinPortLimits>,
    /// While this guard exists, the connection stays in the node's list of open connections.
    _registration: ConnectionGuard,
}

/// The limits that apply to a connection to the join port. Such a connection has a maximum lifetime. The port also has a fixed
/// number of slots for connections. When all slots are taken, a new connection evicts an existing one.
pub(crate) struct JoinPortLimits {
    lifetime_timer: Pin<Box<Sleep>>,
    /// Resolves when this connection is evicted.
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The slot that this connection occupies.
    slot: PreauthSlot,
}

impl JoinPortLimits {
    /// Starts a timer that ends the connection after `lifetime`.
    pub(crate) fn new(lifetime: Duration, slot: PreauthSlot) -> Self {
        let evicted = Box::pin(slot.eviction_token().clone().cancelled_owned());
        Self { lifetime_timer: Box::pin(tokio::time::sleep(lifetime)), evicted, slot }
    }

    fn must_close(&mut self, cx: &mut Context<'_>) -> bool {
        self.lifetime_timer.as_mut().poll(cx).is_ready() || self.evicted.as_mut().poll(cx).is_ready()
    }
}

impl AcceptedConnection {
    pub(crate) fn new(
        tls: TlsStream<TcpStream>,
        info: ConnectionInfo,
        registration: ConnectionGuard,
        join_port_limits: Option<JoinPortLimits>,
    ) -> Self {
        let close_requested = Box::pin(registration.cancellation_token().clone().cancelled_owned());
        Self { tls: Gather::new(tls), info, close_requested, join_port_limits, _registration: registration }
    }

    /// The error with which the connection must end now, if any.
    fn close_reason(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
        if self.close_requested.as_mut().poll(cx).is_ready() {
            return Some(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "identity removed or node stopping",
            ));
        }
        self.join_port_limits.as_mut()?.must_close(cx).then(|| io::Error::from(io::ErrorKind::TimedOut))
    }
}

impl std::fmt::Debug for AcceptedConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AcceptedConnection").field("info", &self.info).finish_non_exhaustive()
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(error) = self.close_reason(cx) {
            return Poll::Ready(Err(error));
        }
        let filled_before = buf.filled().len();
        let read_result = Pin::new(&mut self.tls).poll_read(cx, buf);
        let got_data = buf.filled().len() > filled_before;
        if let Some(join_port_limits) = self.join_port_limits.as_ref().filter(|_| got_data) {
            // Eviction prefers connections that have long been idle, so record that this one is in use.
            join_port_limits.slot.record_activity();
        }
        read_result
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}
