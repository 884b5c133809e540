//! Starts a program, and reads and writes its terminal or pipes. This file is part of the shim.
//!
//! An [`Order`] is the host agent's request to start the program. The fence is either a cgroup (called the *leaf*) or a PID
//! namespace. In such a namespace, pid 1 is a Stratavore process, the *init*, and the program is its child. If neither a cgroup
//! nor a namespace is available, the fence is called *weak*.

use std::collections::VecDeque;
use std::ffi::CString;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::pipe::PipeFlags;
use rustix::process::{Pid, Signal};
use rustix::pty::OpenptFlags;
use rustix::termios::{InputModes, OptionalActions, Winsize, tcgetattr, tcsetattr};
use stratavore_screen::Size;

use super::diagnosis;
use super::failure::{self, StartStep};
use super::fence::{Fence, Kind};
use super::fork::child::{ChildSetup, Namespaces};
use super::wire::{Order, Stream};

/// When more than this many bytes of input are waiting for the program, the shim stops reading from whoever sends that input.
pub(super) const INPUT_MAX: usize = 64 * 1024;

/// The most bytes that one read from a terminal returns. Output of at least this size is a *burst*.
const BURST_BYTES: usize = 4 * 1024 - 1;

/// How long to wait for more output during a burst. A program that writes at full speed produces `BURST_BYTES` every 50 µs.
const BURST_PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000 };

/// A program that has been started.
#[derive(Debug)]
pub(super) struct Program {
    /// The shim's child: the program, or the init of its PID namespace.
    pub(super) child_pid: Pid,
    /// The program's pid in the host's PID namespace.
    pub(super) program_pid: i32,
    /// The kind of fence that the program got.
    pub(super) fence_kind: Kind,
    ends: ShimEnds,
    /// Input that the program has not accepted yet.
    input: VecDeque<u8>,
    /// Whether further input is refused. If so, stdin is closed as soon as `input` is empty.
    is_input_closed: bool,
    /// The pipe on which the init reports the program's exit.
    pub(super) init_report: Option<OwnedFd>,
}

/// The shim's ends of the program's terminal or pipes.
#[derive(Debug)]
enum ShimEnds {
    /// The shim keeps the slave open too, so that a program that closes and reopens its terminal causes no hangup.
    Tty {
        master: OwnedFd,
        slave: Option<OwnedFd>,
    },
    Pipes {
        stdin: Option<OwnedFd>,
        out: Option<OwnedFd>,
        err: Option<OwnedFd>,
    },
}

/// Why a program did not start.
#[derive(Debug)]
pub(super) struct StartFailure {
    /// `program_missing`, `workdir_missing` or `start_failed`.
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// Whether the PID namespace could not be created. The caller can then try again without a namespace.
    pub(super) is_namespace_error: bool,
}

impl StartFailure {
    pub(super) const fn new(reason: &'static str, message: String) -> Self {
        Self { reason, message, is_namespace_error: false }
    }
}

impl From<io::Error> for StartFailure {
    fn from(error: io::Error) -> Self {
        Self::new("start_failed", diagnosis::describe_system_error(&error))
    }
}

impl From<Errno> for StartFailure {
    fn from(error: Errno) -> Self {
        io::Error::from(error).into()
    }
}

impl Program {
    /// Starts the program. `before_exec` is called when the child process exists but has not called `exec` yet, so any file that
    /// `before_exec` writes exists before the program runs.
    pub(super) fn start(
        order: &Order,
        fence: &Fence,
        size: Size,
        oom_score_adj: &Option<Vec<u8>>,
        before_exec: impl FnOnce(Pid, Kind) -> io::Result<()>,
    ) -> Result<Self, StartFailure> {
        let (ends, child_ends) = open_ends(order.tty, size)?;
        // The child waits for a byte on `gate` before it calls `exec`. If it cannot start the program, it writes the reason to
        // `failure_writer`.
        let (gate, gate_writer) = pipe()?;
        let (failure_reader, failure_writer) = pipe()?;
        let (init_report, init_report_writer) = pipe()?;
        let (namespaces, kind) = choose_fence(order, fence);
        let v1_cgroups = open_v1_cgroups(order)?;
        let child = ChildSetup {
            program_candidates: program_candidates(order)?,
            argv: c_strings(order.command.iter().map(String::as_bytes))?,
            env: environment(order)?,
            workdir: c_string(order.workdir.as_bytes())?,
            stdio: child_ends.fds(),
            tty: order.tty,
            exec_gate: gate.as_fd(),
            failure_pipe: failure_writer.as_fd(),
            exit_status_pipe: (namespaces != Namespaces::Shared).then(|| init_report_writer.as_fd()),
            namespaces,
            cgroup: fence.leaf.as_ref().map(|leaf| leaf.dir()),
            v1_cgroup_procs: v1_cgroups.iter().map(AsFd::as_fd).collect(),
            oom_score_adj: oom_score_adj.clone(),
            id_maps: id_maps(),
            uid: order.uid,
        };
        let (child_pid, kind) = spawn(child, kind).map_err(|error| StartFailure {
            is_namespace_error: namespaces != Namespaces::Shared,
            ..StartFailure::from(error)
        })?;
        drop((failure_writer, init_report_writer));
        let slave = child_ends.into_slave();
        before_exec(child_pid, kind)?;
        rustix::io::write(&gate_writer, b"g")?;
        wait_for_exec(failure_reader, order, child_pid)?;
        let program_pid = if namespaces == Namespaces::Shared {
            child_pid.as_raw_pid()
        } else {
            find_child_of_init(child_pid)
        };
        let ends = ends.with_slave(slave);
        ends.make_nonblocking()?;
        let init_report = (namespaces != Namespaces::Shared).then_some(init_report);
        let mut program = Self {
            child_pid,
            program_pid,
            fence_kind: kind,
            ends,
            input: VecDeque::new(),
            is_input_closed: false,
            init_report,
        };
        if order.no_stdin {
            program.close_input();
        }
        Ok(program)
    }

    /// Whether the program has a terminal.
    pub(super) const fn is_tty(&self) -> bool {
        matches!(self.ends, ShimEnds::Tty { .. })
    }

    /// Descriptors to read, with the stream each one carries.
    pub(super) fn outputs(&self) -> impl Iterator<Item = (Stream, BorrowedFd<'_>)> {
        let (first, second) = match &self.ends {
            ShimEnds::Tty { master, .. } => (Some(master), None),
            ShimEnds::Pipes { out, err, .. } => (out.as_ref(), err.as_ref()),
        };
        let first = first.map(|fd| (Stream::Out, fd.as_fd()));
        first.into_iter().chain(second.map(|fd| (Stream::Err, fd.as_fd())))
    }

    /// Reads the available output, up to a full buffer. A terminal returns only 4 KiB at a time, but output is far cheaper to
    /// process in larger pieces. So during a burst this waits briefly for more. Small output, such as the echo of a keystroke, is
    /// returned at once.
    pub(super) fn read(&mut self, stream: Stream, buffer: &mut [u8]) -> usize {
        let mut filled = 0;
        while filled < buffer.len() {
            let Some(fd) = self.outputs().find(|(kind, _)| *kind == stream).map(|(_, fd)| fd) else { break };
            match rustix::io::read(fd, &mut buffer[filled..]) {
                Ok(0) | Err(Errno::IO) => {
                    self.close_output(stream);
                    break;
                }
                Ok(read) => filled += read,
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) if filled >= BURST_BYTES && has_more_soon(fd) => {}
                Err(_) => break,
            }
        }
        filled
    }

    fn close_output(&mut self, stream: Stream) {
        if let ShimEnds::Pipes { out, err, .. } = &mut self.ends {
            match stream {
                Stream::Out => *out = None,
                Stream::Err => *err = None,
            }
        }
    }

    /// Closes the shim's copy of the terminal's slave, so that reads reach end of file after the last output.
    pub(super) fn close_slave(&mut self) {
        if let ShimEnds::Tty { slave, .. } = &mut self.ends {
            *slave = None;
        }
    }

    /// Queues bytes for the program. Returns false if its input is closed.
    pub(super) fn queue_input(&mut self, data: &[u8]) -> bool {
        if self.is_input_closed || self.input_fd().is_none() {
            return false;
        }
        self.input.extend(data);
        self.flush_input();
        true
    }

    /// The number of queued bytes that the program has not accepted yet.
    pub(super) fn pending_input_len(&self) -> usize {
        self.input.len()
    }

    /// The descriptor to poll for writing, or `None` if there is nothing to write.
    pub(super) fn fd_to_write(&self) -> Option<BorrowedFd<'_>> {
        if self.input.is_empty() { None } else { self.input_fd() }
    }

    fn input_fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.ends {
            ShimEnds::Tty { master, .. } => Some(master.as_fd()),
            ShimEnds::Pipes { stdin, .. } => stdin.as_ref().map(AsFd::as_fd),
        }
    }

    /// Writes as much as the program accepts.
    pub(super) fn flush_input(&mut self) {
        while let Some(fd) = self.fd_to_write() {
            match rustix::io::write(fd, self.input.as_slices().0) {
                Ok(written) => drop(self.input.drain(..written)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return,
                Err(_) => {
                    // The program has closed its end, so drop the queued input. A pipe stays closed for good, but a terminal
                    // can be reopened.
                    self.input.clear();
                    self.is_input_closed = !self.is_tty();
                }
            }
        }
        if let (true, ShimEnds::Pipes { stdin, .. }) = (self.is_input_closed, &mut self.ends) {
            *stdin = None;
        }
    }

    /// Closes stdin once the queued input has been written. This does nothing for a terminal, whose input cannot be closed.
    pub(super) fn close_input(&mut self) {
        if !self.is_tty() {
            self.is_input_closed = true;
            self.flush_input();
        }
    }

    /// Tells the terminal its size; the program gets SIGWINCH.
    pub(super) fn resize(&self, size: Size) {
        if let ShimEnds::Tty { master, .. } = &self.ends {
            set_size(master, size);
        }
    }

    /// Sends SIGINT to the foreground process group, as Ctrl-C would.
    pub(super) fn interrupt(&self) {
        let foreground = match &self.ends {
            ShimEnds::Tty { master, .. } => rustix::termios::tcgetpgrp(master).ok(),
            ShimEnds::Pipes { .. } => None,
        };
        // Use the program's own group if there is no terminal, or if the terminal's foreground group is in another PID namespace.
        if let Some(group) = foreground.or_else(|| Pid::from_raw(self.program_pid)) {
            rustix::process::kill_process_group(group, Signal::INT).ok();
        }
    }
}

impl ShimEnds {
    fn with_slave(self, open_slave: Option<OwnedFd>) -> Self {
        match self {
            Self::Tty { master, .. } => Self::Tty { master, slave: open_slave },
            pipes @ Self::Pipes { .. } => pipes,
        }
    }

    fn make_nonblocking(&self) -> io::Result<()> {
        let fds = match self {
            Self::Tty { master, .. } => vec![master.as_fd()],
            Self::Pipes { stdin, out, err } => {
                [stdin, out, err].into_iter().flatten().map(AsFd::as_fd).collect()
            }
        };
        for fd in fds {
            rustix::io::ioctl_fionbio(fd, true)?;
        }
        Ok(())
    }
}

/// The program's ends of its terminal or pipes.
enum ChildEnds {
    Tty(OwnedFd),
    Pipes([OwnedFd; 3]),
}

impl ChildEnds {
    fn fds(&self) -> [BorrowedFd<'_>; 3] {
        match self {
            Self::Tty(slave) => [slave.as_fd(); 3],
            Self::Pipes(fds) => [fds[0].as_fd(), fds[1].as_fd(), fds[2].as_fd()],
        }
    }

    fn into_slave(self) -> Option<OwnedFd> {
        match self {
            Self::Tty(slave) => Some(slave),
            Self::Pipes(_) => None,
        }
    }
}

fn has_more_soon(fd: BorrowedFd<'_>) -> bool {
    poll(&mut [PollFd::from_borrowed_fd(fd, PollFlags::IN)], Some(&BURST_PAUSE)).is_ok_and(|ready| ready > 0)
}

fn open_ends(tty: bool, size: Size) -> io::Result<(ShimEnds, ChildEnds)> {
    if tty {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = rustix::pty::openpt(flags)?;
        rustix::pty::grantpt(&master)?;
        rustix::pty::unlockpt(&master)?;
        // This ioctl opens the slave without a path, so it works in any mount namespace.
        let slave = rustix::pty::ioctl_tiocgptpeer(&master, flags)?;
        set_size(&master, size);
        // Without IUTF8, Backspace at a plain prompt would remove only one byte of a multi-byte character.
        let mut modes = tcgetattr(&slave)?;
        modes.input_modes |= InputModes::IUTF8;
        tcsetattr(&slave, OptionalActions::Now, &modes)?;
        return Ok((ShimEnds::Tty { master, slave: None }, ChildEnds::Tty(slave)));
    }
    let (stdin_read, stdin) = pipe()?;
    let (out, out_write) = pipe()?;
    let (err, err_write) = pipe()?;
    let ends = ShimEnds::Pipes { stdin: Some(stdin), out: Some(out), err: Some(err) };
    Ok((ends, ChildEnds::Pipes([stdin_read, out_write, err_write])))
}

fn set_size(master: &OwnedFd, size: Size) {
    let size = Winsize { ws_row: size.rows, ws_col: size.cols, ws_xpixel: 0, ws_ypixel: 0 };
    rustix::termios::tcsetwinsize(master, size).ok();
}

fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(rustix::pipe::pipe_with(PipeFlags::CLOEXEC)?)
}

fn choose_fence(order: &Order, fence: &Fence) -> (Namespaces, Kind) {
    // `order.fence` holds the settings that the host agent asked for. `fence` is what the shim has set up from them.
    let wanted = order.fence.clone().unwrap_or_default();
    if fence.leaf.is_some() {
        (Namespaces::Shared, Kind::Cgroup)
    } else if wanted.pid_namespace {
        (if wanted.user_namespace { Namespaces::PidAndUser } else { Namespaces::Pid }, Kind::PidNamespace)
    } else {
        (Namespaces::Shared, Kind::Weak)
    }
}

/// Forks the child. If the kernel refuses to start it in the leaf (because that cgroup is not delegated to us), this tries again
/// with a weak fence.
fn spawn(mut child: ChildSetup<'_>, kind: Kind) -> io::Result<(Pid, Kind)> {
    match child.spawn() {
        Ok(pid) => Ok((pid, kind)),
        Err(error) if child.cgroup.is_some() => {
            child.cgroup = None;
            child.spawn().map(|pid| (pid, Kind::Weak)).map_err(|_| error)
        }
        Err(error) => Err(error),
    }
}

/// Opens the `cgroup.procs` file of each v1 cgroup that the program must join. The leaf is a v2 cgroup, but some hosts enforce
/// resource limits only through the older v1 interface.
fn open_v1_cgroups(order: &Order) -> io::Result<Vec<OwnedFd>> {
    let dirs = order.fence.iter().flat_map(|fence_settings| &fence_settings.v1_cgroups);
    let open =
        |dir: &String| std::fs::OpenOptions::new().write(true).open(Path::new(dir).join("cgroup.procs"));
    dirs.map(|dir| open(dir).map(OwnedFd::from)).collect()
}

/// The lines for a user namespace's `uid_map` and `gid_map`. They give this process the same uid and gid inside the namespace as
/// outside.
fn id_maps() -> (Vec<u8>, Vec<u8>) {
    let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    (format!("{uid} {uid} 1").into_bytes(), format!("{gid} {gid} 1").into_bytes())
}

/// Waits for the child's `exec`. If the pipe is closed without any data, the `exec` has succeeded.
fn wait_for_exec(failure_reader: OwnedFd, order: &Order, child_pid: Pid) -> Result<(), StartFailure> {
    let mut bytes = Vec::new();
    std::fs::File::from(failure_reader).read_to_end(&mut bytes)?;
    let Some((step, errno)) = failure::decode_report(&bytes) else { return Ok(()) };
    // The child is exiting. Reap it, so that no process is left when the failure is reported.
    rustix::process::waitpid(Some(child_pid), rustix::process::WaitOptions::empty()).ok();
    let error = io::Error::from_raw_os_error(errno);
    let to_failure = |(reason, message)| StartFailure::new(reason, message);
    Err(match step {
        StartStep::Workdir => to_failure(diagnosis::describe_workdir_error(order, &error)),
        StartStep::Program => to_failure(diagnosis::describe_exec_error(order, &error)),
        StartStep::Account => StartFailure::new(
            "start_failed",
            format!("cannot switch to the Unix account that the command must run under: {error}"),
        ),
        StartStep::Terminal => StartFailure::new("start_failed", format!("terminal: {error}")),
        StartStep::Namespace => StartFailure {
            is_namespace_error: true,
            ..StartFailure::new("start_failed", format!("PID namespace: {error}"))
        },
    })
}

/// The pid, in the host's PID namespace, of the init's only child.
fn find_child_of_init(init: Pid) -> i32 {
    super::fence::descendants::descendants(init.as_raw_pid()).first().copied().unwrap_or(init.as_raw_pid())
}

/// The paths to try to execute, in order.
fn program_candidates(order: &Order) -> Result<Vec<CString>, StartFailure> {
    if order.command.first().is_none_or(String::is_empty) {
        return Err(StartFailure::new("program_missing", "the command is empty".into()));
    }
    Ok(c_strings(diagnosis::candidate_paths(order).iter().map(|path| path.as_os_str().as_bytes()))?)
}

fn environment(order: &Order) -> io::Result<Vec<CString>> {
    order.env.iter().map(|var| c_string(format!("{}={}", var.name, var.value).as_bytes())).collect()
}

fn c_strings<'a>(strings: impl Iterator<Item = &'a [u8]>) -> io::Result<Vec<CString>> {
    strings.map(c_string).collect()
}

fn c_string(bytes: &[u8]) -> io::Result<CString> {
    CString::new(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "an argument holds a NUL byte"))
}
