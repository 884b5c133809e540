//! One node's client for the archive, which is encrypted. The client lists, reads, writes and deletes objects, and tracks the
//! archive's health.
//!
//! Each object holds a byte range of one stream. A [`Key`] is the name of a stream or scope, and has nothing to do with
//! encryption.
//!
//! An [`Object`] only describes an object in the archive. A [`Chunk`] holds the decrypted bytes of a range of a stream.

mod config;
mod evict;
mod object;
mod shelf;
mod upload;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

pub use self::config::ArchiveConfig;
use self::object::{Object, furthest_object};
pub use self::shelf::Shelf;
use crate::disk::ignore_not_found;
use crate::machine::ThisMachine;
use crate::wire::Chunk;
use crate::{Cluster, Error, Key, Machine, Result, Timing};

/// The number of streams whose latest read is cached. This many streams can be read concurrently without fetching an object
/// twice.
const CACHED_READS_MAX: usize = 8;

pub(crate) struct Archive {
    config: ArchiveConfig,
    cluster: Arc<dyn Cluster>,
    client: OnceCell<Arc<dyn ObjectStore>>,
    status: Mutex<ArchiveStatus>,
    recent_reads: Mutex<VecDeque<CachedRead>>,
}

#[derive(Default)]
struct ArchiveStatus {
    /// When this node first asked for *adoption*, which adds the archive's streams and tombstones to the node's catalog.
    adoption_requested_at: Option<Instant>,
    /// Whether a listing of the archive has ever returned an object.
    has_listed_an_object: bool,
    /// Whether the adoption has finished.
    is_adoption_finished: bool,
    /// The scopes whose new bytes are uploaded at once, each with the time at which it was prioritized. Other uploads are delayed
    /// so that more bytes can accumulate.
    prioritized: BTreeMap<String, Instant>,
    /// The current error of the background loop that lists the archive and uploads to it.
    upload_error: Option<String>,
    /// The current error of the background loop that evicts (deletes) local copies of archived bytes.
    evict_error: Option<String>,
    /// The error that the Raft leader has in using the archive, as the leader last reported it to this node.
    leader_error: Option<String>,
}

/// The object list of a recently read stream, and the bytes last read from it.
#[derive(Clone)]
struct CachedRead {
    key: Key,
    objects: Arc<[Object]>,
    chunk: Chunk,
    fetched_at: Instant,
}

/// The streams and tombstones in the archive.
#[derive(Default)]
struct Contents {
    streams: BTreeMap<Key, Vec<Object>>,
    tombstones: BTreeSet<Key>,
}

impl Archive {
    pub(crate) fn new(config: ArchiveConfig, cluster: Arc<dyn Cluster>) -> Self {
        Self {
            config,
            cluster,
            client: OnceCell::new(),
            status: Mutex::default(),
            recent_reads: Mutex::default(),
        }
    }

    /// Asks the background upload loop to add the archive's contents to this node's catalog. Returns whether the loop has
    /// finished doing so. A node that is catching up needs this if the archive might have data that its peers lack.
    pub(crate) fn request_adoption(&self) -> bool {
        let mut status = self.status.lock();
        status.adoption_requested_at.get_or_insert_with(Instant::now);
        status.is_adoption_finished
    }

    /// Whether a node that waits for the adoption should regard the archive as unavailable. That is the case while the upload
    /// loop is failing. It is also the case if the adoption is overdue and no listing has returned an object yet. The adoption is
    /// overdue after half of `pace.max_wait`, the time for which an operation keeps retrying.
    pub(crate) fn is_unavailable(&self, pace: Timing) -> bool {
        let status = self.status.lock();
        let is_overdue =
            status.adoption_requested_at.is_some_and(|since| since.elapsed() > pace.max_wait / 2);
        status.upload_error.is_some() || (is_overdue && !status.has_listed_an_object)
    }

    /// Has the scope's new bytes uploaded without the usual delay.
    pub(crate) fn prioritize(&self, scope: &str) {
        self.status.lock().prioritized.insert(scope.to_owned(), Instant::now());
    }

    pub(crate) fn set_leader_error(&self, leader_error: Option<String>) {
        self.status.lock().leader_error = leader_error;
    }

    /// This node's current error in using the archive, if any.
    pub(crate) fn local_error(&self) -> Option<String> {
        let status = self.status.lock();
        status.upload_error.as_ref().or(status.evict_error.as_ref()).cloned()
    }

    /// The error to show to users: this node's own error or, on a Raft follower without one, the leader's error.
    pub(crate) fn error(&self) -> Option<String> {
        let is_follower = !self.cluster.is_leader();
        self.local_error().or_else(|| self.status.lock().leader_error.clone().filter(|_| is_follower))
    }

    async fn client(&self) -> Result<&Arc<dyn ObjectStore>> {
        // The archive can be a directory. If that directory is missing (for example, not mounted), fail instead of reporting an
        // empty archive.
        if let Some(dir) = self.config.local_directory() {
            tokio::fs::metadata(dir).await.map_err(|error| self.config.archive_error(&error))?;
        }
        let config = self.config.clone();
        self.client.get_or_try_init(|| run_blocking(move || config.build_client())).await
    }

    /// The client for every change.
    async fn writer(&self) -> Result<&Arc<dyn ObjectStore>> {
        if !self.cluster.may_write_archive() {
            return Err(Error::Unavailable(
                "this restored cluster only reads the archive; see `stratavore status`".into(),
            ));
        }
        self.client().await
    }

    async fn list(&self, prefix: &str, mut on_object: impl FnMut(ObjectMeta)) -> Result<()> {
        let mut listing = self.client().await?.list(Some(&prefix.into()));
        while let Some(meta) = listing.try_next().await.map_err(|error| self.config.archive_error(&error))? {
            self.status.lock().has_listed_an_object = true;
            on_object(meta);
        }
        Ok(())
    }

    async fn list_contents(&self) -> Result<Contents> {
        let mut contents = Contents::default();
        self.list("streams", |meta| {
            if let Some((key, object)) = Object::from_listing(&meta) {
                contents.streams.entry(key).or_default().push(object);
            }
        })
        .await?;
        // A deletion writes the tombstone first and then removes the objects. Listing the tombstones after the streams therefore
        // ensures that a partly removed stream is always seen together with its tombstone.
        self.list("deleted", |meta| {
            let name =
                meta.location.as_ref().strip_prefix("deleted/").and_then(|name| name.strip_suffix("/gone"));
            contents.tombstones.extend(name.and_then(Key::from_path));
        })
        .await?;
        Ok(contents)
    }

    async fn list_objects(&self, key: &Key) -> Result<Vec<Object>> {
        let mut objects = Vec::new();
        let on_object = |meta| objects.extend(Object::from_listing(&meta).map(|(_, object)| object));
        self.list(&format!("streams/{}", key.path()), on_object).await?;
        Ok(objects)
    }

    fn newest_encryption_key(&self) -> Result<[u8; 32]> {
        let missing =
            || Error::Unavailable("the cluster has no encryption key for its archive yet; try again".into());
        self.cluster.archive_keys().pop().ok_or_else(missing)
    }

    async fn get(&self, key: &Key, object: Object) -> Result<Chunk> {
        // Fail before the download if the cluster has no encryption key yet.
        self.newest_encryption_key()?;
        let client = self.client().await?;
        let bytes = async { client.get(&object.path(key)).await?.bytes().await }.await;
        let bytes = bytes.map_err(|error| self.config.archive_error(&error))?;
        let (key, encryption_keys) = (key.clone(), self.cluster.archive_keys());
        run_blocking(move || object.decrypt(&key, &bytes, &encryption_keys)).await
    }

    async fn put(&self, key: &Key, chunk: Chunk) -> Result<Object> {
        let (stream_key, encryption_key) = (key.clone(), self.newest_encryption_key()?);
        let (object, bytes) =
            run_blocking(move || Object::encrypt(&stream_key, &chunk, &encryption_key)).await?;
        let put = self.writer().await?.put(&object.path(key), bytes.into()).await;
        put.map(|_| object).map_err(|error| self.config.archive_error(&error))
    }

    async fn remove(&self, paths: Vec<Path>) -> Result<()> {
        let mut removals = self.writer().await?.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(removal) = removals.next().await {
            match removal {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.config.archive_error(&error)),
            }
        }
        Ok(())
    }

    /// Writes the tombstone of a stream or scope, then removes all objects of that stream or scope. A scope's tombstone also
    /// replaces the tombstones of the scope's streams.
    async fn set_tombstone(&self, key: &Key) -> Result<()> {
        let (objects_prefix, tombstones_prefix) =
            (format!("streams/{}", key.path()), format!("deleted/{}", key.path()));
        let tombstone = Path::from(format!("{tombstones_prefix}/gone"));
        let put = self.writer().await?.put(&tombstone, "deleted\n".into()).await;
        put.map_err(|error| self.config.archive_error(&error))?;
        let mut paths = Vec::new();
        self.list(&objects_prefix, |meta| paths.push(meta.location)).await?;
        if key.is_scope() {
            self.list(&tombstones_prefix, |meta| paths.push(meta.location)).await?;
            paths.retain(|path| *path != tombstone);
        }
        self.remove(paths).await?;
        // If the archive is a directory, also remove the subdirectory that held the objects. A node that was killed during an
        // upload can leave half-written files there, which listings do not show.
        if let Some(dir) = self.config.local_directory() {
            ignore_not_found(tokio::fs::remove_dir_all(dir.join(objects_prefix)).await)?;
        }
        Ok(())
    }

    /// Returns the bytes of an object that contains `offset` of the stream, or an empty chunk if there is no such object.
    pub(crate) async fn read(&self, key: &Key, offset: u64) -> Result<Chunk> {
        let cached = self.recent_reads.lock().iter().find(|read| read.key == *key).cloned();
        if let Some(cached) = cached {
            if (cached.chunk.start.offset..cached.chunk.end_offset()).contains(&offset) {
                return Ok(cached.chunk);
            }
            // Try the cached object list first. It is outdated if objects have since been merged or added. If the attempt finds
            // nothing or fails, the objects are listed again below.
            if let Ok(Some(chunk)) = self.read_and_cache(key, offset, cached.objects).await {
                return Ok(chunk);
            }
        }
        Ok(self.read_and_cache(key, offset, self.list_objects(key).await?.into()).await?.unwrap_or_default())
    }

    /// Fetches and caches the object that contains `offset`. If several of `objects` contain it, the one that ends last is used.
    async fn read_and_cache(&self, key: &Key, offset: u64, objects: Arc<[Object]>) -> Result<Option<Chunk>> {
        let Some(object) = furthest_object(&objects, offset) else { return Ok(None) };
        let chunk = self.get(key, object).await?;
        let mut recent = self.recent_reads.lock();
        recent.retain(|read| read.key != *key);
        recent.push_front(CachedRead {
            key: key.clone(),
            objects,
            chunk: chunk.clone(),
            fetched_at: Instant::now(),
        });
        recent.truncate(CACHED_READS_MAX);
        Ok(Some(chunk))
    }
}

/// Updates `current_error`, which `stratavore status` shows. Logs a message only when the archive starts or stops failing.
fn record_outcome(current_error: &mut Option<String>, outcome: &Result<()>) {
    match (&current_error, outcome) {
        (None, Err(error)) => {
            tracing::warn!(%error, "the archive cannot be used; the nodes keep their local copies of the data")
        }
        (Some(_), Ok(())) => tracing::info!("the archive works again"),
        _ => {}
    }
    *current_error = outcome.as_ref().err().map(Error::to_string);
}

/// The archive's client needs tokio, so the archive is never simulated.
pub(crate) async fn run_blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    <dyn Machine>::run_blocking(&ThisMachine, job).await
}
