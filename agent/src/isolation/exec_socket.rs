//! The way into a running sandbox, for `exec`, for `forward` and for the host agent. The warden hands each connection to this
//! socket to the first process inside.

use std::io;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use stratavore_settings::remove::force_remove_dir;

use super::environment::{self, Variables};
use super::sandbox::{RunDir, workspace};
use super::warden::{self, Program};
use super::wire::{self, Exit, Request, Run};
use super::{Error, FileWorker, SandboxContext, say};

/// The running wardens of earlier releases listen under this name.
pub(super) const SOCKET: &str = "door.sock";
/// Holds the variables of a `devcontainer.json`, from the moment that programs can start.
pub(super) const DEFAULTS_FILE: &str = "defaults.json";
/// In a sandbox's `/tmp`, until its services have started.
pub(crate) const STARTING_FILE: &str = ".stratavore-starting";
/// After this a command runs anyway, since it may be meant to find out what hangs.
const SERVICES_TIMEOUT: Duration = Duration::from_mins(2);
const NOTICE_DELAY: Duration = Duration::from_secs(3);
/// How long a new run's warden may take to open the socket.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(20);

fn open(run: &RunDir) -> io::Result<UnixStream> {
    run.with_socket(SOCKET, UnixStream::connect)
}

/// Tells the processes inside that files in the coding agent's home have changed. They also look by themselves, so this never waits.
pub(crate) fn wake(run: &RunDir) {
    use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
    let connect = |path: String| {
        let socket = rustix::net::socket_with(
            AddressFamily::UNIX,
            SocketType::STREAM,
            SocketFlags::NONBLOCK | SocketFlags::CLOEXEC,
            None,
        )?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
        Ok(UnixStream::from(socket))
    };
    run.with_socket(SOCKET, connect).and_then(|connection| wire::send(&connection, &Request::Wake, &[])).ok();
}

/// Connects to a port on the sandbox's loopback interface. This blocks.
pub(crate) fn connect(run: &RunDir, port: u16) -> io::Result<TcpStream> {
    wire::request_socket(&open(run)?, &Request::Connect(port)).map(TcpStream::from)
}

/// Starts a program inside, with the stdin, stdout and stderr of this process.
pub(super) fn start_program(
    connection: &UnixStream,
    context: &SandboxContext,
    command: Vec<String>,
    defaults: Variables,
) -> io::Result<()> {
    let stdio = [rustix::stdio::stdin(), rustix::stdio::stdout(), rustix::stdio::stderr()];
    context.sandbox.bubblewrap.uid.map_or(Ok(()), |uid| crate::machine::user::chown_stdio(&stdio, uid))?;

    let tree = workspace(&context.project);
    // That of a devcontainer.
    let folder = defaults.get("PWD").filter(|_| context.subdirectory.is_empty()).map(Into::into);
    let dirs = folder.into_iter().chain([tree.join(&context.subdirectory), tree]).collect();
    let env = environment::for_inside(&environment::of_this_process(), defaults, &context.sandbox);
    wire::send(connection, &Request::Run(Run { command, env, dirs, is_root: false }), &stdio)
}

/// Runs a command of `stratavore exec`. A resting session gets a sandbox for the time of the command.
pub(crate) fn exec(
    context: SandboxContext,
    worker: &dyn FileWorker,
    is_running: impl Fn() -> bool,
    command: Vec<String>,
) -> Result<ExitCode, Error> {
    let mut open_by = Instant::now() + OPEN_TIMEOUT;
    let mut notice_at = Some(Instant::now() + NOTICE_DELAY);
    let is_starting = || {
        let since =
            context.run.tmp().join(STARTING_FILE).symlink_metadata().and_then(|found| found.modified());
        since.is_ok_and(|since| since.elapsed().unwrap_or_default() < SERVICES_TIMEOUT)
    };
    while is_running() && Instant::now() < open_by {
        if notice_at.take_if(|at| *at < Instant::now()).is_some() {
            say("waiting for the session to start; `stratavore logs` shows how far it is");
        }
        let defaults = context.run.read_json(DEFAULTS_FILE).filter(|_| !is_starting());
        match defaults.map(|defaults| (open(&context.run), defaults)) {
            Some((Ok(connection), defaults)) => {
                let exit = start_program(&connection, &context, command, defaults)
                    .and_then(|()| wire::receive(&connection));
                return Ok(exit.map_or_else(
                    |_| {
                        say("the session's sandbox has ended, and the command with it");
                        ExitCode::FAILURE
                    },
                    |(exit, _)| end_like(exit),
                ));
            }
            Some((Err(_), _)) => break,
            // The warden is there, and provides the image.
            None if context.run.0.join(SOCKET).exists() => open_by = Instant::now() + OPEN_TIMEOUT,
            None => {}
        }
        std::thread::sleep(RETRY_DELAY);
    }
    let run = RunDir(context.run.0.with_file_name(format!("exec-{}.run", uuid::Uuid::new_v4().simple())));
    let context = SandboxContext { run, runner_dir: None, ..context };
    let result = warden::run(&context, worker, Program::Command(command));
    force_remove_dir(&context.run.0).ok();
    result
}

/// Ends this process as the program inside has ended, so that the runner's exit is the program's.
pub(super) fn end_like(exit: Exit) -> ExitCode {
    match exit {
        Exit::Code(code) => u8::try_from(code).unwrap_or(1).into(),
        Exit::Signal(number) => {
            crate::shim::die_by_signal(number);
            u8::try_from(128 + number).unwrap_or(1).into()
        }
    }
}
