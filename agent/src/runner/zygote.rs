//! Starts the agent's zygote (see `shim::zygote`) when it is first needed, and again when it has died. The *zygote* is
//! a small process that forks shims, which is faster than executing the binary again. A *shim* is the process that owns one runner's
//! terminal and outlives the agent.

use std::fs::DirBuilder;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tracing::warn;

use super::host::Host;
use crate::shim::identity::COMMAND_NAME;
use crate::shim::zygote::{ARGUMENT, title};

/// File name of the socket on which the zygote takes start requests. It is in the same directory as the shims' sockets.
const SOCKET: &str = "zygote.sock";

/// systemd starts a process within milliseconds; this timeout allows for a host that is still booting.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(20);

/// A systemd socket unit that starts one zygote, in a service of its own, for each connection.
#[derive(Debug, Clone)]
pub(super) struct Service {
    pub(super) socket: PathBuf,
    /// Tells the agents of one host apart.
    pub(super) scope: String,
}

/// A running zygote. Both variants hold its stdin open; the zygote exits when that closes, so it ends with the agent.
#[derive(Debug)]
enum Running {
    Child(Child),
    Service(BufReader<UnixStream>),
}

impl Running {
    fn is_alive(&mut self) -> bool {
        match self {
            Self::Child(child) => matches!(child.try_wait(), Ok(None)),
            // The zygote sends nothing more; the end of the stream means that it has exited.
            Self::Service(stream) => stream
                .get_ref()
                .try_read(&mut [0])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock),
        }
    }
}

/// The agent's handle to its zygote.
#[derive(Debug)]
pub(super) struct Zygote {
    /// The socket on which the zygote takes start requests.
    socket: PathBuf,
    /// If set, systemd is asked to start the zygote. Otherwise it is a child process of the agent.
    service: Option<Service>,
    /// The cgroups and resource limits that are available where the zygote runs.
    host: RwLock<Arc<Host>>,
    running: Mutex<Option<Running>>,
}

impl Zygote {
    /// Prepares a zygote whose socket will be in the directory `sockets`; it is not started yet.
    pub(super) fn new(sockets: &Path, host: Arc<Host>, service: Option<Service>) -> Self {
        Self { socket: sockets.join(SOCKET), service, host: RwLock::new(host), running: Mutex::new(None) }
    }

    /// The host's capabilities as seen by the shims that the zygote forks.
    pub(super) fn host(&self) -> Arc<Host> {
        Arc::clone(&self.host.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn service(&self) -> Option<Service> {
        self.service.clone()
    }

    /// A connection for one start. `None` when no zygote is available, or when more starts wait for it than its socket's backlog holds:
    /// the caller then spawns the shim itself.
    pub(super) async fn connect(&self, program: &Path) -> Option<UnixStream> {
        let mut running = self.running.lock().await;
        // Even a live zygote is replaced if its socket is gone, as happens when the socket directory is removed.
        if !running.as_mut().is_some_and(Running::is_alive) || !self.socket.exists() {
            *running = None;
            match self.start(program).await {
                Ok(started) => *running = Some(started),
                Err(error) => {
                    warn!(%error, "no zygote can be started; shims are spawned one by one, which is slower");
                    return None;
                }
            }
        }
        UnixStream::connect(&self.socket).await.ok()
    }

    async fn start(&self, program: &Path) -> io::Result<Running> {
        if let Some(sockets) = self.socket.parent() {
            // The directory is under `XDG_RUNTIME_DIR`, which is emptied when the user logs out.
            DirBuilder::new().recursive(true).mode(0o700).create(sockets)?;
        }
        if let Some(service) = &self.service {
            match tokio::time::timeout(SERVICE_TIMEOUT, self.start_service(service)).await {
                Ok(Ok(running)) => return Ok(running),
                Ok(Err(error)) => {
                    warn!(%error, socket = %service.socket.display(), "systemd did not start the service for runners; they run without limits");
                }
                Err(_) => {
                    warn!("systemd did not start the service for runners in time; they run without limits")
                }
            }
        }
        self.spawn(program)
    }

    /// Asks systemd to start the zygote, in a control group in which limits can be set.
    async fn start_service(&self, service: &Service) -> io::Result<Running> {
        let mut stream = BufReader::new(UnixStream::connect(&service.socket).await?);
        // The agent sends the path of the socket to listen on, and the zygote answers with its pid.
        stream.write_all(format!("{}\n", self.socket.display()).as_bytes()).await?;
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let pid = line
            .trim_end()
            .parse()
            .map_err(|_| io::Error::other("the service exited at once; see its log"))?;
        *self.host.write().unwrap_or_else(PoisonError::into_inner) =
            Arc::new(Host::delegated(&service.scope, pid));
        Ok(Running::Service(stream))
    }

    /// Starts the zygote as a child process. Its socket is bound first, so a start request need not wait for the process.
    fn spawn(&self, program: &Path) -> io::Result<Running> {
        // Only this agent uses the directory, so an existing socket of that name is stale.
        drop(std::fs::remove_file(&self.socket));
        let listener = UnixListener::bind(&self.socket)?;
        let child = Command::new(program)
            .arg0(COMMAND_NAME)
            .args([ARGUMENT, &title(&self.socket)])
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            // The zygote inherits the listening socket as its stdout.
            .stdout(Stdio::from(OwnedFd::from(listener)))
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Running::Child(child))
    }
}

impl Drop for Zygote {
    fn drop(&mut self) {
        if self.running.get_mut().is_some() {
            drop(std::fs::remove_file(&self.socket));
        }
    }
}
