//! The command's last steps between fork and exec, and the init of its PID namespace.

use std::ffi::{CStr, CString, c_char};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::process::Pid;

use super::{Side, close_all_but, exit_now, fork, set_name, side, wait_with};
use crate::shim::ended::Waited;
use crate::shim::failure::StartStep;

/// Highest signal number, real-time ones included.
const SIGNALS: i32 = 64;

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
    /// Programs to try in order (the PATH search is done already).
    pub(crate) programs: Vec<CString>,
    pub(crate) argv: Vec<CString>,
    pub(crate) env: Vec<CString>,
    pub(crate) workdir: CString,
    /// What becomes stdin, stdout and stderr.
    pub(crate) stdio: [BorrowedFd<'a>; 3],
    /// stdin is a terminal that becomes the controlling one.
    pub(crate) tty: bool,
    /// The command waits for one byte here before it execs; end of file means the shim died.
    pub(crate) gate: BorrowedFd<'a>,
    /// Where a failed exec is reported; closed by a successful one.
    pub(crate) report: BorrowedFd<'a>,
    /// Where the init of a PID namespace reports the command's end.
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
    /// The account to run under.
    pub(crate) uid: Option<u32>,
}

impl Child<'_> {
    /// Forks the command (or the init above it). Returns in the shim only.
    pub(crate) fn spawn(&self) -> io::Result<Pid> {
        let argv = pointers(&self.argv);
        let env = pointers(&self.env);
        // What execvp does with a script that has no interpreter line.
        let mut script: Vec<*const c_char> = vec![c"/bin/sh".as_ptr(), std::ptr::null()];
        script.extend(argv.iter().skip(1));
        let pid = self.clone3()?;
        match side(pid)? {
            Side::Parent(pid) => Ok(pid),
            Side::Child => {
                let (step, errno) = if self.namespaces == Namespaces::Shared {
                    self.command(&argv, &env, &mut script)
                } else {
                    self.init(&argv, &env, &mut script)
                };
                self.fail(step, errno)
            }
        }
    }

    /// A fork that starts inside its cgroup and namespaces: moving a running process into a cgroup afterwards waits for an RCU grace
    /// period, this does not.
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
            // Containers' seccomp filters know no clone3; without flags a fork is the same.
            if pid < 0 && flags == 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ENOSYS) {
                return Ok(i64::from(libc::fork()));
            }
            Ok(pid)
        }
    }

    /// The command's own steps; returns only when one failed.
    fn command(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        script: &mut [*const c_char],
    ) -> (StartStep, i32) {
        // SAFETY: between fork and exec, single-threaded; every pointer was made before the fork and is NUL-terminated
        // or a null-terminated array; descriptors are open in this process.
        unsafe {
            for procs in &self.join {
                libc::write(procs.as_raw_fd(), c"0".as_ptr().cast(), 1);
            }
            if let Some(value) = &self.oom_score_adj {
                // Cannot fail upwards: raising the value is always allowed.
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
            libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
            if !self.pass_gate() {
                exit_now(127);
            }
            libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
            if let Some(uid) = self.uid
                && let Err(errno) =
                    crate::account::hand_over(&self.stdio, uid).and_then(|()| crate::account::enter(uid))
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
    /// As [`Child::command`].
    unsafe fn exec(
        &self,
        argv: &[*const c_char],
        env: &[*const c_char],
        script: &mut [*const c_char],
    ) -> i32 {
        let mut best = libc::ENOENT;
        for program in &self.programs {
            // SAFETY: null-terminated arrays of NUL-terminated strings, all alive.
            unsafe {
                libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr());
                match errno() {
                    libc::ENOEXEC => {
                        script[1] = program.as_ptr();
                        libc::execve(c"/bin/sh".as_ptr(), script.as_ptr(), env.as_ptr());
                        best = libc::ENOEXEC;
                    }
                    libc::ENOENT | libc::ENOTDIR => {}
                    // "Not permitted" is more informative than "not found" further along the PATH.
                    other => best = other,
                }
            }
        }
        best
    }

    /// True when the shim opened the gate, false when it died.
    fn pass_gate(&self) -> bool {
        let mut byte = 0u8;
        loop {
            // SAFETY: reads one byte into a local.
            let read = unsafe { libc::read(self.gate.as_raw_fd(), (&raw mut byte).cast(), 1) };
            if read >= 0 || errno() != libc::EINTR {
                return read == 1;
            }
        }
    }

    /// Pid 1 of the namespace: dies with the shim, reaps orphans, reports the command's end, and exits with the last process. Never the
    /// user's command itself, which as pid 1 would ignore TERM.
    fn init(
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
            Ok(Side::Child) => return self.command(argv, env, script),
            Ok(Side::Parent(command)) => command,
            Err(error) => return (StartStep::Namespace, error.raw_os_error().unwrap_or(libc::EAGAIN)),
        };
        let Some(report) = self.init_report else { exit_now(127) };
        close_all_but(&[report.as_raw_fd()]);
        loop {
            match wait_with(0) {
                Waited::Ended(pid, ended) if pid == command => {
                    let bytes = ended.report();
                    // SAFETY: writes from a local buffer; a pipe takes 32 bytes at once.
                    unsafe {
                        libc::write(report.as_raw_fd(), bytes.as_ptr().cast(), bytes.len());
                    }
                }
                Waited::NoChildren => exit_now(0),
                Waited::Ended(..) | Waited::Nothing => {}
            }
        }
    }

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
            // Mounts of the host still arrive here; ours stay here.
            let private = libc::MS_REC | libc::MS_SLAVE;
            if libc::mount(none, c"/".as_ptr(), none, private, none.cast()) < 0 {
                return Err(errno());
            }
            let hidden = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
            let proc = c"proc".as_ptr();
            if libc::mount(proc, c"/proc".as_ptr(), proc, hidden, none.cast()) < 0 {
                return Err(errno());
            }
        }
        Ok(())
    }

    fn fail(&self, step: StartStep, errno: i32) -> ! {
        let bytes = step.report(errno);
        // SAFETY: writes from a local buffer.
        unsafe {
            libc::write(self.report.as_raw_fd(), bytes.as_ptr().cast(), bytes.len());
        }
        exit_now(127)
    }
}

/// Since Linux 5.7; its value does not fit the type `libc` gives the other flags.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

fn pointers(strings: &[CString]) -> Vec<*const c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

fn errno() -> i32 {
    io::Error::last_os_error().raw_os_error().unwrap_or(0)
}

/// Default dispositions and an empty mask, as a program expects them. By system call: the C library hides the two
/// signals it uses itself, and a parent may have left them ignored.
fn restore_signals() {
    // handler SIG_DFL, flags, restorer, mask: all zero, in the kernel's own layout.
    let default = [0usize; 4];
    let empty = 0u64;
    // SAFETY: changes dispositions and the mask of this process only; both structures outlive the calls.
    unsafe {
        for signal in 1..=SIGNALS {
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
        let failed = errno();
        libc::close(fd);
        if written < 0 { Err(failed) } else { Ok(()) }
    }
}
