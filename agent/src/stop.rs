//! The `stop` command: ends a running agent, and with `--runners` also every runner on this host. That works even if the agent is dead
//! or no node is reachable, because the command then talks to the shims itself. A *shim* is the process that owns one runner's terminal
//! and outlives the agent.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use stratavore_proto::v1;
use stratavore_settings::chain;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use crate::adopt::{Found, adopt_all, inspect};
use crate::args;
use crate::control::{self, Request};
use crate::data_dir::{DataDir, Lock, LockError, lock_host};
use crate::dismiss::dismiss;
use crate::epoch::RunnerKey;
use crate::failure::{Code, Failure};
use crate::join::data_dir;
use crate::membership::{JOIN_FIRST, Membership};
use crate::registry::Registry;
use crate::runner::{Client, ClientError, Launcher};
use crate::sockets::{default_socket_dir, launcher, recorded_socket_dir};
use crate::supervisor::HaltCause;
use crate::watermarks::Watermarks;

/// Poll interval for the lock of an agent that is exiting.
const LOCK_POLL: Duration = Duration::from_millis(20);

/// Delay before the request is repeated to an agent that has not answered.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The delay before the request is repeated after a socket error; the agent may exit on its own meanwhile.
const RETRY_DELAY_AFTER_ERROR: Duration = Duration::from_secs(5);

/// Poll interval for a runner whose shim is starting or unreachable.
const SHIM_POLL: Duration = Duration::from_millis(200);

/// How long an unreachable shim has to end its runner gracefully.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(8);

/// Stops the agent of `args.data_dir`; returns a description of what was done.
pub(crate) async fn stop(args: args::Stop) -> Result<String, Failure> {
    let dir = data_dir(&args.data_dir)?;
    let membership = Membership::load(&dir).map_err(|error| Failure::of(Code::Usage, &error, JOIN_FIRST))?;
    let deadline = Instant::now() + args.timeout;
    let sockets = recorded_socket_dir(&dir)
        .filter(|path| path.is_dir())
        .map_or_else(|| default_socket_dir(&membership), Ok)?;
    let (request, cause) = match (args.runners, args.shutdown) {
        (false, _) => (Request::Exit, HaltCause::HostStopped),
        (true, false) => (Request::StopRunners, HaltCause::HostStopped),
        (true, true) => (Request::Shutdown, HaltCause::HostShutdown),
    };
    // The functions that wait for a lock return `Err(None)` for a timeout.
    let or_timeout = |failure: Option<Failure>| failure.unwrap_or_else(|| timeout_failure(&args));
    let ending = timeout_at(deadline, end_agent(&dir, &sockets, request));
    let _lock = ending.await.map_err(|_| or_timeout(None))?.map_err(or_timeout)?;
    // This second lock is on the socket directory, which an agent on a copy of the data directory would use too.
    let _host_lock = wait_for_lock(deadline, || lock_host(&sockets)).await.map_err(or_timeout)?;
    if !args.runners {
        return Ok("the agent has ended; its runners keep running".into());
    }
    // Stop the runners that the agent did not stop, for example because it was dead.
    let ended = timeout_at(deadline, stop_remaining_runners(&dir, &membership, sockets, cause.reason()))
        .await
        .map_err(|_| or_timeout(None))??;
    Ok(match ended {
        0 => "the agent and its runners have ended".into(),
        ended => format!("the agent had died; {ended} of its runners were stopped"),
    })
}

/// Repeats the request until the agent has exited, and returns the lock on the data directory that the agent held. Repeating is needed
/// because a starting agent holds its lock before it accepts requests.
async fn end_agent(dir: &DataDir, sockets: &Path, request: Request) -> Result<Lock, Option<Failure>> {
    loop {
        let retry_at = match control::send_request(&[dir.root(), sockets], request).await {
            Ok(true) => {
                info!("the agent has accepted the request");
                Instant::now() + RETRY_DELAY
            }
            // No agent is listening.
            Ok(false) => Instant::now() + RETRY_DELAY,
            Err(error) => {
                warn!(%error, "the request cannot be sent to the agent");
                Instant::now() + RETRY_DELAY_AFTER_ERROR
            }
        };
        match wait_for_lock(retry_at, || dir.lock()).await {
            Err(None) => {}
            ended => return ended,
        }
    }
}

fn timeout_failure(args: &args::Stop) -> Failure {
    let cause = format!("not done within {}", humantime::format_duration(args.timeout));
    let next = "run it again with a longer --timeout; the stop continues in the meantime";
    Failure::new(Code::Timeout, "the agent or a runner has not ended yet", cause, next)
}

/// Retries `lock` until it succeeds. Returns `Err(None)` when the deadline has passed.
async fn wait_for_lock(
    deadline: Instant,
    lock: impl Fn() -> Result<Lock, LockError>,
) -> Result<Lock, Option<Failure>> {
    loop {
        match lock() {
            Ok(lock) => return Ok(lock),
            Err(LockError::Io { path, source }) => {
                let what = format!("cannot lock {}", path.display());
                return Err(Some(Failure::new(
                    Code::Generic,
                    what,
                    source.to_string(),
                    "check its permissions",
                )));
            }
            Err(_) if Instant::now() < deadline => tokio::time::sleep(LOCK_POLL).await,
            Err(_) => return Err(None),
        }
    }
}

/// Stops every running shim of a data directory whose lock we hold; returns how many there were.
async fn stop_remaining_runners(
    dir: &DataDir,
    membership: &Membership,
    sockets: PathBuf,
    reason: &'static str,
) -> Result<usize, Failure> {
    let launcher = launcher(membership, sockets);
    let registry = Arc::new(Registry::new(dir.clone()));
    // Adopting connects to the running shims and puts the connections in the registry.
    let adopted = adopt_all(&launcher, &registry, Watermarks::default())
        .await
        .map_err(|error| Failure::of(Code::Generic, &error, "check the data directory"))?;
    let mut tasks = JoinSet::new();
    let clients = registry.drain();
    let running = clients.len() + adopted.unresolved.len();
    for (key, client) in clients {
        tasks.spawn(stop_runner(launcher.clone(), dir.clone(), key, Some(client), reason));
    }
    for key in adopted.unresolved {
        tasks.spawn(stop_runner(launcher.clone(), dir.clone(), key, None, reason));
    }
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended {
            warn!(%error, "a runner could not be stopped");
        }
    }
    Ok(running)
}

/// Stops one runner and lets its shim exit. The exit record stays on disk, for the next agent to report to the cluster.
async fn stop_runner(
    launcher: Launcher,
    dir: DataDir,
    key: RunnerKey,
    mut client: Option<Client>,
    reason: &'static str,
) {
    let mut signalled_at: Option<Instant> = None;
    loop {
        if let Some(client) = client.take() {
            match run_stop_sequence(client, reason).await {
                Ok(()) | Err(ClientError::Gone) => {}
                Err(error) => warn!(runner = %key, error = chain(&error), "the shim does not answer"),
            }
        }
        // `inspect` also kills the remaining processes of a dead shim.
        match inspect(&launcher, &dir, &key).await {
            Ok(Found::Live(reconnected, _)) => client = Some(reconnected),
            Ok(Found::Unresponsive(_, cause)) => {
                let force =
                    signalled_at.is_some_and(|signalled_at| signalled_at.elapsed() > UNRESPONSIVE_TIMEOUT);
                signalled_at.get_or_insert_with(Instant::now);
                warn!(runner = %key, cause, force, "the shim does not respond, so it is sent a signal");
                if let Err(error) = launcher.signal_shim(&dir.runner(&key), force) {
                    warn!(runner = %key, %error, "the runner's directory cannot be read");
                }
                tokio::time::sleep(SHIM_POLL).await;
            }
            Ok(Found::Ended(_) | Found::NotStarted) => return,
            Err(error) => {
                warn!(runner = %key, error, "the state of the runner's directory cannot be determined yet");
                tokio::time::sleep(SHIM_POLL).await;
            }
        }
    }
}

/// Asks the shim to stop its runner, waits until the runner has ended, and then lets the shim exit.
async fn run_stop_sequence(client: Client, reason: &str) -> Result<(), ClientError> {
    let mut watch = client.watch();
    if !has_ended(&watch.borrow_and_update().clone()) {
        let force = false;
        client.stop(force, reason).await?;
    }
    while !has_ended(&watch.borrow_and_update().clone()) {
        watch.changed().await.map_err(|_| ClientError::Gone)?;
    }
    dismiss(client).await
}

fn has_ended(report: &v1::Observation) -> bool {
    matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed)
}
