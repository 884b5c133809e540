//! The host agent's tasks that talk to one runner's shim. The tasks start the shim or reconnect to it, relay its reports to the
//! supervisor, pass stop requests to it, and let it exit. The [`Registry`] holds the connections to all reachable shims.
//!
//! The *supervisor* is the part of the host agent that decides which runners to start and stop. The *exit record* is the file in
//! a runner's directory that says how the runner ended.
//!
//! A runner's *policy* says what happens when the host loses contact with the cluster: the runner either stops after `hold_ms`,
//! or keeps running (`keep`). From the policy, the supervisor computes a *deadline*, at which the shim kills the runner. A `keep`
//! runner has no deadline once the cluster knows that the runner is running. A shim's *lease* holds both the deadline and the
//! policy. The shim stores the policy only so that a restarted host agent can read it back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stratavore_proto::v1;
use stratavore_settings::format_error_chain;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::Input;
use super::deadlines::{self, Deadlines};
use crate::epoch::RunnerKey;
use crate::event_loop::adopt::{DirectoryState, inspect};
use crate::event_loop::dismiss::dismiss;
use crate::event_loop::registry::Registry;
use crate::machine::disk::is_no_space;
use crate::runner::{self, Client, ClientError, FencePreference, Launcher, StartError, StartSpec};
use crate::sessions::Sessions;
use crate::shim::{diagnosis, wire};
use crate::supervisor::{Deadline, RunnerEvent};

/// Pause before retrying a directory that could not be read, or a shim that did not accept a request.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The time between SIGTERM and SIGKILL, unless the start request specifies it.
const KILL_GRACE: Duration = Duration::from_secs(3);

/// How long to wait for a shim to respond to a stop request before killing the shim. The wait is long because the shim might only
/// be slow on a loaded host, and killing it loses the runner's final output.
const STOP_TIMEOUT: Duration = Duration::from_secs(16);

/// The stop requests for runners whose shim is unreachable. Each value holds the request's `force` flag and the time at which
/// the shim was first signalled. `force` asks for SIGKILL instead of SIGTERM.
#[derive(Debug, Default)]
pub(super) struct PendingStops(Mutex<BTreeMap<RunnerKey, (bool, Option<Instant>)>>);

impl PendingStops {
    fn insert(&self, key: &RunnerKey, force: bool) {
        let mut stops = self.0.lock();
        stops.entry(key.clone()).or_default().0 |= force;
    }

    fn remove(&self, key: &RunnerKey) {
        self.0.lock().remove(key);
    }

    /// Returns `Some(force)` if the unreachable shim of `key` must be signalled now. The first signal uses the `force` flag of
    /// the request. After [`STOP_TIMEOUT`], `force` is always true.
    fn signal_due(&self, key: &RunnerKey) -> Option<bool> {
        let mut stops = self.0.lock();
        let (force, first_signalled_at) = stops.get_mut(key)?;
        match first_signalled_at {
            None => {
                *first_signalled_at = Some(Instant::now());
                Some(*force)
            }
            Some(at) => (*force || at.elapsed() > STOP_TIMEOUT).then_some(true),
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
        let _ignored = self.inputs.send(Input::Runner(key.clone(), event)).await;
    }
}

/// Starts the shim and relays its reports. If the runner's directory already belongs to a shim, this connects to that shim
/// instead, so starting is idempotent.
pub(super) async fn start(
    context: Arc<Context>,
    key: RunnerKey,
    mut request: v1::RunnerStart,
    deadline: Deadline,
) {
    // On a weak host, the cluster orders `stop` only for a sandbox that works in a user namespace.
    let fence = if request.sandbox.is_some() && !request.keep {
        FencePreference::AnyStrong
    } else {
        FencePreference::Auto
    };
    // An engine outside the runner's cgroup might run a container, so only a sandbox is frozen (rule P31).
    let is_task = request.sandbox.as_ref().is_some_and(|sandbox| sandbox.unattended && !sandbox.is_container);
    let freezes = is_task && !request.keep;
    // This sets up the runner's API keys and, if the runner is isolated, the Unix account whose uid it returns.
    let uid = match Box::pin(context.sessions.prepare_start(&key, &mut request)).await {
        Ok(uid) => uid,
        Err(error) => {
            return context.send_event(&key, RunnerEvent::ShimStartFailed { cause: error.to_string() }).await;
        }
    };
    let lease = wire::Lease {
        deadline_ns: deadline.to_wire(),
        keep: request.keep,
        hold_ms: request.hold_ms,
        freezes,
    };
    let kill_grace = match request.kill_grace_ms {
        0 => KILL_GRACE,
        ms => Duration::from_millis(ms),
    };
    let spec = StartSpec {
        runner: key.runner_id().to_owned(),
        epoch: key.epoch().into(),
        start: request,
        kill_grace,
        fence,
        lease,
        uid,
    };
    let dir = context.registry.data_dir().epoch_dir(&key);
    let started_at = Instant::now();
    match context.launcher.start(&dir, spec).await {
        Ok(client) => {
            let ready_us = u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
            info!(runner = %key, pid = client.observation().pid, ready_us, "started");
            context.registry.insert(key.clone(), client.clone());
            relay_reports(context, key, client).await;
        }
        Err(StartError::Failed(report)) => context.send_event(&key, RunnerEvent::Observed(*report)).await,
        // The command might be running despite the error. `reconnect` finds out by reading the runner's directory.
        Err(StartError::Exists | StartError::Timeout | StartError::Connect(_)) => {
            reconnect(context, key).await
        }
        Err(error) => {
            context
                .send_event(&key, RunnerEvent::ShimStartFailed { cause: describe_start_error(&error) })
                .await
        }
    }
}

fn describe_start_error(error: &StartError) -> String {
    let is_disk_full = match error {
        StartError::Spawn(error) => is_no_space(error),
        // The shim reports its error as text; error 28 is ENOSPC.
        StartError::Shim(text) => text.contains("os error 28"),
        _ => false,
    };
    if is_disk_full {
        format!("disk_full: {}", format_error_chain(error))
    } else if let StartError::Spawn(error) = error {
        diagnosis::describe_system_error(error)
    } else {
        format_error_chain(error)
    }
}

/// Relays every report of a shim to the supervisor, until the runner has ended. The shim must be in the registry.
pub(super) async fn relay_reports(context: Arc<Context>, key: RunnerKey, client: Client) {
    let mut watch = client.watch();
    let lease = deadlines::lease_from_wire(client.lease());
    drop(client);
    let mut has_reported_lease = false;
    loop {
        let report = watch.borrow_and_update().clone();
        let has_ended = matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed);
        if has_ended {
            context.stops.remove(&key);
            store_exit_record(&context, &key, report.clone()).await;
        }
        context.send_event(&key, RunnerEvent::Observed(report)).await;
        if has_ended {
            return;
        }
        if !std::mem::replace(&mut has_reported_lease, true) {
            context.send_event(&key, RunnerEvent::DeadlineReported(Some(lease))).await;
        }
        if watch.changed().await.is_err() {
            break;
        }
    }
    warn!(runner = %key, "the shim no longer answers; reading its directory instead");
    context.registry.remove(&key);
    Box::pin(reconnect(context, key)).await;
}

/// Makes sure that the exit record and the runner's output log are in the host agent's data directory. If the data directory was
/// moved after the shim started, the shim has written them elsewhere, and they are copied from there.
async fn store_exit_record(context: &Context, key: &RunnerKey, final_report: v1::Observation) {
    let dir = context.registry.data_dir().epoch_dir(key);
    let stored = tokio::task::spawn_blocking(move || runner::store_exit_record(&dir, &final_report)).await;
    if let Ok(Err(error)) = stored {
        warn!(runner = %key, %error, "the runner's output cannot be copied into the data directory");
    }
}

/// Reads the runner's directory repeatedly, until the shim is reachable, the runner has ended, or the runner turns out never to
/// have started. Reports the outcome to the supervisor. If the shim is reachable, this goes on to relay its reports.
pub(super) async fn reconnect(context: Arc<Context>, key: RunnerKey) {
    let mut has_warned = false;
    loop {
        match inspect(&context.launcher, context.registry.data_dir(), &key).await {
            Ok(DirectoryState::Unresponsive(report, cause)) => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(runner = %key, cause, "the runner keeps running, but its shim does not respond; only `stratavore kill` works");
                    context.send_event(&key, RunnerEvent::Reconnected(report)).await;
                }
                if let Some(force) = context.stops.signal_due(&key)
                    && let Err(error) =
                        context.launcher.signal_shim(&context.registry.data_dir().epoch_dir(&key), force)
                {
                    warn!(runner = %key, %error, "the runner cannot be stopped yet");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Ok(DirectoryState::Live(client, report)) => {
                context.stops.remove(&key);
                context.registry.insert(key.clone(), client.clone());
                context.send_event(&key, RunnerEvent::Reconnected(report)).await;
                return relay_reports(context, key, client).await;
            }
            Ok(DirectoryState::Ended(report)) => {
                context.stops.remove(&key);
                return context.send_event(&key, RunnerEvent::Observed(report)).await;
            }
            Ok(DirectoryState::NotStarted) => {
                let cause = "the shim left no trace".to_owned();
                return context.send_event(&key, RunnerEvent::ShimStartFailed { cause }).await;
            }
            Err(error) => {
                warn!(runner = %key, error, "the runner's directory cannot be read yet");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Sends a stop request to the shim, and retries until the shim has accepted the request or has exited. [`relay_reports`] then
/// reports the runner's end.
pub(super) async fn stop(context: Arc<Context>, key: RunnerKey, force: bool, mut reason: String) {
    if reason == crate::supervisor::DRAINED {
        // Clients compare the whole reason of an exit.
        reason.truncate(reason.find(':').unwrap_or(reason.len()));
        if !force {
            context.sessions.await_running_call(&key).await;
        }
    }
    let requested_at = Instant::now();
    loop {
        // Without a connection, `reconnect` is polling the runner's directory. It finds the request in `stops` and signals the
        // shim.
        let Some(client) = context.registry.client(&key) else { return context.stops.insert(&key, force) };
        match client.stop(force, &reason).await {
            Ok(()) | Err(ClientError::Gone) => return,
            Err(ClientError::Timeout) if requested_at.elapsed() > STOP_TIMEOUT => {
                warn!(runner = %key, "the shim does not answer the stop request and is killed");
                let dir = context.registry.data_dir().epoch_dir(&key);
                let force_kill = true;
                if context.launcher.signal_shim(&dir, force_kill).is_ok_and(|was_running| was_running) {
                    return;
                }
            }
            Err(error) => {
                warn!(runner = %key, error = format_error_chain(&error), "the shim did not accept the stop request");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Makes one attempt. The supervisor asks again at the next report or full list, as long as the state differs.
pub(super) async fn set_paused(context: Arc<Context>, key: RunnerKey, paused: bool) {
    let Some(client) = context.registry.client(&key) else { return };
    if let Err(error) = client.set_paused(paused).await {
        warn!(runner = %key, paused, error = format_error_chain(&error), "the shim did not accept the pause request");
    }
}

/// Lets the shim exit after the cluster has acknowledged the runner's end. Then sends `Input::ShimExited`, which causes the
/// runner's directory to be marked as acknowledged. The order matters, because the host agent never again looks for a running
/// shim in a marked directory.
pub(super) async fn dismiss_shim(context: Arc<Context>, key: RunnerKey) {
    let client = match context.registry.remove(&key) {
        Some(client) => Some(client),
        // There is no connection to the shim, but it may still be running.
        None => match inspect(&context.launcher, context.registry.data_dir(), &key).await {
            Ok(DirectoryState::Live(client, _)) => Some(client),
            Ok(DirectoryState::Ended(_) | DirectoryState::NotStarted | DirectoryState::Unresponsive(..)) => {
                None
            }
            Err(error) => {
                return warn!(runner = %key, error, "the directory of an ended runner cannot be read");
            }
        },
    };
    if let Some(client) = client
        && let Err(error) = dismiss(client).await
    {
        return warn!(runner = %key, error = format_error_chain(&error), "an ended runner's shim does not exit");
    }
    // The receiver is dropped only when the process ends. The directory then stays unmarked, so the host agent reports the
    // runner's end again after its restart.
    let _ignored = context.inputs.send(Input::ShimExited(key)).await;
}

/// Reads a runner's exit record from disk and passes it to the supervisor. This is needed when the cluster asks about a runner
/// that the supervisor no longer has in memory, usually because the cluster has already acknowledged the runner's end.
///
/// The host agent might also have lost its files about the runner, for example because the data directory was restored from an
/// older backup. The runner's directory is then missing, or no shim has run in it. In that case this function kills the runner's
/// remaining processes and writes an exit record.
pub(super) async fn reread_exit(context: Arc<Context>, key: RunnerKey) {
    let dir = context.registry.data_dir().epoch_dir(&key);
    let found = if dir.exists() {
        inspect(&context.launcher, context.registry.data_dir(), &key).await
    } else {
        Ok(DirectoryState::NotStarted)
    };
    match found {
        Ok(DirectoryState::Ended(report)) => context.send_event(&key, RunnerEvent::ExitReread(report)).await,
        Ok(DirectoryState::NotStarted) => match context.launcher.record_unknown_end(&dir, &key).await {
            Ok(report) => context.send_event(&key, RunnerEvent::ExitReread(report)).await,
            Err(error) => warn!(runner = %key, %error, "the end of a lost runner cannot be recorded"),
        },
        Ok(DirectoryState::Live(..) | DirectoryState::Unresponsive(..)) => {
            warn!(runner = %key, "the runner's end was acknowledged, but it has no exit record")
        }
        Err(error) => warn!(runner = %key, error, "the exit record of an ended runner cannot be read"),
    }
}
