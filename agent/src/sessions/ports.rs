//! Connects a tunnel to a port of a session.
//!
//! A sandbox has its own loopback interface. Any other session shares the host's with other people's sessions and the machine's services,
//! so a port there is the session's only if its processes hold the listening socket.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::TcpStream;

use super::{Error, SessionRun, run_blocking};
use crate::epoch::RunnerKey;
use crate::isolation::exec_socket;
use crate::shim::fence::descendants::{Stat, all_pids, descendants};
use crate::shim::identity::Identity;

const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// The ports that a caller may reach through a session without a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ports {
    OfSession,
    /// For an operator of the cluster.
    OfHost,
}

impl SessionRun {
    /// Connects to a port on the loopback interface that the session's programs have.
    pub(crate) async fn connect(&self, port: u16, ports: Ports) -> Result<TcpStream, Error> {
        let refused =
            move |place| Error::Failed(format!("nothing listens on port {port} of the session's {place}"));
        if let Some(run) = self.run_dir() {
            let stream =
                run_blocking(move || exec_socket::connect(&run, port).map_err(|_| refused("sandbox")))
                    .await?;
            stream.set_nonblocking(true)?;
            return Ok(TcpStream::from_std(stream)?);
        }
        let addresses = match ports {
            Ports::OfHost => LOOPBACK.to_vec(),
            Ports::OfSession => self.own_addresses(port).await?,
        };
        let addresses = Vec::from_iter(addresses.into_iter().map(|address| SocketAddr::new(address, port)));
        TcpStream::connect(addresses.as_slice()).await.map_err(|_| refused("host"))
    }

    async fn own_addresses(&self, port: u16) -> Result<Vec<IpAddr>, Error> {
        let key: Option<RunnerKey> = self.plan.runner.parse().ok();
        let epoch_dir = key.map(|key| self.sessions.registry.data_dir().epoch_dir(&key));
        let variable = format!("STRATAVORE_SESSION_ID={}", self.session_dir.session);
        run_blocking(move || {
            let shim = epoch_dir.and_then(|dir| Identity::read(&dir).ok().flatten());
            let shim = shim.filter(|shim| Stat::read(shim.pid).is_some_and(|stat| stat.start_ticks == shim.start_ticks));
            let of_runner = shim.map(|shim| descendants(shim.pid)).unwrap_or_default();
            // What `exec` starts does not descend from the shim.
            let of_exec = all_pids().into_iter().filter(|pid| has_variable(*pid, &variable));
            let own = of_runner.into_iter().chain(of_exec).flat_map(sockets_of).collect();
            let addresses = addresses_served_by(&own, &listeners_on(port));
            if addresses.is_empty() {
                return Err(Error::Failed(format!(
                    "no process of the session listens on port {port}, and only an operator of the cluster can reach the host's other \
                     ports; start the server in the session"
                )));
            }
            Ok(addresses)
        })
        .await
    }
}

fn has_variable(pid: i32, variable: &str) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
}

/// The inodes of the sockets that a process has open.
fn sockets_of(pid: i32) -> Vec<u64> {
    let inode = |file: fs::DirEntry| -> Option<u64> {
        fs::read_link(file.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().filter_map(inode).collect()
}

struct Listener {
    address: IpAddr,
    inode: u64,
}

fn listeners_on(port: u16) -> Vec<Listener> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(|line| parse_listener(line, port)).collect()
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse_listener(line: &str, port: u16) -> Option<Listener> {
    const LISTEN: &str = "0A";
    let columns = Vec::from_iter(line.split_whitespace());
    let (words, own_port) = columns.get(1)?.split_once(':')?;
    if *columns.get(3)? != LISTEN || u16::from_str_radix(own_port, 16) != Ok(port) {
        return None;
    }
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    Some(Listener { address, inode: columns.get(9)?.parse().ok()? })
}

/// The loopback addresses at which a connection can only be accepted by one of the sockets `own`.
fn addresses_served_by(own: &BTreeSet<u64>, listeners: &[Listener]) -> Vec<IpAddr> {
    let is_served = |loopback: &IpAddr| {
        // A socket for every IPv6 address can accept IPv4 too.
        let may_accept = |listener: &&Listener| {
            listener.address == *loopback
                || (listener.address.is_unspecified() && (listener.address.is_ipv6() || loopback.is_ipv4()))
        };
        let candidates = Vec::from_iter(listeners.iter().filter(may_accept));
        !candidates.is_empty() && candidates.iter().all(|listener| own.contains(&listener.inode))
    };
    LOOPBACK.into_iter().filter(is_served).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_socket_on_the_same_port_does_not_lead_to_another_one() {
        for (own, other, expected) in [
            ("127.0.0.1", "", "127.0.0.1"),
            ("0.0.0.0", "", "127.0.0.1"),
            ("::", "", "127.0.0.1 ::1"),
            ("", "127.0.0.1", ""),
            ("127.0.0.2", "127.0.0.1", ""),
            ("::1", "127.0.0.1", "::1"),
            ("::", "0.0.0.0", "::1"),
            ("127.0.0.1", "127.0.0.1", ""),
        ] {
            let listener =
                |(address, inode): (&str, u64)| Some(Listener { address: address.parse().ok()?, inode });
            let listeners = Vec::from_iter([(own, 1), (other, 2)].into_iter().filter_map(listener));
            let found = addresses_served_by(&[1].into(), &listeners);
            assert_eq!(
                Vec::from_iter(found.iter().map(IpAddr::to_string)).join(" "),
                expected,
                "{own} {other}"
            );
        }
    }

    #[test]
    fn a_listening_socket_is_found_among_those_of_its_process() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listeners = listeners_on(server.local_addr().unwrap().port());
        let own = sockets_of(std::process::id().cast_signed()).into_iter().collect();
        assert_eq!(addresses_served_by(&own, &listeners), [LOOPBACK[0]]);
        assert!(addresses_served_by(&BTreeSet::new(), &listeners).is_empty());
    }
}
