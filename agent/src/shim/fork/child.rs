//! The code that runs between fork and exec of a runner's command. The parent is the *shim*, the process that owns the runner's
//! terminal. If the runner gets a PID namespace, the forked child becomes its *init* (pid 1) and forks the command in turn.

use std::ffi::{CStr, CString, c_char};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::process::Pid;

use super::{Side, close_all_but, exit_now, fork, set_name, side, wait_with};
use crate::shim::ended::WaitResult;
use crate::shim::failure::StartStep;

/// Highest signal number, real-time ones included.
const SIGNAL_MAX: i32 = 64;

/// Which namespaces the command gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Namespaces {
    /// The shim's own.
    Shared,
    /// A PID namespace with our init as its pid 1, and a mount namespace for its `/proc`.
    Pid,
    /// The same inside a user namespace that maps only the caller.
    User,
}

/// Everything a command needs, made before the fork.
#[derive(Debug)]
pub(crate) struct Child<'a> {
    /// The paths to try to execute, in order: the candidates from PATH.
    pub(crate) programs: Vec<CString>,
    pub(crate) argv: Vec<CString>,
    pub(crate) env: Vec<CString>,
    pub(crate) workdir: CString,
    /// What becomes stdin, stdout and stderr.
    pub(crate) stdio: [BorrowedFd<'a>; 3],
    /// Whether stdin is a terminal, which then becomes the controlling terminal.
    pub(crate) tty: bool,
    /// A pipe on which the child waits for one byte from the shim before it execs. End of file means that the shim died.
    pub(crate) gate: BorrowedFd<'a>,
    /// A pipe on which a failure is reported; a successful exec closes it.
    pub(crate) report: BorrowedFd<'a>,
    /// A pipe on which the init of a PID namespace reports the command's end.
    pub(crate) init_report: Option<BorrowedFd<'a>>,
    pub(crate) namespaces: Namespaces,
    /// Directory of the v2 cgroup to start in.
    pub(crate) cgroup: Option<BorrowedFd<'a>>,
    /// `cgroup.procs` files of v1 controllers to enter.
    pub(crate) join: Vec<BorrowedFd<'a>>,
    /// The command's `oom_score_adj`; none keeps the shim's.
    pub(crate) oom_score_adj: Option<Vec<u8>>,
    /// `uid_map` and `gid_map` lines of a user namespace.
    pub(crate) maps: (Vec<u8>, Vec<u8>),
    /// The Unix user to run as; none keeps the shim's.
    pub(crate) uid: Option<u32>,
}

impl Child<'_> {
    /// Forks the command, or the init that will fork it. Returns in the shim only.
    pub(crate) fn spawn(&self) -> io::Result<Pid> {
        let argv = pointers(&self.argv);
        let env = pointers(&self.env);
        // A script without a `#!` line is run by /bin/sh, as execvp does. `exec` fills in the script's path.
        let mut script: Vec<*const c_char> = vec![c"/bin/sh".as_ptr(), std::ptr::null()];
        script.extend(argv.iter().skip(1));
        let pid = self.clone3()?;
        match side(pid)? {
            Side::Parent(pid) => Ok(pid),
            Side::Child => {
                let (step, errno) = if self.namespaces == Namespaces::Shared {
                    self.run_command(&argv, &env, &mut script)
                } else {
                    self.run_init(&argv, &env, &mut script)
                };
                self.fail(step, errno)
            }
        }
    }

    /// Forks a child that starts inside its cgroup and namespaces. Moving it into the cgroup afterwards would wait for an RCU grace
    /// period in the kernel.
    fn clone3(&self) -> io::Result<i64> {
        let flags = match self.namespaces {
            Namespaces::Shared => 0,
            Namespaces::Pid => libc::CLONE_NEWPID | libc::CLONE_NEWNS,
            Namespaces::User => libc::CLONE_NEWPID | libc::CLONE_NEWNS | libc::CLONE_NEWUSER,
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
            // The seccomp filters of some containers block clone3. Without flags a plain fork does the same.
            if pid < 0 && flags == 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ENOSYS) {
                return Ok(i64::from(libc::fork()));
            }
            Ok(pid)
        }
    }

    /// Sets up the process and executes the command. Returns only on failure, with the failed step and its errno.
    /// `script` is the argv for /bin/sh, in case the program is a script without a `#!` line.
    fn run_command(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        script: &mut [*const c_char],
    ) -> (StartStep, i32) {
        // SAFETY: between fork and exec, single-threaded; every pointer was made before the fork and is NUL-terminated
        // or a null-terminated array; descriptors are open in this process.
        unsafe {
            // Writing "0" to a `cgroup.procs` file moves the writer into that cgroup.
            for procs in &self.join {
                libc::write(procs.as_raw_fd(), c"0".as_ptr().cast(), 1);
            }
            if let Some(value) = &self.oom_score_adj {
                // An error is ignored; raising the value, the usual case, is always allowed.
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
            restore_signals();
            // The shim has turned transparent huge pages off for itself. The command must not inherit that.
            libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
            if !self.wait_for_gate() {
                exit_now(127);
            }
            // Every descriptor above stderr is closed by the exec.
            libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
            if let Some(uid) = self.uid
                && let Err(errno) = crate::account::chown_stdio(&self.stdio, uid)
                    .and_then(|()| crate::account::switch_user(uid))
            {
                return (StartStep::Account, errno.raw_os_error());
            }
            if libc::chdir(self.workdir.as_ptr()) < 0 {
                return (StartStep::Workdir, errno());
            }
            (StartStep::Program, self.exec(argv, env, script))
        }
    }

    /// Tries the programs in order; returns the most informative errno.
    ///
    /// # Safety
    /// As [`Child::run_command`].
    unsafe fn exec(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        script: &mut [*const c_char],
    ) -> i32 {
        let mut best_errno = libc::ENOENT;
        for program in &self.programs {
            // SAFETY: null-terminated arrays of NUL-terminated strings, all alive.
            unsafe {
                libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr());
                match errno() {
                    libc::ENOEXEC => {
                        script[1] = program.as_ptr();
                        libc::execve(c"/bin/sh".as_ptr(), script.as_ptr(), env.as_ptr());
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

    /// Waits on the `gate` pipe. Returns true when the shim allows the exec, and false when it has died.
    fn wait_for_gate(&self) -> bool {
        let mut byte = 0u8;
        loop {
            // SAFETY: reads one byte into a local.
            let read = unsafe { libc::read(self.gate.as_raw_fd(), (&raw mut byte).cast(), 1) };
            if read >= 0 || errno() != libc::EINTR {
                return read == 1;
            }
        }
    }

    /// Runs as pid 1 of the namespace: dies with the shim, reaps orphans, reports the command's exit, and exits after the last process.
    /// The command itself must not be pid 1, because the kernel would not deliver SIGTERM to it.
    fn run_init(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        script: &mut [*const c_char],
    ) -> (StartStep, i32) {
        set_name(c"stratavore-init");
        if let Err(errno) = self.enter_namespace() {
            return (StartStep::Namespace, errno);
        }
        let command = match fork() {
            Ok(Side::Child) => return self.run_command(argv, env, script),
            Ok(Side::Parent(command)) => command,
            Err(error) => return (StartStep::Namespace, error.raw_os_error().unwrap_or(libc::EAGAIN)),
        };
        let Some(report) = self.init_report else { exit_now(127) };
        close_all_but(&[report.as_raw_fd()]);
        loop {
            // With no options, this blocks until a child ends.
            match wait_with(0) {
                WaitResult::Ended(pid, ended) if pid == command => {
                    let bytes = ended.report();
                    // SAFETY: writes from a local buffer; a pipe takes the report's 32 bytes at once.
                    unsafe {
                        libc::write(report.as_raw_fd(), bytes.as_ptr().cast(), bytes.len());
                    }
                }
                WaitResult::NoChildren => exit_now(0),
                WaitResult::Ended(..) | WaitResult::Nothing => {}
            }
        }
    }

    /// Prepares the new namespaces from inside: ties the init's life to the shim's, writes the id maps, and mounts a new `/proc`.
    fn enter_namespace(&self) -> Result<(), i32> {
        // SAFETY: constant strings and owned buffers; affects only this process and its own mount namespace.
        unsafe {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) < 0 {
                return Err(errno());
            }
            if self.namespaces == Namespaces::User {
                write_file(c"/proc/self/setgroups", b"deny")?;
                write_file(c"/proc/self/uid_map", &self.maps.0)?;
                write_file(c"/proc/self/gid_map", &self.maps.1)?;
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
        let bytes = step.report(errno);
        // SAFETY: writes from a local buffer.
        unsafe {
            libc::write(self.report.as_raw_fd(), bytes.as_ptr().cast(), bytes.len());
        }
        exit_now(127)
    }
}

/// A flag of clone3 since Linux 5.7. It is defined here because its value does not fit the type that `libc` gives the other flags.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// A null-terminated array of pointers to `strings`, as execve takes it.
fn pointers(strings: &[CString]) -> Vec<*const c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(0)
}

/// Resets all signal dispositions and the signal mask, as a new program expects. This uses raw system calls, because the C library
/// hides the two signals that it uses itself, and a parent may have left them ignored.
fn restore_signals() {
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

/// # Safety
/// Between fork and exec, single-threaded.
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
