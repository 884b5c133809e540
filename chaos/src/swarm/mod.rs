//! Runs thousands of simulated agents (a swarm) in one process, for benchmarks. Each has its own key and speaks the real
//! protocol over a QUIC connection (link), but answers start orders without starting processes. A grant is a node's
//! reply to a lease renewal.

pub mod agent;
pub mod join;
pub mod link;
pub mod socket;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use agent::Agent;
use join::Joined;
use link::Host;

/// Agents share UDP sockets, because thousands of sockets would use more memory than the connections do.
const AGENTS_PER_SOCKET: usize = 64;

/// Agents start in batches, at most a thousand per second and with a limit on how many are still connecting. On a busy
/// machine, more at once would only time out.
const STARTED_AT_ONCE: usize = 50;
const START_PAUSE: Duration = Duration::from_millis(50);
const STARTING_MAX: u64 = 500;

/// The poll interval of [`Swarm::until`].
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How a simulated agent answers a start order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// It reports that the runner is running.
    Runs,
    /// It reports that the runner has exited successfully.
    Ends,
}

/// Counters summed over all agents.
#[derive(Default)]
pub struct Counters {
    /// Agents that have received at least one grant.
    pub ready: AtomicU64,
    /// Links that a node accepted.
    pub welcomed: AtomicU64,
    /// Renewals sent.
    pub renewals: AtomicU64,
    /// Frames received, other than grants.
    pub other_frames: AtomicU64,
    /// Grants received.
    pub grants: AtomicU64,
    /// Links that broke or that the node closed.
    pub lost: AtomicU64,
    /// Failed connection attempts.
    pub refused: AtomicU64,
    /// Start orders received.
    pub starts: AtomicU64,
    /// Moves to another node that ended with an answered renewal there.
    pub moved: AtomicU64,
    /// The timings of those moves.
    pub moves: Mutex<Vec<Moved>>,
}

impl std::fmt::Debug for Counters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Counters")
            .field("ready", &self.ready)
            .field("welcomed", &self.welcomed)
            .field("renewals", &self.renewals)
            .field("grants", &self.grants)
            .field("lost", &self.lost)
            .field("refused", &self.refused)
            .field("starts", &self.starts)
            .field("moved", &self.moved)
            .finish_non_exhaustive()
    }
}

/// One move to another node.
#[derive(Clone, Copy, Debug)]
pub struct Moved {
    /// The time from the order to move until the new node answered a renewal.
    pub whole: Duration,
    /// The duration of the last QUIC handshake.
    pub handshake: Duration,
}

impl Counters {
    /// Reads a counter.
    #[must_use]
    pub fn read(counter: &AtomicU64) -> u64 {
        counter.load(Ordering::Acquire)
    }

    fn add(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::AcqRel);
    }
}

/// Settings that apply to all agents of a swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The index of the node to connect to. `None` spreads the agents evenly over the nodes.
    pub node: Option<usize>,
}

/// A set of running agents. Dropping it stops them.
#[derive(Debug)]
pub struct Swarm {
    /// The agents' counters.
    pub counters: Arc<Counters>,
    agents: usize,
    settings: watch::Sender<Settings>,
    tasks: JoinSet<()>,
}

impl Swarm {
    /// Starts an agent for every host and waits until all are connected and have received a grant.
    ///
    /// # Errors
    /// A socket cannot be created, or not all agents are ready within `bound`.
    pub async fn start(
        hosts: Vec<Joined>,
        nodes: &[SocketAddr],
        behaviour: Behaviour,
        settings: Settings,
        bound: Duration,
    ) -> anyhow::Result<Self> {
        let (sender, _) = watch::channel(settings);
        let counters = Arc::new(Counters::default());
        let mut swarm = Self { counters, agents: hosts.len(), settings: sender, tasks: JoinSet::new() };
        let mut endpoint = socket::endpoint()?;
        for (at, joined) in hosts.into_iter().enumerate() {
            if at % AGENTS_PER_SOCKET == AGENTS_PER_SOCKET - 1 {
                endpoint = socket::endpoint()?;
            }
            let agent = Agent {
                host: Host::new(joined)?,
                endpoint: endpoint.clone(),
                nodes: nodes.to_vec(),
                home: at % nodes.len(),
                behaviour,
                counters: swarm.counters.clone(),
            };
            swarm.tasks.spawn(agent.run(swarm.settings.subscribe()));
            if at % STARTED_AT_ONCE == STARTED_AT_ONCE - 1 {
                tokio::time::sleep(START_PAUSE).await;
                let enough = (at as u64).saturating_sub(STARTING_MAX);
                swarm.until("agents to hold a grant", bound, |c| Counters::read(&c.ready) >= enough).await?;
            }
        }
        let agents = swarm.agents as u64;
        swarm.until("all agents to hold a grant", bound, |c| Counters::read(&c.ready) >= agents).await?;
        Ok(swarm)
    }

    /// Changes the settings of all agents.
    pub fn set_settings(&self, settings: Settings) {
        self.settings.send_replace(settings);
    }

    /// The number of agents.
    #[must_use]
    pub fn len(&self) -> usize {
        self.agents
    }

    /// Whether there are no agents.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.agents == 0
    }

    /// Waits until `condition` holds, and returns how long that took.
    ///
    /// # Errors
    /// The condition does not hold within `bound`.
    pub async fn until(
        &self,
        what: &str,
        bound: Duration,
        condition: impl Fn(&Counters) -> bool,
    ) -> anyhow::Result<Duration> {
        let began = Instant::now();
        while !condition(&self.counters) {
            anyhow::ensure!(
                began.elapsed() < bound,
                "waited {bound:?} for: {what}; seen: {:?}",
                self.counters
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(began.elapsed())
    }
}
