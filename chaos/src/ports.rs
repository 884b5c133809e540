//! Reserves blocks of free ports for tests. All are below 32768, where the kernel's ephemeral range begins.
//!
//! A process keeps its block until it exits. Otherwise the port of a killed node would look free to other tests, and a test that checks
//! who answers there would reach another test's node.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// Lowest port handed out; well-known services live below.
const FIRST: u16 = 20_000;
/// End of the range (exclusive).
const END: u16 = 32_000;
/// The range that `stratavore up` uses for its own Postgres and RabbitMQ. It is skipped because `up` ignores our locks.
const LOCAL_SERVER_PORTS: std::ops::Range<u16> = 25_400..26_300;
/// Ports of one node, taken as one block. `stratavore up --nodes 3` puts its other nodes 10 and 20 ports above the first.
const BLOCK: u16 = 30;
/// How many random blocks to try before giving up. With a few test clusters running, the first is nearly always free.
const ATTEMPTS: u32 = 200;

/// Locks of this process, held until it ends.
static HELD: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// The ports of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// Public API, TCP.
    pub grpc: u16,
    /// Agents, UDP and TCP.
    pub quic: u16,
    /// Other nodes, TCP.
    pub raft: u16,
    /// Joining, TCP.
    pub join: u16,
    /// Metrics and health, TCP.
    pub metrics: u16,
}

impl Ports {
    /// Reserves a block of unused ports until this process exits.
    ///
    /// # Panics
    /// When no free block is found.
    #[must_use]
    pub fn free() -> Self {
        let blocks = u128::from((END - FIRST) / BLOCK);
        for _ in 0..ATTEMPTS {
            let block = u16::try_from(uuid::Uuid::new_v4().as_u128() % blocks).unwrap_or(0);
            let base = FIRST + block * BLOCK;
            if LOCAL_SERVER_PORTS.contains(&base) {
                continue;
            }
            let Some(lock) = lock(base) else { continue };
            if (base..base + BLOCK).all(is_free) {
                HELD.lock().unwrap_or_else(PoisonError::into_inner).push(lock);
                return Self::from_base(base);
            }
        }
        panic!("no free block of {BLOCK} ports between {FIRST} and {END}")
    }

    fn from_base(base: u16) -> Self {
        Self { grpc: base, quic: base + 1, raft: base + 2, join: base + 3, metrics: base + 4 }
    }

    /// Command-line flags that name these ports.
    #[must_use]
    pub fn flags(&self) -> Vec<String> {
        [
            ("--grpc-port", self.grpc),
            ("--quic-port", self.quic),
            ("--raft-port", self.raft),
            ("--join-port", self.join),
            ("--metrics-port", self.metrics),
        ]
        .into_iter()
        .flat_map(|(flag, port)| [flag.to_owned(), port.to_string()])
        .collect()
    }
}

/// `None` when the block is taken. Like a port, the name of an abstract socket is the same for all users of a network namespace.
fn lock(base: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("stratavore-chaos-ports-{base}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_free_and_below_the_ephemeral_range() {
        let ports = Ports::free();
        assert!(ports.metrics < 32_768);
        assert!(is_free(ports.grpc) && is_free(ports.quic));
    }

    #[test]
    fn a_reserved_block_stays_locked_while_its_ports_are_unused() {
        let ports = Ports::free();
        assert!(is_free(ports.grpc));
        assert!(lock(ports.grpc).is_none());
    }

    #[test]
    fn a_taken_port_is_not_free() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(!is_free(listener.local_addr().unwrap().port()));
    }
}
