//! The tasks that talk to one runner's shim: they start it or reconnect to it, relay its reports to the supervisor, stop it, and let it
//! exit. A *shim* is the process that owns one runner's terminal and outlives the agent. The [`Registry`] holds the connections to all
//! reachable shims.
//!
//! The supervisor is the part of the agent that decides which runners to start and stop. A shim's *lease* is the deadline at which it
//! kills its runner, together with its policy for lost contact with the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use stratavore_proto::v1;
use stratavore_settings::chain;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::Input;
use super::deadlines::{self, Deadlines};
use crate::adopt::{Found, inspect};
use crate::disk::is_no_space;
use crate::dismiss::dismiss;
use crate::epoch::RunnerKey;
use crate::registry::Registry;
use crate::runner::{self, Client, ClientError, FencePreference, Launcher, StartError, StartSpec};
use crate::sessions::Sessions;
use crate::shim::{diagnosis, wire};
use crate::supervisor::{Deadline, RunnerEvent};

/// Pause before retrying a directory that could not be read, or a shim that did not accept a request.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The time between SIGTERM and SIGKILL, unless the start request specifies it.
const KILL_GRACE: Duration = Duration::from_secs(3);

/// How long an unresponsive shim has for a stop request before it is killed: killing one that is merely slow on a loaded host loses the
/// session's final output.
const STOP_TIMEOUT: Duration = Duration::from_secs(16);

/// The stop requests for runners whose shim is unreachable: the `force` flag, and when the shim was first signalled.
#[derive(Debug, Default)]
pub(super) struct PendingStops(Mutex<BTreeMap<RunnerKey, (bool, Option<Instant>)>>);

impl PendingStops {
    fn insert(&self, key: &RunnerKey, force: bool) {
        let mut stops = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stops.entry(key.clone()).or_default().0 |= force;
    }

    fn remove(&self, key: &RunnerKey) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
    }

    /// `Some(force)` when the unreachable shim of `key` must be signalled now: first as requested, and by force after [`STOP_TIMEOUT`].
    fn due(&self, key: &RunnerKey) -> Option<bool> {
        let mut stops = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (force, since) = stops.get_mut(key)?;
        match since {
            None => {
                *since = Some(Instant::now());
                Some(*force)
            }
            Some(since) => (*force || since.elapsed() > STOP_TIMEOUT).then_some(true),
        }
    }
}

/// What the tasks of all runners share.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) launcher: Launcher,
    pub(super) registry: Arc<Registry>,
    pub(super) sessions: Arc<Sessions>,
    /// The queue of events for the supervisor.
    pub(super) inputs: mpsc::Sender<Input>,
    /// The new deadlines that have yet to be sent to shims.
    pub(super) deadlines: Deadlines,
    pub(super) stops: PendingStops,
}

impl Context {
    pub(super) async fn send_event(&self, key: &RunnerKey, event: RunnerEvent) {
        // The receiver is dropped only when the process ends.
        let _ended = self.inputs.send(Input::Runner(key.clone(), event)).await;
    }
}

/// Starts the shim and relays its reports. If the directory already has a shim, this connects to it instead, so starting is idempotent.
pub(super) async fn start(
    context: Arc<Context>,
    key: RunnerKey,
    mut start: v1::RunnerStart,
    deadline: Deadline,
) {
    let uid = match Box::pin(context.sessions.prepare_start(&key, &mut start)).await {
        Ok(uid) => uid,
        Err(error) => {
            return context.send_event(&key, RunnerEvent::StartDeferred { cause: error.to_string() }).await;
        }
    };
    let lease = wire::Lease { deadline_ns: deadline.to_wire(), keep: start.keep, hold_ms: start.hold_ms };
    let kill_grace = match start.kill_grace_ms {
        0 => KILL_GRACE,
        ms => Duration::from_millis(ms),
    };
    let spec = StartSpec {
        runner: key.runner().to_owned(),
        epoch: key.epoch().into(),
        start,
        kill_grace,
        // The fence is the means by which all of the runner's processes can be killed, such as a cgroup.
        fence: FencePreference::Auto,
        lease,
        uid,
    };
    let dir = context.registry.dir().runner(&key);
    let started = Instant::now();
    match context.launcher.start(&dir, spec).await {
        Ok(client) => {
            let ready_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            info!(runner = %key, pid = client.observation().pid, ready_us, "started");
            context.registry.insert(key.clone(), client.clone());
            relay_reports(context, key, client).await;
        }
        Err(StartError::Failed(report)) => context.send_event(&key, RunnerEvent::Observed(*report)).await,
        // The command may be running nevertheless. `readopt` finds that out from the runner's directory.
        Err(StartError::Exists | StartError::Timeout | StartError::Connect(_)) => readopt(context, key).await,
        Err(error) => context.send_event(&key, RunnerEvent::StartDeferred { cause: cause_of(&error) }).await,
    }
}

fn cause_of(error: &StartError) -> String {
    let no_space = match error {
        StartError::Spawn(error) => is_no_space(error),
        // The shim reports its error as text; error 28 is ENOSPC.
        StartError::Shim(text) => text.contains("os error 28"),
        _ => false,
    };
    if no_space {
        format!("disk_full: {}", chain(error))
    } else if let StartError::Spawn(error) = error {
        diagnosis::system(error)
    } else {
        chain(error)
    }
}

/// Relays every report of a shim to the supervisor, until the runner has ended. The shim must be in the registry.
pub(super) async fn relay_reports(context: Arc<Context>, key: RunnerKey, client: Client) {
    let mut watch = client.watch();
    let lease = deadlines::shim_lease(client.lease());
    drop(client);
    let mut lease_reported = false;
    loop {
        let report = watch.borrow_and_update().clone();
        let ended = matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed);
        if ended {
            context.stops.remove(&key);
            store_exit_record(&context, &key, report.clone()).await;
        }
        context.send_event(&key, RunnerEvent::Observed(report)).await;
        if ended {
            return;
        }
        if !std::mem::replace(&mut lease_reported, true) {
            context.send_event(&key, RunnerEvent::LeaseReported(Some(lease))).await;
        }
        if watch.changed().await.is_err() {
            break;
        }
    }
    warn!(runner = %key, "the shim no longer answers; reading its directory instead");
    context.registry.remove(&key);
    Box::pin(readopt(context, key)).await;
}

/// Makes sure that the exit record is in the data directory; a shim that was started before the directory was moved writes it
/// elsewhere.
async fn store_exit_record(context: &Context, key: &RunnerKey, ended: v1::Observation) {
    let dir = context.registry.dir().runner(key);
    let stored = tokio::task::spawn_blocking(move || runner::store_exit_record(&dir, &ended)).await;
    if let Ok(Err(error)) = stored {
        warn!(runner = %key, %error, "the runner's output cannot be copied into the data directory");
    }
}

/// Reads the runner's directory repeatedly, until its shim is reachable, it has ended, or it turns out never to have started.
pub(super) async fn readopt(context: Arc<Context>, key: RunnerKey) {
    let mut warned = false;
    loop {
        match inspect(&context.launcher, context.registry.dir(), &key).await {
            Ok(Found::Unresponsive(report, cause)) => {
                if !std::mem::replace(&mut warned, true) {
                    warn!(runner = %key, cause, "the runner keeps running, but its shim does not respond; only `kill` works");
                    context.send_event(&key, RunnerEvent::Readopted(report)).await;
                }
                if let Some(force) = context.stops.due(&key)
                    && let Err(error) =
                        context.launcher.signal_shim(&context.registry.dir().runner(&key), force)
                {
                    warn!(runner = %key, %error, "the runner cannot be stopped yet");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Ok(Found::Live(client, report)) => {
                context.stops.remove(&key);
                context.registry.insert(key.clone(), client.clone());
                context.send_event(&key, RunnerEvent::Readopted(report)).await;
                return relay_reports(context, key, client).await;
            }
            Ok(Found::Ended(report)) => {
                context.stops.remove(&key);
                return context.send_event(&key, RunnerEvent::Observed(report)).await;
            }
            Ok(Found::NotStarted) => {
                let cause = "the shim left no trace".to_owned();
                return context.send_event(&key, RunnerEvent::StartDeferred { cause }).await;
            }
            Err(error) => {
                warn!(runner = %key, error, "the runner's directory cannot be read yet");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Forwards a stop until the shim has accepted it or has exited; [`relay_reports`] reports the end.
pub(super) async fn stop(context: Arc<Context>, key: RunnerKey, force: bool, reason: String) {
    let since = Instant::now();
    loop {
        // Without a connection, `readopt` is polling the directory; it finds the request here and signals the shim.
        let Some(client) = context.registry.client(&key) else { return context.stops.insert(&key, force) };
        match client.stop(force, &reason).await {
            Ok(()) | Err(ClientError::Gone) => return,
            Err(ClientError::Timeout) if since.elapsed() > STOP_TIMEOUT => {
                warn!(runner = %key, "the shim does not answer the stop request and is killed");
                let dir = context.registry.dir().runner(&key);
                let kill = true;
                if context.launcher.signal_shim(&dir, kill).is_ok_and(|was_running| was_running) {
                    return;
                }
            }
            Err(error) => {
                warn!(runner = %key, error = chain(&error), "the shim did not accept the stop request");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Lets the shim exit after the cluster has acknowledged the runner's end. The runner's directory is marked as acknowledged only after
/// the shim has exited, because a marked directory is never checked for a shim again.
pub(super) async fn dismiss_shim(context: Arc<Context>, key: RunnerKey) {
    let client = match context.registry.remove(&key) {
        Some(client) => Some(client),
        // There is no connection to the shim, but it may still be running.
        None => match inspect(&context.launcher, context.registry.dir(), &key).await {
            Ok(Found::Live(client, _)) => Some(client),
            Ok(Found::Ended(_) | Found::NotStarted | Found::Unresponsive(..)) => None,
            Err(error) => {
                return warn!(runner = %key, error, "the directory of an ended runner cannot be read");
            }
        },
    };
    if let Some(client) = client
        && let Err(error) = dismiss(client).await
    {
        return warn!(runner = %key, error = chain(&error), "an ended runner's shim does not exit");
    }
    // The receiver is dropped only when the process ends. The next agent then reports the runner's end again.
    let _ended = context.inputs.send(Input::ShimExited(key)).await;
}

/// Reads the exit record of a runner that the cluster asks about. If there is no directory, or an unused one, the runner ran before the
/// data directory was restored: its remaining processes are killed and an exit record is written.
pub(super) async fn reread_exit(context: Arc<Context>, key: RunnerKey) {
    let dir = context.registry.dir().runner(&key);
    let found = if dir.exists() {
        inspect(&context.launcher, context.registry.dir(), &key).await
    } else {
        Ok(Found::NotStarted)
    };
    match found {
        Ok(Found::Ended(report)) => context.send_event(&key, RunnerEvent::ExitReread(report)).await,
        Ok(Found::NotStarted) => match context.launcher.record_unknown_end(&dir, &key).await {
            Ok(report) => context.send_event(&key, RunnerEvent::ExitReread(report)).await,
            Err(error) => warn!(runner = %key, %error, "the end of a lost runner cannot be recorded"),
        },
        Ok(Found::Live(..) | Found::Unresponsive(..)) => {
            warn!(runner = %key, "an acknowledged end has no record")
        }
        Err(error) => warn!(runner = %key, error, "the record of an acknowledged end cannot be read"),
    }
}
