//! Computes the addresses that this node advertises to others, and the addresses that it listens on. By default they come from
//! the values that `stratavored init` saved in the data directory. The configuration or a flag can override those values.
//!
//! A node has several ports: `grpc` for the API, `quic` for host agents, `raft` for other nodes, `join` for newcomers that have
//! no certificate yet, and `metrics` for Prometheus.

pub(crate) mod announce;
pub(crate) mod reachable;
pub(crate) mod sockets;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use stratavore_model::NodeAddresses;

use crate::config::{Config, daemon, metrics};
use crate::data_dir::Ports;
use crate::exit::{Code, Failure};
use crate::listen;

/// The longest host name that RFC 1035 allows.
const HOST_BYTES_MAX: usize = 253;

/// The value of `--advertise`: `HOST`, `HOST:PORT` or `[IPV6]:PORT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertise {
    pub host: String,
    /// The gRPC port, if one was given.
    pub port: Option<u16>,
}

impl std::str::FromStr for Advertise {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not HOST or HOST:PORT");
        let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((host, "")) => (host, None),
            Some((host, rest)) => (host, Some(rest.strip_prefix(':').ok_or_else(invalid)?)),
            None if text.parse::<Ipv6Addr>().is_ok() => (text, None),
            None => text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port))),
        };
        let is_host_byte =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':' | b'_');
        if host.is_empty() || host.len() > HOST_BYTES_MAX || !host.bytes().all(is_host_byte) {
            return Err(invalid());
        }
        let port = port.map(|port| port.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(invalid));
        Ok(Self { host: host.to_owned(), port: port.transpose()? })
    }
}

/// Chooses this node's ports. Each port comes from the first of these sources that has a value:
/// 1. The configuration.
/// 2. For the gRPC port only: `advertised_grpc_port`, the port given with `--advertise`.
/// 3. The ports that `stratavored init` saved.
/// 4. The defaults.
pub(crate) fn choose_ports(
    config: &Config,
    advertised_grpc_port: Option<u16>,
    saved: Option<Ports>,
) -> Ports {
    let configured = &config.daemon;
    let pick = |configured: Option<u16>, saved: Option<u16>, default| configured.or(saved).unwrap_or(default);
    Ports {
        grpc: pick(
            configured.grpc_port.or(advertised_grpc_port),
            saved.map(|ports| ports.grpc),
            daemon::GRPC_PORT,
        ),
        quic: pick(configured.quic_port, saved.map(|ports| ports.quic), daemon::QUIC_PORT),
        raft: pick(configured.raft_port, saved.map(|ports| ports.raft), daemon::RAFT_PORT),
        join: pick(configured.join_port, saved.map(|ports| ports.join), daemon::JOIN_PORT),
        metrics: pick(
            metrics::configured_port(configured, &config.metrics),
            saved.map(|ports| ports.metrics),
            daemon::METRICS_PORT,
        ),
    }
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub(crate) fn format_host_port(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(address) => SocketAddr::from((address, port)).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// The addresses at which others reach this node.
pub(crate) fn advertised_addresses(host: &str, ports: Ports) -> NodeAddresses {
    let with_port = |port| format_host_port(host, port);
    NodeAddresses {
        grpc: with_port(ports.grpc),
        quic: with_port(ports.quic),
        raft: with_port(ports.raft),
        join: with_port(ports.join),
    }
}

/// The addresses that this node binds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BindAddresses {
    pub(crate) grpc: SocketAddr,
    pub(crate) quic: SocketAddr,
    pub(crate) raft: SocketAddr,
    pub(crate) join: SocketAddr,
    /// The HTTP port for Prometheus; `None` if metrics are switched off.
    pub(crate) metrics: Option<SocketAddr>,
}

/// Returns the addresses to bind. The IP address comes from the setting `daemon.listen`, or else from the advertised `host`. For
/// the metrics port it comes from `metrics.prometheus.listen`. If no network interface of this machine has the IP address yet,
/// this waits for up to a minute.
///
/// # Errors
/// Fails if an address is invalid, or if this machine still does not have it after the wait.
pub(crate) async fn resolve_bind_addresses(
    config: &Config,
    host: &str,
    ports: Ports,
) -> Result<BindAddresses, Failure> {
    let prometheus = &config.metrics.prometheus;
    if prometheus.listen.parse::<IpAddr>().is_err() {
        let message = format!("metrics.prometheus.listen: {:?} is not an IP address", prometheus.listen);
        return Err(Failure::from_message(Code::Usage, message, ""));
    }
    let ip = listen::wait_for_local_address(config.daemon.listen.as_deref().unwrap_or(host)).await?;
    if ip.is_loopback() {
        reachable::warn_if_loopback(config, host);
    }
    let metrics = if prometheus.enabled {
        Some(SocketAddr::new(listen::wait_for_local_address(&prometheus.listen).await?, ports.metrics))
    } else {
        None
    };
    Ok(BindAddresses {
        grpc: (ip, ports.grpc).into(),
        quic: (ip, ports.quic).into(),
        raft: (ip, ports.raft).into(),
        join: (ip, ports.join).into(),
        metrics,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_host_is_parsed_with_or_without_a_port() {
        let parse = |text: &str| text.parse::<Advertise>();
        let expected = |host: &str, port| Ok(Advertise { host: host.into(), port });
        assert_eq!(parse("127.0.0.1"), expected("127.0.0.1", None));
        assert_eq!(parse("node-1.example:7000"), expected("node-1.example", Some(7000)));
        assert_eq!(parse("[::1]:7000"), expected("::1", Some(7000)));
        assert_eq!(parse("[::1]"), expected("::1", None));
        assert_eq!(parse("::1"), expected("::1", None));
        for bad in ["", ":7000", "a:b", "a:0", "a:70000", "[::1", "a b", "a/b", &"x".repeat(300)] {
            assert!(parse(bad).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn configured_ports_override_saved_ports_and_saved_ports_override_defaults() {
        let mut config = Config::default();
        config.daemon.raft_port = Some(7);
        let saved = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        assert_eq!(choose_ports(&config, None, Some(saved)), Ports { raft: 7, ..saved });
        assert_eq!(choose_ports(&config, Some(9), None).grpc, 9);
        assert_eq!(choose_ports(&config, None, None).join, daemon::JOIN_PORT);
    }

    #[test]
    fn ipv6_addresses_are_bracketed() {
        let ports = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        assert_eq!(advertised_addresses("::1", ports).grpc, "[::1]:1");
        assert_eq!(advertised_addresses("a.example", ports).join, "a.example:4");
    }
}
