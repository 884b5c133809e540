//! Completes a QUIC handshake with one node, over UDP if that works and otherwise over TCP. Nothing is remembered, so every new
//! connection tries UDP first.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quinn::{ClientConfig, Connection, Endpoint};
use stratavore_certs::tls;
use stratavore_proto::datagrams::Transport;
use stratavore_settings::format_error_chain;
use tokio::time::{sleep, timeout};

use super::dial::{DialError, HANDSHAKE_TIMEOUT};
use super::route::{Routes, stagger};
use super::tcp;

/// How long UDP is tried alone. A blocked port sends no error, and this is long enough to repeat a lost packet.
const TCP_DELAY: Duration = Duration::from_millis(500);
/// How long UDP may still take once TCP has worked.
const UDP_GRACE: Duration = Duration::from_millis(250);

/// A connection after its handshake.
pub(super) struct Reached {
    pub(super) endpoint: Endpoint,
    pub(super) connection: Connection,
    pub(super) transport: Transport,
}

/// Connects to the node at `address`, which is `HOST:PORT`.
pub(super) async fn reach(
    address: &str,
    config: &ClientConfig,
    routes: &Routes,
) -> Result<Reached, DialError> {
    let mut udp = over_udp(address, config).boxed();
    let mut tcp = over_tcp(address, config, routes).boxed();
    let (udp_error, tcp_error) = tokio::select! {
        biased;
        result = &mut udp => match result {
            Err(udp_error) if udp_error.is_silence() => match tcp.await {
                Err(tcp_error) if !matches!(tcp_error, DialError::Refused(_)) => (udp_error, tcp_error),
                answer => return answer,
            },
            answer => return answer,
        },
        result = &mut tcp => match result {
            Ok(reached) => return Ok(prefer_udp(reached, udp, over_udp(address, config).boxed()).await),
            Err(refusal @ DialError::Refused(_)) => return Err(refusal),
            Err(tcp_error) => match udp.await {
                Err(udp_error) if udp_error.is_silence() => (udp_error, tcp_error),
                answer => return answer,
            },
        },
    };
    Err(DialError::Unreachable { udp: format_error_chain(&udp_error), tcp: format_error_chain(&tcp_error) })
}

/// Gives UDP a last chance. If the node or the network has only just come back, TCP can win although UDP works, because the
/// `earlier` attempt is waiting to repeat its packet. So a `fresh` attempt is made too.
async fn prefer_udp<F>(over_tcp: Reached, earlier: F, fresh: F) -> Reached
where
    F: Future<Output = Result<Reached, DialError>>,
{
    let (earlier, fresh) = (pin!(earlier), pin!(fresh));
    tokio::select! {
        Ok(reached) = earlier => reached,
        Ok(reached) = fresh => reached,
        () = sleep(UDP_GRACE) => over_tcp,
    }
}

async fn over_tcp(address: &str, config: &ClientConfig, routes: &Routes) -> Result<Reached, DialError> {
    sleep(TCP_DELAY).await;
    let attempt = async {
        let (stream, transport) = routes.connect(address).await.map_err(DialError::Tcp)?;
        let (endpoint, connection) = tcp::handshake(stream, config.clone()).await?;
        Ok::<_, DialError>(Reached { endpoint, connection, transport })
    };
    // Both transports give up at the same moment.
    timeout(HANDSHAKE_TIMEOUT - TCP_DELAY, attempt).await.map_err(|_| DialError::Timeout)?
}

/// Tries all addresses of the node, since it might listen on one IP version only.
async fn over_udp(address: &str, config: &ClientConfig) -> Result<Reached, DialError> {
    let mut attempts = FuturesUnordered::new();
    for (place, remote) in tokio::net::lookup_host(address).await.map_err(DialError::Resolve)?.enumerate() {
        attempts.push(over_udp_to(remote, config, place));
    }
    let mut last_error = DialError::NoAddress;
    while let Some(result) = attempts.next().await {
        match result {
            Err(error) if error.is_silence() => last_error = error,
            answer => return answer,
        }
    }
    Err(last_error)
}

/// Each connection gets a new socket, so that a change of the host's own addresses takes effect.
async fn over_udp_to(remote: SocketAddr, config: &ClientConfig, place: usize) -> Result<Reached, DialError> {
    stagger(place).await;
    let local: SocketAddr = match remote {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let endpoint = Endpoint::client(local).map_err(DialError::Socket)?;
    let connecting = endpoint.connect_with(config.clone(), remote, tls::SERVER_NAME)?;
    let connection = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| DialError::Timeout)??;
    Ok(Reached { endpoint, connection, transport: Transport::Udp })
}
