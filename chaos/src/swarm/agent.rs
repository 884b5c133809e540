//! One simulated agent for benchmarks. It keeps a connection (link) to a node, renews its host's lease, and answers
//! start orders with reports without starting processes. A grant is the node's reply to a lease renewal.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quinn::Endpoint;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as Up;
use stratavore_proto::v1::node_message::Message as Down;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::link::{Host, Link, ended, running};
use super::{Behaviour, Counters, Moved, Settings};

/// The range of the retry delay, which doubles with jitter as in `agent/src/link/backoff.rs`.
const WAIT_MIN: Duration = Duration::from_millis(200);
const WAIT_MAX: Duration = Duration::from_secs(8);

/// How long the agent waits for the first grant when it switches to another node.
const FIRST_GRANT_TIMEOUT: Duration = Duration::from_secs(4);

/// The most round-trip time that the agent credits to a renewal, as in `agent/src/supervisor/lease.rs`.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(250);

/// Returns a random fraction of `whole`.
fn random_fraction(whole: Duration) -> Duration {
    let random = u32::try_from(uuid::Uuid::new_v4().as_u128() & 0xffff).unwrap_or(0);
    whole.mul_f64(f64::from(random) / f64::from(0x1_0000_u32))
}

/// One agent.
#[derive(Debug)]
pub(super) struct Agent {
    pub(super) host: Host,
    pub(super) endpoint: Endpoint,
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) home: usize,
    pub(super) behaviour: Behaviour,
    pub(super) counters: Arc<Counters>,
}

/// The host's state, which outlives a connection.
#[derive(Debug, Default)]
struct HostState {
    /// Whether the host has ever been granted a lease.
    granted: bool,
    /// The highest state index that any node has sent (rule P14 in docs/internals/protocol.md).
    seen: Option<v1::Epoch>,
    runners: BTreeMap<(String, u64), v1::Observation>,
}

/// The times at which periodic messages are due. All are sent together with a renewal, as they are with the default
/// periods.
#[derive(Debug)]
struct Due {
    renewal: Instant,
    load: Instant,
    resync: Instant,
    /// When the last renewal was sent.
    renewed: Instant,
    /// An agent without runners sends nothing before this time.
    idle_until: Instant,
}

impl Due {
    /// Schedules the first renewal at a random time within `span`, so that the agents are not synchronised.
    fn within(span: Duration, link: &Link) -> Self {
        let now = Instant::now();
        let resync = now + link.periods.resync;
        Self { renewal: now + random_fraction(span), load: now, resync, renewed: now, idle_until: now }
    }

    fn next(&self, is_idle: bool) -> Instant {
        if is_idle { self.renewal.max(self.idle_until) } else { self.renewal }
    }

    fn granted(&mut self, grant: &v1::Grant) {
        let from = Instant::now().min(self.renewed + ROUND_TRIP_MAX);
        self.idle_until = from + Duration::from_millis(grant.idle_renew_ms.into());
    }
}

impl Agent {
    /// Runs the agent forever, reconnecting whenever its link breaks.
    pub(super) async fn run(self, mut settings_updates: watch::Receiver<Settings>) {
        let mut state = HostState::default();
        loop {
            let settings = *settings_updates.borrow_and_update();
            let (link, _) = self.dial(self.node(settings), &state).await;
            if self.run_link(link, settings, &mut settings_updates, &mut state).await.is_err() {
                Counters::add(&self.counters.lost);
            }
        }
    }

    fn node(&self, settings: Settings) -> usize {
        settings.node.unwrap_or(self.home)
    }

    /// Connects with retries until the node accepts the agent. Returns the link and its handshake time.
    async fn dial(&self, node: usize, state: &HostState) -> (Link, Duration) {
        let mut ceiling = WAIT_MIN;
        loop {
            let runners = state.runners.values().cloned().collect();
            match Link::open(&self.endpoint, self.nodes[node], &self.host, runners, state.seen).await {
                Ok(link) => {
                    Counters::add(&self.counters.welcomed);
                    let handshake = link.handshake;
                    return (link, handshake);
                }
                Err(_) => {
                    Counters::add(&self.counters.refused);
                    sleep(WAIT_MIN + random_fraction(ceiling - WAIT_MIN)).await;
                    ceiling = (ceiling * 2).min(WAIT_MAX);
                }
            }
        }
    }

    /// Handles messages, timers and changes of settings until the link breaks.
    async fn run_link(
        &self,
        mut link: Link,
        mut settings: Settings,
        settings_updates: &mut watch::Receiver<Settings>,
        state: &mut HostState,
    ) -> anyhow::Result<()> {
        let mut due = Due::within(link.periods.renew / 2, &link);
        if let Some(first) = link.first.take() {
            self.handle_orders(&mut link, first, state).await?;
        }
        loop {
            tokio::select! {
                message = link.next() => {
                    let message = message?;
                    match &message {
                        Down::Grant(grant) => due.granted(grant),
                        _ => Counters::add(&self.counters.other_frames),
                    }
                    self.take(&mut link, message, state).await?;
                }
                () = sleep_until(due.next(state.runners.is_empty())) => {
                    self.send_periodic(&mut link, &mut due, state).await?;
                }
                Ok(()) = settings_updates.changed() => {
                    let new = *settings_updates.borrow_and_update();
                    if self.node(new) != self.node(settings) {
                        let other = self.switch_node(self.node(new), state).await;
                        std::mem::replace(&mut link, other).close();
                        if let Some(first) = link.first.take() {
                            self.handle_orders(&mut link, first, state).await?;
                        }
                    }
                    due = Due::within(link.periods.renew, &link);
                    settings = new;
                }
            }
        }
    }

    /// Sends a renewal, and the other periodic messages that are due.
    async fn send_periodic(&self, link: &mut Link, due: &mut Due, state: &HostState) -> anyhow::Result<()> {
        let now = Instant::now();
        (due.renewed, due.renewal) = (now, now + link.periods.renew);
        Counters::add(&self.counters.renewals);
        link.renew().await?;
        if now >= due.load {
            due.load = now + link.periods.load;
            let load =
                v1::LoadReport { memory_available_bytes: 1 << 37, last_rtt_us: 1000, ..Default::default() };
            link.send_frame(Up::Load(load)).await?;
        }
        if now >= due.resync {
            due.resync = now + link.periods.resync;
            let runners = state.runners.values().cloned().collect();
            link.send_frame(Up::Observed(v1::Observed { runners, full: true, seen: state.seen })).await?;
        }
        Ok(())
    }

    /// Connects to another node and waits until it answers a renewal. The current link stays open meanwhile (rule P17).
    async fn switch_node(&self, node: usize, state: &HostState) -> Link {
        let began = Instant::now();
        let (link, handshake) = loop {
            let (mut link, handshake) = self.dial(node, state).await;
            if let Ok(Ok(())) = timeout(FIRST_GRANT_TIMEOUT, granted(&mut link)).await {
                break (link, handshake);
            }
            Counters::add(&self.counters.refused);
        };
        let moved = Moved { whole: began.elapsed(), handshake };
        self.counters.moves.lock().unwrap_or_else(PoisonError::into_inner).push(moved);
        Counters::add(&self.counters.moved);
        link
    }

    async fn take(&self, link: &mut Link, message: Down, state: &mut HostState) -> anyhow::Result<()> {
        match message {
            Down::Grant(_) => {
                Counters::add(&self.counters.grants);
                if !std::mem::replace(&mut state.granted, true) {
                    Counters::add(&self.counters.ready);
                }
            }
            Down::Desired(desired) => return self.handle_orders(link, desired, state).await,
            Down::ObservedAck(ack) => state.acknowledged(ack),
            Down::Refused(refused) => anyhow::bail!("refused: {}", refused.code),
            Down::Removed(_) => anyhow::bail!("removed"),
            _ => {}
        }
        Ok(())
    }

    /// Answers every start order with one report.
    async fn handle_orders(
        &self,
        link: &mut Link,
        desired: v1::Desired,
        state: &mut HostState,
    ) -> anyhow::Result<()> {
        let starts = desired.runners.iter().filter(|line| line.start.is_some());
        let mut reports = Vec::new();
        for line in starts {
            Counters::add(&self.counters.starts);
            let report = match self.behaviour {
                Behaviour::Runs => running(line, 1),
                Behaviour::Ends => ended(line),
            };
            state.runners.insert(key(&line.runner, line.epoch), report.clone());
            reports.push(report);
        }
        state.seen = state.seen.max_by(desired.index);
        if reports.is_empty() {
            return Ok(());
        }
        link.send_frame(Up::Observed(v1::Observed { runners: reports, full: false, seen: state.seen })).await
    }
}

/// Renews and waits for the grant.
async fn granted(link: &mut Link) -> anyhow::Result<()> {
    link.renew().await?;
    loop {
        match link.next().await? {
            Down::Grant(_) => return Ok(()),
            Down::Refused(refused) => anyhow::bail!("refused: {}", refused.code),
            _ => {}
        }
    }
}

fn key(runner: &str, epoch: Option<v1::Epoch>) -> (String, u64) {
    (runner.to_owned(), epoch.map_or(0, |epoch| epoch.index))
}

impl HostState {
    /// Forgets ended runners whose reports the cluster has acknowledged.
    fn acknowledged(&mut self, ack: v1::ObservedAck) {
        for acked in ack.runners {
            let key = key(&acked.runner, acked.epoch);
            if self.runners.get(&key).is_some_and(|report| report.exit.is_some()) {
                self.runners.remove(&key);
            }
        }
    }
}

/// Selects the later of two state indexes.
trait Later {
    fn max_by(self, other: Self) -> Self;
}

impl Later for Option<v1::Epoch> {
    fn max_by(self, other: Self) -> Self {
        let order = |epoch: &Option<v1::Epoch>| epoch.map(|epoch| (epoch.incarnation, epoch.index));
        if order(&other) > order(&self) { other } else { self }
    }
}
