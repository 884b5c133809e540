//! Wakes another process on this host. Any process can send the datagram, and it may be lost, so it only ever means "check the files".

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// The socket that wakes the agent for a program's private home. It does not block.
pub fn of_agent(dir: &Path) -> Option<UnixDatagram> {
    listen(&name_of(dir))
}

pub(super) fn wake_agent(dir: &Path) {
    wake(&name_of(dir));
}

fn name_of(dir: &Path) -> String {
    super::digest(dir.as_os_str().as_encoded_bytes())
}

pub(super) fn listen(name: &str) -> Option<UnixDatagram> {
    let socket = UnixDatagram::bind_addr(&address(name).ok()?).ok()?;
    socket.set_nonblocking(true).ok().map(|()| socket)
}

pub(super) fn wake(name: &str) {
    let send = |socket: UnixDatagram| {
        socket.set_nonblocking(true)?;
        socket.send_to_addr(&[0], &address(name)?)
    };
    UnixDatagram::unbound().and_then(send).ok();
}

/// Not a path: an isolated runner and the agent share no directory for sockets.
#[cfg(target_os = "linux")]
fn address(name: &str) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(format!("stratavore-question-{name}"))
}

#[cfg(not(target_os = "linux"))]
fn address(_: &str) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}
