//! The leader's regular pass over the projects' shares. It frees what unfinished uploads and removed projects have left, and joins the
//! changes of memory files.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_journal::{memory, names, remote};
use stratavore_model::ProjectName;
use stratavore_store::StreamInfo;

use super::needs::session_choosing_packs;
use super::{Sessions, was_store_used};
use crate::error::ApiError;

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// A whole pack that no history object offers may belong to an upload that goes on with other packs, so it stays for this many sweeps.
const WHOLE_PACK_SWEEPS: u32 = 60;
/// A person's changes of memory are joined once there are this many.
const MEMORY_CHANGES_MAX: usize = 16;
/// A store that has been short of room for this many sweeps is pruned. That reads all journals, so it is repeated seldom.
const SWEEPS_BEFORE_PRUNE: u64 = 10;
const SWEEPS_BETWEEN_PRUNES: u64 = 24 * 60;
/// Nobody has chosen the moment of an automatic prune, so it must outlast an upload on a bad network.
const UPLOAD_STALL_MAX: Duration = Duration::from_mins(10);

/// A share's packs and history objects, and for how many sweeps they have been the same.
#[derive(Default)]
struct Seen {
    streams: Vec<StreamInfo>,
    quiet_sweeps: u32,
}

impl Sessions {
    pub(super) async fn run_sweeps(&self) {
        let mut seen = BTreeMap::<ProjectName, Seen>::new();
        let mut short_sweeps = 0;
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            if !self.raft.leadership().borrow().is_leader || !self.raft.read(was_store_used) {
                seen.clear();
                continue;
            }
            short_sweeps = if super::is_short_of_room(&self.store.status()) { short_sweeps + 1 } else { 0 };
            if short_sweeps % SWEEPS_BETWEEN_PRUNES == SWEEPS_BEFORE_PRUNE {
                Box::pin(self.prune_for_room()).await;
            }
            let Ok(projects) = self.projects_with_shares().await else { continue };
            seen.retain(|project, _| projects.contains(project));
            for project in projects {
                if let Err(error) =
                    Box::pin(self.sweep(&project, seen.entry(project.clone()).or_default())).await
                {
                    tracing::debug!(%project, %error, "cannot tidy the project's share of the store; retrying");
                }
            }
        }
    }

    async fn prune_for_room(&self) {
        let dry_run = false;
        match self.prune_after(UPLOAD_STALL_MAX, dry_run).await {
            Ok(items) => {
                let bytes: u64 =
                    items.iter().filter(|item| item.kept_because.is_empty()).map(|item| item.bytes).sum();
                tracing::info!(bytes, "the store is short of room, so what no session needs was freed");
            }
            Err(error) => tracing::warn!(%error, "cannot prune the store; try `stratavore cluster prune`"),
        }
    }

    async fn sweep(&self, project: &ProjectName, seen: &mut Seen) -> Result<(), ApiError> {
        let all = self.list_share(project).await?;
        let mut streams = all.clone();
        streams.retain(|stream| {
            [names::PACK, names::HISTORY].iter().any(|kind| stream.key.file.starts_with(kind))
        });
        if streams != seen.streams {
            *seen = Seen { streams, quiet_sweeps: 0 };
        } else if self.raft.read(|state| session_choosing_packs(state, project)).is_none() {
            let quiet_sweeps = seen.quiet_sweeps.saturating_add(1);
            if quiet_sweeps == 1 || quiet_sweeps == WHOLE_PACK_SWEEPS {
                let is_gone = self.raft.read(|state| state.project(project).is_none());
                self.free_leftovers(project, &streams, is_gone || quiet_sweeps > 1).await?;
            }
            seen.quiet_sweeps = quiet_sweeps;
        }
        self.join_memory(project, &all, MEMORY_CHANGES_MAX).await
    }

    /// Deletes the packs that nobody offers or needs, and the offers of packs that are gone.
    async fn free_leftovers(
        &self,
        project: &ProjectName,
        streams: &[StreamInfo],
        even_whole: bool,
    ) -> Result<(), ApiError> {
        let is_stored = |file: &String| streams.iter().any(|stream| stream.key.file == *file);
        let (offers, broken): (Vec<_>, Vec<_>) =
            self.offers(streams).await?.into_iter().partition(|offer| offer.packs.iter().all(is_stored));
        self.delete_all(&Vec::from_iter(broken.into_iter().map(|offer| offer.stream))).await?;
        let mut leftovers = Vec::new();
        for stream in streams {
            let file = &stream.key.file;
            if file.starts_with(names::PACK)
                && !offers.iter().any(|offer| offer.packs.contains(file))
                && (even_whole || self.is_unfinished(stream).await?)
            {
                leftovers.push(stream.clone());
            }
        }
        if even_whole && !leftovers.is_empty() {
            leftovers = self.unneeded_packs(project, leftovers, &self.pack_users().await?).await?;
        }
        self.delete_all(&leftovers).await
    }

    /// Joins the changes of each person who has at least `count_min` of them among `streams`.
    pub(super) async fn join_memory(
        &self,
        project: &ProjectName,
        streams: &[StreamInfo],
        count_min: usize,
    ) -> Result<(), ApiError> {
        let mut by_person = BTreeMap::<&str, Vec<&StreamInfo>>::new();
        for stream in streams {
            if let Some(prefix) = memory::prefix_of(&stream.key.file) {
                by_person.entry(prefix).or_default().push(stream);
            }
        }
        by_person.retain(|_, changes| changes.len() >= count_min);
        for (prefix, changes) in by_person {
            let objects = remote::get_all(self, &names::project_object(project.as_str(), prefix)).await?;
            let (joined, hashes) = memory::join(&objects);
            if hashes.len() < count_min {
                continue;
            }
            let content =
                serde_json::to_vec(&joined).map_err(|error| ApiError::Internal(error.to_string()))?;
            let key = names::project_object(project.as_str(), &names::with_content_hash(prefix, &content));
            remote::put(self, &key, &content).await?;
            for hash in hashes {
                // A change that is newer than `streams` stays until the next time, which does no harm.
                if let Some(part) = changes.iter().find(|stream| stream.key.file.ends_with(&hash)) {
                    self.store.delete_stream(&part.key).await?;
                }
            }
        }
        Ok(())
    }
}
