//! Low-level process operations for the *shim*, the process that owns one runner's terminal: forking, timers, signals, and waiting with
//! resource usage. This is the only module that uses `unsafe`.
//!
//! Safe wrappers for these do not exist in `rustix`, because what a process may do between fork and exec depends on
//! the whole program. Here the answer is simple: the shim has one thread, so no other thread can hold an allocator lock, and
//! everything the child needs is prepared before the fork.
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
    // SAFETY: single-threaded, so the child is a complete copy and may go on in Rust.
    side(i64::from(unsafe { libc::fork() }))
}

/// Interprets the return value of a fork.
fn side(pid: i64) -> io::Result<Side> {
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

/// Ends the process at once: no destructors, no buffers of the parent flushed twice.
pub(super) fn exit_now(code: i32) -> ! {
    // SAFETY: never returns, touches nothing.
    unsafe { libc::_exit(code) }
}

/// Tunes this process for low memory use: no huge pages, and one malloc arena that returns freed memory early.
pub(super) fn minimize_memory() {
    // SAFETY: plain settings of this process.
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0);
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 64 * 1024);
        // A larger allocation gets its own mapping, so freeing it returns all of its memory.
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 * 1024);
    }
}

/// Releases `bytes` of a file's read-only mapping, starting at the address `from`. Each page is faulted back in when it is needed.
pub(super) fn release_pages(from: usize, bytes: usize) {
    let start = std::ptr::with_exposed_provenance_mut(from);
    // SAFETY: a mapping of a file that nobody writes to: its pages are read from there again.
    unsafe { libc::madvise(start, bytes, libc::MADV_DONTNEED) };
}

/// A kernel timer that kills this process, even a suspended one, at a time of CLOCK_BOOTTIME (rule P11 in docs/protocol.md).
#[derive(Debug)]
pub(super) struct KillTimer(libc::timer_t);

impl KillTimer {
    pub(super) fn create() -> io::Result<Self> {
        // SAFETY: plain structures that outlive the call. Every timer that exists is valid until the process ends.
        unsafe {
            let (mut event, mut timer) = (std::mem::zeroed::<libc::sigevent>(), std::ptr::null_mut());
            (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_SIGNAL, libc::SIGKILL);
            checked(libc::timer_create(libc::CLOCK_BOOTTIME, &raw mut event, &raw mut timer))?;
            Ok(Self(timer))
        }
    }

    /// Sets the timer to `at_ns`; it fires at once if that has passed. `None` disarms it.
    pub(super) fn set(&self, at_ns: Option<u64>) -> io::Result<()> {
        // SAFETY: plain data, and a timer that exists (see `create`).
        unsafe {
            let mut when: libc::itimerspec = std::mem::zeroed();
            // A time of 0 disarms the timer, so a real time must be at least 1.
            let at_ns = at_ns.map_or(0, |at_ns| i64::try_from(at_ns).unwrap_or(i64::MAX).max(1));
            (when.it_value.tv_sec, when.it_value.tv_nsec) = (at_ns / 1_000_000_000, at_ns % 1_000_000_000);
            checked(libc::timer_settime(self.0, libc::TIMER_ABSTIME, &raw const when, std::ptr::null_mut()))
        }
    }
}

/// Turns the negative result of a failed libc call into the error in `errno`.
fn checked(result: i32) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Sets the name of this process, as `ps` shows it.
pub(super) fn set_name(name: &CStr) {
    // SAFETY: a NUL-terminated string that outlives the call.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, name.as_ptr(), 0, 0, 0);
    }
}

/// Ignores the signals that a closed terminal, a closed pipe or a key press would send.
pub(super) fn ignore_hangups() {
    ignore(&[libc::SIGHUP, libc::SIGPIPE, libc::SIGINT, libc::SIGQUIT]);
}

/// Ignores SIGTERM, for a process that must exit only after another one has.
pub(super) fn ignore_term() {
    ignore(&[libc::SIGTERM]);
}

fn ignore(signals: &[i32]) {
    for signal in signals {
        // SAFETY: changes a disposition only.
        unsafe { libc::signal(*signal, libc::SIG_IGN) };
    }
}

/// Blocks SIGCHLD and SIGTERM and delivers them through a descriptor.
pub(super) fn signal_fd() -> io::Result<OwnedFd> {
    // SAFETY: the set is initialised by sigemptyset; the descriptor returned is ours alone.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
        owned(libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))
    }
}

/// Takes ownership of the descriptor that a libc call has just returned, or returns its error.
fn owned(fd: RawFd) -> io::Result<OwnedFd> {
    checked(fd)?;
    // SAFETY: a fresh descriptor that nobody else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Redirects stdin, stdout and stderr to `/dev/null`.
pub(super) fn silence_stdio() -> io::Result<()> {
    // SAFETY: opens and duplicates descriptors; 0 to 2 are owned by nobody else in a shim.
    unsafe {
        let null = owned(libc::open(c"/dev/null".as_ptr(), libc::O_RDWR | libc::O_CLOEXEC))?;
        for target in 0..3 {
            checked(libc::dup2(null.as_raw_fd(), target))?;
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
            close_span(from, fd - 1);
        }
        from = fd + 1;
    }
    close_span(from, u32::MAX);
}

/// Closes the descriptors from `from` to `to`, inclusive.
fn close_span(from: u32, to: u32) {
    // SAFETY: called only in processes that never use the closed descriptors again.
    unsafe {
        libc::syscall(libc::SYS_close_range, from, to, 0);
    }
}

/// Reaps one child, if one has ended.
pub(super) fn wait() -> WaitResult {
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
            let ended = ProcessExit {
                status,
                user_us: micros(usage.ru_utime),
                system_us: micros(usage.ru_stime),
                max_rss_bytes: u64::try_from(usage.ru_maxrss).unwrap_or(0) * 1024,
            };
            return WaitResult::Ended(pid, ended);
        }
        if pid == 0 {
            return WaitResult::Nothing;
        }
        if io::Error::last_os_error().raw_os_error() != Some(libc::EINTR) {
            return WaitResult::NoChildren;
        }
    }
}

fn micros(time: libc::timeval) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds * 1_000_000 + u64::try_from(time.tv_usec).unwrap_or(0)
}
