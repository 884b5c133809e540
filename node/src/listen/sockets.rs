//! Binds all of a node's listening sockets together at startup.

use std::net::{SocketAddr, UdpSocket};

use tokio::net::TcpListener;

use crate::address::Binds;
use crate::listen;
use crate::program::exit::Failure;

/// Where a node listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For the API.
    pub grpc: SocketAddr,
    /// For the agents of hosts.
    pub quic: SocketAddr,
    pub raft: SocketAddr,
    /// For newcomers to the cluster, which have no certificate yet.
    pub join: SocketAddr,
    pub metrics: Option<SocketAddr>,
}

/// Sockets are bound before anything else is opened, so that a taken port is reported immediately.
pub(crate) struct Sockets {
    pub(crate) grpc: TcpListener,
    pub(crate) quic: UdpSocket,
    pub(crate) raft: TcpListener,
    pub(crate) join: TcpListener,
    pub(crate) metrics: Option<TcpListener>,
}

impl Sockets {
    /// # Errors
    /// A port is taken. The error names the command-line flag and the configuration key that set it.
    pub(crate) fn bind(binds: &Binds) -> Result<Self, Failure> {
        Ok(Self {
            grpc: listen::tcp(listen::GRPC, binds.grpc)?,
            quic: listen::udp(listen::QUIC, binds.quic)?,
            raft: listen::tcp(listen::RAFT, binds.raft)?,
            join: listen::tcp(listen::JOIN, binds.join)?,
            metrics: binds.metrics.map(|at| listen::tcp(listen::METRICS, at)).transpose()?,
        })
    }

    /// # Errors
    /// The system does not report a socket's address.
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
