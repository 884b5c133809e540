//! One node's client for the archive, the encrypted copy of the session store in object storage such as S3. It lists, reads,
//! writes and deletes objects, and tracks the archive's health. Each object holds a byte range of a stream (an append-only file).
//! A scope is the group of streams of one session, and a tombstone marks a stream or scope as deleted.

mod config;
mod evict;
mod object;
mod upload;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use tokio::sync::OnceCell;
use tokio::time::Instant;

pub use self::config::ArchiveConfig;
use self::object::{Object, furthest_object};
use crate::disk::unless_missing;
use crate::node::{blocking, lock};
use crate::wire::Chunk;
use crate::{Cluster, Error, Key, Pace, Result};

/// This many streams can be read concurrently without fetching an object twice.
const READERS: usize = 8;

pub(crate) struct Archive {
    config: ArchiveConfig,
    cluster: Arc<dyn Cluster>,
    client: OnceCell<Arc<dyn ObjectStore>>,
    status: Mutex<ArchiveStatus>,
    recent: Mutex<VecDeque<CachedRead>>,
}

#[derive(Default)]
struct ArchiveStatus {
    /// Since when this node has been waiting for the archive in order to catch up.
    needed: Option<Instant>,
    /// Whether a listing of the archive has ever returned an object.
    answered: bool,
    /// Whether this node has added the archive's streams and tombstones to its own catalog.
    adopted: bool,
    /// The scopes whose new bytes are uploaded without the usual delay, and when that was asked for.
    prioritized: BTreeMap<String, Instant>,
    upload_error: Option<String>,
    evict_error: Option<String>,
    leader_error: Option<String>,
}

/// The object list of a recently read stream, and the bytes last read from it.
#[derive(Clone)]
struct CachedRead {
    key: Key,
    objects: Arc<[Object]>,
    chunk: Chunk,
    at: Instant,
}

/// The streams and tombstones in the archive.
#[derive(Default)]
struct Contents {
    streams: BTreeMap<Key, Vec<Object>>,
    tombstones: BTreeSet<Key>,
}

impl Archive {
    pub(crate) fn new(config: ArchiveConfig, cluster: Arc<dyn Cluster>) -> Self {
        Self { config, cluster, client: OnceCell::new(), status: Mutex::default(), recent: Mutex::default() }
    }

    /// Asks the upload loop to add the archive's contents to this node's catalog, and returns whether it has done so.
    pub(crate) fn request_adoption(&self) -> bool {
        let mut status = lock(&self.status);
        status.needed.get_or_insert_with(Instant::now);
        status.adopted
    }

    /// Whether the archive has failed, or has not responded for half of `pace.max_wait`.
    pub(crate) fn is_unavailable(&self, pace: Pace) -> bool {
        let status = lock(&self.status);
        let overdue = status.needed.is_some_and(|since| since.elapsed() > pace.max_wait / 2);
        status.upload_error.is_some() || (overdue && !status.answered)
    }

    pub(crate) fn prioritize(&self, scope: &str) {
        lock(&self.status).prioritized.insert(scope.to_owned(), Instant::now());
    }

    pub(crate) fn set_leader_error(&self, leader_error: Option<String>) {
        lock(&self.status).leader_error = leader_error;
    }

    pub(crate) fn own_error(&self) -> Option<String> {
        let status = lock(&self.status);
        status.upload_error.as_ref().or(status.evict_error.as_ref()).cloned()
    }

    pub(crate) fn error(&self) -> Option<String> {
        let follows = !self.cluster.is_leader();
        self.own_error().or_else(|| lock(&self.status).leader_error.clone().filter(|_| follows))
    }

    async fn client(&self) -> Result<&Arc<dyn ObjectStore>> {
        // A directory that is not mounted must not be mistaken for an empty archive.
        if let Some(dir) = self.config.directory() {
            tokio::fs::metadata(dir).await.map_err(|error| self.config.archive_error(&error))?;
        }
        let config = self.config.clone();
        self.client.get_or_try_init(|| blocking(move || config.connect())).await
    }

    async fn list(&self, prefix: &str, mut each: impl FnMut(ObjectMeta)) -> Result<()> {
        let mut listing = self.client().await?.list(Some(&prefix.into()));
        while let Some(meta) = listing.try_next().await.map_err(|error| self.config.archive_error(&error))? {
            lock(&self.status).answered = true;
            each(meta);
        }
        Ok(())
    }

    async fn contents(&self) -> Result<Contents> {
        let mut contents = Contents::default();
        self.list("streams", |meta| {
            if let Some((key, object)) = Object::listed(&meta) {
                contents.streams.entry(key).or_default().push(object);
            }
        })
        .await?;
        // Listed second, since tombstones are written first: a half-removed stream is then seen with its tombstone.
        self.list("deleted", |meta| {
            let name =
                meta.location.as_ref().strip_prefix("deleted/").and_then(|name| name.strip_suffix("/gone"));
            contents.tombstones.extend(name.and_then(Key::from_path));
        })
        .await?;
        Ok(contents)
    }

    async fn objects(&self, key: &Key) -> Result<Vec<Object>> {
        let mut objects = Vec::new();
        let each = |meta| objects.extend(Object::listed(&meta).map(|(_, object)| object));
        self.list(&format!("streams/{}", key.path()), each).await?;
        Ok(objects)
    }

    fn newest_key(&self) -> Result<[u8; 32]> {
        let missing = || Error::Unavailable("the cluster has no key for its archive yet; try again".into());
        self.cluster.archive_keys().pop().ok_or_else(missing)
    }

    async fn get(&self, key: &Key, object: Object) -> Result<Chunk> {
        self.newest_key()?;
        let client = self.client().await?;
        let bytes = async { client.get(&object.path(key)).await?.bytes().await }.await;
        let bytes = bytes.map_err(|error| self.config.archive_error(&error))?;
        let (key, secrets) = (key.clone(), self.cluster.archive_keys());
        blocking(move || object.open(&key, &bytes, &secrets)).await
    }

    async fn put(&self, key: &Key, chunk: Chunk) -> Result<Object> {
        let (name, secret) = (key.clone(), self.newest_key()?);
        let (object, bytes) = blocking(move || Object::seal(&name, &chunk, &secret)).await?;
        let put = self.client().await?.put(&object.path(key), bytes.into()).await;
        put.map(|_| object).map_err(|error| self.config.archive_error(&error))
    }

    async fn remove(&self, paths: Vec<Path>) -> Result<()> {
        let mut removals = self.client().await?.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(removal) = removals.next().await {
            match removal {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.config.archive_error(&error)),
            }
        }
        Ok(())
    }

    /// Writes the tombstone of a stream or scope, then removes all objects that it covers.
    async fn set_tombstone(&self, key: &Key) -> Result<()> {
        let (objects, tombstones) = (format!("streams/{}", key.path()), format!("deleted/{}", key.path()));
        let tombstone = Path::from(format!("{tombstones}/gone"));
        let put = self.client().await?.put(&tombstone, "deleted\n".into()).await;
        put.map_err(|error| self.config.archive_error(&error))?;
        let mut paths = Vec::new();
        self.list(&objects, |meta| paths.push(meta.location)).await?;
        if key.is_scope() {
            self.list(&tombstones, |meta| paths.push(meta.location)).await?;
            paths.retain(|path| *path != tombstone);
        }
        self.remove(paths).await?;
        // Remove the directory too, since listings do not show the files that a killed node left half written.
        if let Some(dir) = self.config.directory() {
            unless_missing(tokio::fs::remove_dir_all(dir.join(objects)).await)?;
        }
        Ok(())
    }

    /// The bytes of an object that contains `offset`; empty if there is none.
    pub(crate) async fn read(&self, key: &Key, offset: u64) -> Result<Chunk> {
        let known = lock(&self.recent).iter().find(|reading| reading.key == *key).cloned();
        if let Some(known) = known {
            if (known.chunk.start.offset..known.chunk.end_offset()).contains(&offset) {
                return Ok(known.chunk);
            }
            // Fails if objects were compacted or added since they were listed.
            if let Ok(Some(chunk)) = self.read_among(key, offset, known.objects).await {
                return Ok(chunk);
            }
        }
        Ok(self.read_among(key, offset, self.objects(key).await?.into()).await?.unwrap_or_default())
    }

    async fn read_among(&self, key: &Key, offset: u64, objects: Arc<[Object]>) -> Result<Option<Chunk>> {
        let Some(object) = furthest_object(&objects, offset) else { return Ok(None) };
        let chunk = self.get(key, object).await?;
        let mut recent = lock(&self.recent);
        recent.retain(|reading| reading.key != *key);
        recent.push_front(CachedRead { key: key.clone(), objects, chunk: chunk.clone(), at: Instant::now() });
        recent.truncate(READERS);
        Ok(Some(chunk))
    }
}

/// Stores the error for `stratavore status`, and logs only when the archive starts or stops failing.
fn record_outcome(slot: &mut Option<String>, outcome: &Result<()>) {
    match (&slot, outcome) {
        (None, Err(error)) => {
            tracing::warn!(%error, "the archive cannot be used; the nodes keep their copies")
        }
        (Some(_), Ok(())) => tracing::info!("the archive works again"),
        _ => {}
    }
    *slot = outcome.as_ref().err().map(Error::to_string);
}
