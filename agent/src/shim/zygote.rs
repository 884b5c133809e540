//! The *zygote*: a small, single-threaded process that the agent starts once, and that forks a shim for each runner. A *shim* is the
//! process that owns one runner's terminal and outlives the agent.
//!
//! A shim that is spawned from the binary spends most of its startup on exec, dynamic linking and relocations; a forked one skips that.
//! The zygote's stdout is a listening socket, and each connection to it is one start. The connection carries the start request
//! ([`Order`]) and the answer ([`Readiness`]), exactly as stdin and stdout of a spawned shim do. When the agent exits, the zygote sees
//! end of file on stdin and exits too; the shims keep running.
//!
//! Forked shims share their address space layout and their hash seeds. That is acceptable: they all belong to one user, and the
//! commands that they exec get their own.

use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use prost::Message;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::Signal;

use super::ended::WaitResult;
use super::fork::{self, Side};
use super::identity::COMMAND_NAME;
use super::signals::next_signal;
use super::wire::{Order, Readiness};

/// The first argument of `stratavore-agent` that selects the zygote.
pub const ARGUMENT: &str = "zygote";

/// The minimum length of the zygote's second argument, its *title*. Each forked shim overwrites the inherited command line with its
/// own, which needs space for a runner id (10 characters), two numbers of up to 20 digits and two separators.
const TITLE_BYTES: usize = 64;

/// Entry of `stratavore-agent zygote`.
pub fn main() -> ! {
    // Without the title argument, systemd has started this process.
    let result = if std::env::args_os().len() > 2 { serve() } else { start_under_systemd() };
    fork::exit_now(i32::from(result.is_err()))
}

/// The zygote's second argument: the path of its socket, padded to [`TITLE_BYTES`].
#[must_use]
pub fn title(socket: &Path) -> String {
    format!("{:TITLE_BYTES$}", socket.display())
}

/// Runs when systemd has started this process for a connection from an agent, in a control group of its own. That connection is stdin.
/// The agent sends the path at which the zygote must listen, and gets this process's id in return.
fn start_under_systemd() -> io::Result<()> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let socket = Path::new(line.trim_end());
    drop(std::fs::remove_file(socket));
    let listener = UnixListener::bind(socket)?;
    rustix::io::write(rustix::stdio::stdin(), format!("{}\n", std::process::id()).as_bytes())?;
    // From here on it is the same as a zygote that the agent starts itself.
    // `exec` returns only if it fails.
    Err(Command::new("/proc/self/exe")
        .arg0(COMMAND_NAME)
        .args([ARGUMENT, &title(socket)])
        .env_clear()
        .current_dir("/")
        .stdout(OwnedFd::from(listener))
        .exec())
}

/// Serves until the agent is gone.
fn serve() -> io::Result<()> {
    // This fails harmlessly if a person started the process from a shell, which made it a process group leader.
    rustix::process::setsid().ok();
    fork::ignore_hangups();
    fork::minimize_memory();
    fork::set_name(c"stratavore-zyg");
    let listener = UnixListener::from(rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdout(), 3)?);
    listener.set_nonblocking(true)?;
    let signals = fork::signal_fd()?;
    let title = Title::find();
    loop {
        let (agent_exited, signal_pending) = wait_for_event(&listener, &signals)?;
        if agent_exited || (signal_pending && handle_signals(&signals)) {
            return Ok(());
        }
        while let Ok((stream, _)) = listener.accept() {
            // Only our own user and root may start shims.
            if !super::is_allowed(&stream) {
                continue;
            }
            match fork::fork() {
                Ok(Side::Parent(_)) => {}
                Ok(Side::Child) => {
                    drop((listener, signals));
                    become_shim(stream, title)
                }
                Err(error) => refuse(&stream, &error),
            }
        }
    }
}

/// Waits for an event. Returns whether the agent has exited, and whether a signal is pending; if neither, a connection may be waiting.
fn wait_for_event(listener: &UnixListener, signals: &OwnedFd) -> io::Result<(bool, bool)> {
    let stdin = rustix::stdio::stdin();
    let mut fds = [
        PollFd::from_borrowed_fd(stdin, PollFlags::IN),
        PollFd::new(signals, PollFlags::IN),
        PollFd::new(listener, PollFlags::IN),
    ];
    match poll(&mut fds, None) {
        Ok(_) | Err(rustix::io::Errno::INTR) => {}
        Err(error) => return Err(error.into()),
    }
    Ok((!fds[0].revents().is_empty(), !fds[1].revents().is_empty()))
}

/// Reads the pending signals and reaps exited children. Returns true if SIGTERM was among the signals.
fn handle_signals(signals: &OwnedFd) -> bool {
    let mut terminate = false;
    while let Some(signal) = next_signal(signals) {
        terminate |= signal == Signal::TERM.as_raw();
    }
    while matches!(fork::wait(), WaitResult::Ended(..)) {}
    terminate
}

/// In the forked child: the connection takes the place of stdin and stdout, which were the zygote's.
fn become_shim(stream: UnixStream, title: Option<Title>) -> ! {
    let redirected = rustix::stdio::dup2_stdin(&stream).and_then(|()| rustix::stdio::dup2_stdout(&stream));
    drop(stream);
    match redirected {
        Ok(()) => super::run(super::Origin::Forked(title)),
        Err(_) => fork::exit_now(1),
    }
}

/// Reports a failed fork, usually for too many processes. The agent tries again later.
fn refuse(mut stream: &UnixStream, error: &io::Error) {
    let readiness = Readiness { error: super::diagnosis::system(error), ..Default::default() };
    // An agent that has gone meanwhile needs no answer.
    drop(stream.write_all(&readiness.encode_to_vec()));
}

/// Where the command line of this process lies in its memory.
#[derive(Debug)]
pub(super) struct Title {
    /// The address of its first byte.
    start: u64,
    length: usize,
}

impl Title {
    /// Finds the command line through /proc. If that fails, shims show the zygote's command line.
    fn find() -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The addresses are fields 48 and 49. Field 2, the process name, may contain anything, so counting starts after it.
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(45);
        let start: u64 = fields.next()?.parse().ok()?;
        let end: u64 = fields.next()?.parse().ok()?;
        let length = usize::try_from(end.checked_sub(start)?).ok()?;
        (start > 0).then_some(Self { start, length })
    }

    /// Overwrites the command line with `stratavore-shim shim RUNNER-EPOCH`, as a spawned shim has it, so that people and tools can
    /// find the shim. The epoch identifies this start of the runner.
    pub(super) fn write(self, order: &Order) {
        let epoch = order.epoch.unwrap_or_default();
        let mut text =
            format!("{COMMAND_NAME}\0shim\0{}-{}.{}", order.runner, epoch.incarnation, epoch.index)
                .into_bytes();
        text.resize(self.length, 0);
        if let (Some(last), Ok(memory)) =
            (text.last_mut(), std::fs::OpenOptions::new().write(true).open("/proc/self/mem"))
        {
            // Without its final zero the kernel would show the environment after it as well.
            *last = 0;
            // An error is ignored: the command line is only for display.
            drop(memory.write_all_at(&text, self.start));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_found_where_the_kernel_reads_it() {
        let title = Title::find().unwrap();
        let cmdline = std::fs::read("/proc/self/cmdline").unwrap();
        assert_eq!(title.length, cmdline.len());
        let mut bytes = vec![0; title.length];
        std::fs::File::open("/proc/self/mem").unwrap().read_exact_at(&mut bytes, title.start).unwrap();
        assert_eq!(bytes, cmdline);
    }
}
