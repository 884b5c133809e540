//! Carries one QUIC connection over a TCP stream, for networks that block UDP. To quinn, the stream is a UDP socket with one peer.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{
    AsyncUdpSocket, ClientConfig, Connection, Endpoint, EndpointConfig, TokioRuntime, UdpPoller, VarInt,
};
use stratavore_certs::tls;
use stratavore_proto::datagrams::{self, DatagramReader};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::mpsc;
use tracing::warn;

use super::dial::DialError;

/// How long quinn may work on the last datagrams of an ended stream, which might say why the node has closed the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// Performs the QUIC handshake over `stream`. The stream and the connection then end together.
pub(super) async fn handshake(
    stream: TcpStream,
    config: ClientConfig,
) -> Result<(Endpoint, Connection), DialError> {
    let local = stream.local_addr().map_err(DialError::Tcp)?;
    let peer = stream.peer_addr().map_err(DialError::Tcp)?;
    let (outbox, outgoing) = mpsc::channel(datagrams::QUEUE_CAPACITY);
    let (inbox_sender, inbox) = mpsc::channel(datagrams::QUEUE_CAPACITY);
    let socket = Arc::new(StreamSocket { local, peer, outbox, inbox: Mutex::new(inbox) });
    let endpoint =
        Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))
            .map_err(DialError::Tcp)?;
    let connecting = endpoint.connect_with(config, peer, tls::SERVER_NAME)?;
    let mut carrying = Box::pin(carry(stream, outgoing, inbox_sender));
    let connection = tokio::select! {
        biased;
        connected = connecting => connected?,
        error = &mut carrying => return Err(DialError::Tcp(error)),
    };
    // The task has no handle of the connection, so that dropping the connection still closes it.
    tokio::spawn(carry_until_closed(carrying, endpoint.clone()));
    Ok((endpoint, connection))
}

async fn carry_until_closed(carrying: impl Future<Output = io::Error>, endpoint: Endpoint) {
    let error = tokio::select! {
        biased;
        error = carrying => error,
        () = endpoint.wait_idle() => return,
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, endpoint.wait_idle()).await.is_err() {
        warn!(%error, "the TCP stream to the node has ended");
        endpoint.close(VarInt::from_u32(0), b"the TCP stream ended");
    }
}

/// Moves datagrams in both directions, and returns the reason why that has ended.
async fn carry(stream: TcpStream, outgoing: mpsc::Receiver<Bytes>, inbox: mpsc::Sender<Bytes>) -> io::Error {
    let (reader, mut writer) = stream.into_split();
    let send = async {
        writer.write_all(datagrams::PREFACE).await?;
        datagrams::write_queued(outgoing, writer).await
    };
    let result = tokio::select! {
        result = send => result,
        result = receive(reader, inbox) => result,
    };
    let failure = result.err().filter(|error| error.kind() != io::ErrorKind::UnexpectedEof);
    failure.unwrap_or_else(|| io::Error::other("the other end closed the stream"))
}

async fn receive(reader: OwnedReadHalf, inbox: mpsc::Sender<Bytes>) -> io::Result<()> {
    let mut reader = DatagramReader::new(reader);
    loop {
        let datagram = reader.read().await?;
        inbox.send(datagram).await.map_err(io::Error::other)?;
    }
}

#[derive(Debug)]
struct StreamSocket {
    local: SocketAddr,
    /// The node, or the proxy that leads to it.
    peer: SocketAddr,
    outbox: mpsc::Sender<Bytes>,
    inbox: Mutex<mpsc::Receiver<Bytes>>,
}

impl AsyncUdpSocket for StreamSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    /// Drops the datagram if the stream is full, which makes QUIC slow down.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.outbox.try_send(Bytes::copy_from_slice(transmit.contents)).ok();
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // An ended stream is silent. An error here would stop the endpoint before its connection has read the last datagrams.
        let Some(datagram) = ready!(self.inbox.lock().poll_recv(cx)) else { return Poll::Pending };
        let len = datagram.len().min(buffers[0].len());
        buffers[0][..len].copy_from_slice(&datagram[..len]);
        meta[0] = RecvMeta { addr: self.peer, len, stride: len, ecn: None, dst_ip: None };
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
