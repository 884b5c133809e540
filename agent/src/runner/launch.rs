//! Starts a shim. A *shim* is the process that owns one runner's terminal and outlives the agent.
//!
//! Normally the *zygote*, a small helper process, forks the shim. Without a zygote the agent spawns its own binary; it never forks itself,
//! because it is large. Either way the agent sends one message, the [`Order`], and reads one reply, the [`Readiness`]. An *epoch* is
//! one start of a runner.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use stratavore_proto::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::client::{Client, ClientError};
use super::environment::BaseEnvironment;
use super::host::{FencePreference, Host};
use super::zygote::{Service, Zygote};
use crate::epoch::{Epoch, KeyError, RunnerKey};
use crate::shim::identity::{COMMAND_NAME, boot_id};
use crate::shim::listeners::fallback_socket;
use crate::shim::wire::{Lease, Order, Readiness};
use crate::shim::{SOCKET_PATH_MAX, exit};

/// A shim reports that it is ready within milliseconds; this timeout allows for a heavily loaded host.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The binary that is running, even when an upgrade has replaced the file.
const OWN_PROGRAM: &str = "/proc/self/exe";

/// The description of one epoch to start.
#[derive(Debug, Clone)]
pub struct StartSpec {
    pub runner: String,
    pub epoch: v1::Epoch,
    /// What to run: the command, its environment, its directory and its terminal.
    pub start: v1::RunnerStart,
    /// The time between SIGTERM and SIGKILL when the runner is stopped.
    pub kill_grace: Duration,
    /// How to contain the runner's processes.
    pub fence: FencePreference,
    /// The deadline at which the shim kills the runner unless a later deadline arrives. It is in force before the command is forked
    /// (rule P10 in docs/protocol.md).
    pub lease: Lease,
    /// The uid to run the command under; `None` for the agent's own user.
    pub uid: Option<u32>,
}

/// Why a start failed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("this epoch was started here before; adopt its directory")]
    Exists,
    /// The command could not be started; its exit record is in the directory.
    #[error("the command did not start: {}", .0.reason)]
    Failed(Box<v1::Observation>),
    #[error(
        "{path} is longer than a socket's path may be ({SOCKET_PATH_MAX} bytes); choose a shorter socket directory"
    )]
    SocketPath { path: String },
    #[error("the runner's key is not valid")]
    Key(#[from] KeyError),
    #[error("the shim could not be started")]
    Spawn(#[source] io::Error),
    #[error("the shim did not start: {0}")]
    Shim(String),
    #[error("the shim did not say that it is ready within {} s", READY_TIMEOUT.as_secs())]
    Timeout,
    #[error("the shim started but its socket does not answer")]
    Connect(#[source] ClientError),
}

/// Starts shims, and takes over those of an earlier agent process. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Launcher {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The directory of the shims' sockets.
    sockets: PathBuf,
    zygote: Zygote,
    /// The binary that shims run.
    program: PathBuf,
    /// The part of the agent's own environment that commands inherit.
    base: BaseEnvironment,
    boot_id: String,
    /// The bytes per segment of an output log, and the number of segments kept. 0 means the default.
    log_limits: (u64, u32),
}

impl Launcher {
    /// `sockets` is a directory of mode 0700 with a path of at most 80 bytes.
    #[must_use]
    pub fn new(host: Host, sockets: PathBuf) -> Self {
        Self {
            shared: Arc::new(Shared {
                zygote: Zygote::new(&sockets, Arc::new(host), None),
                sockets,
                program: OWN_PROGRAM.into(),
                base: BaseEnvironment::of_agent(),
                boot_id: boot_id(),
                log_limits: (0, 0),
            }),
        }
    }

    /// Lets systemd start the zygote in a service of its own. systemd listens for that request at `socket`, and `scope` tells the
    /// agents of one machine apart. If systemd does not answer, the agent starts the zygote itself.
    #[must_use]
    pub fn in_service(self, socket: PathBuf, scope: &str) -> Self {
        let service = Service { socket, scope: scope.to_owned() };
        self.modified(|shared| {
            shared.zygote = Zygote::new(&shared.sockets, shared.zygote.host(), Some(service));
        })
    }

    /// Starts shims from another binary than the running one (tests and benchmarks).
    #[must_use]
    pub fn with_program(self, program: PathBuf) -> Self {
        self.modified(|shared| shared.program = program)
    }

    /// Bounds of each runner's output log: bytes per segment, segments kept. 0 = the default (4 of 16 MiB).
    #[must_use]
    pub fn with_log_limits(self, segment_bytes: u64, segments: u32) -> Self {
        self.modified(|shared| shared.log_limits = (segment_bytes, segments))
    }

    /// Returns a launcher with a changed copy of the settings, and a new handle to the zygote.
    fn modified(self, change: impl FnOnce(&mut Shared)) -> Self {
        let Shared { sockets, zygote, program, base, boot_id, log_limits } = &*self.shared;
        let mut shared = Shared {
            sockets: sockets.clone(),
            zygote: Zygote::new(sockets, zygote.host(), zygote.service()),
            program: program.clone(),
            base: base.clone(),
            boot_id: boot_id.clone(),
            log_limits: *log_limits,
        };
        change(&mut shared);
        Self { shared: Arc::new(shared) }
    }

    /// What this host can do for runners.
    #[must_use]
    pub fn host(&self) -> Arc<Host> {
        self.shared.zygote.host()
    }

    pub(super) fn boot_id(&self) -> &str {
        &self.shared.boot_id
    }

    /// Starts one epoch in `dir`, which may exist if it is empty; returns when the command has been exec'd.
    ///
    /// # Errors
    /// See [`StartError`]. After [`StartError::Timeout`] or [`StartError::Connect`] the command may be running, so the caller must call
    /// [`Self::adopt`].
    pub async fn start(&self, dir: &Path, spec: StartSpec) -> Result<Client, StartError> {
        let key = RunnerKey::new(&spec.runner, Epoch::from(&spec.epoch))?;
        // Connect first: starting the zygote decides in which control group the runner will live.
        let zygote = self.shared.zygote.connect(&self.shared.program).await;
        let order = self.order(dir, &key, spec)?;
        match fs::DirBuilder::new().mode(0o700).create(dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => check_unused(dir)?,
            Err(error) => return Err(StartError::Spawn(error)),
        }
        let readiness = tokio::time::timeout(READY_TIMEOUT, self.create_shim(zygote, &key, &order)).await;
        let readiness = readiness.map_err(|_| StartError::Timeout)?.map_err(StartError::Spawn)?;
        // `taken` means that another shim holds the directory, or that a command has already run in it.
        if readiness.taken {
            return Err(StartError::Exists);
        }
        let observation = match readiness.record.and_then(|record| record.observation) {
            Some(observation) => observation,
            None if readiness.error.is_empty() => {
                return Err(StartError::Shim("it exited without reporting why".into()));
            }
            None => return Err(StartError::Shim(readiness.error)),
        };
        if observation.state() == v1::RunnerState::Failed {
            return Err(StartError::Failed(Box::new(observation)));
        }
        let socket_paths = vec![PathBuf::from(&order.socket), fallback_socket(Path::new(&order.dir))];
        Client::connect(socket_paths).await.map_err(StartError::Connect)
    }

    /// Where the shim of an epoch listens.
    pub(super) fn socket(&self, key: &str) -> PathBuf {
        self.shared.sockets.join(format!("{key}.sock"))
    }

    fn order(&self, dir: &Path, key: &RunnerKey, spec: StartSpec) -> Result<Order, StartError> {
        let shared = &self.shared;
        let socket = self.socket(&key.to_string()).to_string_lossy().into_owned();
        if socket.len() >= SOCKET_PATH_MAX {
            return Err(StartError::SocketPath { path: socket });
        }
        // The shim has another working directory than the agent, so it needs absolute paths.
        let dir = std::path::absolute(dir).map_err(StartError::Spawn)?;
        Ok(Order {
            runner: spec.runner,
            epoch: Some(spec.epoch),
            dir: dir.to_string_lossy().into_owned(),
            socket,
            command: shared.base.command(&spec.start),
            env: shared.base.compose(&spec.start, key.runner(), key.epoch()),
            workdir: shared.base.workdir(&spec.start),
            tty: spec.start.tty,
            rows: spec.start.rows,
            cols: spec.start.cols,
            no_stdin: spec.start.no_stdin,
            kill_grace_ms: u64::try_from(spec.kill_grace.as_millis()).unwrap_or(u64::MAX),
            boot_id: shared.boot_id.clone(),
            fence: Some(self.host().fence_order(&key.to_string(), &spec.start, spec.fence)),
            log_segment_bytes: shared.log_limits.0,
            log_segments: shared.log_limits.1,
            lease: Some(spec.lease),
            oom_score_adj: Some(crate::host_memory::score_of(&spec.start)),
            uid: spec.uid,
        })
    }

    /// Starts the zygote ahead of time; otherwise the first start would have to.
    pub async fn warm_up(&self) {
        drop(self.shared.zygote.connect(&self.shared.program).await);
    }

    /// Creates a shim and waits for its reply.
    async fn create_shim(
        &self,
        zygote: Option<UnixStream>,
        key: &RunnerKey,
        order: &Order,
    ) -> io::Result<Readiness> {
        match zygote {
            Some(stream) => request_fork(stream, order).await,
            None => self.spawn(key, order).await,
        }
    }

    /// Spawns a shim without the zygote. This sets no `pre_exec` hook and no uid, so that the standard library uses `posix_spawn`,
    /// whose cost does not depend on the size of this process.
    async fn spawn(&self, key: &RunnerKey, order: &Order) -> io::Result<Readiness> {
        let mut shim = tokio::process::Command::new(&self.shared.program)
            .arg0(COMMAND_NAME)
            .args(["shim", &key.to_string()])
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let (stdin, stdout) = (shim.stdin.take(), shim.stdout.take());
        if let Some(mut stdin) = stdin {
            stdin.write_all(&order.encode_to_vec()).await?;
        }
        let mut bytes = Vec::new();
        if let Some(mut stdout) = stdout {
            stdout.read_to_end(&mut bytes).await?;
        }
        shim.wait().await?;
        Readiness::decode(bytes.as_slice()).map_err(io::Error::other)
    }
}

/// Sends the order to the zygote, which forks a shim, and reads the reply.
async fn request_fork(mut zygote: UnixStream, order: &Order) -> io::Result<Readiness> {
    let sent = zygote.write_all(&order.encode_to_vec()).await.and(zygote.shutdown().await);
    let mut bytes = Vec::new();
    let read = zygote.read_to_end(&mut bytes).await;
    // A zygote that cannot fork reports why and closes with the order unread, which breaks the connection.
    if bytes.is_empty() {
        sent.and(read)?;
    }
    Readiness::decode(bytes.as_slice()).map_err(io::Error::other)
}

/// Fails if a command was already started in `dir`: an epoch never starts twice (rule P2).
fn check_unused(dir: &Path) -> Result<(), StartError> {
    let used = exit::read(dir).map_err(StartError::Spawn)?.is_some()
        || crate::shim::identity::Identity::read(dir).map_err(StartError::Spawn)?.is_some();
    if used { Err(StartError::Exists) } else { Ok(()) }
}
