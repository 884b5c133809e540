//! The `stop` command ends a running host agent. With `--runners` it also stops every runner. Stopping the runners works even if
//! the agent is dead or the cluster is unreachable, because `stop` can talk to the shims directly.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use stratavore_proto::v1;
use stratavore_settings::format_error_chain;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use crate::data_dir::membership::{JOIN_ADVICE, Membership};
use crate::data_dir::sockets::{build_launcher, default_socket_dir, recorded_socket_dir};
use crate::data_dir::watermarks::DurableCounters;
use crate::data_dir::{DataDir, Lock, LockError, lock_socket_dir};
use crate::epoch::RunnerKey;
use crate::event_loop::adopt::{DirectoryState, adopt_all, inspect};
use crate::event_loop::dismiss::dismiss;
use crate::event_loop::registry::Registry;
use crate::program::args;
use crate::program::control::{self, Request};
use crate::program::failure::{Code, Failure};
use crate::program::join::resolve_data_dir;
use crate::runner::{Client, ClientError, Launcher};
use crate::supervisor::HaltCause;

/// How often to check whether an exiting agent has released a lock.
const LOCK_POLL: Duration = Duration::from_millis(20);

/// The delay before the stop request is sent again to an agent that has not exited yet.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The delay before the stop request is sent again after a socket error. The wait ends early if the agent exits.
const RETRY_DELAY_AFTER_ERROR: Duration = Duration::from_secs(5);

/// Poll interval for a runner whose shim is starting or unresponsive.
const SHIM_POLL: Duration = Duration::from_millis(200);

/// How long an unresponsive shim is given to stop its runner after SIGTERM, before the shim gets SIGKILL.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(8);

/// Stops the agent that uses the data directory `args.data_dir`, and returns a description of what was done.
pub(crate) async fn stop(args: args::Stop) -> Result<String, Failure> {
    let dir = resolve_data_dir(&args.data_dir)?;
    let membership =
        Membership::load(&dir).map_err(|error| Failure::from_error(Code::Usage, &error, JOIN_ADVICE))?;
    let deadline = Instant::now() + args.timeout;
    let socket_dir = recorded_socket_dir(&dir)
        .filter(|path| path.is_dir())
        .map_or_else(|| default_socket_dir(&membership), Ok)?;
    // `--shutdown` says that the machine is shutting down. The cluster then restarts this host's runners on other hosts, if they
    // are allowed to move. `halt_cause` gives the reason that is recorded for each stopped runner.
    let (request, halt_cause) = match (args.runners, args.shutdown) {
        (false, _) => (Request::Exit, HaltCause::StopCommand),
        (true, false) => (Request::StopRunners, HaltCause::StopCommand),
        (true, true) => (Request::Shutdown, HaltCause::HostShutdown),
    };
    // The functions that wait for a lock return `Err(None)` for a timeout. This closure turns that `None` into a `Failure`.
    let failure_or_timeout = |failure: Option<Failure>| failure.unwrap_or_else(|| timeout_failure(&args));
    let agent_exit = timeout_at(deadline, end_agent(&dir, &socket_dir, request));
    let _data_dir_lock = agent_exit.await.map_err(|_| timeout_failure(&args))?.map_err(failure_or_timeout)?;
    // Lock the socket directory too. An agent that was started with a copy of the data directory locks only the copy, but uses
    // the same socket directory.
    let _socket_dir_lock =
        wait_for_lock(deadline, || lock_socket_dir(&socket_dir)).await.map_err(failure_or_timeout)?;
    if !args.runners {
        return Ok("the agent has ended; its runners keep running".into());
    }
    // Stop the runners that the agent did not stop, for example because it was dead.
    let stopped_count =
        timeout_at(deadline, stop_remaining_runners(&dir, &membership, socket_dir, halt_cause.reason()))
            .await
            .map_err(|_| timeout_failure(&args))??;
    Ok(match stopped_count {
        0 => "the agent and its runners have ended".into(),
        count => format!("the agent had died; {count} of its runners were stopped"),
    })
}

/// Repeats the request until the agent has exited, and returns the lock on the data directory that the agent held. Repeating is
/// needed because a starting agent takes that lock before it can accept requests.
async fn end_agent(dir: &DataDir, socket_dir: &Path, request: Request) -> Result<Lock, Option<Failure>> {
    loop {
        let retry_at = match control::send_request(&[dir.root(), socket_dir], request).await {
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
            result => return result,
        }
    }
}

fn timeout_failure(args: &args::Stop) -> Failure {
    let cause = format!("not done within {}", humantime::format_duration(args.timeout));
    let next = "run the command again with a longer --timeout; the stop continues in the meantime";
    Failure::new(Code::Timeout, "the agent or a runner has not ended yet", cause, next)
}

/// Retries `try_lock` until it succeeds. Returns `Err(None)` when the deadline has passed.
async fn wait_for_lock(
    deadline: Instant,
    try_lock: impl Fn() -> Result<Lock, LockError>,
) -> Result<Lock, Option<Failure>> {
    loop {
        match try_lock() {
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

/// Stops every runner of the data directory that is still running, and returns how many there were. The caller must hold the
/// directory's lock.
async fn stop_remaining_runners(
    dir: &DataDir,
    membership: &Membership,
    socket_dir: PathBuf,
    reason: &'static str,
) -> Result<usize, Failure> {
    // The launcher starts shims, and reconnects to running ones.
    let launcher = build_launcher(membership, socket_dir);
    let registry = Arc::new(Registry::new(dir.clone()));
    // `adopt_all` connects to the running shims and puts the connections in the registry. It lists a runner as `unresolved` if
    // the shim is unresponsive or the runner's state is unknown. `DurableCounters` records how far the previous agent process had
    // followed the cluster's instructions. Stopping runners does not depend on that, so the default value is enough.
    let adopted = adopt_all(&launcher, &registry, DurableCounters::default())
        .await
        .map_err(|error| Failure::from_error(Code::Generic, &error, "check the data directory"))?;
    let mut tasks = JoinSet::new();
    let clients = registry.drain();
    let running_count = clients.len() + adopted.unresolved.len();
    for (key, client) in clients {
        tasks.spawn(stop_runner(launcher.clone(), dir.clone(), key, Some(client), reason));
    }
    for key in adopted.unresolved {
        tasks.spawn(stop_runner(launcher.clone(), dir.clone(), key, None, reason));
    }
    while let Some(result) = tasks.join_next().await {
        if let Err(error) = result {
            warn!(%error, "a runner could not be stopped");
        }
    }
    Ok(running_count)
}

/// Stops one runner and lets its shim exit. The record of how the runner ended stays on disk,
/// and the agent reports it to the cluster after its next start.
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
                Err(error) => {
                    warn!(runner = %key, error = format_error_chain(&error), "the shim does not answer")
                }
            }
        }
        // If the shim has died, `inspect` also kills the runner's remaining processes.
        match inspect(&launcher, &dir, &key).await {
            Ok(DirectoryState::Live(reconnected, _)) => client = Some(reconnected),
            Ok(DirectoryState::Unresponsive(_, cause)) => {
                let force =
                    signalled_at.is_some_and(|signalled_at| signalled_at.elapsed() > UNRESPONSIVE_TIMEOUT);
                signalled_at.get_or_insert_with(Instant::now);
                warn!(runner = %key, cause, force, "the shim does not respond, so it is sent a signal");
                // Each epoch has its own directory, in which a file identifies the shim's process.
                if let Err(error) = launcher.signal_shim(&dir.epoch_dir(&key), force) {
                    warn!(runner = %key, %error, "the runner's directory cannot be read");
                }
                tokio::time::sleep(SHIM_POLL).await;
            }
            Ok(DirectoryState::Ended(_) | DirectoryState::NotStarted) => return,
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
