//! Changes the Unix user of this process and of its streams.

use std::os::fd::BorrowedFd;

use rustix::fs::Mode;
use rustix::process::{Gid, Uid};
use rustix::thread;

/// Makes `uid` the owner of a terminal or of pipes, so that programs running as `uid` can open `/dev/stdout` and the like.
pub(crate) fn chown_stdio(fds: &[BorrowedFd<'_>], uid: u32) -> rustix::io::Result<()> {
    fds.iter().try_for_each(|fd| rustix::fs::fchown(fd, Some(Uid::from_raw(uid)), None))
}

/// Switches this process to the user `uid` permanently. The process must be single-threaded. This function does not allocate, so
/// it is safe to call between fork and exec.
pub(crate) fn switch_user(uid: u32) -> rustix::io::Result<()> {
    let (user, group) = (Uid::from_raw(uid), Gid::from_raw(uid));
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)?;
    keep_files_private();
    Ok(())
}

/// Sets the umask so that other users cannot read this process's new files, including those in `/tmp`.
pub(crate) fn keep_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}
