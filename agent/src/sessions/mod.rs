//! Runs the sessions of coding agents, such as Claude Code, on this host.
//!
//! A *session run* is one start of a session on this host, and is identified by its epoch. For each run, the host agent
//! downloads the session's files and takes checkpoints of the work tree. It also copies the coding agent's transcripts into a
//! journal. It uploads the checkpoints and the journal to the store.
//!
//! The code that supervises runners knows nothing of sessions. A session's runner therefore starts at once, with the command
//! [`entrypoint::run_session`], which waits for the session's files and then starts the coding agent. Even while it waits, the
//! runner behaves like any other: it shows its progress, it can be stopped, and it can be killed if the host loses contact with
//! the cluster.

mod assessment;
mod checkpoints;
mod commit;
mod container_files;
pub mod core;
mod disk_use;
mod egress;
pub mod entrypoint;
pub mod environments;
mod exec;
mod finished_tasks;
mod forge;
mod gateway;
mod held_calls;
mod images;
mod journal;
mod live_checks;
mod mail;
mod manage;
mod memory;
mod meter;
mod notes;
mod outage;
mod owner;
pub(crate) mod pacing;
mod planning;
mod ports;
mod prepare;
mod pressure;
mod preview;
mod programs;
mod project_files;
mod project_history;
mod project_tools;
pub mod proxy;
mod pushes;
mod questions;
mod repository;
mod rewind;
mod runner_calls;
pub mod sandboxes;
mod secrets;
mod session_dir;
mod session_run;
mod setup_progress;
mod spare_trees;
pub(crate) mod start_log;
mod step_gate;
mod stored_setup;
mod target;
mod task_files;
mod terms;
mod upkeep;
mod used_registries;
pub mod work;
pub mod worker;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_journal::names;
use stratavore_proto::v1;
use stratavore_settings::remove::force_remove_dir;
use tokio::sync::{OwnedMutexGuard, Semaphore, watch};
use tokio_util::task::TaskTracker;
use tracing::warn;

pub(crate) use exec::Exec;
pub(crate) use gateway::Error;
use gateway::GatewayClient;
use meter::Meter;
use notes::NoteQueue;
use owner::Owner;
pub(crate) use ports::Ports;
pub(crate) use programs::basic_features;
pub(crate) use runner_calls::RunnerAuthenticator;
use session_dir::{RunPlan, SessionDir};
pub(crate) use session_run::SessionRun;

use crate::config::AgentSection;
use crate::epoch::RunnerKey;
use crate::event_loop::registry::Registry;
use crate::isolation::account::{Account, Accounts};
use crate::isolation::offer::Offer;
use crate::isolation::sandbox::Sandbox;
use crate::machine::memory::MemoryGauge;

/// Each session gets a block of ten TCP ports for its own use. All blocks lie below the kernel's range of ephemeral ports.
const FIRST_PORT: u16 = 20_000;
const PORTS_PER_BLOCK: u16 = 10;
const PORT_BLOCK_COUNT: u16 = 1276;
/// The maximum number of concurrent operations on whole work trees. The limit leaves blocking threads for the host agent's
/// other file work.
const TREE_JOBS_MAX: usize = 4;
/// At shutdown, how long the host agent waits for the sessions' last data to be uploaded.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// All sessions of this host.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Holds the connections to the per-runner helper processes, and the host agent's data directory.
    pub(crate) registry: Arc<Registry>,
    config: AgentSection,
    /// The Unix accounts for isolated runners.
    accounts: Accounts,
    /// Whether and how this host makes sandboxes and containers.
    offer: Offer,
    /// The current connection to a node.
    node_connection: watch::Sender<Option<quinn::Connection>>,
    /// Set while the host is idle. The host agent then makes fewer of its periodic queries for deleted sessions.
    should_reduce_traffic: AtomicBool,
    /// Set when a run has closed without storing everything, so that the upkeep tries again soon.
    has_new_unsaved_work: AtomicBool,
    /// By session, a run that has reported unsaved work while a full disk kept it from noting that in its plan.
    unmarked_runs: Mutex<BTreeMap<String, u64>>,
    /// The sessions' summaries (activity, title and so on) that have not been sent to the cluster yet. A queued summary is called
    /// a note.
    pending_summaries: NoteQueue,
    /// The questions that coding agents ask people.
    pub(crate) inbox: questions::Inbox,
    mail_waiters: mail::Waiters,
    held_calls: held_calls::Watcher,
    /// Reports what the sessions spend on model requests.
    meter: Meter,
    /// Lets a runner prove its identity when it calls the cluster through the host agent.
    authenticator: RunnerAuthenticator,
    /// Locks by name. Each session has a lock, and so does each project. Any task that works on a session's directory holds the
    /// session's lock. A session run holds that lock from start to end.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// The session runs whose coding agent is running, by session id.
    active_runs: Mutex<BTreeMap<String, Arc<SessionRun>>>,
    /// By session, the secrets that `exec` has brought into it.
    exec_secrets: Mutex<BTreeMap<String, std::collections::BTreeSet<String>>>,
    /// Each unfinished session run has a block of ports. This maps the run's runner to the first port of the block.
    ports: Mutex<BTreeMap<String, u16>>,
    /// The rank of each unfinished session run, by runner. If memory runs short, the run with the lowest rank is parked first.
    parking_ranks: Mutex<BTreeMap<String, pressure::ParkingRank>>,
    warmed: environments::Warmed,
    /// By project, which values of secrets its repository has.
    searches: Mutex<BTreeMap<String, stratavore_checkpoint::Searches>>,
    /// The permits for [`Self::run_tree_job`].
    tree_jobs: Semaphore,
    /// A new run saves its [`RunPlan`] (the data that it needs to start) in the session's directory. This lock keeps the
    /// directory from being removed meanwhile. The run takes the read lock, and the cleanup task takes the write lock.
    removal_lock: tokio::sync::RwLock<()>,
    /// The tasks that manage the session runs.
    session_runs: TaskTracker,
}

impl Sessions {
    /// Starts the background tasks, and resumes the session runs that the previous host agent process left unfinished.
    /// `features` lists the capabilities, such as installed programs, that the host announces when it connects.
    pub(crate) fn start(
        registry: Arc<Registry>,
        config: AgentSection,
        (accounts, offer): (Accounts, Offer),
        features: Vec<String>,
        memory_gauge: MemoryGauge,
        authenticator: RunnerAuthenticator,
    ) -> Arc<Self> {
        let sessions = Arc::new(Self {
            meter: Meter::new(stratavore_proxy::Dir(registry.data_dir().root().join(proxy::DIRECTORY))),
            registry,
            config,
            accounts,
            offer,
            authenticator,
            node_connection: watch::Sender::new(None),
            should_reduce_traffic: AtomicBool::new(false),
            has_new_unsaved_work: AtomicBool::new(false),
            unmarked_runs: Mutex::default(),
            pending_summaries: NoteQueue::default(),
            inbox: questions::Inbox::default(),
            mail_waiters: mail::Waiters::default(),
            held_calls: held_calls::Watcher::default(),
            locks: Mutex::default(),
            active_runs: Mutex::default(),
            exec_secrets: Mutex::default(),
            ports: Mutex::default(),
            parking_ranks: Mutex::default(),
            warmed: Mutex::default(),
            searches: Mutex::default(),
            tree_jobs: Semaphore::new(TREE_JOBS_MAX),
            removal_lock: ().into(),
            session_runs: TaskTracker::new(),
        });
        // A run is unfinished if its plan has no end time.
        for session_dir in SessionDir::list_all(sessions.registry.data_dir()) {
            for plan in session_dir.read_plans().into_iter().filter(|plan| plan.ended_ms == 0) {
                sessions.ports.lock().insert(plan.runner.clone(), plan.port);
                sessions.session_runs.spawn(manage::manage(Arc::clone(&sessions), session_dir.clone(), plan));
            }
        }
        tokio::spawn(meter::run(Arc::clone(&sessions)));
        tokio::spawn(pressure::run(Arc::clone(&sessions), memory_gauge));
        tokio::spawn(pacing::run(Arc::clone(&sessions)));
        tokio::spawn(disk_use::run(Arc::clone(&sessions)));
        if !sessions.config.environment_overlays {
            tokio::spawn(Arc::clone(&sessions).keep_spares());
        }
        tokio::spawn(Arc::clone(&sessions).keep_spare_trees());
        tokio::spawn(notes::send_queued_notes(Arc::clone(&sessions)));
        tokio::spawn(runner_calls::accept_connections(Arc::clone(&sessions)));
        tokio::spawn(questions::receive_answers(Arc::clone(&sessions)));
        tokio::spawn(mail::listen(Arc::clone(&sessions)));
        tokio::spawn(upkeep::run(Arc::clone(&sessions), features));
        sessions
    }

    /// Makes all further calls to the cluster use this connection.
    pub(crate) fn set_connection(&self, connection: quinn::Connection) {
        self.node_connection.send_replace(Some(connection));
    }

    pub(crate) fn set_reduce_traffic(&self, should_reduce: bool) {
        self.should_reduce_traffic.store(should_reduce, Ordering::Relaxed);
    }

    /// The directories that the host agent refuses to read on behalf of a user.
    pub(crate) fn private_dirs(&self) -> [std::path::PathBuf; 2] {
        [self.config.accounts_dir.clone(), self.registry.data_dir().root().into()]
    }

    /// The Unix account under which a person's runner is isolated, or `None` if it runs as the host agent's user.
    async fn unix_account_for(&self, person: &str, wants_isolation: bool) -> Result<Option<Account>, Error> {
        if !self.accounts.should_isolate(wants_isolation) {
            return Ok(None);
        }
        let (accounts, person) = (self.accounts.clone(), person.to_owned());
        let to_error = |error| {
            Error::Failed(format!(
                "the Unix account of the runner's owner cannot be set up on this host: {error}"
            ))
        };
        run_blocking(move || accounts.ensure_account(&person).map(Some).map_err(to_error)).await
    }

    /// Prepares the start request of a runner: sets up its Unix account, its API keys and, if the runner has a session, the
    /// session run. Returns the uid of the Unix account, or `None` if the runner has none. A start can be prepared again.
    pub(crate) async fn prepare_start(
        self: &Arc<Self>,
        key: &RunnerKey,
        start: &mut v1::RunnerStart,
    ) -> Result<Option<u32>, Error> {
        // A session reports it as a failed preparation instead.
        if let Some(refusal) =
            start.refusal.clone().filter(|_| start.session.is_none() && start.sandbox.is_none())
        {
            return Err(Error::Failed(refusal));
        }
        let assessing = work::Assessing::of(start);
        let sandbox = self.take_sandbox(start)?;
        let is_sandboxed = sandbox.is_some();
        // A sandbox keeps people apart by itself.
        let account =
            if is_sandboxed { None } else { self.unix_account_for(&start.person, start.isolated).await? };
        // Both arms call `point_at_proxy`, the first through `begin_run`. If the runner uses this host's model proxy, that call
        // replaces the real API keys with encrypted ones, so that model requests must go through the proxy.
        match start.session.clone() {
            Some(spec) => self.begin_run(key, start, &spec, account.as_ref(), sandbox, assessing).await?,
            None => drop(self.point_at_proxy(key, start, account.as_ref(), None).await?),
        }
        let uid = account.as_ref().map(|account| account.uid);
        // This variable holds the proof of identity that the runner presents when it calls the cluster.
        if start.check_run.is_none() && start.session.as_ref().is_none_or(|spec| spec.preview.is_none()) {
            start.env.push(self.authenticator.proof_env_var(key, &start.project, uid));
        }
        if is_sandboxed {
            start.env =
                crate::isolation::environment::for_outside(std::mem::take(&mut start.env), &self.config);
        }
        let Some(account) = account else { return Ok(None) };
        start.env.splice(0..0, account.env_vars());
        if start.workdir.is_empty() {
            start.workdir = account.home().to_string_lossy().into();
        }
        Ok(Some(account.uid))
    }

    /// Begins the session run of a runner that has a session. Changes the start request so that the runner first waits for the
    /// session's files.
    async fn begin_run(
        self: &Arc<Self>,
        key: &RunnerKey,
        start: &mut v1::RunnerStart,
        spec: &v1::SessionSpec,
        account: Option<&Account>,
        sandbox: Option<(Sandbox, bool)>,
        assessing: work::Assessing,
    ) -> Result<(), Error> {
        let session_dir = SessionDir::new(self.registry.data_dir(), &spec.id)?.for_account(account);
        // An epoch has two parts: a Raft log index, and the cluster's incarnation. The store needs both parts packed into one
        // number.
        let epoch = names::pack_epoch(key.epoch().into());
        let (port, is_new_run) = self.reserve_ports(key, &spec.id)?;
        let mut plan = RunPlan { account: account.cloned(), ..RunPlan::new(key, epoch, start, spec, port) };
        plan.start.retry = outage::retry_policy(&self.config);
        if let Some((sandbox, unattended)) = sandbox {
            let start = &mut plan.start;
            (start.unattended, start.lacks_web_tools, start.has_egress_list) =
                (unattended, !sandbox.allows_web_tools, !sandbox.is_network_open);
            plan.sandbox = Some(sandbox);
            if !plan.work.is_planning && plan.work.setup.is_none() {
                plan.work.assessing = assessing;
            }
        }
        let release_new_ports = |_: &Error| {
            if is_new_run {
                self.ports.lock().remove(&key.to_string());
            }
        };
        // A preview gets no route through the model proxy, which would add the host's own keys.
        if plan.preview.is_none() {
            // The names of the environment variables that now hold credentials for a model provider. They are treated as secrets.
            let credential_variables = self
                .point_at_proxy(key, start, account, plan.sandbox.as_ref())
                .await
                .inspect_err(release_new_ports)?;
            plan.start.secrets.extend(credential_variables);
        }
        if is_new_run {
            let _no_removal = self.removal_lock.read().await;
            session_dir.save(&plan).await.inspect_err(release_new_ports)?;
            self.session_runs.spawn(manage::manage(Arc::clone(self), session_dir.clone(), plan));
        }
        start.env.splice(0..0, session_env_vars(&spec.id, port));
        start.command = crate::isolation::runner_command_line(&session_dir.published_plan_path(epoch));
        start.workdir = "/".into();
        Ok(())
    }

    /// Reserves a block of ports for a runner. Returns the first port, and whether the reservation is new. The search starts at
    /// a block derived from the session's id. As a result, a session usually keeps its ports when it moves to another host, and
    /// two host agents on one machine rarely pick the same block.
    fn reserve_ports(&self, key: &RunnerKey, session: &str) -> Result<(u16, bool), Error> {
        let mut ports = self.ports.lock();
        if let Some(port) = ports.get(&key.to_string()) {
            return Ok((*port, false));
        }
        let first_block = session.get(..4).and_then(|hex| u16::from_str_radix(hex, 16).ok()).unwrap_or(0)
            % PORT_BLOCK_COUNT;
        let is_free = |start_port: &u16| {
            !ports.values().any(|taken| taken == start_port)
                && (*start_port..start_port + PORTS_PER_BLOCK)
                    .all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        };
        let port = (0..PORT_BLOCK_COUNT)
            .map(|step| FIRST_PORT + (first_block + step) % PORT_BLOCK_COUNT * PORTS_PER_BLOCK)
            .find(is_free);
        let port =
            port.ok_or_else(|| Error::Failed(format!("no block of ten ports is free from {FIRST_PORT} up")))?;
        ports.insert(key.to_string(), port);
        Ok((port, true))
    }

    /// Waits up to [`SHUTDOWN_TIMEOUT`] for the sessions' last data to be uploaded. Call it at shutdown, after every runner has
    /// ended. The next host agent process uploads whatever is left.
    pub(crate) async fn wait_for_uploads(&self) {
        self.session_runs.close();
        let Some(connection) = self.node_connection.borrow().clone() else { return };
        tokio::select! {
            biased;
            () = self.session_runs.wait() => {}
            _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, connection.closed()) => warn!("the remaining session data will be uploaded at the next start"),
        }
    }

    /// The newest run of a session, for a user's command such as `exec` or `rewind`. If the coding agent is not running, the
    /// returned guard locks the session's directory.
    pub(crate) async fn newest_run(
        self: &Arc<Self>,
        session: &str,
    ) -> Result<(Arc<SessionRun>, Option<OwnedMutexGuard<()>>), Error> {
        let session_dir = SessionDir::new(self.registry.data_dir(), session)?;
        loop {
            if let Some(session_run) = self.active_runs.lock().get(session) {
                return Ok((Arc::clone(session_run), None));
            }
            if let Ok(guard) = self.lock_of(session).try_lock_owned() {
                let plan = session_dir.read_plans().into_iter().rfind(RunPlan::has_tree);
                let plan = plan.ok_or_else(|| {
                    Error::Failed(
                        "the session's files are no longer on its last host: resume the session first".into(),
                    )
                })?;
                return Ok((SessionRun::load(self, &session_dir, plan).await?, Some(guard)));
            }
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    /// Returns the lock with this name, and creates it if necessary. Before creating a lock, it removes the locks that nobody
    /// uses.
    fn lock_of(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        if !locks.contains_key(name) {
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        Arc::clone(locks.entry(name.to_owned()).or_default())
    }

    /// Returns a client through which one session run calls the gateway.
    fn gateway(&self, session: &str, epoch: u64) -> GatewayClient {
        GatewayClient::new(self.node_connection.subscribe(), session, epoch)
    }

    /// Runs a blocking operation on a whole work tree, at most [`TREE_JOBS_MAX`] at a time.
    async fn run_tree_job<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _permit = self.tree_jobs.acquire().await;
        run_blocking(work).await
    }
}

/// The environment variables of a session's processes.
fn session_env_vars(session: &str, port: u16) -> [v1::EnvVar; 2] {
    [("PORT", port.to_string()), ("STRATAVORE_SESSION_ID", session.into())]
        .map(|(name, value)| v1::EnvVar { name: name.into(), value })
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}

/// Never 0, which stands for "not yet" in stored times.
fn now_ms() -> u64 {
    stratavore_settings::clock::unix_ms().max(1)
}
