//! `stop`: ends a running agent, and with `--runners` everything on this host, with or without agent and nodes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use stratavore_proto::v1;
use stratavore_settings::chain;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use crate::adopt::{Found, adopt_all, look};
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
use crate::sockets::{choose, launcher, noted};
use crate::supervisor::Finish;
use crate::watermarks::Watermarks;

/// Poll interval for the lock of an agent that is exiting.
const LOCK_POLL: Duration = Duration::from_millis(20);

/// Delay before the request is repeated to an agent that has not answered.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The same when its socket is unreachable: it may exit on its own.
const CANNOT_ASK: Duration = Duration::from_secs(5);

/// Poll interval for a directory whose shim is starting.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// How long an unreachable shim has to end its runner gracefully.
const SILENT_TIMEOUT: Duration = Duration::from_secs(8);

/// Stops the agent of `args.data_dir`; returns a description of what was done.
pub(crate) async fn stop(args: args::Stop) -> Result<String, Failure> {
    let dir = data_dir(&args.data_dir)?;
    let membership = Membership::load(&dir).map_err(|error| Failure::of(Code::Usage, &error, JOIN_FIRST))?;
    let deadline = Instant::now() + args.timeout;
    let sockets = noted(&dir).filter(|noted| noted.is_dir()).map_or_else(|| choose(&membership), Ok)?;
    let (request, finish) = match (args.runners, args.shutdown) {
        (false, _) => (Request::Leave, Finish::HostStopped),
        (true, false) => (Request::StopRunners, Finish::HostStopped),
        (true, true) => (Request::Shutdown, Finish::HostShutdown),
    };
    let late = |failure: Option<Failure>| failure.unwrap_or_else(|| late(&args));
    let ending = timeout_at(deadline, end_agent(&dir, &sockets, request));
    let _lock = ending.await.map_err(|_| late(None))?.map_err(late)?;
    let _host_lock = wait_for(deadline, || lock_host(&sockets)).await.map_err(late)?;
    if !args.runners {
        return Ok("the agent has ended; its runners keep running".into());
    }
    // Whatever the agent did not end, or left when it died, ends here.
    let ended = timeout_at(deadline, stop_left(&dir, &membership, sockets, finish.reason()))
        .await
        .map_err(|_| late(None))??;
    Ok(match ended {
        0 => "the agent and its runners have ended".into(),
        ended => format!("the agent had died; {ended} of its runners were stopped"),
    })
}

/// Repeats the request until the agent has exited; returns the lock that it held. A starting agent holds its lock before it accepts
/// requests.
async fn end_agent(dir: &DataDir, sockets: &Path, request: Request) -> Result<Lock, Option<Failure>> {
    loop {
        let again = match control::ask(&[dir.root(), sockets], request).await {
            Ok(true) => {
                info!("the agent has taken the order");
                Instant::now() + ASK_AGAIN
            }
            Ok(false) => Instant::now() + ASK_AGAIN,
            Err(error) => {
                warn!(%error, "the agent cannot be asked");
                Instant::now() + CANNOT_ASK
            }
        };
        match wait_for(again, || dir.lock()).await {
            Err(None) => {}
            ended => return ended,
        }
    }
}

fn late(args: &args::Stop) -> Failure {
    let cause = format!("not done within {}", humantime::format_duration(args.timeout));
    let next = "run it again with a longer --timeout; what was asked to stop goes on stopping";
    Failure::new(Code::Timeout, "the agent or a runner has not ended yet", cause, next)
}

/// `Err(None)` when the deadline passed.
async fn wait_for(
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
async fn stop_left(
    dir: &DataDir,
    membership: &Membership,
    sockets: PathBuf,
    reason: &'static str,
) -> Result<usize, Failure> {
    let launcher = launcher(membership, sockets);
    let registry = Arc::new(Registry::new(dir.clone()));
    let adopted = adopt_all(&launcher, &registry, Watermarks::default())
        .await
        .map_err(|error| Failure::of(Code::Generic, &error, "check the data directory"))?;
    let mut tasks = JoinSet::new();
    let clients = registry.drain();
    let living = clients.len() + adopted.open.len();
    for (key, client) in clients {
        tasks.spawn(end(launcher.clone(), dir.clone(), key, Some(client), reason));
    }
    for key in adopted.open {
        tasks.spawn(end(launcher.clone(), dir.clone(), key, None, reason));
    }
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended {
            warn!(%error, "a runner could not be stopped");
        }
    }
    Ok(living)
}

/// Runs one stop sequence to its end. The record stays for the cluster; the shim exits.
async fn end(
    launcher: Launcher,
    dir: DataDir,
    key: RunnerKey,
    mut client: Option<Client>,
    reason: &'static str,
) {
    let mut asked: Option<Instant> = None;
    loop {
        if let Some(client) = client.take() {
            match run_stop_sequence(client, reason).await {
                Ok(()) | Err(ClientError::Gone) => {}
                Err(error) => warn!(runner = %key, error = chain(&error), "the shim does not answer"),
            }
        }
        // `look` also kills a dead shim's leftovers.
        match look(&launcher, &dir, &key).await {
            Ok(Found::Live(again, _)) => client = Some(again),
            Ok(Found::Silent(_, cause)) => {
                let force = asked.is_some_and(|asked| asked.elapsed() > SILENT_TIMEOUT);
                asked.get_or_insert_with(Instant::now);
                warn!(runner = %key, cause, force, "the shim does not respond, so it is sent a signal");
                if let Err(error) = launcher.end(&dir.runner(&key), force) {
                    warn!(runner = %key, %error, "its directory cannot be read");
                }
                tokio::time::sleep(LOOK_PAUSE).await;
            }
            Ok(Found::Ended(_) | Found::Intent) => return,
            Err(error) => {
                warn!(runner = %key, error, "the state of the runner's directory cannot be determined yet");
                tokio::time::sleep(LOOK_PAUSE).await;
            }
        }
    }
}

async fn run_stop_sequence(client: Client, reason: &str) -> Result<(), ClientError> {
    let mut watch = client.watch();
    if !is_over(&watch.borrow_and_update().clone()) {
        client.stop(false, reason).await?;
    }
    while !is_over(&watch.borrow_and_update().clone()) {
        watch.changed().await.map_err(|_| ClientError::Gone)?;
    }
    dismiss(client).await
}

fn is_over(report: &v1::Observation) -> bool {
    matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed)
}
