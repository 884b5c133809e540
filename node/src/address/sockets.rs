//! Binds all of a node's listening sockets together at startup.

use std::net::{SocketAddr, UdpSocket};

use tokio::net::TcpListener;

use crate::address::BindAddresses;
use crate::exit::Failure;
use crate::listen;

/// Where a node listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For the API.
    pub grpc: SocketAddr,
    /// For host agents.
    pub quic: SocketAddr,
    pub raft: SocketAddr,
    /// For nodes, hosts and users that are joining the cluster and have no certificate yet.
    pub join: SocketAddr,
    pub metrics: Option<SocketAddr>,
}

/// The node's listening sockets. They are bound early in its startup, so that a port that is already in use is reported
/// immediately.
pub(crate) struct Sockets {
    pub(crate) grpc: TcpListener,
    pub(crate) quic: UdpSocket,
    pub(crate) raft: TcpListener,
    pub(crate) join: TcpListener,
    pub(crate) metrics: Option<TcpListener>,
}

impl Sockets {
    /// # Errors
    /// Fails if a port is already in use. The error names the command-line flag and the configuration key that choose this port.
    pub(crate) fn bind(requested: &BindAddresses) -> Result<Self, Failure> {
        Ok(Self {
            grpc: listen::bind_tcp(listen::GRPC, requested.grpc)?,
            quic: listen::bind_udp(listen::QUIC, requested.quic)?,
            raft: listen::bind_tcp(listen::RAFT, requested.raft)?,
            join: listen::bind_tcp(listen::JOIN, requested.join)?,
            metrics: requested
                .metrics
                .map(|address| listen::bind_tcp(listen::METRICS, address))
                .transpose()?,
        })
    }

    pub(crate) fn addresses(&self) -> std::io::Result<Addresses> {
        Ok(Addresses {
            grpc: self.grpc.local_addr()?,
            quic: self.quic.local_addr()?,
            raft: self.raft.local_addr()?,
            join: self.join.local_addr()?,
            metrics: self.metrics.as_ref().map(TcpListener::local_addr).transpose()?,
        })
    }
}
