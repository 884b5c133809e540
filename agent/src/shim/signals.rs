//! Reads signals from a signalfd.

use std::os::fd::OwnedFd;

/// The size of `struct signalfd_siginfo`. The struct begins with the signal's number.
const SIGINFO_BYTES: usize = 128;

/// Reads the next pending signal from `signal_fd`, and returns its number. Returns `None` if no signal is pending or the read
/// fails. The descriptor comes from [`super::fork::signal_fd`] and does not block.
pub(super) fn next_signal(signal_fd: &OwnedFd) -> Option<i32> {
    let mut buffer = [0u8; SIGINFO_BYTES];
    let is_complete =
        rustix::io::read(signal_fd, &mut buffer).is_ok_and(|bytes_read| bytes_read == buffer.len());
    is_complete.then(|| i32::from_le_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]))
}
