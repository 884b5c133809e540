//! The state that all parts of the session store share on one node.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backon::ExponentialBuilder;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use crate::archive::Archive;
use crate::disk::Disk;
use crate::search::Search;
use crate::{Cluster, Config, Error, Machine, Result, Timing};

/// One opened instance of the store. If the store's directory is emptied while it is open, the store is reopened, and a new
/// `Node` replaces this one.
pub(crate) struct Node {
    pub config: Config,
    pub cluster: Arc<dyn Cluster>,
    pub machine: Arc<dyn Machine>,
    /// The store's intervals and timeouts.
    pub pace: Timing,
    /// A random id of this instance. When the id changes, the other nodes know that the store was reopened.
    pub instance_id: u64,
    pub disk: Disk,
    /// The copy of the streams in object storage, if one is configured.
    pub archive: Option<Archive>,
    pub search: Search,
    /// For each other node, by node id, a semaphore that limits the calls in flight to that node.
    pub call_limits: Mutex<HashMap<u64, Arc<Semaphore>>>,
    /// Locks that keep a stream from being fetched from two peers at once. The hash of the stream's name selects the lock.
    pub fetch_locks: [tokio::sync::Mutex<()>; 64],
    /// While the voters are these and until this time, the node acknowledges no write, because a removal is under way.
    pub pause: Mutex<Option<(Vec<Vec<u64>>, Instant)>>,
    /// Whether this instance was closed. Every file operation holds the read lock, so closing waits for them all, and none
    /// is still running when the store is reopened.
    is_closed: RwLock<bool>,
}

impl Node {
    pub(crate) fn open(
        config: Config,
        cluster: Arc<dyn Cluster>,
        machine: Arc<dyn Machine>,
        pace: Timing,
    ) -> Result<Arc<Self>> {
        let disk = Disk::open(&config.dir, config.bytes_max, machine.clone()).map_err(|error| {
            let dir = config.dir.display();
            Error::Io(format!("cannot open the store in {dir}: {error}; check that directory and its disk"))
        })?;
        Ok(Arc::new(Self {
            archive: config.archive.clone().map(|archive| Archive::new(archive, cluster.clone())),
            instance_id: machine.random(),
            search: Search::default(),
            call_limits: Mutex::default(),
            fetch_locks: std::array::from_fn(|_| tokio::sync::Mutex::new(())),
            pause: Mutex::default(),
            is_closed: RwLock::new(false),
            config,
            cluster,
            machine,
            pace,
            disk,
        }))
    }

    /// Runs `job` on a thread for blocking work. Fails with `Unavailable` if this instance is closed, or if the disk is *broken*
    /// before or after the job: the store's directory was emptied or tampered with, or a sync has failed.
    pub(crate) async fn run_disk_job<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let node = self.clone();
        self.machine
            .run_blocking(move || {
                let is_closed = node.is_closed.read();
                let result = (!*is_closed && !node.disk.is_broken()).then(|| job(&node));
                result.filter(|_| !node.disk.is_broken()).unwrap_or_else(|| {
                    Err(Error::Unavailable(
                        "the store was closed or its directory was emptied; try again".into(),
                    ))
                })
            })
            .await
    }

    /// Closes this instance. Blocks until no file operation is in progress.
    pub(crate) fn close(&self) {
        *self.is_closed.write() = true;
        self.search.close();
    }

    /// Whether nothing was ever stored, so that every query finds nothing. The cluster's replicated state records this, but that
    /// state is outdated while the Raft log is replayed. So the disk must show no sign of use either. One sign is a stream. The
    /// other is the mark that this node has *caught up* (fetched all the data of the other nodes), because nodes only do that in
    /// a store that is in use.
    pub(crate) fn is_unused(&self) -> bool {
        self.cluster.is_unused()
            && !self.disk.is_caught_up()
            && !self.disk.catalog().any_state(|stream| !stream.deleted)
    }

    /// The ids of the other nodes that vote in Raft.
    pub(crate) fn peers(&self) -> BTreeSet<u64> {
        let me = self.cluster.own_node_id();
        self.cluster.voters().into_iter().flatten().filter(|node| *node != me).collect()
    }

    /// Sleeps for `rounds` times the base interval of the store's background loops.
    pub(crate) async fn sleep_rounds(&self, rounds: f64) {
        self.machine.sleep_until(self.machine.now() + self.pace.round_interval.mul_f64(rounds)).await;
    }

    /// Describes endless pauses that double from `first` to `max` rounds.
    pub(crate) fn backoff(&self, first: f64, max: f64) -> ExponentialBuilder {
        let [first, max] = [first, max].map(|rounds| self.pace.round_interval.mul_f64(rounds));
        ExponentialBuilder::new().with_min_delay(first).with_max_delay(max).without_max_times()
    }

    /// Sleeps for the next of `pauses`.
    pub(crate) async fn back_off(&self, pauses: &mut impl Iterator<Item = Duration>) {
        self.machine.sleep_until(self.machine.now() + pauses.next().unwrap_or_default()).await;
    }
}
