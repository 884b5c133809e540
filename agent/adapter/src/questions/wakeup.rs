//! Wakes another process on this host when a question or its answer has been written to a file. Any process can send the datagram,
//! and it may be lost, so it only ever means "check the files".

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// Binds the non-blocking socket on which the host's agent is woken for the program whose home directory is `dir`.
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

/// The address is abstract, because a runner under another Unix account shares no directory for sockets with the agent.
#[cfg(target_os = "linux")]
fn address(name: &str) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(format!("stratavore-question-{name}"))
}

#[cfg(not(target_os = "linux"))]
fn address(_: &str) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}
