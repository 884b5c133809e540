//! Computes the addresses that this node advertises to others and those that it binds. The values that
//! `stratavored init` recorded apply unless the configuration or a flag overrides them.

pub(crate) mod announce;
pub(crate) mod reachable;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use stratavore_model::NodeAddresses;

use crate::config::{Config, daemon, metrics};
use crate::listen;
use crate::program::data_dir::Ports;
use crate::program::exit::{Code, Failure};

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
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':' | b'_');
        if host.is_empty() || host.len() > HOST_BYTES_MAX || !host.bytes().all(plain) {
            return Err(invalid());
        }
        let port = port.map(|port| port.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(invalid));
        Ok(Self { host: host.to_owned(), port: port.transpose()? })
    }
}

/// Chooses each port from the configuration, else from those that `init` has `recorded`, else the default.
/// `grpc` is the port given with `--advertise`. It ranks between the configured and the recorded gRPC port.
pub(crate) fn ports(config: &Config, grpc: Option<u16>, recorded: Option<Ports>) -> Ports {
    let set = &config.daemon;
    let pick = |set: Option<u16>, recorded: Option<u16>, default| set.or(recorded).unwrap_or(default);
    Ports {
        grpc: pick(set.grpc_port.or(grpc), recorded.map(|r| r.grpc), daemon::GRPC_PORT),
        quic: pick(set.quic_port, recorded.map(|r| r.quic), daemon::QUIC_PORT),
        raft: pick(set.raft_port, recorded.map(|r| r.raft), daemon::RAFT_PORT),
        join: pick(set.join_port, recorded.map(|r| r.join), daemon::JOIN_PORT),
        metrics: pick(metrics::port(set, &config.metrics), recorded.map(|r| r.metrics), daemon::METRICS_PORT),
    }
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub(crate) fn host_port(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(address) => SocketAddr::from((address, port)).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// The addresses at which others reach this node.
pub(crate) fn advertised(host: &str, ports: Ports) -> NodeAddresses {
    let at = |port| host_port(host, port);
    NodeAddresses { grpc: at(ports.grpc), quic: at(ports.quic), raft: at(ports.raft), join: at(ports.join) }
}

/// The addresses that this node binds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Binds {
    pub(crate) grpc: SocketAddr,
    pub(crate) quic: SocketAddr,
    pub(crate) raft: SocketAddr,
    pub(crate) join: SocketAddr,
    /// The HTTP port for Prometheus; `None` if metrics are switched off.
    pub(crate) metrics: Option<SocketAddr>,
}

/// Returns the addresses to bind: those of the advertised `host`, unless `daemon.listen` is set. Waits for an
/// address that this machine does not have yet.
///
/// # Errors
/// An address does not appear, or is invalid.
pub(crate) async fn binds(config: &Config, host: &str, ports: Ports) -> Result<Binds, Failure> {
    let prometheus = &config.metrics.prometheus;
    if prometheus.listen.parse::<IpAddr>().is_err() {
        let message = format!("metrics.prometheus.listen: {:?} is not an IP address", prometheus.listen);
        return Err(Failure::saying(Code::Usage, message, ""));
    }
    let ip = listen::own_address(config.daemon.listen.as_deref().unwrap_or(host)).await?;
    if ip.is_loopback() {
        reachable::warn_of_loopback(config, host);
    }
    let metrics = if prometheus.enabled {
        Some(SocketAddr::new(listen::own_address(&prometheus.listen).await?, ports.metrics))
    } else {
        None
    };
    Ok(Binds {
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
    fn advertise_takes_hosts_with_and_without_port() {
        let parse = |text: &str| text.parse::<Advertise>();
        let of = |host: &str, port| Ok(Advertise { host: host.into(), port });
        assert_eq!(parse("127.0.0.1"), of("127.0.0.1", None));
        assert_eq!(parse("node-1.example:7000"), of("node-1.example", Some(7000)));
        assert_eq!(parse("[::1]:7000"), of("::1", Some(7000)));
        assert_eq!(parse("[::1]"), of("::1", None));
        assert_eq!(parse("::1"), of("::1", None));
        for bad in ["", ":7000", "a:b", "a:0", "a:70000", "[::1", "a b", "a/b", &"x".repeat(300)] {
            assert!(parse(bad).is_err(), "{bad:?} passed");
        }
    }

    #[test]
    fn set_ports_beat_recorded_ones_which_beat_defaults() {
        let mut config = Config::default();
        config.daemon.raft_port = Some(7);
        let recorded = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        assert_eq!(ports(&config, None, Some(recorded)), Ports { raft: 7, ..recorded });
        assert_eq!(ports(&config, Some(9), None).grpc, 9);
        assert_eq!(ports(&config, None, None).join, daemon::JOIN_PORT);
    }

    #[test]
    fn ipv6_addresses_are_bracketed() {
        let ports = Ports { grpc: 1, quic: 2, raft: 3, join: 4, metrics: 5 };
        assert_eq!(advertised("::1", ports).grpc, "[::1]:1");
        assert_eq!(advertised("a.example", ports).join, "a.example:4");
    }
}
