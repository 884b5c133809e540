//! The *zygote*: a small, single-threaded process that forks a shim for each runner. The host agent starts the zygote once.
//!
//! The agent can also *spawn* a shim, by executing the `stratavore-agent` binary again. A spawned shim spends most of its startup
//! on exec, dynamic linking and relocations. A forked shim skips these steps.
//!
//! The zygote's stdout is a listening socket, and the zygote forks one shim for each connection to it. The connection carries the
//! start request ([`Order`]) and the answer ([`Readiness`]), exactly as stdin and stdout of a spawned shim do. When the agent
//! exits, the zygote sees end of file on stdin and exits too. The shims keep running.
//!
//! Forked shims share their address space layout and their hash seeds. That is acceptable, because they all belong to one Unix
//! user, and each command that they exec gets a fresh layout and fresh seeds.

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
use stratavore_settings::dirs::CURRENT_EXE;

use super::ended::WaitResult;
use super::fork::{self, Side};
use super::identity::COMMAND_NAME;
use super::signals::next_signal;
use super::wire::{Order, Readiness};

/// The first argument of `stratavore-agent` that selects the zygote.
pub const SUBCOMMAND: &str = "zygote";

/// The length to which the zygote's second argument, the path of its socket, is padded. A forked shim overwrites the inherited
/// command line in place (see [`CommandLineMemory::overwrite`]), so that command line must be long enough for the shim's own. The
/// shim's last argument consists of a runner id (10 characters), two numbers of up to 20 digits and two separators.
const PADDED_ARGUMENT_BYTES: usize = 64;

/// The entry point of `stratavore-agent zygote`.
pub fn main() -> ! {
    // The second argument is missing only when systemd has started this process.
    let result = if std::env::args_os().len() > 2 { serve() } else { start_under_systemd() };
    fork::exit_now(i32::from(result.is_err()))
}

/// The zygote's second argument: the path of its socket, padded to [`PADDED_ARGUMENT_BYTES`].
#[must_use]
pub fn padded_socket_argument(socket: &Path) -> String {
    format!("{:PADDED_ARGUMENT_BYTES$}", socket.display())
}

/// The agent starts the zygote either directly or through systemd's socket activation. This function handles the second case. The
/// agent has connected to a systemd socket, and systemd has started this process in a separate cgroup, with that connection as
/// stdin. The agent sends the path at which the zygote must listen, and gets this process's id in return.
fn start_under_systemd() -> io::Result<()> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let socket = Path::new(line.trim_end());
    drop(std::fs::remove_file(socket));
    let listener = UnixListener::bind(socket)?;
    rustix::io::write(rustix::stdio::stdin(), format!("{}\n", std::process::id()).as_bytes())?;
    // Execute the binary again, with the arguments and stdout that the zygote gets when the agent starts it directly. `exec`
    // returns only if it fails.
    Err(Command::new(CURRENT_EXE)
        .arg0(COMMAND_NAME)
        .args([SUBCOMMAND, &padded_socket_argument(socket)])
        .env_clear()
        .current_dir("/")
        .stdout(OwnedFd::from(listener))
        .exec())
}

/// Forks a shim for each connection, until the agent exits or SIGTERM arrives.
fn serve() -> io::Result<()> {
    // `setsid` fails for a process group leader, which this process is if a person started it from a shell. The failure is
    // harmless.
    rustix::process::setsid().ok();
    fork::ignore_terminal_and_pipe_signals();
    fork::minimize_memory();
    fork::set_name(c"stratavore-zyg");
    let listener = UnixListener::from(rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdout(), 3)?);
    listener.set_nonblocking(true)?;
    let signals = fork::signal_fd()?;
    let command_line = CommandLineMemory::find();
    loop {
        let (agent_exited, signal_pending) = wait_for_event(&listener, &signals)?;
        if agent_exited || (signal_pending && handle_signals(&signals)) {
            return Ok(());
        }
        while let Ok((stream, _)) = listener.accept() {
            // Only the zygote's own Unix user and root are allowed to start shims.
            if !super::is_peer_allowed(&stream) {
                continue;
            }
            match fork::fork() {
                Ok(Side::Parent(_)) => {}
                Ok(Side::Child) => {
                    drop((listener, signals));
                    become_shim(stream, command_line)
                }
                Err(error) => report_fork_error(&stream, &error),
            }
        }
    }
}

/// Waits for an event. Returns whether the agent has exited, and whether a signal is pending. If both are false, a connection
/// might be waiting.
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
    while matches!(fork::try_reap_child(), WaitResult::Ended(..)) {}
    terminate
}

/// Runs the shim in the forked child. The connection replaces the stdin and stdout that the child inherited from the zygote.
fn become_shim(stream: UnixStream, command_line: Option<CommandLineMemory>) -> ! {
    let redirected = rustix::stdio::dup2_stdin(&stream).and_then(|()| rustix::stdio::dup2_stdout(&stream));
    drop(stream);
    match redirected {
        Ok(()) => super::run(super::Origin::Forked(command_line)),
        Err(_) => fork::exit_now(1),
    }
}

/// Tells the agent that the fork failed, usually because there are too many processes. The agent tries again later.
fn report_fork_error(mut stream: &UnixStream, error: &io::Error) {
    let readiness = Readiness { error: super::diagnosis::describe_system_error(error), ..Default::default() };
    // A write error is ignored: an agent that has disconnected needs no answer.
    drop(stream.write_all(&readiness.encode_to_vec()));
}

/// Where the command line of this process lies in its memory.
#[derive(Debug)]
pub(super) struct CommandLineMemory {
    /// The address of the command line's first byte.
    start: u64,
    length: usize,
}

impl CommandLineMemory {
    /// Finds the command line through /proc. If that fails, `ps` shows the zygote's command line for every forked shim.
    fn find() -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The addresses are fields 48 and 49. Field 2, the process name, may contain anything, so counting starts after it.
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(45);
        let start: u64 = fields.next()?.parse().ok()?;
        let end: u64 = fields.next()?.parse().ok()?;
        let length = usize::try_from(end.checked_sub(start)?).ok()?;
        (start > 0).then_some(Self { start, length })
    }

    /// Overwrites the command line with `stratavore-shim shim RUNNER-EPOCH`, so that people and tools can find the shim. A
    /// spawned shim has the same command line.
    pub(super) fn overwrite(self, order: &Order) {
        let epoch = order.epoch.unwrap_or_default();
        let mut text =
            format!("{COMMAND_NAME}\0shim\0{}-{}.{}", order.runner, epoch.incarnation, epoch.index)
                .into_bytes();
        text.resize(self.length, 0);
        if let (Some(last), Ok(memory)) =
            (text.last_mut(), std::fs::OpenOptions::new().write(true).open("/proc/self/mem"))
        {
            // The last byte must be zero. Otherwise the kernel would show the environment as part of the command line.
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
        let location = CommandLineMemory::find().unwrap();
        let cmdline = std::fs::read("/proc/self/cmdline").unwrap();
        assert_eq!(location.length, cmdline.len());
        let mut bytes = vec![0; location.length];
        std::fs::File::open("/proc/self/mem").unwrap().read_exact_at(&mut bytes, location.start).unwrap();
        assert_eq!(bytes, cmdline);
    }
}
