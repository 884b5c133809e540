//! The code that runs between fork and exec of a runner. The parent is the shim. If the runner gets a PID namespace, the
//! forked child becomes the namespace's *init* (pid 1) and forks the command in turn.

use std::ffi::{CStr, CString, c_char};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::process::Pid;

use super::{Side, close_all_but, exit_now, fork, set_name, side_from_fork_result, wait_with};
use crate::shim::ended::WaitResult;
use crate::shim::failure::StartStep;

/// Highest signal number, real-time ones included.
const SIGNAL_MAX: i32 = 64;

/// Which namespaces the command gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Namespaces {
    /// No new namespaces; the command shares the shim's.
    Shared,
    /// A PID namespace with our init as its pid 1, and a mount namespace for its `/proc`.
    Pid,
    /// Like `Pid`, but inside a new user namespace that maps only the shim's user and group ids.
    PidAndUser,
}

/// Everything that the child needs to start the command. It is all prepared before the fork.
#[derive(Debug)]
pub(crate) struct ChildSetup<'a> {
    /// The paths to try to execute, in order: the candidates from PATH.
    pub(crate) program_candidates: Vec<CString>,
    pub(crate) argv: Vec<CString>,
    pub(crate) env: Vec<CString>,
    pub(crate) workdir: CString,
    /// The descriptors that become the command's stdin, stdout and stderr.
    pub(crate) stdio: [BorrowedFd<'a>; 3],
    /// Whether stdin is a terminal, which then becomes the controlling terminal.
    pub(crate) tty: bool,
    /// A pipe on which the child waits for one byte from the shim before it execs. This lets the shim record the child's pid
    /// before the command runs. End of file means that the shim died.
    pub(crate) exec_gate: BorrowedFd<'a>,
    /// A pipe on which the child reports a failed start to the shim. A successful exec closes the pipe.
    pub(crate) failure_pipe: BorrowedFd<'a>,
    /// A pipe on which the init of a PID namespace reports the command's exit status to the shim.
    pub(crate) exit_status_pipe: Option<BorrowedFd<'a>>,
    pub(crate) namespaces: Namespaces,
    /// Directory of the v2 cgroup to start in.
    pub(crate) cgroup: Option<BorrowedFd<'a>>,
    /// The `cgroup.procs` files of the v1 cgroups that the command must join.
    pub(crate) v1_cgroup_procs: Vec<BorrowedFd<'a>>,
    /// The command's `oom_score_adj`. With `None`, the command inherits the shim's.
    pub(crate) oom_score_adj: Option<Vec<u8>>,
    /// `uid_map` and `gid_map` lines of a user namespace.
    pub(crate) id_maps: (Vec<u8>, Vec<u8>),
    /// The Unix user to run as. With `None`, the command inherits the shim's.
    pub(crate) uid: Option<u32>,
}

impl ChildSetup<'_> {
    /// Forks the command, or the init that will fork it. Returns in the shim only.
    pub(crate) fn spawn(&self) -> io::Result<Pid> {
        let argv = null_terminated_pointers(&self.argv);
        let env = null_terminated_pointers(&self.env);
        // A script without a `#!` line is run by /bin/sh, as in execvp. `Self::exec` replaces the null entry with the script's
        // path.
        let mut shell_argv: Vec<*const c_char> = vec![c"/bin/sh".as_ptr(), std::ptr::null()];
        shell_argv.extend(argv.iter().skip(1));
        let pid = self.clone3()?;
        match side_from_fork_result(pid)? {
            Side::Parent(pid) => Ok(pid),
            Side::Child => {
                let (step, errno) = if self.namespaces == Namespaces::Shared {
                    self.run_command(&argv, &env, &mut shell_argv)
                } else {
                    self.run_init(&argv, &env, &mut shell_argv)
                };
                self.fail(step, errno)
            }
        }
    }

    /// Forks a child that starts inside its cgroup and namespaces. Moving the child into the cgroup afterwards would be slow,
    /// because the kernel waits for an RCU grace period on each move.
    fn clone3(&self) -> io::Result<i64> {
        let flags = match self.namespaces {
            Namespaces::Shared => 0,
            Namespaces::Pid => libc::CLONE_NEWPID | libc::CLONE_NEWNS,
            Namespaces::PidAndUser => libc::CLONE_NEWPID | libc::CLONE_NEWNS | libc::CLONE_NEWUSER,
        };
        let mut flags = u64::try_from(flags).unwrap_or(0);
        // SAFETY: clone_args is plain data; with stack 0 and no CLONE_VM this is a fork (see `fork`).
        unsafe {
            let mut arguments: libc::clone_args = std::mem::zeroed();
            if let Some(cgroup) = self.cgroup {
                flags |= CLONE_INTO_CGROUP;
                arguments.cgroup = u64::try_from(cgroup.as_raw_fd()).unwrap_or(0);
            }
            arguments.flags = flags;
            arguments.exit_signal = u64::try_from(libc::SIGCHLD).unwrap_or(0);
            let pid = libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<libc::clone_args>());
            // The seccomp filters of some containers block clone3. Only a cgroup cannot be had without it.
            if pid < 0
                && self.cgroup.is_none()
                && io::Error::last_os_error().raw_os_error() == Some(libc::ENOSYS)
            {
                return Ok(match flags {
                    0 => i64::from(libc::fork()),
                    _ => libc::syscall(
                        libc::SYS_clone,
                        flags | arguments.exit_signal,
                        0_usize,
                        0_usize,
                        0_usize,
                        0_usize,
                    ),
                });
            }
            Ok(pid)
        }
    }

    /// Sets up the process and executes the command. Returns only on failure, with the failed step and its errno.
    /// `shell_argv` is the argv for /bin/sh, in case the program is a script without a `#!` line.
    fn run_command(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        shell_argv: &mut [*const c_char],
    ) -> (StartStep, i32) {
        // SAFETY: this runs between fork and exec, in a single thread. Every pointer was made before the fork, and points to a
        // NUL-terminated string or a null-terminated array. The descriptors are open in this process.
        unsafe {
            // Writing "0" to a `cgroup.procs` file moves the writer into that cgroup.
            for procs in &self.v1_cgroup_procs {
                libc::write(procs.as_raw_fd(), c"0".as_ptr().cast(), 1);
            }
            if let Some(value) = &self.oom_score_adj {
                // Errors are ignored. The value is usually higher than the shim's, and the kernel always allows raising it.
                write_file(c"/proc/self/oom_score_adj", value).ok();
            }
            libc::setsid();
            if self.tty && libc::ioctl(self.stdio[0].as_raw_fd(), libc::TIOCSCTTY, 0) < 0 {
                return (StartStep::Terminal, errno());
            }
            for (target, source) in (0..).zip(self.stdio) {
                if libc::dup2(source.as_raw_fd(), target) < 0 {
                    return (StartStep::Terminal, errno());
                }
            }
            reset_signals();
            // The shim has turned transparent huge pages off for itself. The command must not inherit that.
            libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
            if !self.wait_for_gate() {
                exit_now(127);
            }
            // Every descriptor above stderr is closed by the exec.
            libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
            if let Some(uid) = self.uid
                && let Err(errno) = crate::machine::user::chown_stdio(&self.stdio, uid)
                    .and_then(|()| crate::machine::user::switch_user(uid))
            {
                return (StartStep::Account, errno.raw_os_error());
            }
            if libc::chdir(self.workdir.as_ptr()) < 0 {
                return (StartStep::Workdir, errno());
            }
            (StartStep::Program, self.exec(argv, env, shell_argv))
        }
    }

    /// Tries to execute each candidate path in order. If all fail, returns the most informative errno.
    ///
    /// # Safety
    /// `argv`, `env` and `shell_argv` must be null-terminated arrays of pointers to NUL-terminated strings. The exception is
    /// `shell_argv[1]`, which this function sets.
    unsafe fn exec(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        shell_argv: &mut [*const c_char],
    ) -> i32 {
        let mut best_errno = libc::ENOENT;
        for program in &self.program_candidates {
            // SAFETY: null-terminated arrays of NUL-terminated strings, all alive.
            unsafe {
                libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr());
                match errno() {
                    libc::ENOEXEC => {
                        shell_argv[1] = program.as_ptr();
                        libc::execve(c"/bin/sh".as_ptr(), shell_argv.as_ptr(), env.as_ptr());
                        best_errno = libc::ENOEXEC;
                    }
                    libc::ENOENT | libc::ENOTDIR => {}
                    // An error such as "not permitted" is more informative than a "not found" further along the PATH.
                    other => best_errno = other,
                }
            }
        }
        best_errno
    }

    /// Waits on the `exec_gate` pipe. Returns true when the shim allows the exec, and false when it has died.
    fn wait_for_gate(&self) -> bool {
        let mut byte = 0u8;
        loop {
            // SAFETY: reads one byte into a local.
            let read = unsafe { libc::read(self.exec_gate.as_raw_fd(), (&raw mut byte).cast(), 1) };
            if read >= 0 || errno() != libc::EINTR {
                return read == 1;
            }
        }
    }

    /// Runs the init, pid 1 of the namespace. The init forks the command, reaps orphans and reports the command's exit status.
    /// The init exits once no other process is left in the namespace, and is killed if the shim dies. The command itself must not
    /// be pid 1, because the kernel delivers SIGTERM to pid 1 only if that process has a handler for it.
    fn run_init(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        shell_argv: &mut [*const c_char],
    ) -> (StartStep, i32) {
        set_name(c"stratavore-init");
        if let Err(errno) = self.set_up_namespaces() {
            return (StartStep::Namespace, errno);
        }
        let command_pid = match fork() {
            Ok(Side::Child) => return self.run_command(argv, env, shell_argv),
            Ok(Side::Parent(pid)) => pid,
            Err(error) => return (StartStep::Namespace, error.raw_os_error().unwrap_or(libc::EAGAIN)),
        };
        let Some(status_pipe) = self.exit_status_pipe else { exit_now(127) };
        close_all_but(&[status_pipe.as_raw_fd()]);
        loop {
            // The 0 means no wait options, so this blocks until a child ends.
            match wait_with(0) {
                WaitResult::Ended(pid, exit) if pid == command_pid => {
                    let bytes = exit.encode();
                    // SAFETY: writes from a local buffer. The report has only 32 bytes, so the write to the pipe is atomic.
                    unsafe {
                        libc::write(status_pipe.as_raw_fd(), bytes.as_ptr().cast(), bytes.len());
                    }
                }
                WaitResult::NoChildren => exit_now(0),
                WaitResult::Ended(..) | WaitResult::NoneExited => {}
            }
        }
    }

    /// Prepares the new namespaces from inside: ties the init's life to the shim's, writes the id maps, and mounts a new `/proc`.
    fn set_up_namespaces(&self) -> Result<(), i32> {
        // SAFETY: constant strings and owned buffers; affects only this process and its own mount namespace.
        unsafe {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) < 0 {
                return Err(errno());
            }
            if self.namespaces == Namespaces::PidAndUser {
                write_file(c"/proc/self/setgroups", b"deny")?;
                write_file(c"/proc/self/uid_map", &self.id_maps.0)?;
                write_file(c"/proc/self/gid_map", &self.id_maps.1)?;
            }
            let none = std::ptr::null();
            // New mounts on the host still appear in this namespace, but ours do not appear on the host.
            let propagation = libc::MS_REC | libc::MS_SLAVE;
            if libc::mount(none, c"/".as_ptr(), none, propagation, none.cast()) < 0 {
                return Err(errno());
            }
            let proc_flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
            let proc = c"proc".as_ptr();
            if libc::mount(proc, c"/proc".as_ptr(), proc, proc_flags, none.cast()) < 0 {
                return Err(errno());
            }
        }
        Ok(())
    }

    /// Reports the failed step to the shim, and exits.
    fn fail(&self, step: StartStep, errno: i32) -> ! {
        let bytes = step.encode_report(errno);
        // SAFETY: writes from a local buffer.
        unsafe {
            libc::write(self.failure_pipe.as_raw_fd(), bytes.as_ptr().cast(), bytes.len());
        }
        exit_now(127)
    }
}

/// A flag of clone3 since Linux 5.7. It is defined here because its value does not fit the type that `libc` gives the other
/// flags.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// A null-terminated array of pointers to `strings`, as execve takes it.
fn null_terminated_pointers(strings: &[CString]) -> Vec<*const c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(0)
}

/// Resets all signal dispositions and the signal mask, as a new program expects. A parent process might have set any signal to be
/// ignored, even the two that the C library reserves. The library's wrappers refuse to change those two, so this function uses
/// raw system calls.
fn reset_signals() {
    // The kernel's `struct sigaction` (handler, flags, restorer, mask), all zero, which means SIG_DFL.
    let default = [0usize; 4];
    // A signal mask that blocks nothing.
    let empty = 0u64;
    // SAFETY: changes dispositions and the mask of this process only; both structures outlive the calls.
    unsafe {
        for signal in 1..=SIGNAL_MAX {
            let none = std::ptr::null_mut::<libc::c_void>();
            libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), none, size_of::<u64>());
        }
        let none = std::ptr::null_mut::<libc::c_void>();
        libc::syscall(libc::SYS_rt_sigprocmask, libc::SIG_SETMASK, &raw const empty, none, size_of::<u64>());
    }
}

/// Writes `content` to an existing file. The error is the errno.
///
/// # Safety
/// Call this only between fork and exec, when the process has a single thread.
unsafe fn write_file(path: &CStr, content: &[u8]) -> Result<(), i32> {
    // SAFETY: a NUL-terminated path and a buffer with its length; the descriptor is closed here.
    unsafe {
        let fd = libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        if fd < 0 {
            return Err(errno());
        }
        let written = libc::write(fd, content.as_ptr().cast(), content.len());
        let write_errno = errno();
        libc::close(fd);
        if written < 0 { Err(write_errno) } else { Ok(()) }
    }
}
