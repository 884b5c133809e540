//! The names of found sessions. Only its journal says what such a session is called, so each node reads that once and remembers it.

use std::collections::HashMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use stratavore_journal::{Begin, conversation};
use stratavore_model::SessionRecord;
use stratavore_store::Error;
use uuid::Uuid;

use super::Sessions;
use crate::error::ApiError;

const READS_AT_ONCE: usize = 16;
/// The command line gives a call 4 s, and then repeats it. What has been read until then stays known.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Lets the node serve its hosts first.
const FIRST_PAUSE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct FoundNames(Mutex<HashMap<Uuid, Known>>);

struct Known {
    name: String,
    /// When its last run began.
    at_ms: u64,
}

impl Sessions {
    /// Of the found sessions `ids` that have this name, the one that ran last.
    pub(crate) async fn found_by_name(
        &self,
        ids: &[Uuid],
        name: &str,
    ) -> Result<Option<SessionRecord>, ApiError> {
        let is_slow = |_| {
            Error::Unavailable(format!(
                "this node is still reading the names of {} found sessions; try again, or give the id",
                ids.len()
            ))
        };
        tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(self.read_names(ids))).await.map_err(is_slow)??;
        let newest = {
            let names = self.found_names.0.lock();
            names
                .iter()
                .filter(|(_, known)| known.name == name)
                .max_by_key(|(id, known)| (known.at_ms, **id))
                .map(|(id, _)| *id)
        };
        let Some(id) = newest else { return Ok(None) };
        Ok(self.rebuild_row_from_store(id).await?.filter(|row| row.name.as_str() == name))
    }

    /// Reads ahead of the first lookup. It also notices each session that has a row again, and might be renamed.
    pub(super) async fn follow_found_names(&self) {
        tokio::time::sleep(FIRST_PAUSE).await;
        loop {
            let read = async { self.read_names(&self.ids_of_sessions_without_rows().await?).await };
            let is_done = !self.raft.read(super::was_store_used) || Box::pin(read).await.is_ok();
            tokio::time::sleep(if is_done { PAUSE } else { FIRST_PAUSE }).await;
        }
    }

    /// `ids` are all found sessions, sorted.
    async fn read_names(&self, ids: &[Uuid]) -> Result<(), ApiError> {
        let unknown = {
            let mut names = self.found_names.0.lock();
            names.retain(|id, _| ids.binary_search(id).is_ok());
            Vec::from_iter(ids.iter().copied().filter(|id| !names.contains_key(id)))
        };
        stream::iter(unknown).map(|id| self.read_name(id)).buffer_unordered(READS_AT_ONCE).try_collect().await
    }

    async fn read_name(&self, id: Uuid) -> Result<(), ApiError> {
        let scope = id.to_string();
        let read = async {
            if let Some(end) = conversation::journal_ends(self, &scope).await?.pop() {
                let Begin { name, at_ms, .. } = conversation::read_begin_record(self, &scope, end).await?;
                self.found_names.0.lock().insert(id, Known { name, at_ms });
            }
            Ok(())
        };
        match Box::pin(read).await {
            // One unusable journal must not hide the other sessions.
            Err(ApiError::Store(error))
                if matches!(error, Error::Deleted | Error::Conflict(_)) || error.is_damaged_archive() =>
            {
                Ok(())
            }
            other => other,
        }
    }
}
