//! Sends raw bytes to a test node's TCP, TLS or QUIC port, and reports whether the node closes the connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use stratavore_certs::{Credentials, tls};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::{self, agent_message, node_message};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// If the server has not closed the connection after this long, the outcome is [`Fate::Kept`].
const TIMEOUT: Duration = Duration::from_secs(45);

/// How the server treated the connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Fate {
    /// It closed the connection after sending these bytes.
    Closed(Vec<u8>),
    /// It keeps the connection open.
    Kept,
    /// It did not complete the handshake.
    Refused(String),
}

impl Fate {
    /// Whether the server closed or refused the connection.
    #[must_use]
    pub fn is_over(&self) -> bool {
        *self != Self::Kept
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Sends bytes over plain TCP and keeps its own side open.
pub async fn plain(port: u16, bytes: &[u8]) -> Fate {
    match TcpStream::connect(loopback(port)).await {
        Ok(stream) => send_and_await_close(stream, bytes).await,
        Err(error) => Fate::Refused(error.to_string()),
    }
}

/// Sends bytes after a proper TLS handshake.
pub async fn encrypted(port: u16, config: Arc<rustls::ClientConfig>, bytes: &[u8]) -> Fate {
    let connected = async {
        let tcp = TcpStream::connect(loopback(port)).await?;
        TlsConnector::from(config).connect(tls::server_name(), tcp).await
    };
    match connected.await {
        Ok(stream) => send_and_await_close(stream, bytes).await,
        Err(error) => Fate::Refused(error.to_string()),
    }
}

async fn send_and_await_close(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> Fate {
    // The server may close the connection during the write.
    stream.write_all(bytes).await.ok();
    stream.flush().await.ok();
    let mut answer = Vec::new();
    match timeout(TIMEOUT, stream.read_to_end(&mut answer)).await {
        Ok(_) => Fate::Closed(answer),
        Err(_) => Fate::Kept,
    }
}

/// Opens a QUIC stream with the given credentials, sends `bytes`, finishes the stream, and reports how the server
/// reacts.
///
/// # Errors
/// The socket or the TLS configuration cannot be created.
pub async fn quic(port: u16, credentials: &Credentials, bytes: &[u8]) -> anyhow::Result<Fate> {
    let endpoint = quic_endpoint(credentials)?;
    let connection = match endpoint.connect(loopback(port), tls::SERVER_NAME)?.await {
        Ok(connection) => connection,
        Err(error) => return Ok(Fate::Refused(error.to_string())),
    };
    if let Ok((mut send, _receive)) = connection.open_bi().await {
        send.write_all(bytes).await.ok();
        send.finish().ok();
        if let Ok(reason) = timeout(TIMEOUT, connection.closed()).await {
            return Ok(Fate::Closed(reason.to_string().into_bytes()));
        }
        return Ok(Fate::Kept);
    }
    Ok(Fate::Closed(Vec::new()))
}

/// Sends `hello` as a host agent does, and returns the node's first answer.
///
/// # Errors
/// The connection fails, or the node closes it without an answer.
pub async fn hello(
    port: u16,
    credentials: &Credentials,
    hello: v1::Hello,
) -> anyhow::Result<node_message::Message> {
    let endpoint = quic_endpoint(credentials)?;
    let connection = endpoint.connect(loopback(port), tls::SERVER_NAME)?.await?;
    let (mut send, receive) = connection.open_bi().await?;
    frame::write(&mut send, &v1::AgentMessage { message: Some(agent_message::Message::Hello(hello)) })
        .await?;
    let answer: Option<v1::NodeMessage> = timeout(TIMEOUT, FrameReader::new(receive).next()).await??;
    answer.and_then(|answer| answer.message).context("the node has not answered")
}

fn quic_endpoint(credentials: &Credentials) -> anyhow::Result<quinn::Endpoint> {
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls::quic_client(credentials, None)?)?;
    let mut endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
    Ok(endpoint)
}
