//! The fixture of the store's tests: several nodes' stores in one process, connected by simulated links that can fail.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use stratavore_store::{ArchiveConfig, CHUNK_MAX, Cluster, Config, Key, MESSAGE_MAX, Store, Timing};
use tokio::task::JoinHandle;

pub(crate) fn is_long() -> bool {
    std::env::var("STRATAVORE_LONG").is_ok_and(|value| value == "1")
}

/// A seeded pseudo-random number generator.
#[derive(Default)]
pub(crate) struct Rng(pub u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 27)) % bound
    }
}

/// Pseudo-random bytes, which do not compress.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let (mut rng, mut bytes) = (Rng(seed), Vec::new());
    while bytes.len() < length {
        bytes.extend_from_slice(&rng.below(u64::MAX).to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

pub(crate) fn journal(scope: &str) -> Key {
    Key::new(scope, 1, "journal")
}

pub(crate) fn blob(scope: &str) -> Key {
    Key::new(scope, 1, "pack")
}

pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

pub(crate) fn mentions(dir: &Path, word: &str) -> bool {
    files(dir).iter().flat_map(std::fs::read).any(|bytes| String::from_utf8_lossy(&bytes).contains(word))
}

pub(crate) fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

/// The simulated cluster state and network that all stores share.
#[derive(Default)]
pub(crate) struct World {
    pub stores: BTreeMap<u64, Store>,
    pub voters: Vec<Vec<u64>>,
    pub leader: u64,
    pub unused: bool,
    pub keys: Vec<[u8; 32]>,
    pub frozen: BTreeSet<u64>,
    /// Percent of requests, and of answers, that get lost.
    pub loss: u64,
    pub rng: Rng,
    pub calls: usize,
    pub bytes: usize,
}

struct Member(u64, Arc<Mutex<World>>);

impl Cluster for Member {
    fn own_node_id(&self) -> u64 {
        self.0
    }
    fn voters(&self) -> Vec<Vec<u64>> {
        self.1.lock().unwrap().voters.clone()
    }
    fn is_leader(&self) -> bool {
        self.1.lock().unwrap().leader == self.0
    }
    fn is_unused(&self) -> bool {
        self.1.lock().unwrap().unused
    }
    fn may_write_archive(&self) -> bool {
        true
    }

    fn archive_keys(&self) -> Vec<[u8; 32]> {
        self.1.lock().unwrap().keys.clone()
    }
    fn call(&self, node: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (shared, mut world) = (self.1.clone(), self.1.lock().unwrap());
        world.calls += 1;
        if world.frozen.contains(&node) {
            return std::future::pending().boxed();
        }
        let [request_arrives, answer_arrives] = [(); 2].map(|()| world.rng.below(100) >= world.loss);
        let store = world
            .stores
            .get(&node)
            .filter(|_| request_arrives && world.stores.contains_key(&self.0))
            .cloned();
        async move {
            let answer = store.ok_or("down")?.handle_request(request.clone()).await;
            assert!(request.len().max(answer.len()) <= MESSAGE_MAX);
            shared.lock().unwrap().bytes += request.len() + answer.len();
            if answer_arrives { Ok(answer) } else { Err("lost".into()) }
        }
        .boxed()
    }
}

pub(crate) struct Farm {
    pub world: Arc<Mutex<World>>,
    pub bytes_max: u64,
    pub archive: Option<ArchiveConfig>,
    pub pace: Timing,
    loops: BTreeMap<u64, JoinHandle<()>>,
    root: tempfile::TempDir,
}

impl Farm {
    /// A cluster whose voters are numbered from 1. No store is open yet.
    pub(crate) fn plan(voters: u64) -> Self {
        let world = World {
            voters: vec![(1..=voters).collect()],
            leader: 1,
            keys: vec![[7; 32]],
            ..World::default()
        };
        Self {
            world: Arc::new(Mutex::new(world)),
            bytes_max: 1 << 40,
            archive: None,
            pace: Timing {
                round_interval: Duration::from_millis(40),
                max_wait: Duration::from_millis(200),
                ..Timing::default()
            },
            loops: BTreeMap::new(),
            root: tempfile::tempdir().unwrap(),
        }
    }

    /// Keeps the files in `/dev/shm`, for tests whose thousands of syncs would slow down every other test on the disk.
    pub(crate) fn in_memory(mut self) -> Self {
        self.root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        self
    }

    /// Opens and initialises all stores without starting their loops, so nothing is repaired in the background.
    pub(crate) async fn without_loops(self) -> Self {
        self.voters().into_iter().for_each(|node| self.open(node));
        retrying!(self.store(1).initialize()).unwrap();
        self.whole().await;
        self
    }

    pub(crate) async fn running(self) -> Self {
        let mut farm = self.without_loops().await;
        farm.voters().into_iter().for_each(|node| farm.start(node));
        farm
    }

    /// Waits until every voter has caught up.
    pub(crate) async fn whole(&self) {
        until!(self.voters().into_iter().all(|node| self.store(node).status().is_caught_up));
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        self.world().voters.concat()
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    pub(crate) fn dir(&self, node: u64) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    pub(crate) fn file(&self, node: u64, key: &Key) -> PathBuf {
        self.dir(node).join("streams").join(key.path())
    }

    pub(crate) fn store(&self, node: u64) -> Store {
        self.world().stores[&node].clone()
    }

    pub(crate) fn open(&self, node: u64) {
        let text_of =
            |line: &[u8]| str::from_utf8(line).ok().filter(|line| !line.starts_with('#')).map(String::from);
        let config = Config {
            dir: self.dir(node),
            bytes_max: self.bytes_max,
            archive: self.archive.clone(),
            searchable_text: text_of,
        };
        let store =
            Store::open_with_timing(config, Arc::new(Member(node, self.world.clone())), self.pace).unwrap();
        self.world().stores.insert(node, store);
    }

    pub(crate) fn start(&mut self, node: u64) {
        if !self.world().stores.contains_key(&node) {
            self.open(node);
        }
        let store = self.store(node);
        self.loops.entry(node).or_insert_with(|| tokio::spawn(async move { store.run().await }));
    }

    pub(crate) async fn stop(&mut self, node: u64) {
        self.loops.remove(&node).inspect(|task| task.abort());
        let store = self.world().stores.remove(&node).unwrap();
        store.close().await;
    }

    pub(crate) fn wipe(&self, node: u64) {
        // A running store may create files during the removal.
        while std::fs::remove_dir_all(self.dir(node)).is_err() && self.dir(node).exists() {}
    }

    /// Stops all nodes and deletes their files.
    pub(crate) async fn stop_and_wipe_all(&mut self) {
        for node in self.voters() {
            self.stop(node).await;
            self.wipe(node);
        }
    }

    /// Sleeps for `count` rounds of the stores' background loop.
    pub(crate) async fn rounds(&self, count: u32) {
        tokio::time::sleep(self.pace.round_interval * count).await;
    }

    pub(crate) async fn put(&self, node: u64, key: &Key, mut offset: u64, bytes: impl AsRef<[u8]>) -> u64 {
        for chunk in bytes.as_ref().chunks(CHUNK_MAX) {
            let length =
                retrying!(self.store(node).append(key, offset, Bytes::copy_from_slice(chunk))).unwrap();
            offset += chunk.len() as u64;
            assert!(length >= offset, "{key} has {length} of {offset}");
        }
        offset
    }

    pub(crate) async fn get(&self, node: u64, key: &Key) -> Vec<u8> {
        let mut bytes = Vec::new();
        loop {
            let chunk = retrying!(self.store(node).read(key, bytes.len() as u64, usize::MAX)).unwrap();
            assert!(chunk.len() <= CHUNK_MAX);
            if chunk.is_empty() {
                return bytes;
            }
            bytes.extend_from_slice(&chunk);
        }
    }

    /// The bytes in the node's file, decoded by the format in docs/concepts/store.md; `None` if the file is missing or damaged.
    pub(crate) fn held(&self, node: u64, key: &Key) -> Option<Vec<u8>> {
        let file = std::fs::read(self.file(node, key)).ok()?;
        let (mut rest, mut bytes, mut sum) = (&file[..], Vec::new(), crc32fast::Hasher::new());
        while let Some((head, tail)) = rest.split_at_checked(28) {
            let number = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap());
            (number(24) == crc32fast::hash(&head[..24])).then_some(())?;
            let (frame, tail) = tail.split_at_checked(number(20) as usize)?;
            let piece = zstd::bulk::decompress(frame, number(12) as usize).ok()?;
            sum.update(&piece);
            (sum.clone().finalize() == number(16)).then_some(())?;
            bytes.extend(piece);
            rest = tail;
        }
        Some(bytes)
    }

    /// Waits until the node's file contains exactly `bytes`.
    pub(crate) async fn holds(&self, node: u64, key: &Key, bytes: impl AsRef<[u8]>) {
        until!(self.held(node, key).as_deref() == Some(bytes.as_ref()));
    }

    /// The sorted scopes in which a search on `node` finds `words`.
    pub(crate) async fn found_in(&self, node: u64, words: &str) -> Vec<String> {
        let hits = retrying!(self.store(node).search(words, 1000)).unwrap();
        let mut scopes: Vec<_> = hits.into_iter().map(|hit| hit.scope).collect();
        scopes.sort();
        scopes
    }
}

impl Drop for Farm {
    fn drop(&mut self) {
        self.loops.values().for_each(JoinHandle::abort);
        let stores = self.world.lock().map(|mut world| std::mem::take(&mut world.stores)).unwrap_or_default();
        // Close the stores. Otherwise writes still in progress would leave directories behind.
        stores
            .values()
            .for_each(|store| futures::executor::block_on(tokio::task::unconstrained(store.close())));
    }
}
