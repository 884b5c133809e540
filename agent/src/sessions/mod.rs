//! Sessions on a host. A session run is one epoch of a session here: its files are laid out, its transcripts go into a journal and on to
//! the store, its tree into checkpoints.
//!
//! The supervisor knows nothing of this. The runner starts at once, as [`inside`], which waits until its files are there:
//! so it is fenced, can be stopped, and shows its progress like any other command.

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
use session_dir::{Plan, SessionDir};
use session_run::SessionRun;
pub(crate) use vouch::Voucher;

use crate::account::{Account, Accounts};
use crate::config::AgentSection;
use crate::epoch::RunnerKey;
use crate::host_memory::Gauge;
use crate::registry::Registry;

/// Ten ports for each session, below the range from which the kernel takes those of outgoing connections.
const PORTS_FROM: u16 = 20_000;
const PORTS_EACH: u16 = 10;
const PORT_BLOCKS: u16 = 1276;
/// Checkpoints and restores at a time. They share their threads with the agent's other files.
const HEAVY_MAX: usize = 4;
/// How long an agent that has stopped its runners keeps running to store their ends.
const LAST_WORDS: Duration = Duration::from_secs(25);
const VISIT_LOOK: Duration = Duration::from_millis(50);

/// All sessions of this host.
#[derive(Debug)]
pub(crate) struct Sessions {
    pub(crate) registry: Arc<Registry>,
    config: AgentSection,
    accounts: Accounts,
    link: watch::Sender<Option<quinn::Connection>>,
    /// The cluster has asked this host to send few messages.
    idle: AtomicBool,
    notes: NoteQueue,
    pub(crate) inbox: questions::Inbox,
    meter: Meter,
    voucher: Voucher,
    /// Any task that works on a session's directory holds its lock; a session run holds it throughout. Projects have one, too.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Session runs whose program is running, by session.
    live: Mutex<BTreeMap<String, Arc<SessionRun>>>,
    /// The first port of each unfinished session run.
    ports: Mutex<BTreeMap<String, u16>>,
    /// The rank of each unfinished session run of an agent program, by runner.
    ranks: Mutex<BTreeMap<String, pressure::Rank>>,
    heavy: Semaphore,
    /// Keeps the plan of a new session run out of a directory that is being removed.
    beginning: tokio::sync::RwLock<()>,
    session_runs: TaskTracker,
}

impl Sessions {
    /// Resumes the session runs that the previous agent left.
    pub(crate) fn start(
        registry: Arc<Registry>,
        config: AgentSection,
        accounts: Accounts,
        features: Vec<String>,
        gauge: Gauge,
        voucher: Voucher,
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
            heavy: Semaphore::new(HEAVY_MAX),
            beginning: ().into(),
            session_runs: TaskTracker::new(),
        });
        for session_dir in SessionDir::all(sessions.registry.dir()) {
            for plan in session_dir.plans().into_iter().filter(|plan| plan.ended_ms == 0) {
                locked(&sessions.ports).insert(plan.runner.clone(), plan.port);
                sessions.session_runs.spawn(session_run::live(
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
        tokio::spawn(questions::listen(Arc::clone(&sessions)));
        tokio::spawn(upkeep::run(Arc::clone(&sessions), features));
        sessions
    }

    /// Calls go over this connection from now on.
    pub(crate) fn connected(&self, connection: quinn::Connection) {
        self.link.send_replace(Some(connection));
    }

    pub(crate) fn set_idle(&self, idle: bool) {
        self.idle.store(idle, Ordering::Relaxed);
    }

    /// Directories whose contents no other user may read through the agent.
    pub(crate) fn private_dirs(&self) -> [std::path::PathBuf; 2] {
        [self.config.accounts_dir.clone(), self.registry.dir().root().into()]
    }

    /// None for runners that run as the agent's user.
    async fn account(&self, person: &str, asked: bool) -> Result<Option<Account>, Error> {
        if !self.accounts.isolates(asked) {
            return Ok(None);
        }
        let (accounts, person) = (self.accounts.clone(), person.to_owned());
        let failed =
            |error| Error::Failed(format!("its person cannot have an account on this host: {error}"));
        blocking(move || accounts.of(&person).map(Some).map_err(failed)).await
    }

    /// Prepares any runner's start request: its account, whose uid it returns, its keys, and its session. May be repeated.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        key: &RunnerKey,
        start: &mut v1::RunnerStart,
    ) -> Result<Option<u32>, Error> {
        let account = self.account(&start.person, start.isolated).await?;
        match start.session.clone() {
            Some(spec) => self.begin_run(key, start, &spec, account.as_ref()).await?,
            None => drop(self.point_at_proxy(key, start, account.as_ref()).await?),
        }
        start.env.push(self.voucher.variable(key, &start.project, account.as_ref().map(|it| it.uid)));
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
        let session_dir = SessionDir::of(self.registry.dir(), &spec.id)?.under(account);
        let epoch = names::number(key.epoch().into());
        let (port, is_new) = self.port(key, &spec.id)?;
        let mut plan = Plan { account: account.cloned(), ..Plan::new(key, epoch, start, spec, port) };
        let give_up = |_: &Error| {
            if is_new {
                locked(&self.ports).remove(&key.to_string());
            }
        };
        let logins = self.point_at_proxy(key, start, account).await.inspect_err(give_up)?;
        plan.start.secrets.extend(logins);
        if is_new {
            let _no_removal = self.beginning.read().await;
            session_dir.save(&plan).await.inspect_err(give_up)?;
            self.session_runs.spawn(session_run::live(Arc::clone(self), session_dir.clone(), plan));
        }
        start.env.splice(0..0, variables(&spec.id, port));
        start.command = entrypoint::command(&session_dir, epoch);
        start.workdir = "/".into();
        Ok(())
    }

    /// The search starts at a port derived from the id: a session keeps its ports when it moves, and two agents on one machine rarely
    /// collide.
    fn port(&self, key: &RunnerKey, session: &str) -> Result<(u16, bool), Error> {
        let mut ports = locked(&self.ports);
        if let Some(port) = ports.get(&key.to_string()) {
            return Ok((*port, false));
        }
        let first =
            session.get(..4).and_then(|hex| u16::from_str_radix(hex, 16).ok()).unwrap_or(0) % PORT_BLOCKS;
        let is_free = |from: &u16| {
            !ports.values().any(|taken| taken == from)
                && (*from..from + PORTS_EACH)
                    .all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        };
        let port =
            (0..PORT_BLOCKS).map(|step| PORTS_FROM + (first + step) % PORT_BLOCKS * PORTS_EACH).find(is_free);
        let port =
            port.ok_or_else(|| Error::Failed(format!("no ten ports from {PORTS_FROM} on are free")))?;
        ports.insert(key.to_string(), port);
        Ok((port, true))
    }

    /// After every runner has ended: waits a while for their ends to be stored. The next agent does what is left.
    pub(crate) async fn finish(&self) {
        self.session_runs.close();
        let Some(link) = self.link.borrow().clone() else { return };
        tokio::select! {
            biased;
            () = self.session_runs.wait() => {}
            _ = tokio::time::timeout(LAST_WORDS, link.closed()) => warn!("the ends of some sessions are stored at the next start"),
        }
    }

    /// The newest run of a session, for a user who works beside the agent. A resting session is locked meanwhile.
    pub(crate) async fn visit(
        self: &Arc<Self>,
        session: &str,
    ) -> Result<(Arc<SessionRun>, Option<OwnedMutexGuard<()>>), Error> {
        let session_dir = SessionDir::of(self.registry.dir(), session)?;
        loop {
            if let Some(session_run) = locked(&self.live).get(session) {
                return Ok((Arc::clone(session_run), None));
            }
            if let Ok(guard) = self.lock_of(session).try_lock_owned() {
                let plan = session_dir.plans().into_iter().rfind(Plan::has_tree);
                let plan = plan.ok_or_else(|| {
                    Error::Failed("its last host has its files no longer: resume it first".into())
                })?;
                return Ok((SessionRun::load(self, &session_dir, plan).await?, Some(guard)));
            }
            tokio::time::sleep(VISIT_LOOK).await;
        }
    }

    fn lock_of(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = locked(&self.locks);
        if !locks.contains_key(name) {
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        Arc::clone(locks.entry(name.to_owned()).or_default())
    }

    fn gateway(&self, session: &str, epoch: u64) -> Gateway {
        Gateway::new(self.link.subscribe(), session, epoch)
    }

    /// Work on a whole tree.
    async fn heavy<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _turn = self.heavy.acquire().await;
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
