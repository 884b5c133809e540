//! Wakes another process on this host by sending it a datagram. A coding agent's question, and later its answer, are passed as
//! files between the asking process and the host agent. Each side wakes the other after writing a file. Any process can send such
//! a datagram, and datagrams can be lost, so a datagram only ever means "check the files".

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// Binds the non-blocking socket on which the host agent is woken. There is one socket for each coding agent, and `dir` is that
/// coding agent's home directory.
pub fn bind_host_agent_socket(dir: &Path) -> Option<UnixDatagram> {
    listen(&socket_name(dir))
}

pub fn wake_host_agent(dir: &Path) {
    wake(&socket_name(dir));
}

/// Wakes every process of this network namespace that waits, except the host agent of `dir`. In a sandbox, that stands in for the
/// wakeups from outside.
pub fn wake_all(dir: &Path) -> io::Result<()> {
    let sockets = std::fs::read("/proc/net/unix")?;
    let own = socket_name(dir);
    let sockets = String::from_utf8_lossy(&sockets);
    let names = sockets.lines().filter_map(|line| Some(line.split_once(" @stratavore-question-")?.1));
    names.filter(|name| *name != own).for_each(wake);
    Ok(())
}

pub(crate) fn socket_name(dir: &Path) -> String {
    super::sha256_hex(dir.as_os_str().as_encoded_bytes())
}

pub(crate) fn listen(name: &str) -> Option<UnixDatagram> {
    let socket = UnixDatagram::bind_addr(&address(name).ok()?).ok()?;
    socket.set_nonblocking(true).ok().map(|()| socket)
}

pub(crate) fn wake(name: &str) {
    let send = |socket: UnixDatagram| {
        socket.set_nonblocking(true)?;
        socket.send_to_addr(&[0], &address(name)?)
    };
    UnixDatagram::unbound().and_then(send).ok();
}

/// Returns an address in Linux's abstract socket namespace, which needs no file. A coding agent might run under another Unix
/// account than the host agent, and the two then have no common directory for sockets.
#[cfg(target_os = "linux")]
fn address(name: &str) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(format!("stratavore-question-{name}"))
}

#[cfg(not(target_os = "linux"))]
fn address(_: &str) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}
