//! Starts and supervises the model proxy, as part of the host agent.
//!
//! The proxy consists of two processes: the server, and its small parent, the watchdog. The watchdog keeps the listening socket
//! open while the server crashes or is replaced. Otherwise another process could take the port and receive the credentials in the
//! runners' requests.
//!
//! Both processes have the socket as stdin, and run in the proxy's directory. Their stdout is a lock file, which therefore stays
//! locked while either of them runs. Both exit when no runner needs the proxy.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use stratavore_settings::dirs::CURRENT_EXE;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{Dir, Life, ReadLife, files, serve};

/// The subcommand of `stratavore-agent` that runs the proxy.
pub const SUBCOMMAND: &str = "proxy";
/// The argument after the subcommand that selects the server instead of the watchdog.
const SERVE_ARGUMENT: &str = "serve";
/// The proxy's `argv[0]`. It differs from the host agent's name, so that a user who kills the host agent by name does not also
/// kill the proxy, which the runners still need.
const PROCESS_NAME: &str = "stratavore-proxy";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const LISTEN_BACKLOG: i32 = 4096;
/// The maximum number of threads for blocking disk I/O.
const BLOCKING_THREADS_MAX: usize = 16;

/// Whether any runner that has not ended is configured to send its requests through the proxy. A runner's *route* holds its
/// proxy settings.
pub fn is_needed(dir: &Dir, read_life: ReadLife) -> bool {
    dir.runners().iter().any(|name| {
        read_life(dir, name) != Life::Over && dir.route(name).is_some_and(|route| route.is_proxied())
    })
}

/// Ensures that a proxy is running with the same executable as the calling host agent, and returns the proxy's port. Calls must
/// not overlap.
///
/// A new proxy listens on the same port as the previous one. If that port is taken, this function fails, unless `allow_new_port`
/// is set.
pub fn ensure_running(dir: &Dir, allow_new_port: bool) -> io::Result<u16> {
    // The file `program` tells the watchdog which executable to run as the server. Its first line holds the executable's inode
    // and modification time, and its second line holds the path.
    let executable = fs::metadata(CURRENT_EXE)?;
    let (path, identity) = (dir.0.join("program"), format!("{} {}\n", executable.ino(), executable.mtime()));
    if !files::read::<String>(&path)?.starts_with(&identity) {
        files::write(&path, &format!("{identity}{}", std::env::current_exe()?.display()))?;
    }
    let previous_port = dir.port()?;
    let lock = File::create(dir.0.join("lock"))?;
    match lock.try_lock() {
        // A proxy is already running.
        Err(fs::TryLockError::WouldBlock) => return Ok(previous_port),
        other => other?,
    }
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = bind(previous_port).or_else(|error| if allow_new_port { bind(0) } else { Err(error) })?;
    rustix::net::listen(&listener, LISTEN_BACKLOG)?;
    let port = listener.local_addr()?.port();
    files::write(&dir.0.join("port"), &u32::from(port))?;
    let mut command = tokio::process::Command::new(CURRENT_EXE);
    command.arg0(PROCESS_NAME).arg(SUBCOMMAND).env_clear().current_dir(&dir.0);
    let timer = stratavore_settings::timer::Timer::UsageProbe.variable();
    command.envs(std::env::var_os(timer).map(|value| (timer, value)));
    let mut child = command.stdin(OwnedFd::from(listener)).stdout(lock).stderr(Stdio::null()).spawn()?;
    tokio::spawn(async move { child.wait().await });
    Ok(port)
}

/// The entry point of `stratavore-agent proxy`, for both the watchdog and the server.
pub fn main(read_life: ReadLife) -> ExitCode {
    if rustix::net::sockopt::socket_acceptconn(io::stdin()) != Ok(true) {
        eprintln!(
            "error: the model proxy cannot be started by hand\ncause: it needs a listening socket from the host agent\n\
             next: stratavore-agent run"
        );
        return ExitCode::from(2);
    }
    // The kernel limits this name to 15 bytes, so it is an abbreviation of `PROCESS_NAME`.
    rustix::thread::set_name(c"stratavore-prx").ok();
    // The working directory is the proxy's directory. A relative path stays valid even if a parent directory is renamed.
    let dir = Dir(".".into());
    if std::env::args_os().nth(2).is_some_and(|word| word == SERVE_ARGUMENT) {
        return ExitCode::from(u8::from(run_server(dir, read_life).is_err()));
    }
    rustix::process::setsid().ok();
    supervise(&dir, read_life);
    ExitCode::SUCCESS
}

/// The watchdog's loop. It keeps one server process running, and replaces the server when the file `program` changes. It returns
/// when no runner needs the proxy and every server has exited.
fn supervise(dir: &Dir, read_life: ReadLife) {
    // The current server, and what the file `program` contained when that server was started.
    let mut server = None::<(Child, String)>;
    // The servers that were sent SIGTERM and have not exited yet.
    let mut stopping_servers = Vec::<Child>::new();
    let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
    loop {
        let wanted_program = is_needed(dir, read_life)
            .then(|| files::read::<String>(&dir.0.join("program")).unwrap_or_default());
        server.take_if(|(child, _)| !is_running(child));
        if let Some((child, _)) = server.take_if(|(_, program)| Some(&*program) != wanted_program.as_ref()) {
            rustix::process::kill_process(Pid::from_child(&child), Signal::TERM).ok();
            stopping_servers.push(child);
        }
        stopping_servers.retain_mut(is_running);
        match wanted_program {
            None if stopping_servers.is_empty() => return,
            Some(program) if server.is_none() => {
                let start = |path: &str| {
                    Command::new(path).arg0(PROCESS_NAME).args([SUBCOMMAND, SERVE_ARGUMENT]).spawn().ok()
                };
                let child =
                    program.split_once('\n').and_then(|(_, path)| start(path)).or_else(|| start(CURRENT_EXE));
                server = child.map(|child| (child, program));
            }
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs the server. After SIGTERM it finishes the responses in progress and exits.
fn run_server(dir: Dir, read_life: ReadLife) -> io::Result<()> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let (shutdown, mut terminate) = (CancellationToken::new(), signal(SignalKind::terminate())?);
        let cancel_on_drop = shutdown.clone().drop_guard();
        tokio::spawn(async move {
            terminate.recv().await;
            drop(cancel_on_drop);
        });
        serve::serve(tokio::net::TcpListener::from_std(listener)?, dir, read_life, shutdown).await;
        Ok(())
    })
}
