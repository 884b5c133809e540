//! A shim's listening sockets: one among its agent's sockets, created before the command's first instruction, and one beside its files.
//! The first is in a directory that a logout may empty; the second costs a file on the disk, so only long-running commands get it.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::event::epoll;

use super::SOCKET_PATH_MAX;

/// Name of the socket in the runner's directory.
const BESIDE: &str = "sock";

/// The socket in the directory that a shim keeps its files in.
pub(crate) fn beside(dir: &Path) -> PathBuf {
    dir.join(BESIDE)
}

/// A path that fits a socket's address, however long `path` is; the handle has to live as long as it is used.
///
/// # Errors
/// When the directory cannot be opened.
pub(crate) fn short(path: &Path) -> io::Result<(PathBuf, Option<File>)> {
    match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.as_os_str().len() >= SOCKET_PATH_MAX => {
            let dir = File::open(dir)?;
            Ok((PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name), Some(dir)))
        }
        _ => Ok((path.to_owned(), None)),
    }
}

/// Its listening sockets, polled as one.
#[derive(Debug)]
pub(super) struct Listeners {
    any: OwnedFd,
    listeners: Vec<UnixListener>,
    /// Where the second one will be.
    second: Option<PathBuf>,
}

impl Listeners {
    /// Listens at `socket`; if that fails, in `dir` immediately.
    ///
    /// # Errors
    /// When neither can be made.
    pub(super) fn open(socket: &Path, dir: &Path) -> io::Result<Self> {
        let any = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut listeners = Self { any, listeners: Vec::new(), second: None };
        match listeners.add(socket) {
            Ok(()) => listeners.second = Some(beside(dir)),
            Err(_) => listeners.add(&beside(dir))?,
        }
        Ok(listeners)
    }

    /// Runs once. Without it a lost socket is lost permanently; the runner keeps running regardless.
    pub(super) fn open_second(&mut self) {
        if let Some(path) = self.second.take() {
            drop(self.add(&path));
        }
    }

    /// Adds a listener. The directory is locked, so an existing socket of that name is stale.
    ///
    /// # Errors
    /// File system errors.
    fn add(&mut self, path: &Path) -> io::Result<()> {
        let (path, _dir) = short(path)?;
        drop(std::fs::remove_file(&path));
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        epoll::add(&self.any, &listener, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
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
        self.any.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_door_leads_in_however_long_its_path_is() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path().join("x".repeat(120));
        std::fs::create_dir(&dir).unwrap();
        let socket = place.path().join("first");
        let mut listeners = Listeners::open(&socket, &dir).unwrap();
        listeners.open_second();
        for path in [socket, beside(&dir)] {
            let (short, _dir) = short(&path).unwrap();
            let _stream = UnixStream::connect(short).unwrap();
            assert!(listeners.accept().is_ok());
            assert_eq!(listeners.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }

    #[test]
    fn without_the_agents_directory_the_shim_is_reached_beside_its_files() {
        let place = tempfile::tempdir().unwrap();
        let listeners = Listeners::open(&place.path().join("gone/first"), place.path()).unwrap();
        let _stream = UnixStream::connect(beside(place.path())).unwrap();
        assert!(listeners.accept().is_ok());
    }
}
