//! The simulated nodes, each with a real store, and the network between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use stratavore_store::{Cluster, Config, DiskSpace, Machine, Store, Timing};
use tempfile::TempDir;

use super::judge::Promise;
use super::{Outcome, STREAMS};
use crate::executor::Executor;
use crate::random::Random;

const DISK_BYTES: u64 = 1 << 40;

pub(super) struct State {
    pub(super) random: Random,
    /// The nodes that run.
    pub(super) stores: BTreeMap<u64, Store>,
    /// The nodes that are not removed.
    pub(super) registered: BTreeSet<u64>,
    /// The registered nodes that never come back.
    pub(super) dead: BTreeSet<u64>,
    pub(super) last_node: u64,
    pub(super) voters: Vec<Vec<u64>>,
    /// Messages from the first node of a pair to the second vanish.
    pub(super) cuts: BTreeSet<(u64, u64)>,
    pub(super) loss_per_mille: u64,
    pub(super) full_disks: BTreeSet<u64>,
    /// The setting `sessions.bytes_max` of nodes that start from now on.
    pub(super) bytes_max: u64,
    pub(super) is_operator_busy: bool,
    pub(super) promises: Vec<Promise>,
    pub(super) are_writers_stopped: bool,
    pub(super) outcome: Outcome,
}

impl State {
    pub(super) fn all_voters(&self) -> Vec<u64> {
        BTreeSet::from_iter(self.voters.concat()).into_iter().collect()
    }

    pub(super) fn pick(&mut self, from: impl IntoIterator<Item = u64>) -> Option<u64> {
        self.random.pick(&Vec::from_iter(from)).copied()
    }
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) executor: Executor,
    pub(super) may_accept_loss: bool,
    state: Arc<Mutex<State>>,
    root: Arc<TempDir>,
    /// The real time that stands for virtual time 0. Only differences to it matter.
    origin: Instant,
}

impl World {
    pub(super) fn new(seed: u64, may_accept_loss: bool) -> io::Result<Self> {
        let mut random = Random::new(seed, "store");
        let state = State {
            bytes_max: if random.chance(200) { random.between(60_000, 200_000) } else { DISK_BYTES },
            random,
            stores: BTreeMap::new(),
            registered: BTreeSet::new(),
            dead: BTreeSet::new(),
            last_node: 0,
            voters: Vec::new(),
            cuts: BTreeSet::new(),
            loss_per_mille: 0,
            full_disks: BTreeSet::new(),
            is_operator_busy: false,
            promises: (0..STREAMS).map(Promise::new).collect(),
            are_writers_stopped: false,
            outcome: Outcome::default(),
        };
        // The stores sync thousands of times, which costs nothing in memory.
        let root = Arc::new(tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?);
        let state = Arc::new(Mutex::new(state));
        Ok(Self { executor: Executor::default(), may_accept_loss, state, root, origin: Instant::now() })
    }

    /// A store asks the world questions, so none may be called while this is held.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn finish(&self) -> Outcome {
        let mut state = self.state();
        // The stores refer to the world, which would keep its directory for good.
        state.stores.clear();
        std::mem::take(&mut state.outcome)
    }

    pub(super) fn count(&self, kind: &'static str) {
        *self.state().outcome.tally.entry(kind).or_default() += 1;
    }

    pub(super) fn tell(&self, kind: &'static str, detail: impl std::fmt::Display) {
        self.count(kind);
        let line = format!("{:9.3} s  {kind}: {detail}", self.executor.now().as_secs_f64());
        let outcome = &mut self.state().outcome;
        if outcome.broken.is_none() {
            outcome.story.push(line);
        }
    }

    pub(super) fn fail(&self, check: &'static str, what: String) {
        let what = format!("at {:.3} s, {what}", self.executor.now().as_secs_f64());
        self.state().outcome.broken.get_or_insert((check, what));
    }

    pub(super) fn between(&self, low: u64, high: u64) -> u64 {
        self.state().random.between(low, high)
    }

    pub(super) fn sleep_ms(&self, low: u64, high: u64) -> BoxFuture<'static, ()> {
        self.executor.sleep(Duration::from_micros(self.between(low * 1000, high * 1000)))
    }

    pub(super) fn dir(&self, node: u64) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    pub(super) fn store(&self, node: u64) -> Option<Store> {
        self.state().stores.get(&node).cloned()
    }

    pub(super) fn any_running_node(&self) -> Option<u64> {
        let mut state = self.state();
        let running = Vec::from_iter(state.stores.keys().copied());
        state.pick(running)
    }

    /// Whether the node runs and says that it has caught up.
    pub(super) fn is_caught_up(&self, node: u64) -> bool {
        self.store(node).is_some_and(|store| store.status().is_caught_up)
    }

    /// Lets a node do something with its store. The result is `None` if the node is down or dies meanwhile.
    pub(super) async fn at<T, F>(&self, node: u64, work: impl FnOnce(Store) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.executor.run_at(node, work(self.store(node)?)).await
    }

    /// Starts a node unless it runs, is dead or was removed.
    pub(super) fn start(&self, node: u64) {
        let state = self.state();
        if state.stores.contains_key(&node) || state.dead.contains(&node) || !state.registered.contains(&node)
        {
            return;
        }
        let config = Config {
            dir: self.dir(node),
            bytes_max: state.bytes_max,
            archive: None,
            searchable_text: |_| None,
        };
        drop(state);
        let view = Arc::new(View { world: self.clone(), node });
        match Store::open_on(view.clone(), config, view, Timing::default()) {
            Ok(store) => {
                self.state().stores.insert(node, store.clone());
                self.executor.spawn(node, async move { store.run().await });
            }
            Err(error) => self.fail("usable", format!("node {node} does not start: {error}")),
        }
    }

    pub(super) fn kill(&self, node: u64) {
        self.state().stores.remove(&node);
        self.executor.kill(node);
    }

    /// Carries one message. A lost one ends in an error or in silence.
    async fn carry(&self, from: u64, to: u64) -> Result<(), String> {
        let is_slow = self.state().random.chance(10);
        self.sleep_ms(0, if is_slow { 3000 } else { 20 }).await;
        let (is_cut, is_lost, is_silent) = {
            let mut state = self.state();
            let loss = state.loss_per_mille;
            (state.cuts.contains(&(from, to)), state.random.chance(loss), state.random.chance(100))
        };
        if is_cut || is_lost {
            self.count("lost message");
            if is_cut || is_silent {
                std::future::pending::<()>().await;
            }
            return Err("the connection broke".into());
        }
        Ok(())
    }
}

/// The world as one node's store sees it.
struct View {
    world: World,
    node: u64,
}

impl Cluster for View {
    fn own_node_id(&self) -> u64 {
        self.node
    }

    fn voters(&self) -> Vec<Vec<u64>> {
        self.world.state().voters.clone()
    }

    /// Only the archive depends on who leads.
    fn is_leader(&self) -> bool {
        false
    }

    fn is_unused(&self) -> bool {
        false
    }

    fn may_write_archive(&self) -> bool {
        true
    }

    fn archive_keys(&self) -> Vec<[u8; 32]> {
        Vec::new()
    }

    fn call(&self, to: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (world, from) = (self.world.clone(), self.node);
        Box::pin(async move {
            world.carry(from, to).await?;
            let reply = world.at(to, |store| async move { store.handle_request(request).await }).await;
            world.carry(to, from).await?;
            reply.ok_or_else(|| "it is down".into())
        })
    }
}

impl Machine for View {
    fn now(&self) -> Instant {
        self.world.origin + self.world.executor.now()
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        self.world.executor.sleep_until(deadline.saturating_duration_since(self.world.origin))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.world.executor.spawn(self.node, task);
    }

    fn spawn_blocking(&self, job: Box<dyn FnOnce() + Send>) {
        let delay = self.world.sleep_ms(0, 5);
        self.world.executor.spawn(self.node, async move {
            delay.await;
            job();
        });
    }

    fn random(&self) -> u64 {
        self.world.state().random.next()
    }

    fn disk_space(&self, _: &Path) -> Option<DiskSpace> {
        let is_full = self.world.state().full_disks.contains(&self.node);
        Some(DiskSpace { free: if is_full { 0 } else { DISK_BYTES }, total: DISK_BYTES })
    }
}
