//! Starts shims. Each epoch has its own directory and its own shim.
//!
//! Normally the zygote forks the shim. Without a zygote, the agent spawns its own binary. The agent never forks itself, because
//! forking a large process is slow. Either way, the agent sends the shim one message, the [`Order`], and reads one reply, the
//! [`Readiness`].

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use stratavore_proto::v1;
use stratavore_settings::dirs::CURRENT_EXE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::client::{Client, ClientError};
use super::environment::BaseEnvironment;
use super::host::{FencePreference, HostCapabilities};
use super::zygote::{Service, Zygote};
use crate::epoch::{Epoch, KeyError, RunnerKey};
use crate::shim::identity::{COMMAND_NAME, boot_id};
use crate::shim::listeners::fallback_socket;
use crate::shim::wire::{Lease, Order, Readiness};
use crate::shim::{SOCKET_PATH_MAX, exit};

/// A shim reports that it is ready within milliseconds; this timeout allows for a heavily loaded host.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The description of one epoch to start.
#[derive(Debug, Clone)]
pub struct StartSpec {
    /// The runner's id.
    pub runner: String,
    pub epoch: v1::Epoch,
    /// What to run: the command, its environment, its directory and its terminal.
    pub start: v1::RunnerStart,
    /// The time between SIGTERM and SIGKILL when the runner is stopped.
    pub kill_grace: Duration,
    /// Which fence to use.
    pub fence: FencePreference,
    /// The runner's permission to run until a deadline, which the agent can extend. When the deadline passes, the shim kills the
    /// runner. The deadline is in force before the command is forked (rule P10 in docs/internals/protocol.md).
    pub lease: Lease,
    /// The uid to run the command under; `None` for the agent's own user.
    pub uid: Option<u32>,
}

/// Why a start failed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The caller can call [`Launcher::adopt`] to reconnect to the epoch's shim, or to learn how the epoch ended.
    #[error("this epoch was already started on this host")]
    Exists,
    /// The command could not be started. The shim has recorded the failure in the epoch's directory.
    #[error("the command did not start: {}", .0.reason)]
    Failed(Box<v1::Observation>),
    #[error(
        "{path} is longer than a socket's path may be ({SOCKET_PATH_MAX} bytes); choose a shorter socket directory"
    )]
    SocketPath { path: String },
    /// The runner's id cannot be used in a [`RunnerKey`], which combines the id and the epoch into a name for files.
    #[error("the runner's id is not valid")]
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

/// Starts shims, and reconnects to shims that an earlier agent process started. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Launcher {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The directory of the shims' sockets.
    socket_dir: PathBuf,
    zygote: Zygote,
    /// The binary that shims run.
    program: PathBuf,
    /// The part of the agent's own environment that commands inherit.
    base_env: BaseEnvironment,
    boot_id: String,
    /// The bytes per segment of an output log, and the number of segments kept. 0 means the default.
    log_limits: (u64, u32),
}

impl Launcher {
    /// `socket_dir` is the directory for the shims' sockets. It must have mode 0700, and a path of at most 80 bytes so that the
    /// sockets' paths are not too long.
    #[must_use]
    pub fn new(host: HostCapabilities, socket_dir: PathBuf) -> Self {
        Self {
            shared: Arc::new(Shared {
                zygote: Zygote::new(&socket_dir, Arc::new(host), None),
                socket_dir,
                program: CURRENT_EXE.into(),
                base_env: BaseEnvironment::from_host_agent(),
                boot_id: boot_id(),
                log_limits: (0, 0),
            }),
        }
    }

    /// Makes the launcher ask systemd to start the zygote as a separate service. systemd listens for that request at `socket`.
    /// `scope` is a name that distinguishes this agent from other agents on the same machine. If systemd does not answer, the
    /// agent starts the zygote itself.
    #[must_use]
    pub fn with_zygote_service(self, socket: PathBuf, scope: &str) -> Self {
        let service = Service { socket, scope: scope.to_owned() };
        self.with_changed_settings(|shared| {
            shared.zygote = Zygote::new(&shared.socket_dir, shared.zygote.host_capabilities(), Some(service));
        })
    }

    /// Makes shims run `program` instead of the agent's own binary. This is for tests and benchmarks.
    #[must_use]
    pub fn with_program(self, program: PathBuf) -> Self {
        self.with_changed_settings(|shared| shared.program = program)
    }

    /// Limits each runner's output log to `segments` files of `segment_bytes` each. A value of 0 selects the default, which is 4
    /// files of 16 MiB.
    #[must_use]
    pub fn with_log_limits(self, segment_bytes: u64, segments: u32) -> Self {
        self.with_changed_settings(|shared| shared.log_limits = (segment_bytes, segments))
    }

    /// Applies `change` to a copy of this launcher's settings, and returns a launcher that uses the copy. The copy has a new
    /// `Zygote` handle.
    fn with_changed_settings(self, change: impl FnOnce(&mut Shared)) -> Self {
        let Shared { socket_dir, zygote, program, base_env, boot_id, log_limits } = &*self.shared;
        let mut shared = Shared {
            socket_dir: socket_dir.clone(),
            zygote: Zygote::new(socket_dir, zygote.host_capabilities(), zygote.service()),
            program: program.clone(),
            base_env: base_env.clone(),
            boot_id: boot_id.clone(),
            log_limits: *log_limits,
        };
        change(&mut shared);
        Self { shared: Arc::new(shared) }
    }

    /// Returns this host's capabilities, such as the fences that it supports.
    #[must_use]
    pub fn host_capabilities(&self) -> Arc<HostCapabilities> {
        self.shared.zygote.host_capabilities()
    }

    pub(super) fn boot_id(&self) -> &str {
        &self.shared.boot_id
    }

    /// Starts one epoch with `dir` as its directory, and returns when the command has been exec'd. `dir` must be missing or
    /// empty.
    ///
    /// # Errors
    /// See [`StartError`]. After [`StartError::Timeout`] or [`StartError::Connect`] the command might be running, so the caller
    /// must call [`Self::adopt`] to find out.
    pub async fn start(&self, dir: &Path, spec: StartSpec) -> Result<Client, StartError> {
        let key = RunnerKey::new(&spec.runner, Epoch::from(&spec.epoch))?;
        // Connect before building the order, which names the runner's cgroup. Connecting starts the zygote if necessary, and the
        // cgroup's path depends on whether the zygote runs as a separate systemd service.
        let zygote = self.shared.zygote.connect(&self.shared.program).await;
        let order = self.build_order(dir, &key, spec)?;
        match fs::DirBuilder::new().mode(0o700).create(dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => check_unused(dir)?,
            Err(error) => return Err(StartError::Spawn(error)),
        }
        let readiness = tokio::time::timeout(READY_TIMEOUT, self.create_shim(zygote, &key, &order)).await;
        let readiness = readiness.map_err(|_| StartError::Timeout)?.map_err(StartError::Spawn)?;
        // Either another shim has locked the directory, or a command has already run in it.
        if readiness.already_started {
            return Err(StartError::Exists);
        }
        // The observation is the shim's report of the runner's state.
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
        // The shim can also listen at a fallback socket in the epoch's directory, in case its usual socket is unavailable.
        let socket_paths = vec![PathBuf::from(&order.socket), fallback_socket(Path::new(&order.dir))];
        Client::connect(socket_paths).await.map_err(StartError::Connect)
    }

    /// The path at which an epoch's shim listens. `key` is a [`RunnerKey`] as text.
    pub(super) fn socket_path(&self, key: &str) -> PathBuf {
        self.shared.socket_dir.join(format!("{key}.sock"))
    }

    fn build_order(&self, dir: &Path, key: &RunnerKey, spec: StartSpec) -> Result<Order, StartError> {
        let shared = &self.shared;
        let socket = self.socket_path(&key.to_string()).to_string_lossy().into_owned();
        if socket.len() >= SOCKET_PATH_MAX {
            return Err(StartError::SocketPath { path: socket });
        }
        // The shim has a different working directory from the agent, so it needs absolute paths.
        let dir = std::path::absolute(dir).map_err(StartError::Spawn)?;
        Ok(Order {
            runner: spec.runner,
            epoch: Some(spec.epoch),
            dir: dir.to_string_lossy().into_owned(),
            socket,
            command: shared.base_env.command(&spec.start),
            env: shared.base_env.full_environment(&spec.start, key.runner_id(), key.epoch()),
            workdir: shared.base_env.workdir(&spec.start),
            tty: spec.start.tty,
            rows: spec.start.rows,
            cols: spec.start.cols,
            no_stdin: spec.start.no_stdin,
            kill_grace_ms: u64::try_from(spec.kill_grace.as_millis()).unwrap_or(u64::MAX),
            boot_id: shared.boot_id.clone(),
            fence: Some(self.host_capabilities().fence_settings(&key.to_string(), &spec.start, spec.fence)),
            log_segment_bytes: shared.log_limits.0,
            log_segments: shared.log_limits.1,
            lease: Some(spec.lease),
            oom_score_adj: Some(crate::machine::memory::initial_oom_score(&spec.start)),
            uid: spec.uid,
            restarts_after_full_disk: spec.start.restarts_after_full_disk,
        })
    }

    /// Starts the zygote ahead of time, so that the first runner does not have to wait for it.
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

    /// Spawns a shim without the zygote. This sets no `pre_exec` hook and no uid, so that the standard library uses
    /// `posix_spawn`, whose cost does not depend on the size of this process.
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
        // The spawned process exits at once. It has forked a child, which continues as the shim.
        shim.wait().await?;
        Readiness::decode(bytes.as_slice()).map_err(io::Error::other)
    }
}

/// Sends the order to the zygote, which forks a shim, and reads the reply.
async fn request_fork(mut zygote: UnixStream, order: &Order) -> io::Result<Readiness> {
    let write_result = zygote.write_all(&order.encode_to_vec()).await.and(zygote.shutdown().await);
    let mut bytes = Vec::new();
    let read_result = zygote.read_to_end(&mut bytes).await;
    // A zygote that cannot fork sends the reason, and then closes the connection without reading the order. That causes I/O
    // errors here, so such errors count only if no reply has arrived.
    if bytes.is_empty() {
        write_result.and(read_result)?;
    }
    Readiness::decode(bytes.as_slice()).map_err(io::Error::other)
}

/// Fails if a command was already started in `dir`: an epoch never starts twice (rule P2).
fn check_unused(dir: &Path) -> Result<(), StartError> {
    // A shim writes an identity file when it starts, and an exit record when the command ends.
    let is_used = exit::read(dir).map_err(StartError::Spawn)?.is_some()
        || crate::shim::identity::Identity::read(dir).map_err(StartError::Spawn)?.is_some();
    if is_used { Err(StartError::Exists) } else { Ok(()) }
}
