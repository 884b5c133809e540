//! Starts the zygote when it is first needed, and again after it has died. The zygote's own code is in `shim::zygote`.
//!
//! The zygote forks shims, which is faster than executing the agent's binary for each shim.

use std::fs::DirBuilder;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tracing::warn;

use super::host::HostCapabilities;
use crate::shim::identity::COMMAND_NAME;
use crate::shim::zygote::{SUBCOMMAND, padded_socket_argument};

/// The file name of the socket on which the zygote accepts requests to fork a shim. It is in the directory of the shims' sockets.
const SOCKET: &str = "zygote.sock";

/// How long to wait for systemd to start the zygote. That normally takes milliseconds, but the host might still be booting.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(20);

/// The settings for running the zygote as a systemd service.
#[derive(Debug, Clone)]
pub(super) struct Service {
    /// The path of a socket on which systemd listens. For each connection, systemd starts one zygote in a new service.
    pub(super) socket: PathBuf,
    /// A name that distinguishes this agent from other agents on the same machine. It is used to name the runners' cgroups.
    pub(super) scope: String,
}

/// A running zygote. In both variants, the agent holds the other end of the zygote's stdin. The zygote exits when its stdin is
/// closed, so it ends when the agent ends.
#[derive(Debug)]
enum RunningZygote {
    Child(Child),
    /// The connection to [`Service::socket`], which systemd has made the zygote's stdin.
    Service(BufReader<UnixStream>),
}

impl RunningZygote {
    fn is_alive(&mut self) -> bool {
        match self {
            Self::Child(child) => matches!(child.try_wait(), Ok(None)),
            // The zygote sends its pid at startup and nothing afterwards. So a read would block for as long as the zygote is alive.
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
    /// The socket on which the zygote accepts requests to fork a shim.
    socket: PathBuf,
    /// If set, systemd is asked to start the zygote. Otherwise it is a child process of the agent.
    service: Option<Service>,
    /// The cgroups and resource limits that are available where the zygote runs.
    capabilities: RwLock<Arc<HostCapabilities>>,
    running: Mutex<Option<RunningZygote>>,
}

impl Zygote {
    /// Creates the handle without starting the zygote. The zygote's socket will be in `socket_dir`.
    pub(super) fn new(
        socket_dir: &Path,
        capabilities: Arc<HostCapabilities>,
        service: Option<Service>,
    ) -> Self {
        Self {
            socket: socket_dir.join(SOCKET),
            service,
            capabilities: RwLock::new(capabilities),
            running: Mutex::new(None),
        }
    }

    /// The host's capabilities as seen by the shims that the zygote forks.
    pub(super) fn host_capabilities(&self) -> Arc<HostCapabilities> {
        Arc::clone(&self.capabilities.read())
    }

    pub(super) fn service(&self) -> Option<Service> {
        self.service.clone()
    }

    /// Returns a connection on which the caller can request one shim. Starts the zygote first if necessary. Returns `None` if the
    /// zygote cannot be started, or if its socket's backlog is full. The caller then spawns the shim itself.
    pub(super) async fn connect(&self, agent_binary: &Path) -> Option<UnixStream> {
        let mut running = self.running.lock().await;
        // Even a live zygote is replaced if its socket is gone, as happens when the socket directory is removed.
        if !running.as_mut().is_some_and(RunningZygote::is_alive) || !self.socket.exists() {
            *running = None;
            match self.start(agent_binary).await {
                Ok(started) => *running = Some(started),
                Err(error) => {
                    warn!(%error, "cannot start the zygote; each shim is spawned as a new program instead, which is slower");
                    return None;
                }
            }
        }
        UnixStream::connect(&self.socket).await.ok()
    }

    async fn start(&self, agent_binary: &Path) -> io::Result<RunningZygote> {
        if let Some(socket_dir) = self.socket.parent() {
            // The directory might have to be created again, because it is under `XDG_RUNTIME_DIR`, which is emptied when the user
            // logs out.
            DirBuilder::new().recursive(true).mode(0o700).create(socket_dir)?;
        }
        if let Some(service) = &self.service {
            match tokio::time::timeout(SERVICE_TIMEOUT, self.start_service(service)).await {
                Ok(Ok(running)) => return Ok(running),
                Ok(Err(error)) => {
                    warn!(%error, socket = %service.socket.display(), "systemd did not start the zygote; runners run without resource limits");
                }
                Err(_) => {
                    warn!("systemd did not start the zygote in time; runners run without resource limits")
                }
            }
        }
        self.spawn_child(agent_binary)
    }

    /// Asks systemd to start the zygote in a cgroup that allows resource limits for runners.
    async fn start_service(&self, service: &Service) -> io::Result<RunningZygote> {
        let mut stream = BufReader::new(UnixStream::connect(&service.socket).await?);
        // The agent sends the path of the socket to listen on, and the zygote answers with its pid.
        stream.write_all(format!("{}\n", self.socket.display()).as_bytes()).await?;
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let pid = line.trim_end().parse().map_err(|_| {
            io::Error::other("the zygote's service exited immediately; see the systemd journal")
        })?;
        // Shims now start in the cgroup that systemd has delegated to the zygote, so determine the capabilities for that cgroup.
        *self.capabilities.write() =
            Arc::new(HostCapabilities::prepare_in_runner_service(&service.scope, pid));
        Ok(RunningZygote::Service(stream))
    }

    /// Starts the zygote as a child process. The agent binds the zygote's socket first, so callers can connect before the zygote
    /// is ready.
    fn spawn_child(&self, agent_binary: &Path) -> io::Result<RunningZygote> {
        // Only this agent uses the directory, so an existing socket of that name is stale.
        drop(std::fs::remove_file(&self.socket));
        let listener = UnixListener::bind(&self.socket)?;
        let child = Command::new(agent_binary)
            .arg0(COMMAND_NAME)
            // Each forked shim overwrites the inherited command line in place with its own. The padding makes room for that.
            .args([SUBCOMMAND, &padded_socket_argument(&self.socket)])
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            // The zygote inherits the listening socket as its stdout.
            .stdout(Stdio::from(OwnedFd::from(listener)))
            .stderr(Stdio::null())
            .spawn()?;
        Ok(RunningZygote::Child(child))
    }
}

impl Drop for Zygote {
    fn drop(&mut self) {
        if self.running.get_mut().is_some() {
            drop(std::fs::remove_file(&self.socket));
        }
    }
}
