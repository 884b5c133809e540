//! The state that all parts of the session store share on one node. A [`Node`] lasts from opening the store's directory until the
//! store is closed or the directory is found emptied; in that case a new one replaces it.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use tokio::sync::Semaphore;

use crate::archive::Archive;
use crate::disk::Disk;
use crate::search::Search;
use crate::{Cluster, Config, Error, Pace, Result};

pub(crate) struct Node {
    pub config: Config,
    pub cluster: Arc<dyn Cluster>,
    pub pace: Pace,
    /// A random id of this instance. Peers notice by it that the store was reopened.
    pub life: u64,
    pub disk: Disk,
    pub archive: Option<Archive>,
    pub search: Search,
    /// Limits the calls in flight to each node.
    pub calls: Mutex<HashMap<u64, Arc<Semaphore>>>,
    /// Locks that keep a stream from being fetched from two peers at once. The hash of the stream's name selects the lock.
    pub pulls: [tokio::sync::Mutex<()>; 64],
    /// Whether this instance was closed. All file work holds the read lock, so that none continues after the store is reopened.
    ended: RwLock<bool>,
}

impl Node {
    pub(crate) fn open(config: Config, cluster: Arc<dyn Cluster>, pace: Pace) -> Result<Arc<Self>> {
        let disk = Disk::open(&config.dir, config.bytes_max).map_err(|error| {
            let dir = config.dir.display();
            Error::Io(format!("cannot open the store in {dir}: {error}; check that directory and its disk"))
        })?;
        Ok(Arc::new(Self {
            archive: config.archive.clone().map(|archive| Archive::new(archive, cluster.clone())),
            life: RandomState::new().hash_one(()),
            search: Search::default(),
            calls: Mutex::default(),
            pulls: std::array::from_fn(|_| tokio::sync::Mutex::new(())),
            ended: RwLock::new(false),
            config,
            cluster,
            pace,
            disk,
        }))
    }

    /// Runs `job` off the async threads. Its result counts only if the directory is still there afterwards.
    pub(crate) async fn work<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let node = self.clone();
        blocking(move || {
            let ended = node.ended.read().unwrap_or_else(PoisonError::into_inner);
            let result = (!*ended && !node.disk.is_gone()).then(|| job(&node));
            result.filter(|_| !node.disk.is_gone()).unwrap_or_else(|| {
                Err(Error::Unavailable("the store was closed or its directory emptied; try again".into()))
            })
        })
        .await
    }

    /// Closes this instance. Blocks until no file work is in progress.
    pub(crate) fn end(&self) {
        *self.ended.write().unwrap_or_else(PoisonError::into_inner) = true;
        self.search.close();
    }

    /// Whether the store is empty, so that every query finds nothing. The disk is checked too, since the replicated state is
    /// outdated while the Raft log is replayed.
    pub(crate) fn is_unused(&self) -> bool {
        self.cluster.is_unused()
            && !self.disk.is_caught_up()
            && !self.disk.catalog().any(|state| !state.deleted)
    }

    /// The other voters.
    pub(crate) fn peers(&self) -> BTreeSet<u64> {
        let me = self.cluster.me();
        self.cluster.voters().into_iter().flatten().filter(|node| *node != me).collect()
    }

    /// Sleeps for this multiple of `pace.round`.
    pub(crate) async fn rest(&self, rounds: f64) {
        tokio::time::sleep(self.pace.round.mul_f64(rounds)).await;
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(job).await.map_err(task_failed)?
}

pub(crate) fn task_failed(error: tokio::task::JoinError) -> Error {
    Error::Io(format!("a task of the store failed: {error}; see the node's log"))
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
