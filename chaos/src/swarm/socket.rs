//! Creates the UDP sockets and QUIC configuration of simulated agents, with the real agent's transport parameters.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    ClientConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, TokioRuntime, TransportConfig, VarInt,
};
use rustix::net::sockopt;
use stratavore_certs::{Credentials, tls};

/// The socket buffers are large because many simulated agents share one socket.
const BUFFER_BYTES: usize = 8 << 20;

/// These values match the real agent's in `agent/src/link/dial.rs`.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT_MS: u32 = 45_000;
const INITIAL_RTT: Duration = Duration::from_millis(50);
const MTU_MAX: u16 = 1452;
const MTU_STEP: u16 = 126;
const STREAMS_MAX: u32 = 64;

/// Creates a QUIC endpoint on a new socket.
///
/// # Errors
/// The socket or endpoint cannot be created.
pub fn endpoint() -> std::io::Result<Endpoint> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let fd = socket.as_fd();
    if sockopt::set_socket_recv_buffer_size_force(fd, BUFFER_BYTES).is_err() {
        sockopt::set_socket_recv_buffer_size(fd, BUFFER_BYTES).ok();
    }
    sockopt::set_socket_send_buffer_size(fd, BUFFER_BYTES).ok();
    Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))
}

/// Builds the QUIC client configuration of one host.
///
/// # Errors
/// The credentials cannot be used for QUIC.
pub fn client(credentials: &Credentials) -> anyhow::Result<ClientConfig> {
    let crypto = QuicClientConfig::try_from(tls::quic_client(credentials, None)?)?;
    let mut client = ClientConfig::new(Arc::new(crypto));
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX).minimum_change(MTU_STEP);
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(mtu))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None);
    client.transport_config(Arc::new(transport));
    Ok(client)
}
