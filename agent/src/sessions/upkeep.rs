//! A background task of the host agent. It maintains the files of resting sessions. The task uploads what the session store
//! lacks, removes deleted sessions, and evicts old sessions from this host to free disk space. It also reports changes in which
//! coding agents are installed.
//!
//! A *run* is one start of a session, and is identified by its epoch. Each run leaves a *plan* (a file with the run's settings
//! and progress), a journal and checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stratavore_checkpoint::Checkpoint;
use stratavore_journal::trees::Trees;
use stratavore_journal::{CheckpointReason, Point, conversation};
use stratavore_proto::v1::Words;
use stratavore_proto::v1::host_call::Call;
use stratavore_settings::remove::force_remove_dir;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::finished_tasks::FinishedTasks;
use super::programs::VersionCache;
use super::{Error, RunPlan, SessionDir, SessionRun, Sessions, journal, now_ms, run_blocking};
use crate::machine::disk::Disk;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often a host without work asks the cluster which sessions were deleted. Asking at every `POLL_INTERVAL` would cause more
/// traffic than all the host's other messages.
const IDLE_QUERY_INTERVAL: Duration = Duration::from_secs(120);
/// The normal interval between calls of [`Sessions::evict_or_upload_resting`].
const EVICTION_INTERVAL: Duration = Duration::from_secs(300);
/// The shorter interval that is used while the disk is full.
const FULL_DISK_EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// The first and the longest interval while a session is not stored.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of session ids in one call to the cluster.
const IDS_PER_CALL_MAX: usize = 10_000;

/// Runs until the host agent exits.
///
/// This task keeps the cluster's list of the host's features up to date. Each new connection to a node resets that list to
/// `initial_features`, which were found at startup, so the task then reports the current features again if they differ.
pub(super) async fn run(sessions: Arc<Sessions>, initial_features: Vec<String>) {
    // The loop below asks the gateway nothing about a particular run, so the client gets an empty session id and epoch 0.
    let (gateway, mut connection) = (sessions.gateway("", 0), sessions.node_connection.subscribe());
    let (mut reported_features, mut last_eviction_at, mut sessions_to_compare) =
        (initial_features.clone(), Instant::now(), Vec::new());
    let mut program_versions = VersionCache::default();
    let mut finished = FinishedTasks::default();
    let (mut queried_at, mut interval) = (Instant::now(), EVICTION_INTERVAL);
    connection.mark_changed();
    loop {
        let is_new_connection = tokio::time::timeout(POLL_INTERVAL, connection.changed()).await.is_ok();
        if is_new_connection {
            reported_features.clone_from(&initial_features);
        }
        let dir = sessions.registry.data_dir().clone();
        let scanned = run_blocking(move || {
            Ok((SessionDir::list_all(&dir), Disk::new(dir.root()).bytes_to_evict() > 0))
        })
        .await;
        let Ok((session_dirs, is_disk_full)) = scanned else { continue };
        // `config.programs` names the coding agents to look for. `Call::Programs` reports the features to the cluster, and
        // `Words` is a protobuf list of strings.
        let mut features =
            program_versions.all_features(&sessions.config, sessions.registry.data_dir().root().into()).await;
        features.extend(sessions.environment_features().await);
        features.extend(finished.feature(sessions.config.finished_tasks_bytes));
        if features != reported_features
            && gateway.call_once(Call::Programs(Words { words: features.clone() })).await.is_ok()
        {
            reported_features = features;
        }
        // `should_reduce_traffic` is set while the host is without work.
        let should_query_deletions = is_new_connection
            || !sessions.should_reduce_traffic.load(Ordering::Relaxed)
            || queried_at.elapsed() > IDLE_QUERY_INTERVAL;
        for chunk in session_dirs.chunks(IDS_PER_CALL_MAX).filter(|_| should_query_deletions) {
            queried_at = Instant::now();
            let session_ids = chunk.iter().map(|session_dir| session_dir.session.clone()).collect();
            // `Call::Held` lists the sessions that have files on this host. The answer lists those that were deleted.
            for deleted in gateway
                .call_once(Call::Held(Words { words: session_ids }))
                .await
                .unwrap_or_default()
                .into_deleted()
            {
                if let Err(error) = sessions.delete(&deleted).await {
                    warn!(session = deleted, %error, "a deleted session cannot be removed");
                }
                let shared_sessions = Arc::clone(&sessions);
                tokio::task::spawn_blocking(move || shared_sessions.forget_containers());
            }
        }
        // The cluster might have been restored from a backup while the host was disconnected, and the store might then lack data.
        // So each new connection causes all sessions to be compared with the store (rule S6 in docs/internals/protocol.md).
        // `upload_unless_busy` does the comparing. A running session stays in `sessions_to_compare` until it has ended.
        if is_new_connection {
            sessions_to_compare.clone_from(&session_dirs);
        }
        sessions_to_compare = Box::pin(sessions.upload_unless_busy(sessions_to_compare)).await;
        // Another host might be waiting for unsaved work. The retries become rarer while they fail.
        if sessions.has_new_unsaved_work.swap(false, Ordering::Relaxed) {
            interval = RETRY_INTERVAL;
        }
        if is_new_connection
            || last_eviction_at.elapsed() > if is_disk_full { FULL_DISK_EVICTION_INTERVAL } else { interval }
        {
            let has_failed = Box::pin(sessions.evict_or_upload_resting(session_dirs, &mut finished)).await;
            let shared_sessions = Arc::clone(&sessions);
            tokio::task::spawn_blocking(move || {
                shared_sessions.environments().trim();
                shared_sessions.clean_up_containers();
            });
            tokio::spawn(Arc::clone(&sessions).clean_up_histories());
            interval = if has_failed {
                (interval + RETRY_INTERVAL).min(RETRY_INTERVAL_MAX)
            } else {
                EVICTION_INTERVAL
            };
            last_eviction_at = Instant::now();
        }
    }
}

impl Sessions {
    /// Removes a session from this host, or does nothing if the session is in use. Call it only for a deletion that the cluster
    /// has recorded (rule S3). The terminal output of the session's runs contains the conversation, so that output is removed
    /// too.
    async fn delete(&self, session: &str) -> Result<(), Error> {
        self.exec_secrets.lock().remove(session);
        let Ok(_guard) = self.lock_of(session).try_lock_owned() else { return Ok(()) };
        let (session_dir, data_dir) =
            (SessionDir::new(self.registry.data_dir(), session)?, self.registry.data_dir().clone());
        // `run_tree_job` runs a blocking operation on a whole directory tree, and limits how many of those run at once.
        self.run_tree_job(move || {
            // The runner's directory holds the terminal output.
            for runner_key in session_dir.read_plans().iter().filter_map(|plan| plan.runner.parse().ok()) {
                force_remove_dir(&crate::shim::log::dir(&data_dir.epoch_dir(&runner_key)))?;
            }
            // A run that used a separate Unix account has also left files, and a copy of its plan, outside `session_dir.root`.
            session_dir.remove_files_of_unix_accounts()?;
            session_dir.remove_plan_copies()?;
            Ok(force_remove_dir(&session_dir.root)?)
        })
        .await
    }

    /// For each session that is not in use, uploads the data that the store lacks. Returns the sessions that are in use.
    async fn upload_unless_busy(self: &Arc<Self>, session_dirs: Vec<SessionDir>) -> Vec<SessionDir> {
        let mut busy = Vec::new();
        for session_dir in session_dirs {
            let Ok(_guard) = self.lock_of(&session_dir.session).try_lock_owned() else {
                busy.push(session_dir);
                continue;
            };
            if let Err(error) = Box::pin(self.upload_missing_runs(&session_dir)).await {
                warn!(session = session_dir.session, %error, "cannot upload the missing data of a resting session to the store");
            }
        }
        busy
    }

    /// Uploads what the store lacks of one session, which is about to start elsewhere. Fails while the session is in use here.
    pub(crate) async fn resend(self: &Arc<Self>, session: &str) -> Result<(), Error> {
        let session_dir = SessionDir::new(self.registry.data_dir(), session)?;
        let _guard = self
            .lock_of(session)
            .try_lock_owned()
            .map_err(|_| Error::Failed("the session is in use".into()))?;
        Box::pin(self.upload_missing_runs(&session_dir)).await
    }

    /// Evicts the resting sessions that are older than the configured number of days. While the disk is full, it evicts newer
    /// ones too, the oldest first, and likewise finished tasks beyond their size limit.
    /// For the sessions that stay, it retries unfinished uploads. Returns whether one of them
    /// is still unfinished.
    async fn evict_or_upload_resting(
        self: &Arc<Self>,
        session_dirs: Vec<SessionDir>,
        finished: &mut FinishedTasks,
    ) -> bool {
        finished.refresh(session_dirs.clone()).await;
        let mut excess = finished.total_bytes().saturating_sub(self.config.finished_tasks_bytes);
        let resting = run_blocking(move || {
            let describe_if_resting = |session_dir: SessionDir| {
                let plans = session_dir.read_plans();
                // `ended_ms` is 0 until the run has ended. `stored` is set once the run is completely uploaded to the store.
                let ended_ms = plans.last()?.ended_ms;
                (ended_ms != 0).then(|| (ended_ms, plans.iter().all(|plan| plan.stored), session_dir))
            };
            let mut resting: Vec<_> = session_dirs.into_iter().filter_map(describe_if_resting).collect();
            resting.sort_by_key(|(ended_ms, ..)| *ended_ms);
            Ok(resting)
        });
        let mut is_unfinished = false;
        for (ended_ms, is_stored, session_dir) in resting.await.unwrap_or_default() {
            let is_stored = is_stored && !self.unmarked_runs.lock().contains_key(&session_dir.session);
            let Ok(_guard) = self.lock_of(&session_dir.session).try_lock_owned() else {
                is_unfinished |= !is_stored;
                continue;
            };
            let is_old = now_ms().saturating_sub(ended_ms) > u64::from(self.config.retain_days) * DAY_MS;
            let is_excess = excess > 0 && finished.contains(&session_dir.session);
            let result =
                if is_old || is_excess || Disk::new(self.registry.data_dir().root()).bytes_to_evict() > 0 {
                    Box::pin(self.evict(&session_dir))
                        .await
                        .map(|()| excess = excess.saturating_sub(finished.remove(&session_dir.session)))
                } else if !is_stored {
                    Box::pin(self.upload_missing_runs(&session_dir)).await
                } else {
                    Ok(())
                };
            if let Err(error) = result {
                is_unfinished |= !is_stored;
                warn!(session = session_dir.session, %error, "a resting session is not fully stored, so its files stay");
            }
        }
        is_unfinished
    }

    /// Uploads the parts of a session's finished runs that the store lacks (rule S6), and takes their final checkpoints where
    /// needed. The caller holds the session's lock.
    pub(super) async fn upload_missing_runs(self: &Arc<Self>, session_dir: &SessionDir) -> Result<(), Error> {
        self.mark_unstored_run(session_dir).await?;
        // A run that is not `ready` never got as far as starting the coding agent.
        let plans: Vec<_> =
            session_dir.read_plans().into_iter().filter(|plan| plan.ready && plan.ended_ms != 0).collect();
        let Some(newest) = plans.last() else { return Ok(()) };
        // For each journal in the store, its epoch and the offset at which it ends.
        let stored_ends = conversation::journal_ends(
            &self.gateway(&session_dir.session, newest.epoch),
            &session_dir.session,
        )
        .await?;
        let last_epoch_per_tree = last_epoch_per_tree(&plans);
        for plan in plans {
            let journal_length = session_dir.journal_path(plan.epoch).metadata()?.len();
            let is_stored = |part: &Point| {
                stored_ends.iter().any(|end| end.epoch == part.epoch && end.offset >= part.offset)
            };
            // `plan.parts` are the parts of earlier runs' journals that this run continues.
            if plan.stored
                && plan.parts.iter().all(is_stored)
                && is_stored(&Point { epoch: plan.epoch, offset: journal_length })
                && (!last_epoch_per_tree.contains(&plan.epoch)
                    || Box::pin(self.has_stored_packs(session_dir, &plan)).await?)
            {
                continue;
            }
            // `stored` is cleared on disk first, so that the upload is retried if the host agent restarts before it is done.
            session_dir.save(&RunPlan { stored: false, ..plan.clone() }).await.ok();
            let mut adjusted_plan = plan.clone();
            // After the upload, a run that was not yet `stored` gets a final checkpoint of its work tree. That must not happen if a
            // later run has worked in the tree, or if the tree contains credentials. Clearing the path makes `has_tree` false below.
            if !last_epoch_per_tree.contains(&plan.epoch)
                || self.check_excludes_credentials(&plan.start.tree).is_err()
            {
                adjusted_plan.start.tree.clear();
            }
            let session_run = Box::pin(SessionRun::load(self, session_dir, adjusted_plan)).await?;
            if plan.stored || !session_run.plan.has_tree() {
                Box::pin(session_run.upload_missing()).await?;
            } else if !Box::pin(session_run.carry_out(&CancellationToken::new())).await {
                return Err(Error::Failed(session_run.summary().problem));
            }
            session_dir.save(&RunPlan { stored: true, ..plan }).await?;
        }
        Ok(())
    }

    /// Without the mark nothing would store the run again, and its row would name a full disk for good.
    async fn mark_unstored_run(&self, session_dir: &SessionDir) -> Result<(), Error> {
        let Some(epoch) = self.unmarked_runs.lock().get(&session_dir.session).copied() else { return Ok(()) };
        if let Some(plan) = session_dir.read_plans().into_iter().find(|plan| plan.epoch == epoch) {
            session_dir.save(&RunPlan { stored: false, ..plan }).await?;
        }
        self.unmarked_runs.lock().remove(&session_dir.session);
        Ok(())
    }

    /// An archive can have a journal without the packs that it names, if the nodes were lost before those were copied.
    async fn has_stored_packs(&self, session_dir: &SessionDir, plan: &RunPlan) -> Result<bool, Error> {
        let (dir, copy) = (session_dir.clone(), plan.clone());
        let packs = run_blocking(move || Ok(journal::newest_packs(&dir, &copy)?)).await?;
        let location = Trees { scope: &session_dir.session, project: &plan.project };
        Ok(packs.is_empty()
            || Box::pin(location.has(&self.gateway(&session_dir.session, plan.epoch), &packs)).await?)
    }

    /// Makes sure that the store has a complete checkpoint of a run's work tree as it is now, and returns that checkpoint.
    pub(super) async fn ensure_stored_checkpoint(
        self: &Arc<Self>,
        session_dir: &SessionDir,
        plan: RunPlan,
    ) -> Result<Checkpoint, Error> {
        let session_run = SessionRun::load(self, session_dir, plan).await?;
        Box::pin(session_run.upload_missing()).await?;
        session_run.checkpoint_now().await?;
        let last_record =
            session_run.with_journal(|_, journal| Ok(journal.newest_checkpoint.clone())).await?;
        // The caller needs a permanent checkpoint, which `checkpoint_now` should have left as the newest. A checkpoint with the
        // reason `Work` was taken while the coding agent was still working, and is only temporary.
        last_record
            .filter(|record| record.why != CheckpointReason::Work)
            .map(|record| record.checkpoint)
            .ok_or_else(|| Error::Failed("the session has no checkpoint".into()))
    }

    /// Removes a session's files from this host, provided that the store has a copy of them. Files that git ignores are removed
    /// without a copy.
    async fn evict(self: &Arc<Self>, session_dir: &SessionDir) -> Result<(), Error> {
        Box::pin(self.upload_missing_runs(session_dir)).await?;
        let plans = session_dir.read_plans();
        if plans.iter().any(|plan| plan.ended_ms == 0) {
            return Ok(());
        }
        let last_epoch_per_tree = last_epoch_per_tree(&plans);
        for plan in plans {
            // A work tree that the session owns will be removed, so it needs a checkpoint first. A user's own directory stays.
            if last_epoch_per_tree.contains(&plan.epoch)
                && session_dir.for_plan(&plan).owns_tree(&plan.start.tree)
            {
                // Where not even this can be written, the checkpoint would fail and call a stored session unsaved.
                session_dir.save(&plan).await?;
                let checkpoint = Box::pin(self.ensure_stored_checkpoint(session_dir, plan)).await?;
                // `unsaved` counts the files that the checkpoint lacks although git does not ignore them.
                if checkpoint.unsaved > 0 {
                    return Err(Error::Failed(format!(
                        "checkpoints leave out {}",
                        checkpoint.left_out.join(", ")
                    )));
                }
            }
        }
        let dir_for_job = session_dir.clone();
        self.run_tree_job(move || dir_for_job.remove_files_of_unix_accounts()).await?;
        let trash = self.registry.data_dir().sessions().join("removed");
        let remove = |dir: std::path::PathBuf| self.run_tree_job(move || Ok(force_remove_dir(&dir)?));
        // Remove what an interrupted eviction might have left in the trash.
        remove(trash.clone()).await?;
        {
            // This lock keeps a new run from starting between the check and the rename.
            let _removal_guard = self.removal_lock.write().await;
            if session_dir.read_plans().iter().any(|plan| plan.ended_ms == 0) {
                return Ok(());
            }
            session_dir.remove_plan_copies()?;
            tokio::fs::rename(&session_dir.root, &trash).await?;
        }
        info!(
            session = session_dir.session,
            "a resting session is stored, so its files on this host are removed"
        );
        remove(trash).await
    }
}

/// For each existing work tree, the epoch of the last run that worked in it.
fn last_epoch_per_tree(plans: &[RunPlan]) -> Vec<u64> {
    let by_tree: BTreeMap<_, _> =
        plans.iter().filter(|plan| plan.has_tree()).map(|plan| (&plan.start.tree, plan.epoch)).collect();
    by_tree.into_values().collect()
}
