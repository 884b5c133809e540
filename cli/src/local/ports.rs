//! Chooses the ports for the nodes of the cluster that `stratavore up` starts on this machine.
//!
//! A port that the user requested with a flag is never replaced by another. The other ports come from a *block*. Block 0 consists
//! of the default gRPC, QUIC, Raft and join ports, and the ports of each further block are [`STEP`] higher. A node gets the first
//! block in which all the ports that it needs are free. The metrics port belongs to no block: it is the first free port from its
//! default upward.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use serde::{Deserialize, Serialize};

use crate::args::PortArgs;
use crate::errors::{Exit, Failure, Result};

/// The ports of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ports {
    pub(crate) grpc: u16,
    pub(crate) quic: u16,
    pub(crate) raft: u16,
    /// The port on which new members ask to join the cluster.
    pub(crate) join: u16,
    pub(crate) metrics: u16,
}

/// The first node's ports when none are specified.
const DEFAULT: Ports = Ports { grpc: 50051, quic: 50052, raft: 50053, join: 50054, metrics: 9091 };

/// The distance between two blocks, and between the requested ports of two consecutive nodes.
const STEP: u16 = 10;

/// The number of blocks that are tried before giving up.
const BLOCKS_MAX: u16 = 100;

/// How a port is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortKind {
    Tcp,
    Udp,
    /// TCP on the loopback address, even if the node's other ports use another address.
    Metrics,
}

/// Whether a port can be bound on `listen_ip` now.
pub(crate) fn is_free(listen_ip: IpAddr, kind: PortKind, port: u16) -> bool {
    match kind {
        PortKind::Tcp => TcpListener::bind(SocketAddr::from((listen_ip, port))).is_ok(),
        PortKind::Udp => UdpSocket::bind(SocketAddr::from((listen_ip, port))).is_ok(),
        PortKind::Metrics => TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok(),
    }
}

/// Chooses the ports for `node_count` nodes. `can_bind` says whether a port can be bound.
///
/// # Errors
/// Fails with exit code 5 when a requested port is taken, and with exit code 2 when a port is requested twice.
pub(crate) fn choose(
    requested: PortArgs,
    node_count: u32,
    can_bind: impl Fn(PortKind, u16) -> bool,
) -> Result<Vec<Ports>> {
    let mut chosen: Vec<Ports> = Vec::new();
    let (mut next_block, mut next_metrics_offset) = (0, 0);
    for node in 0..u16::try_from(node_count).unwrap_or(u16::MAX) {
        let requested = requested_for_node(requested, node);
        refuse_unusable(requested, node, &can_bind)?;
        let is_available =
            |kind, port| can_bind(kind, port) && !chosen.iter().any(|ports| ports.uses(kind, port));
        let free_block = (next_block..BLOCKS_MAX).find_map(|block| {
            let candidate = block_ports(requested, block);
            let needed = [
                (PortKind::Tcp, candidate.grpc),
                (PortKind::Udp, candidate.quic),
                (PortKind::Tcp, candidate.raft),
                (PortKind::Tcp, candidate.join),
            ];
            needed.into_iter().all(|(kind, port)| is_available(kind, port)).then_some((block, candidate))
        });
        let metrics = (next_metrics_offset..BLOCKS_MAX).find_map(|offset| {
            let port = requested.metrics_port.unwrap_or(DEFAULT.metrics + offset);
            is_available(PortKind::Metrics, port).then_some((offset, port))
        });
        let (Some((block, mut ports)), Some((metrics_offset, metrics))) = (free_block, metrics) else {
            return Err(Failure::new(Exit::Conflict, "there are no free ports for the local cluster")
                .cause(format!(
                    "too many of the ports from {} upward or from {} upward are taken",
                    DEFAULT.grpc, DEFAULT.metrics
                ))
                .advise(
                    "choose ports with --grpc-port, --quic-port, --raft-port, --join-port and --metrics-port",
                ));
        };
        ports.metrics = metrics;
        refuse_duplicates(ports)?;
        (next_block, next_metrics_offset) = (block + 1, metrics_offset + 1);
        chosen.push(ports);
    }
    Ok(chosen)
}

/// Requests each of a restored node's `earlier` ports, unless a flag replaces it or it is taken.
pub(crate) fn keep_earlier(
    requested: PortArgs,
    earlier: Ports,
    can_bind: impl Fn(PortKind, u16) -> bool,
) -> PortArgs {
    let keep = |flag: Option<u16>, kind, port| flag.or_else(|| can_bind(kind, port).then_some(port));
    PortArgs {
        grpc_port: keep(requested.grpc_port, PortKind::Tcp, earlier.grpc),
        quic_port: keep(requested.quic_port, PortKind::Udp, earlier.quic),
        raft_port: keep(requested.raft_port, PortKind::Tcp, earlier.raft),
        join_port: keep(requested.join_port, PortKind::Tcp, earlier.join),
        metrics_port: keep(requested.metrics_port, PortKind::Metrics, earlier.metrics),
    }
}

impl Ports {
    /// Returns the ports as command-line flags for a node.
    pub(crate) fn to_flags(self) -> Vec<String> {
        let Self { grpc, quic, raft, join, metrics } = self;
        let named = [("grpc", grpc), ("quic", quic), ("raft", raft), ("join", join), ("metrics", metrics)];
        named.into_iter().flat_map(|(name, port)| [format!("--{name}-port"), port.to_string()]).collect()
    }

    fn uses(&self, kind: PortKind, port: u16) -> bool {
        match kind {
            PortKind::Udp => self.quic == port,
            PortKind::Tcp | PortKind::Metrics => {
                [self.grpc, self.raft, self.join, self.metrics].contains(&port)
            }
        }
    }
}

/// Returns the requested ports for the node with index `node`. The flags give the first node's ports. Each further node's ports
/// are [`STEP`] higher, except for the metrics port, which is one higher.
fn requested_for_node(requested: PortArgs, node: u16) -> PortArgs {
    let shift = |port: Option<u16>, step: u16| port.map(|port| port.saturating_add(node * step));
    PortArgs {
        grpc_port: shift(requested.grpc_port, STEP),
        quic_port: shift(requested.quic_port, STEP),
        raft_port: shift(requested.raft_port, STEP),
        join_port: shift(requested.join_port, STEP),
        metrics_port: shift(requested.metrics_port, 1),
    }
}

/// Returns the ports of `block`, except where the user has requested another port. The caller sets the metrics port.
fn block_ports(requested: PortArgs, block: u16) -> Ports {
    let port = |requested: Option<u16>, default: u16| requested.unwrap_or(default + block * STEP);
    Ports {
        grpc: port(requested.grpc_port, DEFAULT.grpc),
        quic: port(requested.quic_port, DEFAULT.quic),
        raft: port(requested.raft_port, DEFAULT.raft),
        join: port(requested.join_port, DEFAULT.join),
        metrics: DEFAULT.metrics,
    }
}

/// Fails if a requested port is 0 or taken.
fn refuse_unusable(requested: PortArgs, node: u16, can_bind: impl Fn(PortKind, u16) -> bool) -> Result<()> {
    let named = [
        ("--grpc-port", PortKind::Tcp, requested.grpc_port),
        ("--quic-port", PortKind::Udp, requested.quic_port),
        ("--raft-port", PortKind::Tcp, requested.raft_port),
        ("--join-port", PortKind::Tcp, requested.join_port),
        ("--metrics-port", PortKind::Metrics, requested.metrics_port),
    ];
    for (flag, kind, port) in named {
        let Some(port) = port else { continue };
        if port == 0 {
            return Err(Failure::usage(format!("{flag} 0 cannot be used"))
                .cause("nodes and clients need a fixed port")
                .advise(format!("give {flag} a number other than 0, or leave it out")));
        }
        if !can_bind(kind, port) {
            let protocol = if kind == PortKind::Udp { "UDP" } else { "TCP" };
            let need = match node {
                0 => format!("which was requested with {flag}"),
                _ => format!(
                    "which node {} needs: each node's ports lie above those of the one before",
                    node + 1
                ),
            };
            return Err(Failure::new(Exit::Conflict, format!("port {port} is taken"))
                .cause(format!("another program uses {protocol} port {port}, {need}"))
                .advise(format!("give {flag} another number, or leave it out to get a free port")));
        }
    }
    Ok(())
}

fn refuse_duplicates(ports: Ports) -> Result<()> {
    let tcp = [ports.grpc, ports.raft, ports.join, ports.metrics];
    match (0..tcp.len()).find(|index| tcp[..*index].contains(&tcp[*index])) {
        None => Ok(()),
        Some(index) => Err(Failure::usage(format!("port {} is assigned twice", tcp[index]))
            .cause("gRPC, raft, join and metrics each need a port of their own")
            .advise("stratavore up --help")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `can_bind` function for which only `ports` are taken.
    fn free_except(ports: &'static [u16]) -> impl Fn(PortKind, u16) -> bool {
        move |_, port| !ports.contains(&port)
    }

    #[test]
    fn the_defaults_are_used_when_free() {
        assert_eq!(choose(PortArgs::default(), 1, free_except(&[])).unwrap(), [DEFAULT]);
    }

    #[test]
    fn a_taken_default_selects_the_next_block_and_the_metrics_port_is_chosen_separately() {
        let moved = choose(PortArgs::default(), 1, free_except(&[50053, 9091, 9092])).unwrap();
        assert_eq!(moved, [Ports { grpc: 50061, quic: 50062, raft: 50063, join: 50064, metrics: 9093 }]);
    }

    #[test]
    fn several_nodes_are_a_step_apart_and_never_collide() {
        let three = choose(PortArgs::default(), 3, free_except(&[50061])).unwrap();
        assert_eq!(three.iter().map(|p| p.grpc).collect::<Vec<_>>(), [50051, 50071, 50081]);
        assert_eq!(three.iter().map(|p| p.metrics).collect::<Vec<_>>(), [9091, 9092, 9093]);
        let requested = PortArgs { grpc_port: Some(20000), ..Default::default() };
        let two = choose(requested, 2, free_except(&[])).unwrap();
        assert_eq!(two.iter().map(|p| p.grpc).collect::<Vec<_>>(), [20000, 20010]);
    }

    #[test]
    fn a_requested_port_is_used_or_refused() {
        let requested = PortArgs { grpc_port: Some(20000), metrics_port: Some(20009), ..Default::default() };
        let ports = choose(requested, 1, free_except(&[50052])).unwrap()[0];
        assert_eq!((ports.grpc, ports.quic, ports.metrics), (20000, 50062, 20009));
        let refused = choose(requested, 1, free_except(&[20009])).unwrap_err();
        assert_eq!(refused.exit_status(), Exit::Conflict);
        assert!(refused.render().contains("--metrics-port"), "{}", refused.render());
        let requested = PortArgs { metrics_port: None, ..requested };
        let refused = choose(requested, 3, free_except(&[20020])).unwrap_err();
        assert!(refused.render().contains("node 3 needs"), "{}", refused.render());
    }

    #[test]
    fn a_restored_node_keeps_its_ports_unless_they_are_replaced_or_taken() {
        let earlier = Ports { grpc: 20000, quic: 20001, raft: 20002, join: 20003, metrics: 20004 };
        let flags = PortArgs { raft_port: Some(30000), ..Default::default() };
        let requested = keep_earlier(flags, earlier, free_except(&[20004]));
        let chosen = choose(requested, 1, free_except(&[20004])).unwrap();
        assert_eq!(chosen, [Ports { raft: 30000, metrics: DEFAULT.metrics, ..earlier }]);
    }

    #[test]
    fn zero_and_duplicate_ports_are_usage_errors() {
        let zero = PortArgs { raft_port: Some(0), ..Default::default() };
        assert_eq!(choose(zero, 1, free_except(&[])).unwrap_err().exit_status(), Exit::Usage);
        let doubled = PortArgs { grpc_port: Some(20000), join_port: Some(20000), ..Default::default() };
        assert_eq!(choose(doubled, 1, free_except(&[])).unwrap_err().exit_status(), Exit::Usage);
    }

    #[test]
    fn a_bound_port_is_not_free() {
        let held = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = held.local_addr().unwrap().port();
        assert!(!is_free(Ipv4Addr::LOCALHOST.into(), PortKind::Tcp, port));
        drop(held);
        assert!(is_free(Ipv4Addr::LOCALHOST.into(), PortKind::Tcp, port));
    }
}
