//! Lists and looks up found sessions, which have a journal and no row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use stratavore_journal::{Begin, conversation};
use stratavore_model::session::ids_with_prefix;
use stratavore_model::{Millis, ProjectName, SessionRecord};
use stratavore_store::{Error, Feed};
use uuid::Uuid;

use super::Sessions;
use super::stored_index::{Heading, StoredIndex};
use crate::error::ApiError;

/// Spares a restarted node the reading of every journal. It is made again if it is missing or damaged.
const FILE_NAME: &str = "found-names.json";
const READS_AT_ONCE: usize = 16;
/// The command line gives a call 4 s, and then repeats it. What has been read until then stays known.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Lets the node serve its hosts first.
const FIRST_PAUSE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Found {
    /// Taken before the state's lock, where both are needed.
    index: Arc<Mutex<StoredIndex>>,
    feed: Arc<Feed>,
    file: PathBuf,
}

impl Found {
    pub(super) fn open(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE_NAME);
        let saved: BTreeMap<Uuid, Heading> =
            serde_json::from_slice(&std::fs::read(&file).unwrap_or_default()).unwrap_or_default();
        let mut index = StoredIndex::default();
        saved.into_iter().for_each(|(id, heading)| index.set_heading(id, Some(heading)));
        index.is_unsaved = false;
        let index = Arc::new(Mutex::new(index));
        Self { index: index.clone(), feed: Feed::new(move |change| index.lock().apply(change)), file }
    }

    fn save(&self) {
        let mut index = self.index.lock();
        if !std::mem::take(&mut index.is_unsaved) {
            return;
        }
        let content = serde_json::to_vec(&index.headings).unwrap_or_default();
        drop(index);
        if let Err(error) = stratavore_certs::files::write_private(&self.file, &content) {
            tracing::warn!(%error, "cannot save the names of found sessions; the next start reads them from the store");
        }
    }
}

impl Sessions {
    async fn current_index(&self) -> Result<&Mutex<StoredIndex>, ApiError> {
        if self.might_hold_sessions() {
            self.initialized_store().await?.update_feed(&self.found.feed).await?;
        }
        Ok(&self.found.index)
    }

    fn has_no_row(&self, id: &Uuid) -> bool {
        self.raft.read(|state| state.session(*id).is_none())
    }

    pub(crate) async fn found_count(&self) -> Result<usize, ApiError> {
        let index = self.current_index().await?.lock();
        Ok(self.raft.read(|state| index.count_beside(state.session_ids())))
    }

    /// The first `limit` found sessions in this range.
    pub(crate) async fn found_ids(
        &self,
        range: RangeInclusive<Uuid>,
        limit: usize,
    ) -> Result<Vec<Uuid>, ApiError> {
        Ok(self
            .current_index()
            .await?
            .lock()
            .ids(range)
            .filter(|id| self.has_no_row(id))
            .take(limit)
            .collect())
    }

    /// The found sessions, except those that are known to have run since then.
    pub(super) async fn found_before(&self, time: Millis) -> Result<Vec<Uuid>, ApiError> {
        let mut ids = self.found_ids(Uuid::nil()..=Uuid::max(), usize::MAX).await?;
        let index = self.found.index.lock();
        ids.retain(|id| index.headings.get(id).is_none_or(|heading| heading.began_at_ms < time.0));
        Ok(ids)
    }

    /// The found sessions whose newest run began at `time` or later, in the order of their ids.
    pub(super) async fn found_since(&self, time: Millis) -> Result<Vec<Uuid>, ApiError> {
        let mut unread = Vec::from_iter(self.current_index().await?.lock().unread.iter().copied());
        unread.retain(|id| self.has_no_row(id));
        Box::pin(self.read_headings(unread)).await?;
        let index = self.found.index.lock();
        let recent = index.headings.iter().filter(|(_, heading)| heading.began_at_ms >= time.0);
        Ok(recent.map(|(id, _)| *id).filter(|id| self.has_no_row(id)).collect())
    }

    pub(super) async fn projects_with_shares(&self) -> Result<BTreeSet<ProjectName>, ApiError> {
        Ok(self.current_index().await?.lock().projects.clone())
    }

    /// Looks up a found session by a unique prefix of its id, or else the one of this name that ran last.
    pub(crate) async fn find(&self, text: &str) -> Result<Option<SessionRecord>, ApiError> {
        let text = text.to_ascii_lowercase();
        if let Some(range) = ids_with_prefix(&text)
            && let [only] = self.found_ids(range, 2).await?[..]
        {
            return self.rebuild_row_from_store(only).await;
        }
        let unread = Vec::from_iter(
            self.current_index().await?.lock().unread.iter().copied().filter(|id| self.has_no_row(id)),
        );
        let count = unread.len();
        let is_slow = |_| {
            Error::Unavailable(format!(
                "this node is still reading the names of {count} found sessions; try again, or give the id"
            ))
        };
        tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(self.read_headings(unread)))
            .await
            .map_err(is_slow)??;
        let named = self.found.index.lock().named(&text);
        let Some(id) = named.into_iter().find(|id| self.has_no_row(id)) else { return Ok(None) };
        Ok(self.rebuild_row_from_store(id).await?.filter(|row| row.name.as_str() == text))
    }

    /// Reads the names ahead of the lookups, while the journals are still on the nodes.
    pub(super) async fn follow_found_names(&self) {
        tokio::time::sleep(FIRST_PAUSE).await;
        loop {
            let read = async {
                let unread = Vec::from_iter(self.current_index().await?.lock().unread.iter().copied());
                self.read_headings(unread).await
            };
            let is_done = !self.raft.read(super::was_store_used) || Box::pin(read).await.is_ok();
            let found = self.found.clone();
            tokio::task::spawn_blocking(move || found.save()).await.ok();
            tokio::time::sleep(if is_done { PAUSE } else { FIRST_PAUSE }).await;
        }
    }

    async fn read_headings(&self, ids: Vec<Uuid>) -> Result<(), ApiError> {
        stream::iter(ids).map(|id| self.read_heading(id)).buffer_unordered(READS_AT_ONCE).try_collect().await
    }

    async fn read_heading(&self, id: Uuid) -> Result<(), ApiError> {
        if !self.found.index.lock().unread.contains(&id) {
            return Ok(());
        }
        let scope = id.to_string();
        let read = async {
            let Some(end) = conversation::journal_ends(self, &scope).await?.pop() else { return Ok(None) };
            let Begin { name, at_ms, .. } = conversation::read_begin_record(self, &scope, end).await?;
            Ok(Some(Heading { epoch: end.epoch, name, began_at_ms: at_ms }))
        };
        let heading = match Box::pin(read).await {
            // One unusable journal must not hide the other sessions. An archive can be mended, so that one stays unread.
            Err(ApiError::Store(error)) if error.is_damaged_archive() => return Ok(()),
            Err(ApiError::Store(Error::Deleted | Error::Conflict(_))) => None,
            other => other?,
        };
        self.found.index.lock().set_heading(id, heading);
        Ok(())
    }
}
