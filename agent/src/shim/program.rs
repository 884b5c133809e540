//! Starts a runner's command, and reads and writes its terminal or pipes. This file is part of the *shim*, the process that owns one
//! runner's terminal and outlives the agent.
//!
//! An [`Order`] is the agent's request to start the command. The *fence* keeps the command's processes together, so that all can be
//! killed. It is either a cgroup, called the *leaf*, or a PID namespace whose pid 1 is our own *init* process. With neither it is *weak*.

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
use super::fork::child::{Child, Namespaces};
use super::wire::{Order, Stream};

/// The most input that is queued for a program that does not read. Above it the shim stops reading input from the attached client.
pub(super) const INPUT_MAX: usize = 64 * 1024;

/// How much one read from a terminal returns when more is waiting. Output of at least this size is a *burst*.
const BURST_BYTES: usize = 4 * 1024 - 1;

/// How long to wait for the next piece of a burst. A program that writes at full speed produces one every 50 µs.
const BURST_PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000 };

/// A started command.
#[derive(Debug)]
pub(super) struct Program {
    /// The shim's child: the command, or the init of its PID namespace.
    pub(super) child_pid: Pid,
    /// The command's pid in the host's namespace.
    pub(super) command: i32,
    /// The kind of fence that the command got.
    pub(super) kind: Kind,
    ends: Ends,
    /// Input that the program has not taken yet.
    input: VecDeque<u8>,
    /// Whether stdin takes no more input, and is closed once `input` is empty.
    close_input: bool,
    /// The pipe on which the init reports the command's exit.
    pub(super) init_report: Option<OwnedFd>,
}

/// The shim's ends of the command's terminal or pipes.
#[derive(Debug)]
enum Ends {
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

/// Why a command did not start.
#[derive(Debug)]
pub(super) struct StartFailure {
    /// `program_missing`, `workdir_missing` or `start_failed`.
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// Whether creating the namespace failed; the command may still start without one.
    pub(super) namespace: bool,
}

impl StartFailure {
    pub(super) const fn new(reason: &'static str, message: String) -> Self {
        Self { reason, message, namespace: false }
    }
}

impl From<io::Error> for StartFailure {
    fn from(error: io::Error) -> Self {
        Self::new("start_failed", diagnosis::system(&error))
    }
}

impl From<Errno> for StartFailure {
    fn from(error: Errno) -> Self {
        io::Error::from(error).into()
    }
}

impl Program {
    /// Starts the command. `ready` is called when the process exists but has not exec'd yet, so whatever `ready` writes is there before
    /// the command runs.
    pub(super) fn start(
        order: &Order,
        fence: &Fence,
        size: Size,
        oom_score_adj: &Option<Vec<u8>>,
        ready: impl FnOnce(Pid, Kind) -> io::Result<()>,
    ) -> Result<Self, StartFailure> {
        let (ends, child_ends) = open_ends(order.tty, size)?;
        // The child waits for a byte on the gate before it execs. It writes to `reporter` if it cannot start.
        let (gate, gate_writer) = pipe()?;
        let (report, reporter) = pipe()?;
        let (init_report, init_reporter) = pipe()?;
        let (namespaces, kind) = choose_fence(order, fence);
        let v1_cgroups = open_v1_cgroups(order)?;
        let child = Child {
            programs: program_candidates(order)?,
            argv: c_strings(order.command.iter().map(String::as_bytes))?,
            env: environment(order)?,
            workdir: c_string(order.workdir.as_bytes())?,
            stdio: child_ends.fds(),
            tty: order.tty,
            gate: gate.as_fd(),
            report: reporter.as_fd(),
            init_report: (namespaces != Namespaces::Shared).then(|| init_reporter.as_fd()),
            namespaces,
            cgroup: fence.leaf.as_ref().map(|leaf| leaf.dir()),
            join: v1_cgroups.iter().map(AsFd::as_fd).collect(),
            oom_score_adj: oom_score_adj.clone(),
            maps: id_maps(),
            uid: order.uid,
        };
        let (child_pid, kind) = spawn(child, kind).map_err(|error| StartFailure {
            namespace: namespaces != Namespaces::Shared,
            ..StartFailure::from(error)
        })?;
        drop((reporter, init_reporter));
        let slave = child_ends.keep_slave();
        ready(child_pid, kind)?;
        rustix::io::write(&gate_writer, b"g")?;
        exec_result(report, order, child_pid)?;
        let command =
            if namespaces == Namespaces::Shared { child_pid.as_raw_pid() } else { child_of(child_pid) };
        let ends = ends.with_slave(slave);
        ends.make_nonblocking()?;
        let init_report = (namespaces != Namespaces::Shared).then_some(init_report);
        let mut program =
            Self { child_pid, command, kind, ends, input: VecDeque::new(), close_input: false, init_report };
        if order.no_stdin {
            program.close_input();
        }
        Ok(program)
    }

    /// Whether the program has a terminal.
    pub(super) const fn is_tty(&self) -> bool {
        matches!(self.ends, Ends::Tty { .. })
    }

    /// Descriptors to read, with the stream each one carries.
    pub(super) fn outputs(&self) -> impl Iterator<Item = (Stream, BorrowedFd<'_>)> {
        let (first, second) = match &self.ends {
            Ends::Tty { master, .. } => (Some(master), None),
            Ends::Pipes { out, err, .. } => (out.as_ref(), err.as_ref()),
        };
        let first = first.map(|fd| (Stream::Out, fd.as_fd()));
        first.into_iter().chain(second.map(|fd| (Stream::Err, fd.as_fd())))
    }

    /// Reads the available output, up to a full buffer. A terminal returns 4 KiB at a time, and larger pieces are far cheaper to
    /// process, so in a burst this waits a moment for more. Small output, such as the echo of a key, is returned at once.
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
        if let Ends::Pipes { out, err, .. } = &mut self.ends {
            match stream {
                Stream::Out => *out = None,
                Stream::Err => *err = None,
            }
        }
    }

    /// Closes the shim's copy of the terminal's slave, so that reads reach end of file after the last output.
    pub(super) fn close_slave(&mut self) {
        if let Ends::Tty { slave, .. } = &mut self.ends {
            *slave = None;
        }
    }

    /// Queues bytes for the program; false when its input is closed.
    pub(super) fn type_in(&mut self, data: &[u8]) -> bool {
        if self.close_input || self.input_fd().is_none() {
            return false;
        }
        self.input.extend(data);
        self.flush_input();
        true
    }

    /// Bytes the program has not taken yet.
    pub(super) fn pending_input(&self) -> usize {
        self.input.len()
    }

    /// The descriptor to poll for writing, while there is something to write.
    pub(super) fn wants_to_write(&self) -> Option<BorrowedFd<'_>> {
        if self.input.is_empty() { None } else { self.input_fd() }
    }

    fn input_fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.ends {
            Ends::Tty { master, .. } => Some(master.as_fd()),
            Ends::Pipes { stdin, .. } => stdin.as_ref().map(AsFd::as_fd),
        }
    }

    /// Writes as much as the program accepts.
    pub(super) fn flush_input(&mut self) {
        while let Some(fd) = self.wants_to_write() {
            match rustix::io::write(fd, self.input.as_slices().0) {
                Ok(written) => drop(self.input.drain(..written)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return,
                Err(_) => {
                    // The program closed its end: nothing will ever be read.
                    self.input.clear();
                    self.close_input = !self.is_tty();
                }
            }
        }
        if let (true, Ends::Pipes { stdin, .. }) = (self.close_input, &mut self.ends) {
            *stdin = None;
        }
    }

    /// Closes stdin after the queued input. Terminals have no end of input.
    pub(super) fn close_input(&mut self) {
        if !self.is_tty() {
            self.close_input = true;
            self.flush_input();
        }
    }

    /// Tells the terminal its size; the program gets SIGWINCH.
    pub(super) fn resize(&self, size: Size) {
        if let Ends::Tty { master, .. } = &self.ends {
            set_size(master, size);
        }
    }

    /// Sends SIGINT to the foreground process group, as Ctrl-C would.
    pub(super) fn interrupt(&self) {
        let foreground = match &self.ends {
            Ends::Tty { master, .. } => rustix::termios::tcgetpgrp(master).ok(),
            Ends::Pipes { .. } => None,
        };
        // Use the command's own group if there is no terminal, or if its foreground group is in another PID namespace.
        if let Some(group) = foreground.or_else(|| Pid::from_raw(self.command)) {
            rustix::process::kill_process_group(group, Signal::INT).ok();
        }
    }
}

impl Ends {
    fn with_slave(self, open_slave: Option<OwnedFd>) -> Self {
        match self {
            Self::Tty { master, .. } => Self::Tty { master, slave: open_slave },
            pipes @ Self::Pipes { .. } => pipes,
        }
    }

    fn make_nonblocking(&self) -> io::Result<()> {
        let all = match self {
            Self::Tty { master, .. } => vec![master.as_fd()],
            Self::Pipes { stdin, out, err } => {
                [stdin, out, err].into_iter().flatten().map(AsFd::as_fd).collect()
            }
        };
        for fd in all {
            rustix::io::ioctl_fionbio(fd, true)?;
        }
        Ok(())
    }
}

/// The command's ends of its terminal or pipes.
enum ChildEnds {
    Tty(OwnedFd),
    Pipes([OwnedFd; 3]),
}

impl ChildEnds {
    fn fds(&self) -> [BorrowedFd<'_>; 3] {
        match self {
            Self::Tty(slave) => [slave.as_fd(); 3],
            Self::Pipes(all) => [all[0].as_fd(), all[1].as_fd(), all[2].as_fd()],
        }
    }

    fn keep_slave(self) -> Option<OwnedFd> {
        match self {
            Self::Tty(slave) => Some(slave),
            Self::Pipes(_) => None,
        }
    }
}

fn has_more_soon(fd: BorrowedFd<'_>) -> bool {
    poll(&mut [PollFd::from_borrowed_fd(fd, PollFlags::IN)], Some(&BURST_PAUSE)).is_ok_and(|ready| ready > 0)
}

fn open_ends(tty: bool, size: Size) -> io::Result<(Ends, ChildEnds)> {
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
        return Ok((Ends::Tty { master, slave: None }, ChildEnds::Tty(slave)));
    }
    let (stdin_read, stdin) = pipe()?;
    let (out, out_write) = pipe()?;
    let (err, err_write) = pipe()?;
    let ends = Ends::Pipes { stdin: Some(stdin), out: Some(out), err: Some(err) };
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
    let wanted = order.fence.clone().unwrap_or_default();
    if fence.leaf.is_some() {
        (Namespaces::Shared, Kind::Cgroup)
    } else if wanted.pid_namespace {
        (if wanted.user_namespace { Namespaces::User } else { Namespaces::Pid }, Kind::PidNamespace)
    } else {
        (Namespaces::Shared, Kind::Weak)
    }
}

/// Forks the child. If the kernel refuses to start it in the leaf (the cgroup is not delegated to us), this tries again without the
/// leaf.
fn spawn(mut child: Child<'_>, kind: Kind) -> io::Result<(Pid, Kind)> {
    match child.spawn() {
        Ok(pid) => Ok((pid, kind)),
        Err(error) if child.cgroup.is_some() => {
            child.cgroup = None;
            child.spawn().map(|pid| (pid, Kind::Weak)).map_err(|_| error)
        }
        Err(error) => Err(error),
    }
}

/// Opens the `cgroup.procs` file of each v1 cgroup that the command must join.
fn open_v1_cgroups(order: &Order) -> io::Result<Vec<OwnedFd>> {
    let dirs = order.fence.iter().flat_map(|fence| &fence.join);
    let open =
        |dir: &String| std::fs::OpenOptions::new().write(true).open(Path::new(dir).join("cgroup.procs"));
    dirs.map(|dir| open(dir).map(OwnedFd::from)).collect()
}

/// The lines for `uid_map` and `gid_map` of a user namespace, which map this process's ids to themselves.
fn id_maps() -> (Vec<u8>, Vec<u8>) {
    let (uid, gid) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    (format!("{uid} {uid} 1").into_bytes(), format!("{gid} {gid} 1").into_bytes())
}

/// Waits for the exec: an empty report means that it happened.
fn exec_result(report: OwnedFd, order: &Order, child_pid: Pid) -> Result<(), StartFailure> {
    let mut bytes = Vec::new();
    std::fs::File::from(report).read_to_end(&mut bytes)?;
    let Some((step, errno)) = failure::read(&bytes) else { return Ok(()) };
    // The child is exiting. Reap it, so that no process is left when the failure is reported.
    rustix::process::waitpid(Some(child_pid), rustix::process::WaitOptions::empty()).ok();
    let error = io::Error::from_raw_os_error(errno);
    let diagnosed = |(reason, message)| StartFailure::new(reason, message);
    Err(match step {
        StartStep::Workdir => diagnosed(diagnosis::workdir(order, &error)),
        StartStep::Program => diagnosed(diagnosis::program(order, &error)),
        StartStep::Account => {
            StartFailure::new("start_failed", format!("cannot switch to its owner's account: {error}"))
        }
        StartStep::Terminal => StartFailure::new("start_failed", format!("terminal: {error}")),
        StartStep::Namespace => StartFailure {
            namespace: true,
            ..StartFailure::new("start_failed", format!("PID namespace: {error}"))
        },
    })
}

/// The pid, in the host's namespace, of the init's only child.
fn child_of(init: Pid) -> i32 {
    super::fence::descendants::descendants(init.as_raw_pid()).first().copied().unwrap_or(init.as_raw_pid())
}

/// The paths to try to execute, in order.
fn program_candidates(order: &Order) -> Result<Vec<CString>, StartFailure> {
    if order.command.first().is_none_or(String::is_empty) {
        return Err(StartFailure::new("program_missing", "the command is empty".into()));
    }
    Ok(c_strings(diagnosis::candidates(order).iter().map(|path| path.as_os_str().as_bytes()))?)
}

fn environment(order: &Order) -> io::Result<Vec<CString>> {
    order.env.iter().map(|var| c_string(format!("{}={}", var.name, var.value).as_bytes())).collect()
}

fn c_strings<'a>(all: impl Iterator<Item = &'a [u8]>) -> io::Result<Vec<CString>> {
    all.map(c_string).collect()
}

fn c_string(bytes: &[u8]) -> io::Result<CString> {
    CString::new(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "an argument holds a NUL byte"))
}
