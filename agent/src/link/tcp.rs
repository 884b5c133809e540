//! Carries one QUIC connection over a TCP stream, for networks that block UDP. To quinn, the stream is a UDP socket with one peer.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig, TokioRuntime, VarInt};
use stratavore_certs::tls;
use stratavore_proto::datagrams::{self, DatagramReader};
use stratavore_proto::stream_socket::StreamSocket;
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
    let socket = Arc::new(StreamSocket::new(local));
    let outgoing = socket.add_stream(peer).map_err(DialError::Tcp)?;
    let mut carrying = Box::pin(carry(stream, peer, outgoing, Arc::clone(&socket)));
    let endpoint =
        Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))
            .map_err(DialError::Tcp)?;
    let connecting = endpoint.connect_with(config, peer, tls::SERVER_NAME)?;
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
async fn carry(
    stream: TcpStream,
    peer: SocketAddr,
    outgoing: mpsc::Receiver<Bytes>,
    socket: Arc<StreamSocket>,
) -> io::Error {
    let (reader, mut writer) = stream.into_split();
    let send = async {
        writer.write_all(datagrams::PREFACE).await?;
        datagrams::write_queued(outgoing, writer).await
    };
    let result = tokio::select! {
        result = send => result,
        result = receive(reader, peer, &socket) => result,
    };
    let failure = result.err().filter(|error| error.kind() != io::ErrorKind::UnexpectedEof);
    failure.unwrap_or_else(|| io::Error::other("the other end closed the stream"))
}

async fn receive(reader: OwnedReadHalf, peer: SocketAddr, socket: &StreamSocket) -> io::Result<()> {
    let mut reader = DatagramReader::new(reader);
    loop {
        let datagram = reader.read().await?;
        socket.deliver(peer, datagram).await?;
    }
}
