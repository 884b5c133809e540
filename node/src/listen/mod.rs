//! Sockets: binding them with helpful error messages, accepting TLS on them, and limiting what unauthenticated connections can hold.

pub(crate) mod accept;
pub(crate) mod bounds;
pub(crate) mod preauth;
pub(crate) mod sockets;
pub(crate) mod stream;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket, lookup_host};

use crate::program::exit::{Code, Failure};

/// Connections the kernel may hold for us while a burst of agents or scripts connects.
const BACKLOG: u32 = 1024;

/// The size of a UDP socket's buffers. The default of about 208 KiB drops datagrams when thousands of agents reconnect at once.
const UDP_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// How long a starting node waits for its address to exist. DNS, DHCP or a VPN may come up after this
/// service, and no systemd target guarantees them.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The name of one of the node's ports, with the flag and the configuration key that set it, for error
/// messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Port {
    pub(crate) name: &'static str,
    pub(crate) flag: &'static str,
    pub(crate) key: &'static str,
}

pub(crate) const GRPC: Port = Port { name: "grpc", flag: "--grpc-port", key: "daemon.grpc_port" };
pub(crate) const QUIC: Port = Port { name: "quic", flag: "--quic-port", key: "daemon.quic_port" };
pub(crate) const RAFT: Port = Port { name: "raft", flag: "--raft-port", key: "daemon.raft_port" };
pub(crate) const JOIN: Port = Port { name: "join", flag: "--join-port", key: "daemon.join_port" };
pub(crate) const METRICS: Port = Port { name: "metrics", flag: "--metrics-port", key: "daemon.metrics_port" };

/// Binds a TCP port.
///
/// # Errors
/// [`Code::Conflict`] if the port is in use. The message names the port, its flag and its configuration key.
pub(crate) fn tcp(port: Port, at: SocketAddr) -> Result<TcpListener, Failure> {
    let bind = || {
        let socket = if at.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(at)?;
        socket.listen(BACKLOG)
    };
    bind().map_err(|error| bind_failure(port, "tcp", at, &error))
}

/// Binds a UDP port with large buffers.
///
/// # Errors
/// As [`tcp`].
pub(crate) fn udp(port: Port, at: SocketAddr) -> Result<UdpSocket, Failure> {
    let socket = UdpSocket::bind(at).map_err(|error| bind_failure(port, "udp", at, &error))?;
    enlarge_buffers(&socket);
    Ok(socket)
}

/// Enlarges the socket's buffers as far as permitted. Exceeding `net.core.rmem_max` needs CAP_NET_ADMIN. A
/// smaller buffer only costs throughput.
fn enlarge_buffers(socket: &UdpSocket) {
    use rustix::net::sockopt;
    let fd = socket.as_fd();
    if sockopt::set_socket_recv_buffer_size_force(fd, UDP_BUFFER_BYTES).is_err() {
        sockopt::set_socket_recv_buffer_size(fd, UDP_BUFFER_BYTES).ok();
    }
    sockopt::set_socket_send_buffer_size(fd, UDP_BUFFER_BYTES).ok();
    // The kernel reports twice what it has granted.
    let bytes = sockopt::socket_recv_buffer_size(fd).map_or(0, |bytes| bytes / 2);
    if bytes < UDP_BUFFER_BYTES {
        tracing::warn!(
            "the UDP receive buffer has {} KiB, so thousands of agents that connect at once will be slow; \
         for that many, run sysctl net.core.rmem_max={UDP_BUFFER_BYTES}",
            bytes / 1024
        );
    }
}

fn bind_failure(port: Port, protocol: &str, at: SocketAddr, error: &std::io::Error) -> Failure {
    let Port { name, flag, key } = port;
    let number = at.port();
    match error.kind() {
        std::io::ErrorKind::AddrInUse => Failure::saying(
            Code::Conflict,
            format!("{name} port {number}/{protocol} on {} is taken by another process", at.ip()),
            format!("stop that process, or choose another port with {flag} or the key {key}"),
        ),
        _ => Failure::saying(
            Code::Generic,
            format!("cannot listen on {at}/{protocol} ({name} port): {error}"),
            format!("check {flag} and the key {key}"),
        ),
    }
}

/// Resolves `host` to an address of this machine, and waits if there is none yet. Prefers addresses other
/// than loopback.
///
/// # Errors
/// [`Code::Generic`] if none appears within a minute. It is not a configuration error, since a later start
/// may succeed.
pub(crate) async fn own_address(host: &str) -> Result<IpAddr, Failure> {
    own_address_within(host, ADDRESS_TIMEOUT).await
}

async fn own_address_within(host: &str, max_wait: Duration) -> Result<IpAddr, Failure> {
    let deadline = Instant::now() + max_wait;
    let mut has_warned = false;
    loop {
        let failure = match find_local_address(host).await {
            Ok(address) => return Ok(address),
            Err(failure) => failure,
        };
        if Instant::now() >= deadline {
            return Err(failure);
        }
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("{}; waiting for it", failure.message());
        }
        tokio::time::sleep(ADDRESS_POLL_INTERVAL).await;
    }
}

async fn find_local_address(host: &str) -> Result<IpAddr, Failure> {
    let missing = |message: String| {
        let next = "give an address of this machine, or a name of one, with daemon.listen or --advertise";
        Failure::saying(Code::Generic, message, next)
    };
    let resolved = lookup_host((host, 0)).await;
    let mut found: Vec<_> =
        resolved.map_err(|error| missing(format!("cannot resolve the address {host:?}: {error}")))?.collect();
    found.sort_by_key(|address| address.ip().is_loopback());
    // Binding port 0 shows whether this machine has the address. Other errors show up later, with the real ports.
    let is_absent = |address: &&SocketAddr| {
        UdpSocket::bind(address).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
    };
    found.iter().find(|address| !is_absent(address)).map(SocketAddr::ip).ok_or_else(|| {
        let all: Vec<_> = found.iter().map(|address| address.ip().to_string()).collect();
        missing(format!("cannot listen on {}: this machine has no such address", all.join(" or ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_taken_port_is_named_with_flag_and_key() {
        let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let failure = tcp(GRPC, holder.local_addr().unwrap()).unwrap_err();
        assert_eq!(failure.code, Code::Conflict);
        let text = failure.to_string();
        let number = holder.local_addr().unwrap().port().to_string();
        for part in [number.as_str(), "--grpc-port", "daemon.grpc_port"] {
            assert!(text.contains(part), "{text}");
        }
        let holder = UdpSocket::bind("127.0.0.1:0").unwrap();
        let failure = udp(QUIC, holder.local_addr().unwrap()).unwrap_err();
        assert!(failure.to_string().contains("--quic-port"));
    }

    #[tokio::test]
    async fn a_missing_address_is_not_a_configuration_error() {
        // These are reserved for documentation, so no machine has them.
        for missing in ["no-such-host.invalid", "192.0.2.1", "2001:db8::1"] {
            let failure = own_address_within(missing, Duration::ZERO).await.unwrap_err();
            assert_eq!(failure.code, Code::Generic);
            assert!(failure.to_string().contains(missing), "{failure}");
        }
        assert_eq!(own_address("localhost").await.unwrap(), IpAddr::from([127, 0, 0, 1]));
    }
}
