//! Low-level process operations for the shim: forking, timers, signals, and reaping children. Only this module and its submodule
//! `child` use `unsafe`.
//!
//! `rustix` has no safe wrapper for `fork`, because what a process can safely do between fork and exec depends on the whole
//! program. In the shim, forking is safe: the shim has one thread, so no other thread can hold an allocator lock, and everything
//! that the child needs is prepared before the fork.
#![allow(unsafe_code)]

pub(super) mod child;

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use rustix::process::Pid;

use super::ended::{ProcessExit, WaitResult};

/// Which side of a fork this is.
#[derive(Debug)]
pub(super) enum Side {
    /// Holds the child's process id.
    Parent(Pid),
    Child,
}

/// Forks the calling process, which must have one thread.
pub(super) fn fork() -> io::Result<Side> {
    // SAFETY: the process has one thread, so the child is a complete copy and can keep running Rust code.
    side_from_fork_result(i64::from(unsafe { libc::fork() }))
}

/// Interprets the return value of a fork.
fn side_from_fork_result(pid: i64) -> io::Result<Side> {
    match i32::try_from(pid) {
        Ok(0) => Ok(Side::Child),
        Ok(pid) => valid_pid(pid).map(Side::Parent).ok_or_else(io::Error::last_os_error),
        Err(_) => Err(io::Error::last_os_error()),
    }
}

/// Converts a positive number to a `Pid`. `Pid::from_raw` would panic on the -1 that a failed call returns.
fn valid_pid(pid: i32) -> Option<Pid> {
    if pid > 0 { Pid::from_raw(pid) } else { None }
}

/// Ends the process at once. It runs no destructors, and does not flush output buffers that were inherited from the parent.
pub(super) fn exit_now(code: i32) -> ! {
    // SAFETY: `_exit` takes no pointers and never returns.
    unsafe { libc::_exit(code) }
}

/// Tunes this process for low memory use: no huge pages, and one malloc arena that returns freed memory early.
pub(super) fn minimize_memory() {
    // SAFETY: these calls take only integers, and change only settings of this process.
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0);
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 64 * 1024);
        // A larger allocation gets its own mapping, so freeing it returns all of its memory.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 * 1024);
    }
}

/// Releases `length` bytes of a read-only file mapping, starting at `address`. Each page is faulted back in when it is needed.
pub(super) fn release_pages(address: usize, length: usize) {
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range maps a file that nobody writes to, so the released pages are read back unchanged from the file.
    unsafe { libc::madvise(start, length, libc::MADV_DONTNEED) };
}

/// A kernel timer that sends SIGKILL to this process at a deadline. It works even if the process is suspended (rule P11 in
/// docs/internals/protocol.md). The deadline is measured on `CLOCK_BOOTTIME`.
#[derive(Debug)]
pub(super) struct KillTimer(libc::timer_t);

impl KillTimer {
    pub(super) fn create() -> io::Result<Self> {
        // SAFETY: an all-zero `sigevent` is valid, and both pointers are to locals that outlive the call.
        unsafe {
            let (mut event, mut timer) = (std::mem::zeroed::<libc::sigevent>(), std::ptr::null_mut());
            (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_SIGNAL, libc::SIGKILL);
            check_errno(libc::timer_create(libc::CLOCK_BOOTTIME, &raw mut event, &raw mut timer))?;
            Ok(Self(timer))
        }
    }

    /// Sets the timer to `at_ns`; it fires at once if that has passed. `None` disarms it.
    pub(super) fn set(&self, at_ns: Option<u64>) -> io::Result<()> {
        // SAFETY: an all-zero `itimerspec` is valid. The timer is never deleted, so its id is still valid.
        unsafe {
            let mut when: libc::itimerspec = std::mem::zeroed();
            // A time of 0 disarms the timer, so a deadline must be at least 1.
            let at_ns = at_ns.map_or(0, |at_ns| i64::try_from(at_ns).unwrap_or(i64::MAX).max(1));
            (when.it_value.tv_sec, when.it_value.tv_nsec) = (at_ns / 1_000_000_000, at_ns % 1_000_000_000);
            check_errno(libc::timer_settime(
                self.0,
                libc::TIMER_ABSTIME,
                &raw const when,
                std::ptr::null_mut(),
            ))
        }
    }
}

/// Turns the negative result of a failed libc call into the error in `errno`.
fn check_errno(result: i32) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Sets the name of this process, as `ps` shows it.
pub(super) fn set_name(name: &CStr) {
    // SAFETY: `name` is a NUL-terminated string that outlives the call.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, name.as_ptr(), 0, 0, 0);
    }
}

/// Ignores the signals that a closed terminal, a closed pipe or a key press would send.
pub(super) fn ignore_terminal_and_pipe_signals() {
    ignore(&[libc::SIGHUP, libc::SIGPIPE, libc::SIGINT, libc::SIGQUIT]);
}

/// Ignores SIGTERM. The caller is the *guardian*, a process that cleans up once the shim has exited. The guardian must outlive the
/// shim, even when a machine shutdown sends SIGTERM to every process.
pub(super) fn ignore_term() {
    ignore(&[libc::SIGTERM]);
}

fn ignore(signals: &[i32]) {
    for signal in signals {
        // SAFETY: `SIG_IGN` installs no handler, so no code runs when the signal arrives.
        unsafe { libc::signal(*signal, libc::SIG_IGN) };
    }
}

/// Gives up the controlling terminal, if there is one, so that a program in a sandbox can take it. That sends SIGHUP to this process.
pub(crate) fn release_terminal() {
    // SAFETY: this request takes no argument.
    unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCNOTTY) };
}

/// Ends this process by a signal, whatever handler it has for it, and without a core dump of its own.
pub(crate) fn die_by_signal(signal: i32) {
    // SAFETY: these calls take only integers, and install no handler.
    unsafe {
        libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0);
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

/// Sends SIGTERM to all other processes of a PID namespace. It does nothing unless this is the namespace's first process.
pub(crate) fn terminate_namespace() {
    if rustix::process::getpid().is_init() {
        // SAFETY: `kill` takes only integers.
        unsafe { libc::kill(-1, libc::SIGTERM) };
    }
}

/// Blocks SIGCHLD and SIGTERM, and returns a file descriptor from which those signals can be read.
pub(super) fn signal_fd() -> io::Result<OwnedFd> {
    // SAFETY: `sigemptyset` initialises the set, and nothing else owns the new descriptor.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
        into_owned_fd(libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))
    }
}

/// Takes ownership of the descriptor that a libc call has just returned, or returns its error.
fn into_owned_fd(fd: RawFd) -> io::Result<OwnedFd> {
    check_errno(fd)?;
    // SAFETY: the descriptor is new, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Redirects stdin, stdout and stderr to `/dev/null`.
pub(super) fn silence_stdio() -> io::Result<()> {
    // SAFETY: the path is a valid C string, and nothing else in a shim owns the descriptors 0 to 2 that are replaced.
    unsafe {
        let null = into_owned_fd(libc::open(c"/dev/null".as_ptr(), libc::O_RDWR | libc::O_CLOEXEC))?;
        for target in 0..3 {
            check_errno(libc::dup2(null.as_raw_fd(), target))?;
        }
    }
    Ok(())
}

/// Closes all file descriptors except those in `keep`.
pub(super) fn close_all_but(keep: &[RawFd]) {
    let mut keep: Vec<u32> = keep.iter().filter_map(|fd| u32::try_from(*fd).ok()).collect();
    keep.sort_unstable();
    let mut from = 0;
    for fd in keep {
        if fd > from {
            close_range(from, fd - 1);
        }
        from = fd + 1;
    }
    close_range(from, u32::MAX);
}

/// Closes the descriptors from `from` to `to`, inclusive.
fn close_range(from: u32, to: u32) {
    // SAFETY: called only in processes that never use the closed descriptors again.
    unsafe {
        libc::syscall(libc::SYS_close_range, from, to, 0);
    }
}

/// The network namespace of a socket, and the user namespace that owns it.
pub(crate) fn namespaces_of(socket: &OwnedFd) -> io::Result<(OwnedFd, OwnedFd)> {
    const SIOCGSKNS: libc::Ioctl = 0x894C;
    let ask = |of: &OwnedFd, request| {
        // SAFETY: both requests take no argument.
        match unsafe { libc::ioctl(of.as_raw_fd(), request, 0) } {
            ..0 => Err(io::Error::last_os_error()),
            // SAFETY: asked of a socket and of a namespace, they return a new descriptor.
            descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor) }),
        }
    };
    rustix::net::sockopt::socket_type(socket)?;
    let network = ask(socket, SIOCGSKNS)?;
    let user = ask(&network, libc::NS_GET_USERNS)?;
    Ok((network, user))
}

/// Reaps one child, if one has ended, and returns its exit status and resource usage. Does not block.
pub(super) fn try_reap_child() -> WaitResult {
    wait_with(libc::WNOHANG)
}

fn wait_with(options: i32) -> WaitResult {
    loop {
        let mut status = 0;
        // SAFETY: both out-pointers are valid for the call; rusage is plain data.
        let (pid, usage) = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            (libc::wait4(-1, &raw mut status, options, &raw mut usage), usage)
        };
        if let Some(pid) = valid_pid(pid) {
            let exit = ProcessExit {
                status,
                user_us: to_microseconds(usage.ru_utime),
                system_us: to_microseconds(usage.ru_stime),
                max_rss_bytes: u64::try_from(usage.ru_maxrss).unwrap_or(0) * 1024,
            };
            return WaitResult::Ended(pid, exit);
        }
        if pid == 0 {
            return WaitResult::NoneExited;
        }
        if io::Error::last_os_error().raw_os_error() != Some(libc::EINTR) {
            return WaitResult::NoChildren;
        }
    }
}

fn to_microseconds(time: libc::timeval) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000 + u64::try_from(time.tv_usec).unwrap_or(0)
}
