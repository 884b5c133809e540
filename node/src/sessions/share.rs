//! A project's share of the store: the repository history, settings and memory that its sessions have in common.
//!
//! A shared object is named after its content, so a deleted one can be needed again, but a tombstone is final. The store's `epoch` therefore
//! counts the *generations* of such a name, and the live one is the first without a tombstone. Clients only ever see epoch 0.
//!
//! A missing row never deletes anything, since a restore can lose a project's row (rule S3 in docs/internals/protocol.md). A removal is therefore
//! announced in the share before it is proposed. Whoever finds the announcement of a project that is gone empties the share.

use futures::{StreamExt, TryStreamExt, stream};
use stratavore_journal::{names, remote};
use stratavore_model::{ProjectName, State};
use stratavore_store::{Error, Key, Store, StreamInfo};

use super::Sessions;
use crate::error::ApiError;

/// The name of an announcement begins with this, and ends with the time at which the project was created.
const REMOVAL_PREFIX: &str = "removal.";
const DELETIONS_AT_ONCE: usize = 16;

pub(super) fn is_shared(key: &Key) -> bool {
    key.scope.starts_with(names::PROJECT)
}

pub(super) fn scope_of(project: &ProjectName) -> String {
    format!("{}{project}", names::PROJECT)
}

pub(super) fn project_of(scope: &str) -> Option<ProjectName> {
    scope.strip_prefix(names::PROJECT)?.parse().ok()
}

/// The name that announces the removal of the project as it exists now.
fn announcement(state: &State, project: &ProjectName) -> Option<String> {
    state.project(project).map(|row| format!("{REMOVAL_PREFIX}{}", row.created_at.0))
}

/// Runs `operation` with the stream that a client's `key` stands for.
pub(crate) async fn with_live_key<T, F>(
    store: &Store,
    mut key: Key,
    operation: impl Fn(Key) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match operation(key.clone()).await {
            Err(Error::Deleted) if is_shared(&key) && !store.is_deleted(&key.scope) => {
                key.epoch = key.epoch.checked_add(1).ok_or(Error::Deleted)?;
            }
            other => return other,
        }
    }
}

impl Sessions {
    /// Lists a scope with the keys that clients use.
    pub(super) async fn list_for_client(&self, scope: &str) -> Result<Vec<StreamInfo>, ApiError> {
        let Some(project) = project_of(scope) else { return Ok(self.store.list(scope).await?) };
        let mut streams = self.list_share(&project).await?;
        streams.iter_mut().for_each(|stream| stream.key.epoch = 0);
        streams.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(streams)
    }

    /// Lists a share, after completing the removal of an earlier project of that name. Every use of a share begins with a listing, so no
    /// project inherits anything. Packs stay, because found sessions may need them. Without their history objects nobody else finds them.
    pub(super) async fn list_share(&self, project: &ProjectName) -> Result<Vec<StreamInfo>, ApiError> {
        let streams = self.store.list(&scope_of(project)).await?;
        let is_announcement = |stream: &StreamInfo| stream.key.file.starts_with(REMOVAL_PREFIX);
        if !streams.iter().any(is_announcement) {
            return Ok(streams);
        }
        self.raft.linearize().await?;
        let (announcements, objects): (Vec<_>, Vec<_>) = streams.into_iter().partition(is_announcement);
        // The announcement of a removal that was refused, or is still to come, has no effect.
        let current = self.raft.read(|state| announcement(state, project));
        if announcements.iter().all(|stream| Some(&stream.key.file) == current.as_ref()) {
            return Ok(objects);
        }
        let (packs, others): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|stream| stream.key.file.starts_with(names::PACK));
        self.delete_all(&others).await?;
        self.delete_all(&announcements).await?;
        Ok(packs)
    }

    /// Call this before proposing the removal of a project. Returns whether the project has a share to free.
    pub(crate) async fn announce_removal(&self, project: &ProjectName) -> Result<bool, ApiError> {
        let name = self.raft.read(|state| announcement(state, project));
        let Some(name) = name.filter(|_| self.might_hold_sessions()) else { return Ok(false) };
        self.initialized_store().await?;
        if self.list_share(project).await?.is_empty() {
            return Ok(false);
        }
        match remote::put(self, &names::project_object(project.as_str(), &name), b"\n").await {
            // A full store is a reason to remove a project. It still takes deletions, which the caller goes on to.
            Ok(()) | Err(ApiError::Store(Error::Full(_))) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Frees the share of a project whose removal has just been committed.
    pub(crate) async fn free_removed_project(&self, project: &ProjectName) -> Result<(), ApiError> {
        let streams = self.list_share(project).await?;
        if self.raft.read(|state| state.project(project).is_some()) {
            return Ok(());
        }
        let (packs, others): (Vec<_>, Vec<_>) =
            streams.into_iter().partition(|stream| stream.key.file.starts_with(names::PACK));
        self.delete_all(&others).await?;
        self.delete_all(&self.unneeded_packs(project, packs, &self.pack_users().await?).await?).await
    }

    pub(super) async fn delete_all(&self, streams: &[StreamInfo]) -> Result<(), ApiError> {
        let keys: Vec<Key> = streams.iter().map(|stream| stream.key.clone()).collect();
        let delete = |key: Key| async move {
            match self.store.delete_stream(&key).await {
                Err(Error::Deleted) => Ok(()),
                other => other,
            }
        };
        Ok(stream::iter(keys).map(delete).buffer_unordered(DELETIONS_AT_ONCE).try_collect().await?)
    }

    /// Deletes a shared object that has not reached its full `length`. Whoever is still sending it begins again.
    pub(super) async fn delete_if_shorter(&self, key: &Key, length: u64) -> Result<(), Error> {
        let is_shorter = |stream: &StreamInfo| stream.key == *key && stream.length < length;
        if self.store.list(&key.scope).await?.iter().any(is_shorter) {
            self.store.delete_stream(key).await?;
        }
        Ok(())
    }
}
