//! One task per runner: starts or re-adopts its shim, then relays the shim's reports until the end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use stratavore_proto::v1;
use stratavore_settings::chain;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::Input;
use super::deadlines::{self, Deadlines};
use crate::adopt::{Found, look};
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

/// Time between the stages of a stop sequence, unless the request specifies it.
const KILL_GRACE: Duration = Duration::from_secs(3);

/// How long an unresponsive shim has for a stop request before it is killed: killing one that is merely slow on a loaded host loses the
/// session's final output.
const STOP_TIMEOUT: Duration = Duration::from_secs(16);

/// Stop requests that no shim has accepted: force, and since when.
#[derive(Debug, Default)]
pub(super) struct Stops(Mutex<BTreeMap<RunnerKey, (bool, Option<Instant>)>>);

impl Stops {
    fn note(&self, key: &RunnerKey, force: bool) {
        let mut stops = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stops.entry(key.clone()).or_default().0 |= force;
    }

    fn forget(&self, key: &RunnerKey) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
    }

    /// What to do about `key` now: `Some(force)` when it must be ended without its shim's socket.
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
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) deadlines: Deadlines,
    pub(super) stops: Stops,
}

impl Context {
    pub(super) async fn tell(&self, key: &RunnerKey, event: RunnerEvent) {
        // The shell is gone only when the process ends.
        let _ended = self.inputs.send(Input::Runner(key.clone(), event)).await;
    }
}

/// Starts the shim and follows it. A directory that already has one is adopted instead: starting is idempotent.
pub(super) async fn start(
    context: Arc<Context>,
    key: RunnerKey,
    mut start: v1::RunnerStart,
    deadline: Deadline,
) {
    let uid = match Box::pin(context.sessions.begin(&key, &mut start)).await {
        Ok(uid) => uid,
        Err(error) => {
            return context.tell(&key, RunnerEvent::StartDeferred { cause: error.to_string() }).await;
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
        fence: FencePreference::Auto,
        lease,
        uid,
    };
    let dir = context.registry.dir().runner(&key);
    let before = Instant::now();
    match context.launcher.start(&dir, spec).await {
        Ok(client) => {
            let ready_us = u64::try_from(before.elapsed().as_micros()).unwrap_or(u64::MAX);
            info!(runner = %key, pid = client.observation().pid, ready_us, "started");
            context.registry.insert(key.clone(), client.clone());
            follow(context, key, client).await;
        }
        Err(StartError::Failed(report)) => context.tell(&key, RunnerEvent::Observed(*report)).await,
        // Something may be running: the directory shows what.
        Err(StartError::Exists | StartError::Mute | StartError::Connect(_)) => readopt(context, key).await,
        Err(error) => context.tell(&key, RunnerEvent::StartDeferred { cause: cause_of(&error) }).await,
    }
}

fn cause_of(error: &StartError) -> String {
    let no_space = match error {
        StartError::Spawn(error) => is_no_space(error),
        // The shim's own words.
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

/// Relays every change of a running shim that is in the registry.
pub(super) async fn follow(context: Arc<Context>, key: RunnerKey, client: Client) {
    let mut watch = client.watch();
    let held = deadlines::held(client.lease());
    drop(client);
    let mut told = false;
    loop {
        let report = watch.borrow_and_update().clone();
        let ended = matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed);
        if ended {
            context.stops.forget(&key);
            settle(&context, &key, report.clone()).await;
        }
        context.tell(&key, RunnerEvent::Observed(report)).await;
        if ended {
            return;
        }
        if !std::mem::replace(&mut told, true) {
            context.tell(&key, RunnerEvent::Leased(Some(held))).await;
        }
        if watch.changed().await.is_err() {
            break;
        }
    }
    warn!(runner = %key, "the shim no longer answers; its directory is read");
    context.registry.remove(&key);
    Box::pin(readopt(context, key)).await;
}

/// Brings a record that a shim wrote elsewhere into the data directory.
async fn settle(context: &Context, key: &RunnerKey, ended: v1::Observation) {
    let dir = context.registry.dir().runner(key);
    let settled = tokio::task::spawn_blocking(move || runner::settle(&dir, &ended)).await;
    if let Ok(Err(error)) = settled {
        warn!(runner = %key, %error, "its output stays where its shim has written it");
    }
}

/// Reads the directory until it yields a result.
pub(super) async fn readopt(context: Arc<Context>, key: RunnerKey) {
    let mut silent = false;
    loop {
        match look(&context.launcher, context.registry.dir(), &key).await {
            Ok(Found::Silent(report, cause)) => {
                if !std::mem::replace(&mut silent, true) {
                    warn!(runner = %key, cause, "it keeps running, but its shim does not respond: `kill` works, nothing else does");
                    context.tell(&key, RunnerEvent::Readopted(report)).await;
                }
                if let Some(force) = context.stops.due(&key)
                    && let Err(error) = context.launcher.end(&context.registry.dir().runner(&key), force)
                {
                    warn!(runner = %key, %error, "it cannot be ended yet");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Ok(Found::Live(client, report)) => {
                context.stops.forget(&key);
                context.registry.insert(key.clone(), client.clone());
                context.tell(&key, RunnerEvent::Readopted(report)).await;
                return follow(context, key, client).await;
            }
            Ok(Found::Ended(report)) => {
                context.stops.forget(&key);
                return context.tell(&key, RunnerEvent::Observed(report)).await;
            }
            Ok(Found::Intent) => {
                let cause = "the shim left no trace".to_owned();
                return context.tell(&key, RunnerEvent::StartDeferred { cause }).await;
            }
            Err(error) => {
                warn!(runner = %key, error, "the runner's directory cannot be read yet");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Forwards a stop until the shim has accepted it or has exited; [`follow`] reports the end.
pub(super) async fn stop(context: Arc<Context>, key: RunnerKey, force: bool, reason: String) {
    let since = Instant::now();
    loop {
        // The task that checks its directory ends it if its shim is running but stays unresponsive.
        let Some(client) = context.registry.client(&key) else { return context.stops.note(&key, force) };
        match client.stop(force, &reason).await {
            Ok(()) | Err(ClientError::Gone) => return,
            Err(ClientError::Mute) if since.elapsed() > STOP_TIMEOUT => {
                warn!(runner = %key, "its shim does not take the order to stop and is killed");
                let dir = context.registry.dir().runner(&key);
                if context.launcher.end(&dir, true).is_ok_and(|lives| lives) {
                    return;
                }
            }
            Err(error) => {
                warn!(runner = %key, error = chain(&error), "the shim did not take the order to stop");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Dismisses the shim of an acknowledged end. The directory is marked only after that: marking it first could leave a shim that is never
/// checked again.
pub(super) async fn reap(context: Arc<Context>, key: RunnerKey) {
    let client = match context.registry.remove(&key) {
        Some(client) => Some(client),
        // No shim was reached so far; a running one must still not be left behind.
        None => match look(&context.launcher, context.registry.dir(), &key).await {
            Ok(Found::Live(client, _)) => Some(client),
            Ok(Found::Ended(_) | Found::Intent | Found::Silent(..)) => None,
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
    // The shell is gone only when the process ends; the runner's end is then reported and acknowledged again.
    let _ended = context.inputs.send(Input::Reaped(key)).await;
}

/// Rereads the record of an acknowledged end. If there is nothing, or only the start intent, the cluster knows of something that once
/// ran: its end is proven and recorded.
pub(super) async fn recall(context: Arc<Context>, key: RunnerKey) {
    let dir = context.registry.dir().runner(&key);
    let found = if dir.exists() {
        look(&context.launcher, context.registry.dir(), &key).await
    } else {
        Ok(Found::Intent)
    };
    match found {
        Ok(Found::Ended(report)) => context.tell(&key, RunnerEvent::Recalled(report)).await,
        Ok(Found::Intent) => match context.launcher.lose(&dir, &key).await {
            Ok(report) => context.tell(&key, RunnerEvent::Recalled(report)).await,
            Err(error) => warn!(runner = %key, %error, "the end of a lost runner cannot be recorded"),
        },
        Ok(Found::Live(..) | Found::Silent(..)) => warn!(runner = %key, "an acknowledged end has no record"),
        Err(error) => warn!(runner = %key, error, "the record of an acknowledged end cannot be read"),
    }
}
