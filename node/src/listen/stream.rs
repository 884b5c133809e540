//! An accepted TLS connection as the gRPC server uses it. The wrapper carries the peer's identity, and fails
//! the next read when the node wants the connection closed.
//!
//! The *join port* is where newcomers get their first certificate, so its peers present none.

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

/// What a request can know about its connection.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionInfo {
    /// Who presented the certificate; `None` on the join port.
    pub(crate) peer: Option<Peer>,
    /// The peer's address.
    pub(crate) address: SocketAddr,
}

/// One accepted connection.
pub(crate) struct Accepted {
    /// `Gather` coalesces small writes.
    tls: Gather<TlsStream<TcpStream>>,
    info: ConnectionInfo,
    /// Resolves when the peer's key is removed from the cluster or the node stops.
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Set only on the join port.
    unauthenticated: Option<Unauthenticated>,
    /// Keeps the connection in the node's list of open connections until it is dropped.
    _registration: ConnectionGuard,
}

/// The limits of a connection to the join port, where peers never authenticate. Such a connection has a fixed
/// lifetime. It also counts against the port's limit on unauthenticated connections, so a newer connection may evict it.
pub(crate) struct Unauthenticated {
    lifetime: Pin<Box<Sleep>>,
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// This connection's place within that limit.
    slot: PreauthSlot,
}

impl Unauthenticated {
    /// `lifetime`: how long the whole connection may last.
    pub(crate) fn new(lifetime: Duration, slot: PreauthSlot) -> Self {
        let evicted = Box::pin(slot.evicted().clone().cancelled_owned());
        Self { lifetime: Box::pin(tokio::time::sleep(lifetime)), evicted, slot }
    }

    fn must_close(&mut self, cx: &mut Context<'_>) -> bool {
        self.lifetime.as_mut().poll(cx).is_ready() || self.evicted.as_mut().poll(cx).is_ready()
    }
}

impl Accepted {
    pub(crate) fn new(
        tls: TlsStream<TcpStream>,
        info: ConnectionInfo,
        registration: ConnectionGuard,
        unauthenticated: Option<Unauthenticated>,
    ) -> Self {
        let closed = Box::pin(registration.token().clone().cancelled_owned());
        Self { tls: Gather::new(tls), info, closed, unauthenticated, _registration: registration }
    }

    /// The error with which the connection must end now, if any.
    fn close_reason(&mut self, cx: &mut Context<'_>) -> Option<io::Error> {
        if self.closed.as_mut().poll(cx).is_ready() {
            return Some(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "identity removed or node stopping",
            ));
        }
        self.unauthenticated.as_mut()?.must_close(cx).then(|| io::Error::from(io::ErrorKind::TimedOut))
    }
}

impl std::fmt::Debug for Accepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Accepted").field("info", &self.info).finish_non_exhaustive()
    }
}

impl Connected for Accepted {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(error) = self.close_reason(cx) {
            return Poll::Ready(Err(error));
        }
        let filled_before = buf.filled().len();
        let read = Pin::new(&mut self.tls).poll_read(cx, buf);
        let got_data = buf.filled().len() > filled_before;
        if let Some(unauthenticated) = self.unauthenticated.as_ref().filter(|_| got_data) {
            unauthenticated.slot.record_activity();
        }
        read
    }
}

impl AsyncWrite for Accepted {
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
