//! The public handle of the store in which the cluster keeps coding-agent sessions.
//!
//! A *scope* is a group of streams, such as those of one session. Every stream is kept on a majority of the voters, and
//! optionally in the archive. The store is *unused* until something is first stored in it.
//!
//! The handle validates its input, retries operations, and reopens the store if its directory has been emptied or has failed.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::answer::check_chunk_length;
use crate::machine::{Task, ThisMachine};
use crate::node::Node;
use crate::wire::{Reply, Request, Verb, decode, encode};
use crate::{
    ArchiveConfig, Cluster, Config, Key, Machine, Removal, Result, SearchHit, Status, StreamInfo, Timing,
    check_name,
};

#[derive(Clone)]
pub struct Store {
    /// This node's open instance of the store. Reopening replaces it.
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
        Self::open_with_timing(config, cluster, Timing::default())
    }

    /// Like [`Self::open`], with the given intervals and timeouts.
    pub fn open_with_timing(config: Config, cluster: Arc<dyn Cluster>, timing: Timing) -> Result<Self> {
        Self::open_on(Arc::new(ThisMachine), config, cluster, timing)
    }

    /// Like [`Self::open_with_timing`], on a simulated machine.
    pub fn open_on(
        machine: Arc<dyn Machine>,
        config: Config,
        cluster: Arc<dyn Cluster>,
        timing: Timing,
    ) -> Result<Self> {
        config.archive.iter().try_for_each(ArchiveConfig::check)?;
        Ok(Self {
            node: Arc::new(Mutex::new(Node::open(config, cluster, machine, timing)?)),
            closed: Arc::default(),
        })
    }

    pub(crate) fn node(&self) -> Arc<Node> {
        self.node.lock().clone()
    }

    /// Runs the background loops: repair, cleanup, compaction, damage checks, search indexing and archiving. It never returns.
    /// Dropping the future stops the loops.
    pub async fn run(&self) {
        while !self.closed.load(SeqCst) {
            let node = self.node();
            // A round is the base interval of the background loops.
            while node.cluster.is_unused() {
                node.sleep_rounds(0.25).await;
            }
            let mut loops = start_loops(&node);
            // Wait until a loop ends or the directory fails. The empty job only checks that the directory is still usable.
            while node.run_disk_job(|_| Ok(())).await.is_ok()
                && loops.iter_mut().all(|task| task.try_finish().is_none())
            {
                node.sleep_rounds(1.0).await;
            }
            drop(loops);
            let store = self.clone();
            if let Err(error) = node.machine.run_blocking(move || store.reopen()).await {
                tracing::error!(%error, "the store is out of service");
                node.sleep_rounds(5.0).await;
            }
        }
        std::future::pending().await
    }

    fn reopen(&self) -> Result<()> {
        let old = self.node();
        old.close();
        if !self.closed.load(SeqCst) {
            tracing::warn!("the store's directory was emptied or has failed; opening it again");
            let new = Node::open(old.config.clone(), old.cluster.clone(), old.machine.clone(), old.pace)?;
            *self.node.lock() = new;
        }
        Ok(())
    }

    /// Waits for the file operations in progress, and makes later ones fail. This is needed only if the same process will open
    /// the directory again.
    pub async fn close(&self) {
        self.closed.store(true, SeqCst);
        let node = self.node();
        let machine = node.machine.clone();
        let close = move || {
            node.close();
            Ok(())
        };
        machine.run_blocking(close).await.ok();
    }

    /// Handles a request that another node has sent with [`Cluster::call`].
    pub async fn handle_request(&self, request: Bytes) -> Bytes {
        let reply = async { self.node().handle_request(decode(&request)?).await }.boxed().await;
        encode(&reply.unwrap_or_else(Reply::from_error))
    }

    pub(crate) async fn with_retries<T, F>(&self, operation: impl Fn(Arc<Node>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        self.node().with_retries(|| operation(self.node())).await
    }

    /// Initialises an empty store. A node counts towards majorities only once it is marked as *caught up*, which means that it
    /// has all data. This sets that mark on the reachable voters, and fails unless they are a majority.
    ///
    /// Only the node whose Raft commit has just made [`Cluster::is_unused`] false is allowed to call this. A later call could
    /// wrongly mark a node as caught up after that node has lost its disk.
    pub async fn initialize(&self) -> Result<()> {
        let request = &Request::new(Verb::Initialize, &Key::default());
        let mark_voters = |node: Arc<Node>| async move {
            node.run_until_majority(|peer| node.ask(peer, request.clone())).await
        };
        self.with_retries(mark_voters).boxed().await.map(drop)
    }

    /// Call this before voters are removed. `staying` holds the ids of the other voters. The call succeeds once a majority of
    /// them has all data that has been acknowledged so far.
    pub async fn replicate_to_majority_of(&self, staying: &[u64]) -> Result<()> {
        let node = self.node();
        if node.is_unused() {
            return Ok(());
        }
        node.replicate_to_majority_of(staying, Vec::new()).await
    }

    /// Call this before the node `leaving` is removed, and remove it unless the result is an error or [`Removal::AtRisk`].
    pub async fn prepare_removal(&self, leaving: u64, accepts_loss: bool) -> Result<Removal> {
        self.node().prepare_removal(leaving, accepts_loss).boxed().await
    }

    /// Fails with [`crate::Error::Full`] unless a majority has room for the stream to grow to `length` bytes.
    pub async fn check_room(&self, key: &Key, length: u64) -> Result<()> {
        self.check_stream(key)?;
        let request = &Request { max: length, ..Request::new(Verb::GetState, key) };
        let ask_voters = |node: Arc<Node>| async move {
            node.run_until_majority(|peer| node.ask_caught_up(peer, request.clone())).await
        };
        self.with_retries(ask_voters).boxed().await.map(drop)
    }

    /// Writes `bytes` at `offset`, and returns the length of the stream that is now synced to disk on a majority. If that length
    /// is less than `offset`, the write would have left a gap, and nothing was written.
    pub async fn append(&self, key: &Key, offset: u64, bytes: Bytes) -> Result<u64> {
        key.check()?;
        check_chunk_length(&bytes)?;
        let bytes = &bytes;
        self.with_retries(|node| async move { node.append(key, offset, bytes.clone()).await }).boxed().await
    }

    /// Asks a majority for their copies of the stream, replicates the longest copy to a majority, and returns its length.
    pub async fn replicate_longest_copy(&self, key: &Key) -> Result<u64> {
        self.check_stream(key)?;
        // Every append also replicates the longest copy, so an append of no bytes is enough.
        if self.node().is_unused() { Ok(0) } else { self.append(key, 0, Bytes::new()).await }
    }

    /// Reads at most `max` bytes, possibly fewer. The result is empty only if a majority has no bytes at `offset`.
    pub async fn read(&self, key: &Key, offset: u64, max: usize) -> Result<Bytes> {
        self.check_stream(key)?;
        if self.node().is_unused() || max == 0 {
            return Ok(Bytes::new());
        }
        self.with_retries(|node| async move { node.read(key, offset, max as u64).await }).boxed().await
    }

    /// Fails if the key is invalid, or if this node knows that the stream was deleted.
    fn check_stream(&self, key: &Key) -> Result<()> {
        key.check()?;
        self.node().disk.state(key).map(drop)
    }

    /// Lists the streams of a scope, sorted by key. Empty streams are not listed.
    pub async fn list(&self, scope: &str) -> Result<Vec<StreamInfo>> {
        check_name(scope)?;
        self.merge_listings(Verb::List, &Key::of_scope(scope)).await
    }

    pub async fn scopes(&self) -> Result<Vec<String>> {
        let scopes = self.merge_listings(Verb::Scopes, &Key::default()).await?;
        Ok(scopes.into_iter().map(|stream| stream.key.scope).collect())
    }

    /// Requests the listing `verb` from a majority, starting at `first_key`, and merges the replies.
    async fn merge_listings(&self, verb: Verb, first_key: &Key) -> Result<Vec<StreamInfo>> {
        self.with_retries(|node| async move { node.list_from_majority(verb, first_key).await }).boxed().await
    }

    /// Deletes a scope by recording a tombstone on a majority. Files, search indexes and the archive are cleaned up later.
    pub async fn delete_scope(&self, scope: &str) -> Result<()> {
        check_name(scope)?;
        self.set_tombstone(&Key::of_scope(scope)).await
    }

    /// Like [`Self::delete_scope`], for one stream.
    pub async fn delete_stream(&self, key: &Key) -> Result<()> {
        key.check()?;
        self.set_tombstone(key).await
    }

    async fn set_tombstone(&self, key: &Key) -> Result<()> {
        self.with_retries(|node| async move { node.delete(key).await }).boxed().await
    }

    /// Finds the scopes whose recorded conversation has a line that contains all `words`. The hits are in no particular order.
    pub async fn search(&self, words: &str, limit: usize) -> Result<Vec<SearchHit>> {
        self.with_retries(|node| async move { node.search(words, limit).await }).boxed().await
    }

    /// Waits a few seconds at most until this node has indexed what the other nodes and the archive had when it started. Returns
    /// whether it has. The three functions below do not wait, and use what is indexed.
    pub async fn await_index(&self) -> bool {
        self.node().await_index().await
    }

    /// For each scope with a journal, how many bytes of its journals a later [`Self::sample_text`] covers at least.
    pub fn searchable_lengths(&self) -> HashMap<String, u64> {
        self.node().searchable_lengths()
    }

    /// The scope's conversation. Of a long one, its beginning and lines from all over the rest.
    pub async fn sample_text(&self, scope: &str) -> Result<String> {
        self.node().sample_text(scope.to_owned()).await
    }

    /// Scores the scopes that share a word with `text`, from 0 to 1 and in no particular order. Rare words weigh more, and only the
    /// scopes for which `is_counted` holds decide what is rare.
    pub async fn rank_by_words(
        &self,
        text: &str,
        is_counted: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<Vec<(String, f64)>> {
        self.node().rank_by_words(text.to_owned(), is_counted).await
    }

    /// Whether this node knows that the scope was deleted.
    pub fn is_deleted(&self, scope: &str) -> bool {
        // `state` fails only for a deleted scope or stream.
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
        let disk_shortage = node.disk.shortage(node.archive.is_some()).filter(|_| !unused);
        let catalog = node.disk.catalog();
        Status {
            is_caught_up: catalog.is_caught_up || unused,
            bytes: catalog.total_file_bytes,
            bytes_max: node.config.bytes_max,
            disk_shortage,
            unarchived_bytes: if node.archive.is_some() { catalog.unarchived_bytes } else { 0 },
            archive_error,
        }
    }
}

/// A function that creates the future of one background loop.
type StartLoop = fn(&Arc<Node>) -> BoxFuture<'_, ()>;

fn start_loops(node: &Arc<Node>) -> [Task<()>; 6] {
    let starts: [StartLoop; 6] = [
        |node| node.repair().boxed(),
        |node| node.remove_unneeded_files().boxed(),
        |node| node.compact_and_repair().boxed(),
        |node| node.scan_for_damage().boxed(),
        |node| node.maintain_search_index().boxed(),
        |node| node.maintain_archive().boxed(),
    ];
    starts.map(|start| {
        let owned = node.clone();
        node.machine.start(async move { start(&owned).await }.boxed())
    })
}
