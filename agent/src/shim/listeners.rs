//! The listening sockets of a shim. The host agent connects to these sockets to talk to the shim.
//!
//! The *primary* socket is in the host agent's socket directory, and is created before the command starts. The system might empty
//! that directory when the user logs out, so there is also a *fallback* socket in the runner's directory. Creating the fallback
//! socket is a disk write, so the shim postpones it, and never creates it for a command that exits quickly.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::event::epoll;

use super::SOCKET_PATH_MAX;

/// The file name of the fallback socket.
const FALLBACK_SOCKET: &str = "sock";

/// The path of the fallback socket, in the runner's directory.
pub(crate) fn fallback_socket(runner_dir: &Path) -> PathBuf {
    runner_dir.join(FALLBACK_SOCKET)
}

/// Returns a path to the same file that is short enough for a socket address. A long path is shortened by referring to
/// its directory through /proc/self/fd. The open directory is then returned too, and must stay open while the path is used.
pub(crate) fn short_socket_path(path: &Path) -> io::Result<(PathBuf, Option<File>)> {
    match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.as_os_str().len() >= SOCKET_PATH_MAX => {
            let dir = File::open(dir)?;
            Ok((PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name), Some(dir)))
        }
        _ => Ok((path.to_owned(), None)),
    }
}

/// A shim's listening sockets, polled through one epoll descriptor.
#[derive(Debug)]
pub(super) struct Listeners {
    epoll_fd: OwnedFd,
    sockets: Vec<UnixListener>,
    /// The path of the fallback socket, until it is created.
    pending_fallback: Option<PathBuf>,
}

impl Listeners {
    /// Listens at `primary_socket`. If that fails, creates the fallback socket in `runner_dir` at once.
    ///
    /// # Errors
    /// When neither socket can be created.
    pub(super) fn open(primary_socket: &Path, runner_dir: &Path) -> io::Result<Self> {
        let epoll_fd = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut listeners = Self { epoll_fd, sockets: Vec::new(), pending_fallback: None };
        match listeners.add(primary_socket) {
            Ok(()) => listeners.pending_fallback = Some(fallback_socket(runner_dir)),
            Err(_) => listeners.add(&fallback_socket(runner_dir))?,
        }
        Ok(listeners)
    }

    /// Creates the fallback socket; later calls do nothing. An error is ignored, because the runner works without this socket.
    pub(super) fn open_fallback(&mut self) {
        if let Some(path) = self.pending_fallback.take() {
            drop(self.add(&path));
        }
    }

    /// Listens at `path`, replacing any socket that is already there. Such a socket is stale: only the shim that holds the lock
    /// on the runner's directory listens for that runner, and this shim holds the lock.
    fn add(&mut self, path: &Path) -> io::Result<()> {
        let (path, _dir) = short_socket_path(path)?;
        drop(std::fs::remove_file(&path));
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        epoll::add(&self.epoll_fd, &listener, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        self.sockets.push(listener);
        Ok(())
    }

    /// Accepts a connection from any of the listeners.
    ///
    /// # Errors
    /// `WouldBlock` when no connection is pending.
    pub(super) fn accept(&self) -> io::Result<(UnixStream, SocketAddr)> {
        let mut accepted = Err(io::ErrorKind::WouldBlock.into());
        for listener in &self.sockets {
            accepted = listener.accept();
            if accepted.is_ok() {
                break;
            }
        }
        accepted
    }
}

impl AsFd for Listeners {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll_fd.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sockets_accept_connections_however_long_their_paths_are() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("x".repeat(120));
        std::fs::create_dir(&dir).unwrap();
        let socket = temp.path().join("primary");
        let mut listeners = Listeners::open(&socket, &dir).unwrap();
        listeners.open_fallback();
        for path in [socket, fallback_socket(&dir)] {
            let (short, _dir) = short_socket_path(&path).unwrap();
            let _stream = UnixStream::connect(short).unwrap();
            assert!(listeners.accept().is_ok());
            assert_eq!(listeners.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }

    #[test]
    fn without_the_socket_directory_the_shim_listens_at_the_fallback_socket() {
        let temp = tempfile::tempdir().unwrap();
        let listeners = Listeners::open(&temp.path().join("missing/primary"), temp.path()).unwrap();
        let _stream = UnixStream::connect(fallback_socket(temp.path())).unwrap();
        assert!(listeners.accept().is_ok());
    }
}
