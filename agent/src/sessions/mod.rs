//! Runs the sessions of AI coding programs on this host. A session run is one start of a session here, identified by its epoch. For each
//! run, this host's agent brings the session's files here and takes checkpoints (snapshots) of the work tree. It also copies the
//! program's transcripts into a journal, an append-only log, and uploads that to the store on the nodes.
//!
//! The code that supervises runners knows nothing of sessions. A session's runner starts at once. Its command is
//! [`entrypoint::session`], which waits until the files are there. So the runner can be stopped, is killed if the host loses contact
//! with the cluster, and shows its progress like any other command.

mod checkpoints;
pub mod entrypoint;
mod exec;
mod gateway;
mod journal;
mod memory;
mod meter;
mod notes;
mod owner;
mod prepare;
mod pressure;
mod programs;
pub mod proxy;
mod questions;
mod session_dir;
mod session_run;
mod upkeep;
mod vouch;
pub mod worker;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stratavore_journal::names;
use stratavore_proto::v1;
use tokio::sync::{OwnedMutexGuard, Semaphore, watch};
use tokio_util::task::TaskTracker;
use tracing::warn;

pub(crate) use exec::Exec;
pub(crate) use gateway::Error;
use gateway::Gateway;
use meter::Meter;
use notes::NoteQueue;
use owner::Owner;
pub(crate) use programs::features;
use session_dir::{RunPlan, SessionDir};
use session_run::SessionRun;
pub(crate) use vouch::RunnerAuthenticator;

use crate::account::{Account, Accounts};
use crate::config::AgentSection;
use crate::epoch::RunnerKey;
use crate::host_memory::Gauge;
use crate::registry::Registry;

/// Each session gets ten ports. All lie below the range from which the kernel takes the ports of outgoing connections.
const PORTS_FROM: u16 = 20_000;
const PORTS_EACH: u16 = 10;
const PORT_BLOCKS: u16 = 1276;
/// How many operations on whole trees may run at a time. They share the blocking threads with the agent's other file work.
const TREE_JOBS_MAX: usize = 4;
/// How long an agent that has stopped its runners keeps running to store their ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// All sessions of this host.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// The connections to the processes that supervise the runners. It also knows the agent's data directory.
    pub(crate) registry: Arc<Registry>,
    config: AgentSection,
    /// The Unix accounts under which isolated runners run.
    accounts: Accounts,
    /// The current connection to a node.
    link: watch::Sender<Option<quinn::Connection>>,
    /// The cluster has asked this host to send few messages.
    idle: AtomicBool,
    /// The summaries of sessions that wait to be sent to the cluster.
    notes: NoteQueue,
    /// The questions that the sessions' programs ask people.
    pub(crate) inbox: questions::Inbox,
    /// Reports what the sessions spend on model requests.
    meter: Meter,
    /// Lets a runner prove its identity when it calls the cluster through this agent.
    voucher: RunnerAuthenticator,
    /// One lock for each session and project. Any task that works on a session's directory holds the session's lock, and a session
    /// run holds it from start to end.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Session runs whose program is running, by session.
    live: Mutex<BTreeMap<String, Arc<SessionRun>>>,
    /// The first port of each unfinished session run, by runner.
    ports: Mutex<BTreeMap<String, u16>>,
    /// For each unfinished run of an agent program, by runner: how early it is stopped if memory runs short.
    ranks: Mutex<BTreeMap<String, pressure::Rank>>,
    /// The permits for [`Self::run_tree_job`].
    tree_jobs: Semaphore,
    /// A new run holds this for reading while it saves its [`RunPlan`], which records what the run needs to start. The cleanup holds it
    /// for writing while it removes a session's directory.
    removal_lock: tokio::sync::RwLock<()>,
    /// The tasks that manage the session runs.
    session_runs: TaskTracker,
}

impl Sessions {
    /// Starts the background tasks, and resumes the session runs that the previous agent process left. `features` are those that
    /// the agent announces when it connects. `gauge` reads the host's memory use.
    pub(crate) fn start(
        registry: Arc<Registry>,
        config: AgentSection,
        accounts: Accounts,
        features: Vec<String>,
        gauge: Gauge,
        voucher: RunnerAuthenticator,
    ) -> Arc<Self> {
        let sessions = Arc::new(Self {
            meter: Meter::new(stratavore_proxy::Dir(registry.dir().root().join(proxy::DIRECTORY))),
            registry,
            config,
            accounts,
            voucher,
            link: watch::Sender::new(None),
            idle: AtomicBool::new(false),
            notes: NoteQueue::default(),
            inbox: questions::Inbox::default(),
            locks: Mutex::default(),
            live: Mutex::default(),
            ports: Mutex::default(),
            ranks: Mutex::default(),
            tree_jobs: Semaphore::new(TREE_JOBS_MAX),
            removal_lock: ().into(),
            session_runs: TaskTracker::new(),
        });
        for session_dir in SessionDir::all(sessions.registry.dir()) {
            for plan in session_dir.plans().into_iter().filter(|plan| plan.ended_ms == 0) {
                locked(&sessions.ports).insert(plan.runner.clone(), plan.port);
                sessions.session_runs.spawn(session_run::manage(
                    Arc::clone(&sessions),
                    session_dir.clone(),
                    plan,
                ));
            }
        }
        tokio::spawn(meter::run(Arc::clone(&sessions)));
        tokio::spawn(pressure::run(Arc::clone(&sessions), gauge));
        tokio::spawn(notes::send(Arc::clone(&sessions)));
        tokio::spawn(vouch::run(Arc::clone(&sessions)));
        tokio::spawn(questions::receive_answers(Arc::clone(&sessions)));
        tokio::spawn(upkeep::run(Arc::clone(&sessions), features));
        sessions
    }

    /// Makes all further calls use this connection.
    pub(crate) fn set_connection(&self, connection: quinn::Connection) {
        self.link.send_replace(Some(connection));
    }

    pub(crate) fn set_idle(&self, idle: bool) {
        self.idle.store(idle, Ordering::Relaxed);
    }

    /// Directories whose contents no other user may read through the agent.
    pub(crate) fn private_dirs(&self) -> [std::path::PathBuf; 2] {
        [self.config.accounts_dir.clone(), self.registry.dir().root().into()]
    }

    /// The Unix account under which a person's runner is isolated, or `None` if it runs as the agent's user.
    async fn account(&self, person: &str, wants_isolation: bool) -> Result<Option<Account>, Error> {
        if !self.accounts.isolates(wants_isolation) {
            return Ok(None);
        }
        let (accounts, person) = (self.accounts.clone(), person.to_owned());
        let failed =
            |error| Error::Failed(format!("its owner's account cannot be set up on this host: {error}"));
        blocking(move || accounts.ensure_account(&person).map(Some).map_err(failed)).await
    }

    /// Prepares the start request of any runner: its Unix account, its API keys and, if it has one, its session. Returns the
    /// account's uid. The call is idempotent.
    pub(crate) async fn prepare_start(
        self: &Arc<Self>,
        key: &RunnerKey,
        start: &mut v1::RunnerStart,
    ) -> Result<Option<u32>, Error> {
        let account = self.account(&start.person, start.isolated).await?;
        // `point_at_proxy` replaces the real API keys, so that model requests go through this host's proxy. `begin_run` calls it too.
        match start.session.clone() {
            Some(spec) => self.begin_run(key, start, &spec, account.as_ref()).await?,
            None => drop(self.point_at_proxy(key, start, account.as_ref()).await?),
        }
        let uid = account.as_ref().map(|account| account.uid);
        start.env.push(self.voucher.variable(key, &start.project, uid));
        let Some(account) = account else { return Ok(None) };
        start.env.splice(0..0, account.variables());
        if start.workdir.is_empty() {
            start.workdir = account.home().to_string_lossy().into();
        }
        Ok(Some(account.uid))
    }

    /// Begins the session run of a runner that owns a session, and changes the start request so that the runner waits for it.
    async fn begin_run(
        self: &Arc<Self>,
        key: &RunnerKey,
        start: &mut v1::RunnerStart,
        spec: &v1::SessionSpec,
        account: Option<&Account>,
    ) -> Result<(), Error> {
        let session_dir = SessionDir::of(self.registry.dir(), &spec.id)?.for_account(account);
        // The epoch as a single number, which is how the store names it.
        let epoch = names::number(key.epoch().into());
        let (port, is_new) = self.reserve_ports(key, &spec.id)?;
        let mut plan = RunPlan { account: account.cloned(), ..RunPlan::new(key, epoch, start, spec, port) };
        let release_ports = |_: &Error| {
            if is_new {
                locked(&self.ports).remove(&key.to_string());
            }
        };
        let login_variables = self.point_at_proxy(key, start, account).await.inspect_err(release_ports)?;
        plan.start.secrets.extend(login_variables);
        if is_new {
            let _no_removal = self.removal_lock.read().await;
            session_dir.save(&plan).await.inspect_err(release_ports)?;
            self.session_runs.spawn(session_run::manage(Arc::clone(self), session_dir.clone(), plan));
        }
        start.env.splice(0..0, variables(&spec.id, port));
        start.command = entrypoint::command(&session_dir, epoch);
        start.workdir = "/".into();
        Ok(())
    }

    /// Reserves a block of ports for a runner. Returns the first port, and whether the reservation is new. The search starts at a
    /// block derived from the session's id, so a session keeps its ports when it moves, and two agents on one machine rarely
    /// collide.
    fn reserve_ports(&self, key: &RunnerKey, session: &str) -> Result<(u16, bool), Error> {
        let mut ports = locked(&self.ports);
        if let Some(port) = ports.get(&key.to_string()) {
            return Ok((*port, false));
        }
        let first_block =
            session.get(..4).and_then(|hex| u16::from_str_radix(hex, 16).ok()).unwrap_or(0) % PORT_BLOCKS;
        let is_free = |start_port: &u16| {
            !ports.values().any(|taken| taken == start_port)
                && (*start_port..start_port + PORTS_EACH)
                    .all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        };
        let port = (0..PORT_BLOCKS)
            .map(|step| PORTS_FROM + (first_block + step) % PORT_BLOCKS * PORTS_EACH)
            .find(is_free);
        let port =
            port.ok_or_else(|| Error::Failed(format!("no block of ten ports is free from {PORTS_FROM} up")))?;
        ports.insert(key.to_string(), port);
        Ok((port, true))
    }

    /// Called at shutdown, after every runner has ended. It waits a while for the last data of the sessions to be stored. The next
    /// agent process stores the rest.
    pub(crate) async fn finish(&self) {
        self.session_runs.close();
        let Some(link) = self.link.borrow().clone() else { return };
        tokio::select! {
            biased;
            () = self.session_runs.wait() => {}
            _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, link.closed()) => warn!("some sessions will finish storing at the next start"),
        }
    }

    /// The newest run of a session, for a user's command such as `exec` or `rewind`. If no program runs in the session, the
    /// returned guard locks the session's directory.
    pub(crate) async fn newest_run(
        self: &Arc<Self>,
        session: &str,
    ) -> Result<(Arc<SessionRun>, Option<OwnedMutexGuard<()>>), Error> {
        let session_dir = SessionDir::of(self.registry.dir(), session)?;
        loop {
            if let Some(session_run) = locked(&self.live).get(session) {
                return Ok((Arc::clone(session_run), None));
            }
            if let Ok(guard) = self.lock_of(session).try_lock_owned() {
                let plan = session_dir.plans().into_iter().rfind(RunPlan::has_tree);
                let plan = plan.ok_or_else(|| {
                    Error::Failed("its last host no longer has its files: resume it first".into())
                })?;
                return Ok((SessionRun::load(self, &session_dir, plan).await?, Some(guard)));
            }
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    /// The lock of a session or project. Adding a lock first removes those that nobody uses.
    fn lock_of(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = locked(&self.locks);
        if !locks.contains_key(name) {
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        Arc::clone(locks.entry(name.to_owned()).or_default())
    }

    /// A client for the calls of one session run to the node that this agent is connected to.
    fn gateway(&self, session: &str, epoch: u64) -> Gateway {
        Gateway::new(self.link.subscribe(), session, epoch)
    }

    /// Runs a blocking operation on a whole tree, at most [`TREE_JOBS_MAX`] at a time.
    async fn run_tree_job<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _permit = self.tree_jobs.acquire().await;
        blocking(work).await
    }
}

/// The environment variables of a session's processes.
fn variables(session: &str, port: u16) -> [v1::EnvVar; 2] {
    [("PORT", port.to_string()), ("STRATAVORE_SESSION_ID", session.into())]
        .map(|(name, value)| v1::EnvVar { name: name.into(), value })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(1, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
