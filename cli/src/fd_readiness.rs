//! Waits asynchronously until a file descriptor is readable. It is used for descriptors that Tokio has no type for: terminals,
//! pipes and pidfds.

use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Wraps a descriptor, so that a task can wait for it to become readable.
#[derive(Debug)]
pub(crate) struct Readable(AsyncFd<OwnedFd>);

impl Readable {
    /// Registers a descriptor with the runtime.
    ///
    /// # Errors
    /// Fails with EPERM for a descriptor that epoll does not support, such as a regular file.
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        #[expect(
            deprecated,
            reason = "Tokio's replacement is an `unsafe fn`, and an OwnedFd already meets that function's safety requirements"
        )]
        AsyncFd::with_interest(fd, Interest::READABLE).map(Self)
    }

    pub(crate) fn fd(&self) -> &OwnedFd {
        self.0.get_ref()
    }

    /// Waits until a read would not block, or the other end is closed. Cancel-safe.
    pub(crate) async fn wait(&self) -> io::Result<()> {
        loop {
            let mut guard = self.0.readable().await?;
            // Tokio's readiness may be out of date, so a poll with a zero timeout confirms it.
            let mut polled = [PollFd::new(self.fd(), PollFlags::IN)];
            if poll(&mut polled, Some(&Timespec::default()))? > 0 {
                guard.retain_ready();
                return Ok(());
            }
            guard.clear_ready();
        }
    }
}
