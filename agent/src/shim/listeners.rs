//! The listening sockets of a *shim*, the process that owns one runner's terminal. The first socket is in the agent's socket directory,
//! and is created before the command starts. A user's logout may empty that directory, so there is a second socket, the *fallback*, in
//! the runner's own directory. Creating the fallback is a disk write, so it is delayed, and short commands never get it.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::event::epoll;

use super::SOCKET_PATH_MAX;

/// Name of the socket in the runner's directory.
const FALLBACK_SOCKET: &str = "sock";

/// The path of the second socket, in the runner's directory `dir`.
pub(crate) fn fallback_socket(dir: &Path) -> PathBuf {
    dir.join(FALLBACK_SOCKET)
}

/// Returns a path to the same file that is short enough for a socket address. It may go through /proc/self/fd, so the returned handle
/// must stay open while the path is used.
///
/// # Errors
/// When the directory cannot be opened.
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
    listeners: Vec<UnixListener>,
    /// The path of the second socket, until it is created.
    pending_fallback: Option<PathBuf>,
}

impl Listeners {
    /// Listens at `socket`. If that fails, the second socket in `dir` is created at once instead.
    ///
    /// # Errors
    /// When neither can be made.
    pub(super) fn open(socket: &Path, dir: &Path) -> io::Result<Self> {
        let epoll_fd = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut listeners = Self { epoll_fd, listeners: Vec::new(), pending_fallback: None };
        match listeners.add(socket) {
            Ok(()) => listeners.pending_fallback = Some(fallback_socket(dir)),
            Err(_) => listeners.add(&fallback_socket(dir))?,
        }
        Ok(listeners)
    }

    /// Creates the second socket; later calls do nothing. An error is ignored, since the runner runs without it.
    pub(super) fn open_second(&mut self) {
        if let Some(path) = self.pending_fallback.take() {
            drop(self.add(&path));
        }
    }

    /// Adds a listener. This shim holds the lock on the runner's directory, so an existing socket of that name is stale.
    ///
    /// # Errors
    /// File system errors.
    fn add(&mut self, path: &Path) -> io::Result<()> {
        let (path, _dir) = short_socket_path(path)?;
        drop(std::fs::remove_file(&path));
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        epoll::add(&self.epoll_fd, &listener, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        self.listeners.push(listener);
        Ok(())
    }

    /// Accepts a connection from any of the listeners.
    ///
    /// # Errors
    /// `WouldBlock` when no connection is pending.
    pub(super) fn accept(&self) -> io::Result<(UnixStream, SocketAddr)> {
        let mut accepted = Err(io::ErrorKind::WouldBlock.into());
        for listener in &self.listeners {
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
        let socket = temp.path().join("first");
        let mut listeners = Listeners::open(&socket, &dir).unwrap();
        listeners.open_second();
        for path in [socket, fallback_socket(&dir)] {
            let (short, _dir) = short_socket_path(&path).unwrap();
            let _stream = UnixStream::connect(short).unwrap();
            assert!(listeners.accept().is_ok());
            assert_eq!(listeners.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }

    #[test]
    fn without_the_socket_directory_the_shim_listens_in_its_own_directory() {
        let temp = tempfile::tempdir().unwrap();
        let listeners = Listeners::open(&temp.path().join("gone/first"), temp.path()).unwrap();
        let _stream = UnixStream::connect(fallback_socket(temp.path())).unwrap();
        assert!(listeners.accept().is_ok());
    }
}
