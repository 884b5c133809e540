//! Starts and supervises the model proxy's two processes. A small parent, the watchdog, keeps the listening socket open while the
//! server process crashes or is replaced, since any other process that took the port would receive the runners' logins. Both
//! processes have the socket as stdin and the lock file as stdout, run in the proxy's directory, and exit when no runner needs
//! them.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{Dir, IsOver, files, serve};

/// First argument of `stratavore-agent`.
pub const ARGUMENT: &str = "proxy";
const SERVE: &str = "serve";
/// The process name. It differs from the agent's, because a user who kills the agent by name means to leave sessions running.
const NAME: &str = "stratavore-proxy";
const OWN_PROGRAM: &str = "/proc/self/exe";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BACKLOG: i32 = 4096;
/// The most threads that wait for the disk.
const BLOCKING_THREADS_MAX: usize = 16;

/// Whether a running runner is pointed at the proxy.
pub fn is_needed(dir: &Dir, is_over: IsOver) -> bool {
    dir.runners()
        .iter()
        .any(|name| !is_over(dir, name) && dir.route(name).is_some_and(|route| route.is_proxied()))
}

/// Ensures that a proxy is serving with the calling agent's own binary, and returns its port. Calls must not overlap. If the old
/// port is taken, another one is chosen only if `may_move` is set.
pub fn ensure(dir: &Dir, may_move: bool) -> io::Result<u16> {
    let own = fs::metadata(OWN_PROGRAM)?;
    let (path, identity) = (dir.0.join("program"), format!("{} {}\n", own.ino(), own.mtime()));
    if !files::read::<String>(&path)?.starts_with(&identity) {
        files::write(&path, &format!("{identity}{}", std::env::current_exe()?.display()))?;
    }
    let before = u16::try_from(files::read::<u32>(&dir.0.join("port"))?).unwrap_or(0);
    let lock = File::create(dir.0.join("lock"))?;
    match lock.try_lock() {
        Err(fs::TryLockError::WouldBlock) => return Ok(before),
        other => other?,
    }
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = bind(before).or_else(|error| if may_move { bind(0) } else { Err(error) })?;
    rustix::net::listen(&listener, BACKLOG)?;
    let port = listener.local_addr()?.port();
    files::write(&dir.0.join("port"), &u32::from(port))?;
    let mut command = tokio::process::Command::new(OWN_PROGRAM);
    command.arg0(NAME).arg(ARGUMENT).env_clear().current_dir(&dir.0);
    let mut child = command.stdin(OwnedFd::from(listener)).stdout(lock).stderr(Stdio::null()).spawn()?;
    tokio::spawn(async move { child.wait().await });
    Ok(port)
}

/// Entry of `stratavore-agent proxy`.
pub fn main(is_over: IsOver) -> ExitCode {
    if rustix::net::sockopt::socket_acceptconn(io::stdin()) != Ok(true) {
        eprintln!(
            "error: the model proxy cannot be started by hand\ncause: the agent gives it its socket\nnext: stratavore-agent run"
        );
        return ExitCode::from(2);
    }
    rustix::thread::set_name(c"stratavore-prx").ok();
    // Relative, so that the data directory may be renamed.
    let dir = Dir(".".into());
    if std::env::args_os().nth(2).is_some_and(|word| word == SERVE) {
        return ExitCode::from(u8::from(run_server(dir, is_over).is_err()));
    }
    rustix::process::setsid().ok();
    supervise(&dir, is_over);
    ExitCode::SUCCESS
}

/// The watchdog's loop: keeps one server process running, and replaces it when the agent names another binary.
fn supervise(dir: &Dir, is_over: IsOver) {
    let (mut serving, mut retired) = (None::<(Child, String)>, Vec::<Child>::new());
    let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
    loop {
        let wanted = is_needed(dir, is_over)
            .then(|| files::read::<String>(&dir.0.join("program")).unwrap_or_default());
        serving.take_if(|(child, _)| !is_running(child));
        if let Some((child, _)) = serving.take_if(|(_, program)| Some(&*program) != wanted.as_ref()) {
            rustix::process::kill_process(Pid::from_child(&child), Signal::TERM).ok();
            retired.push(child);
        }
        retired.retain_mut(is_running);
        match wanted {
            None if retired.is_empty() => return,
            Some(program) if serving.is_none() => {
                let start = |path: &str| Command::new(path).arg0(NAME).args([ARGUMENT, SERVE]).spawn().ok();
                let child =
                    program.split_once('\n').and_then(|(_, path)| start(path)).or_else(|| start(OWN_PROGRAM));
                serving = child.map(|child| (child, program));
            }
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The server process. After SIGTERM it finishes the responses in progress and exits.
fn run_server(dir: Dir, is_over: IsOver) -> io::Result<()> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let (retire, mut terminate) = (CancellationToken::new(), signal(SignalKind::terminate())?);
        let guard = retire.clone().drop_guard();
        tokio::spawn(async move {
            terminate.recv().await;
            drop(guard);
        });
        serve::serve(tokio::net::TcpListener::from_std(listener)?, dir, is_over, retire).await;
        Ok(())
    })
}
