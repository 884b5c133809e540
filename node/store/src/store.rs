//! The public handle of the session store. The store holds streams (append-only byte sequences) in scopes (groups, such as the
//! streams of one session), on a majority of the nodes and optionally in an archive in object storage. The handle validates its
//! input, retries operations, and reopens the store when its directory is lost.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::task::JoinSet;

use crate::answer::check_length;
use crate::majority::is_majority;
use crate::node::{Node, blocking, lock};
use crate::wire::{Reply, Request, Verb, decode, encode};
use crate::{ArchiveConfig, Cluster, Config, Error, Hit, Key, Pace, Result, Status, Stream, check_name};

#[derive(Clone)]
pub struct Store {
    node: Arc<Mutex<Arc<Node>>>,
    closed: Arc<AtomicBool>,
}

impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Store").field(&self.node().config.dir).finish()
    }
}

impl Store {
    /// Opens the store without creating any file or thread. The caller ensures exclusive use of the directory.
    pub fn open(config: Config, cluster: Arc<dyn Cluster>) -> Result<Self> {
        Self::open_paced(config, cluster, Pace::default())
    }

    pub fn open_paced(config: Config, cluster: Arc<dyn Cluster>, pace: Pace) -> Result<Self> {
        config.archive.iter().try_for_each(ArchiveConfig::check)?;
        Ok(Self { node: Arc::new(Mutex::new(Node::open(config, cluster, pace)?)), closed: Arc::default() })
    }

    fn node(&self) -> Arc<Node> {
        lock(&self.node).clone()
    }

    /// Runs repair, compaction, indexing, archiving and eviction. Never returns; dropping it stops them.
    pub async fn run(&self) {
        while !self.closed.load(SeqCst) {
            let node = self.node();
            while node.cluster.is_unused() {
                node.rest(0.25).await;
            }
            let mut loops = start_loops(&node);
            while node.work(|_| Ok(())).await.is_ok() && loops.try_join_next().is_none() {
                node.rest(1.0).await;
            }
            loops.shutdown().await;
            let store = self.clone();
            if let Err(error) = blocking(move || store.reopen()).await {
                tracing::error!(%error, "the store is out of service");
                node.rest(5.0).await;
            }
        }
        std::future::pending().await
    }

    fn reopen(&self) -> Result<()> {
        let old = self.node();
        old.end();
        if !self.closed.load(SeqCst) {
            tracing::warn!("the store's directory was emptied or has failed; opening it again");
            let new = Node::open(old.config.clone(), old.cluster.clone(), old.pace)?;
            *lock(&self.node) = new;
        }
        Ok(())
    }

    /// Waits for work on files and refuses more. Only needed before the same process opens the directory again.
    pub async fn close(&self) {
        self.closed.store(true, SeqCst);
        let node = self.node();
        tokio::task::spawn_blocking(move || node.end()).await.ok();
    }

    /// Handles a request that another node has sent with [`Cluster::call`].
    pub async fn answer(&self, request: Bytes) -> Bytes {
        let reply = async { self.node().answer(decode(&request)?).await }.boxed().await;
        encode(&reply.unwrap_or_else(Reply::refusal))
    }

    async fn attempt<T, F>(&self, operation: impl Fn(Arc<Node>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        self.node().with_retries(|| operation(self.node())).await
    }

    /// Initialises an empty store: marks the reachable voters, at least a majority, as having all data, so that they count
    /// towards majorities. Only the node whose commit has just made [`Cluster::is_unused`] false may call this. A later call
    /// could mark a node that has lost its disk.
    pub async fn found(&self) -> Result<()> {
        let request = &Request::new(Verb::Found, &Key::default());
        let found =
            |node: Arc<Node>| async move { node.majority(|peer| node.ask(peer, request.clone())).await };
        self.attempt(found).boxed().await.map(drop)
    }

    /// Call this before voters are removed. It returns when a majority of `staying` has all data that was acknowledged until now.
    pub async fn hand_over(&self, staying: &[u64]) -> Result<()> {
        let node = self.node();
        if node.is_unused() {
            return Ok(());
        }
        let request = Request::new(Verb::CatchUp, &Key::default());
        let asked: Vec<_> = staying.iter().map(|peer| node.ask(*peer, request.clone())).collect();
        let replies = join_all(asked).await;
        if is_majority(staying, |peer| {
            staying.iter().zip(&replies).any(|(id, reply)| id == peer && reply.is_ok())
        }) {
            return Ok(());
        }
        let causes: String =
            replies.into_iter().filter_map(Result::err).map(|why| format!(" ({why})")).collect();
        Err(Error::Unavailable(format!(
            "the remaining nodes do not have all sessions yet{causes}; try again"
        )))
    }

    /// Returns the length that is now synced on a majority. If that is less than `offset`, nothing was written.
    pub async fn append(&self, key: &Key, offset: u64, bytes: Bytes) -> Result<u64> {
        key.check()?;
        check_length(&bytes)?;
        let bytes = &bytes;
        self.attempt(|node| async move { node.append(key, offset, bytes.clone()).await }).boxed().await
    }

    /// Finds the longest copy of the stream among a majority, copies it to a majority, and returns its length.
    pub async fn secure(&self, key: &Key) -> Result<u64> {
        if self.is_unused(key)? { Ok(0) } else { self.append(key, 0, Bytes::new()).await }
    }

    /// Reads at most `max` bytes, possibly fewer. The result is empty only at the end of the stream as a majority knows it.
    pub async fn read(&self, key: &Key, offset: u64, max: usize) -> Result<Bytes> {
        if self.is_unused(key)? || max == 0 {
            return Ok(Bytes::new());
        }
        self.attempt(|node| async move { node.read(key, offset, max as u64).await }).boxed().await
    }

    fn is_unused(&self, key: &Key) -> Result<bool> {
        key.check()?;
        let node = self.node();
        node.disk.state(key).map(|_| node.is_unused())
    }

    /// The streams of a scope, sorted by epoch and file. Empty streams are not listed.
    pub async fn list(&self, scope: &str) -> Result<Vec<Stream>> {
        check_name(scope)?;
        self.gather(Verb::List, &Key::of_scope(scope)).await
    }

    pub async fn scopes(&self) -> Result<Vec<String>> {
        let scopes = self.gather(Verb::Scopes, &Key::default()).await?;
        Ok(scopes.into_iter().map(|stream| stream.key.scope).collect())
    }

    async fn gather(&self, verb: Verb, first: &Key) -> Result<Vec<Stream>> {
        self.attempt(|node| async move { node.gather(verb, first).await }).boxed().await
    }

    /// Deletes a scope by recording a tombstone on a majority. Files, search indexes and the archive are cleaned up later.
    pub async fn delete(&self, scope: &str) -> Result<()> {
        check_name(scope)?;
        self.set_tombstone(&Key::of_scope(scope)).await
    }

    /// Like [`Self::delete`], for one stream.
    pub async fn discard(&self, key: &Key) -> Result<()> {
        key.check()?;
        self.set_tombstone(key).await
    }

    async fn set_tombstone(&self, key: &Key) -> Result<()> {
        self.attempt(|node| async move { node.delete(key).await }).boxed().await
    }

    /// The scopes whose journals (transcripts) have all `words` in one line, in no particular order.
    pub async fn search(&self, words: &str, limit: usize) -> Result<Vec<Hit>> {
        self.attempt(|node| async move { node.search(words, limit).await }).boxed().await
    }

    /// Whether this node knows that the scope was deleted.
    pub fn is_deleted(&self, scope: &str) -> bool {
        self.node().disk.state(&Key::of_scope(scope)).is_err()
    }

    /// Uploads the scope's new bytes to the archive without the usual delay. Has an effect on the leader only.
    pub fn archive_soon(&self, scope: &str) {
        let node = self.node();
        if let (Some(archive), true) = (&node.archive, node.cluster.is_leader()) {
            archive.prioritize(scope);
        }
    }

    pub fn status(&self) -> Status {
        let node = self.node();
        let unused = node.cluster.is_unused();
        let archive_error = node.archive.as_ref().and_then(|archive| archive.error());
        let catalog = node.disk.catalog();
        Status {
            whole: catalog.whole || unused,
            bytes: catalog.bytes,
            bytes_max: node.config.bytes_max,
            unarchived_bytes: if node.archive.is_some() { catalog.unarchived } else { 0 },
            archive_error,
        }
    }
}

type Start = fn(&Arc<Node>) -> BoxFuture<'_, ()>;

fn start_loops(node: &Arc<Node>) -> JoinSet<()> {
    let mut loops = JoinSet::new();
    let starts: [Start; 6] = [
        |node| node.repair().boxed(),
        |node| node.sweep().boxed(),
        |node| node.compact_and_repair().boxed(),
        |node| node.scrub().boxed(),
        |node| node.index().boxed(),
        |node| node.keep_archive().boxed(),
    ];
    for start in starts {
        let node = node.clone();
        loops.spawn(async move { start(&node).await });
    }
    loops
}
