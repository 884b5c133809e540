//! Binds the node's sockets, with helpful error messages. The submodules accept TLS connections, and limit the resources that
//! unauthenticated connections can use.

pub(crate) mod accept;
pub(crate) mod bounds;
pub(crate) mod preauth;
pub(crate) mod stream;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket, lookup_host};

use crate::exit::{Code, Failure};

/// The number of connections that the kernel queues until they are accepted. It allows for many clients connecting at once.
const BACKLOG: u32 = 1024;

/// The size of a UDP socket's buffers. The kernel's default buffer of about 208 KiB drops datagrams when thousands of host agents
/// reconnect over QUIC at once.
const UDP_BUFFER_BYTES: usize = 8 * 1024 * 1024;

/// How long a starting node waits for its address to become available. DNS, DHCP or a VPN might become ready only after the node
/// has started, and there is no systemd target that reliably waits for them.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(60);
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How error messages refer to one of the node's ports: by its name, and by the flag and the configuration key that set its
/// number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PortLabels {
    pub(crate) name: &'static str,
    pub(crate) flag: &'static str,
    pub(crate) key: &'static str,
}

pub(crate) const GRPC: PortLabels = PortLabels { name: "grpc", flag: "--grpc-port", key: "daemon.grpc_port" };
pub(crate) const QUIC: PortLabels = PortLabels { name: "quic", flag: "--quic-port", key: "daemon.quic_port" };
pub(crate) const RAFT: PortLabels = PortLabels { name: "raft", flag: "--raft-port", key: "daemon.raft_port" };
pub(crate) const JOIN: PortLabels = PortLabels { name: "join", flag: "--join-port", key: "daemon.join_port" };
pub(crate) const METRICS: PortLabels =
    PortLabels { name: "metrics", flag: "--metrics-port", key: "daemon.metrics_port" };

/// Binds a TCP port.
///
/// # Errors
/// [`Code::Conflict`] if the port is in use. The message names the port, its flag and its configuration key.
pub(crate) fn bind_tcp(port: PortLabels, address: SocketAddr) -> Result<TcpListener, Failure> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bind().map_err(|error| bind_failure(port, "tcp", address, &error))
}

/// Binds a UDP port with large buffers.
///
/// # Errors
/// The same as for [`bind_tcp`].
pub(crate) fn bind_udp(port: PortLabels, address: SocketAddr) -> Result<UdpSocket, Failure> {
    let socket = UdpSocket::bind(address).map_err(|error| bind_failure(port, "udp", address, &error))?;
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
            "the UDP receive buffer has only {} KiB, so connecting will be slow if thousands of host agents connect at \
             once; if you have that many, run `sysctl net.core.rmem_max={UDP_BUFFER_BYTES}`",
            bytes / 1024
        );
    }
}

fn bind_failure(port: PortLabels, protocol: &str, address: SocketAddr, error: &std::io::Error) -> Failure {
    let PortLabels { name, flag, key } = port;
    let number = address.port();
    match error.kind() {
        std::io::ErrorKind::AddrInUse => Failure::from_message(
            Code::Conflict,
            format!("{name} port {number}/{protocol} on {} is taken by another process", address.ip()),
            format!("stop that process, or choose another port with {flag} or the configuration key {key}"),
        ),
        _ => Failure::from_message(
            Code::Generic,
            format!("cannot listen on {address}/{protocol} ({name} port): {error}"),
            format!("check {flag} and the configuration key {key}"),
        ),
    }
}

/// Resolves `host` to an IP address of this machine, and waits if the machine has no such address yet. Prefers addresses other
/// than loopback.
///
/// # Errors
/// [`Code::Generic`] if no address appears within a minute. This does not count as a configuration error, because a later start
/// might succeed.
pub(crate) async fn wait_for_local_address(host: &str) -> Result<IpAddr, Failure> {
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
            tracing::warn!("{}; waiting for the address to become available", failure.message());
        }
        tokio::time::sleep(ADDRESS_POLL_INTERVAL).await;
    }
}

async fn find_local_address(host: &str) -> Result<IpAddr, Failure> {
    let address_failure = |message: String| {
        let advice = "set daemon.listen or --advertise to an IP address or host name of this machine";
        Failure::from_message(Code::Generic, message, advice)
    };
    let resolved = lookup_host((host, 0)).await;
    let mut candidates: Vec<_> = resolved
        .map_err(|error| address_failure(format!("cannot resolve the address {host:?}: {error}")))?
        .collect();
    candidates.sort_by_key(|address| address.ip().is_loopback());
    // Binding port 0 fails with `AddrNotAvailable` if this machine does not have the address. Any other error is ignored here: it
    // shows up again when the real ports are bound.
    let is_absent = |address: &&SocketAddr| {
        UdpSocket::bind(address).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
    };
    candidates.iter().find(|address| !is_absent(address)).map(SocketAddr::ip).ok_or_else(|| {
        let ip_addresses: Vec<_> = candidates.iter().map(|address| address.ip().to_string()).collect();
        address_failure(format!(
            "cannot listen on {}: this machine has no such address",
            ip_addresses.join(" or ")
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_for_a_taken_port_names_its_flag_and_configuration_key() {
        let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let failure = bind_tcp(GRPC, holder.local_addr().unwrap()).unwrap_err();
        assert_eq!(failure.code, Code::Conflict);
        let text = failure.to_string();
        let number = holder.local_addr().unwrap().port().to_string();
        for part in [number.as_str(), "--grpc-port", "daemon.grpc_port"] {
            assert!(text.contains(part), "{text}");
        }
        let holder = UdpSocket::bind("127.0.0.1:0").unwrap();
        let failure = bind_udp(QUIC, holder.local_addr().unwrap()).unwrap_err();
        assert!(failure.to_string().contains("--quic-port"));
    }

    #[tokio::test]
    async fn a_missing_address_is_not_a_configuration_error() {
        // This name and these addresses are reserved for examples, so no machine has them.
        for missing in ["no-such-host.invalid", "192.0.2.1", "2001:db8::1"] {
            let failure = own_address_within(missing, Duration::ZERO).await.unwrap_err();
            assert_eq!(failure.code, Code::Generic);
            assert!(failure.to_string().contains(missing), "{failure}");
        }
        assert_eq!(wait_for_local_address("localhost").await.unwrap(), IpAddr::from([127, 0, 0, 1]));
    }
}
