//! Starts bubblewrap or the container runtime, and holds the connection to the first process inside.

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::docker::{Engine, StopFor};
use super::runtime::Runtime;
use super::wire::{self, Order, Ready, Setup};
use super::{Error, SandboxContext};

/// The socket to which the first process inside connects, in [`RunDir::shown`].
pub(super) const SOCKET: &str = "warden.sock";
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the runtime has to clean up after the sandbox's end.
const END_TIMEOUT: Duration = Duration::from_secs(10);
/// How much later than the runtime this process may notice a signal that went to both.
const SIGNAL_DELAY_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
const MESSAGE_BYTES_MAX: u64 = 16 << 10;

/// A sandbox whose first process is ready.
pub(super) struct Started {
    /// Of the container, if it is one.
    pub(super) name: String,
    pub(super) control: Arc<Control>,
    pub(super) ready: Ready,
    pub(super) pid: i32,
    /// Whether programs that know nothing of the proxy reach it.
    pub(super) is_redirected: bool,
    pub(super) engine: Option<Engine>,
    /// Waits for bubblewrap or the container runtime, and returns what that has said.
    runtime: JoinHandle<String>,
}

/// The connection to the first process.
pub(super) struct Control {
    pub(super) stream: UnixStream,
    /// Held while a message is sent.
    sending: Mutex<()>,
    /// Set once the sandbox or its runner is asked to stop. The runtime gets a runner's signal too, and may exit before the program.
    pub(super) is_stopping: AtomicBool,
}

impl Control {
    pub(super) fn order(&self, order: &Order, connection: Option<&UnixStream>) -> io::Result<()> {
        let _guard = self.sending.lock();
        wire::send(&self.stream, order, &Vec::from_iter(connection.map(AsFd::as_fd)))
    }

    /// A new connection to the first process, for one request.
    pub(super) fn open_connection(&self) -> io::Result<UnixStream> {
        let (connection, inner_end) = UnixStream::pair()?;
        self.order(&Order::Serve, Some(&inner_end)).map(|()| connection)
    }

    /// Ends a sandbox whose runtime has died.
    fn cut_unless_stopping(&self) {
        if !self.is_stopping.load(Ordering::Relaxed) {
            thread::sleep(SIGNAL_DELAY_MAX);
        }
        if !self.is_stopping.load(Ordering::Relaxed) {
            self.stream.shutdown(Shutdown::Both).ok();
        }
    }
}

/// Waits for bubblewrap or the runtime. The result continues its name.
fn await_runtime(mut child: Child, control: &OnceLock<Arc<Control>>) -> String {
    let status = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
    control.get().inspect(|control| control.cut_unless_stopping());
    let mut output = Vec::new();
    // What is left of the sandbox might hold the pipe open.
    if let Some(pipe) = child.stderr.filter(|pipe| rustix::io::ioctl_fionbio(pipe, true).is_ok()) {
        pipe.take(MESSAGE_BYTES_MAX).read_to_end(&mut output).ok();
    }
    let output = Vec::from_iter(String::from_utf8_lossy(&output).split_whitespace()).join(" ");
    format!("has ended with {status}{}{output}", if output.is_empty() { "" } else { ": " })
}

fn start_error(runtime: Option<&Runtime>, output: String) -> Error {
    let lacks_library = ["GLIBC_", "shared libraries", "stratavore-agent: no such file"]
        .iter()
        .any(|words| output.contains(words))
        || (output.contains("exec container process") && output.contains("No such file"));
    match runtime {
        None => Error::Bubblewrap { output },
        Some(_) if lacks_library => Error::NoLibc { output },
        Some(runtime) => Error::Runtime { name: runtime.name(), output },
    }
}

impl Started {
    /// Runs `command`, and waits for its first process. Also returns the sockets that [`Ready`] carries.
    pub(super) fn spawn(
        context: &SandboxContext,
        mut command: Command,
        setup: &Setup,
    ) -> Result<(Self, [OwnedFd; 3]), Error> {
        let failure = |output: String| start_error(context.sandbox.runtime.as_ref(), output);
        let io_failure = |error: io::Error| failure(format!("has failed: {error}"));
        let socket_file = context.run.shown().join(SOCKET);
        std::fs::remove_file(&socket_file).ok();
        let listener = context.run.with_socket(&format!("shown/{SOCKET}"), UnixListener::bind)?;
        // Given the terminal, bubblewrap gives it a name inside.
        let stdout = if context.sandbox.runtime.is_none() { Stdio::inherit() } else { Stdio::null() };
        let child =
            command.stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped()).spawn().map_err(io_failure)?;
        let control_slot = Arc::new(OnceLock::new());
        let shared_slot = Arc::clone(&control_slot);
        let runtime = thread::Builder::new().spawn(move || await_runtime(child, &shared_slot))?;

        let began = Instant::now();
        while !poll(&mut [PollFd::new(&listener, PollFlags::IN)], Some(&POLL_INTERVAL))
            .is_ok_and(|ready| ready > 0)
        {
            if runtime.is_finished() {
                return Err(failure(runtime.join().unwrap_or_default()));
            } else if began.elapsed() > START_TIMEOUT {
                return Err(failure(format!(
                    "has started nothing in {} minutes",
                    START_TIMEOUT.as_secs() / 60
                )));
            }
        }
        // Only the first connection counts, and nothing else runs inside yet.
        let (stream, _) = listener.accept()?;
        std::fs::remove_file(socket_file)?;
        let pid = rustix::net::sockopt::socket_peercred(&stream).map_or(0, |peer| peer.pid.as_raw_pid());
        let answer = wire::send(&stream, setup, &[]).and_then(|()| wire::receive(&stream));
        let (ready, listeners) = answer.map_err(io_failure)?;
        let listeners = <[OwnedFd; 3]>::try_from(listeners)
            .map_err(|_| failure("passes no sockets out of a container, as runc and crun do".into()))?;
        let control = Arc::new(Control { stream, sending: Mutex::default(), is_stopping: false.into() });
        control_slot.set(Arc::clone(&control)).ok();
        Ok((
            Self { name: String::new(), control, ready, pid, is_redirected: false, engine: None, runtime },
            listeners,
        ))
    }

    /// Ends the sandbox, and returns what the runtime has said.
    pub(super) fn finish(self) -> String {
        self.control.is_stopping.store(true, Ordering::Relaxed);
        self.control.order(&Order::Finish, None).ok();
        self.engine.map(|engine| engine.stop(StopFor::EndOfRun));
        let began = Instant::now();
        // The connection ends with the first process. A runtime that was stopped says nothing about that.
        let is_connected = || {
            poll(&mut [PollFd::new(&self.control.stream, PollFlags::RDHUP)], Some(&Timespec::default()))
                == Ok(0)
        };
        while (!self.runtime.is_finished() || is_connected()) && began.elapsed() < END_TIMEOUT {
            thread::sleep(Duration::from_millis(2));
        }
        self.runtime
            .is_finished()
            .then(|| self.runtime.join().ok())
            .flatten()
            .unwrap_or_else(|| "does not answer".into())
    }
}
