//! Maintains the files of sessions that no longer run on this host (resting sessions). It uploads what the store on the nodes
//! lacks, removes deleted sessions, and evicts old ones to free disk space. It also reports changes in the host's installed
//! programs.
//!
//! Each run of a session leaves a plan file, a journal (the log of the conversation) and checkpoints (snapshots of the work tree).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stratavore_checkpoint::Checkpoint;
use stratavore_journal::{Point, Why, conversation};
use stratavore_proto::v1::Words;
use stratavore_proto::v1::host_call::Call;
use tracing::{info, warn};

use super::programs::Programs;
use super::{Error, RunPlan, SessionDir, SessionRun, Sessions, blocking, now_ms, session_dir};
use crate::disk::Disk;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often a host without work asks which sessions were deleted. Asking at every check would cause more traffic than all its
/// other messages.
const IDLE_QUERY_INTERVAL: Duration = Duration::from_secs(120);
/// Intervals between scans of all plans: normally, and while the disk is full.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);
const FULL_DISK_SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of session ids in one call.
const IDS_PER_CALL_MAX: usize = 10_000;

/// Runs as long as the agent does. `initial_features` are the features (such as installed programs) that the agent announces at
/// each connection, which replace any that were reported later.
pub(super) async fn run(sessions: Arc<Sessions>, initial_features: Vec<String>) {
    let (gateway, mut link) = (sessions.gateway("", 0), sessions.link.subscribe());
    let (mut reported_features, mut swept_at, mut unchecked) =
        (initial_features.clone(), Instant::now(), Vec::new());
    let mut programs = Programs::default();
    let mut queried_at = Instant::now();
    link.mark_changed();
    loop {
        let is_new_link = tokio::time::timeout(POLL_INTERVAL, link.changed()).await.is_ok();
        if is_new_link {
            reported_features.clone_from(&initial_features);
        }
        let dir = sessions.registry.dir().clone();
        let scanned =
            blocking(move || Ok((SessionDir::all(&dir), Disk::new(dir.root()).bytes_to_free() > 0))).await;
        let Ok((session_dirs, is_disk_full)) = scanned else { continue };
        let words = programs.features(&sessions.config.programs).await;
        if words != reported_features
            && gateway.call_once(Call::Programs(Words { words: words.clone() })).await.is_ok()
        {
            reported_features = words;
        }
        let should_query = is_new_link
            || !sessions.idle.load(Ordering::Relaxed)
            || queried_at.elapsed() > IDLE_QUERY_INTERVAL;
        for chunk in session_dirs.chunks(IDS_PER_CALL_MAX).filter(|_| should_query) {
            queried_at = Instant::now();
            let words = chunk.iter().map(|session_dir| session_dir.session.clone()).collect();
            for deleted in gateway.call_once(Call::Held(Words { words })).await.unwrap_or_default().words {
                if let Err(error) = sessions.delete(&deleted).await {
                    warn!(session = deleted, %error, "a deleted session cannot be removed");
                }
            }
        }
        // After a new connection the cluster may have been restored from a backup, so all sessions are compared with the store
        // (rule S6 in docs/protocol.md). A running session is compared when it has ended.
        if is_new_link {
            unchecked.clone_from(&session_dirs);
        }
        unchecked = Box::pin(sessions.upload_unless_busy(unchecked)).await;
        if is_new_link
            || swept_at.elapsed() > if is_disk_full { FULL_DISK_SWEEP_INTERVAL } else { SWEEP_INTERVAL }
        {
            Box::pin(sessions.sweep(session_dirs)).await;
            swept_at = Instant::now();
        }
    }
}

impl Sessions {
    /// Removes a session from this host. Call it only for a deletion that the cluster has recorded (rule S3). The output of the
    /// session's runners shows the conversation, so it is removed too.
    async fn delete(&self, session: &str) -> Result<(), Error> {
        let Ok(_guard) = self.lock_of(session).try_lock_owned() else { return Ok(()) };
        let (session_dir, data) =
            (SessionDir::of(self.registry.dir(), session)?, self.registry.dir().clone());
        self.run_tree_job(move || {
            for key in session_dir.plans().iter().filter_map(|plan| plan.runner.parse().ok()) {
                session_dir::remove(&crate::shim::log::dir(&data.runner(&key)))?;
            }
            session_dir.remove_from_accounts()?;
            session_dir.unpublish()?;
            Ok(session_dir::remove(&session_dir.root)?)
        })
        .await
    }

    /// Uploads what the store lacks of each session that is not in use. Returns the sessions that are in use.
    async fn upload_unless_busy(self: &Arc<Self>, session_dirs: Vec<SessionDir>) -> Vec<SessionDir> {
        let mut busy = Vec::new();
        for session_dir in session_dirs {
            let Ok(_guard) = self.lock_of(&session_dir.session).try_lock_owned() else {
                busy.push(session_dir);
                continue;
            };
            if let Err(error) = self.upload_missing_runs(&session_dir).await {
                warn!(session = session_dir.session, %error, "the store lacks a part of a resting session");
            }
        }
        busy
    }

    /// Evicts resting sessions that are old, or the oldest ones while the disk is full, and retries unfinished uploads of the
    /// others.
    async fn sweep(self: &Arc<Self>, session_dirs: Vec<SessionDir>) {
        let resting = blocking(move || {
            let if_resting = |session_dir: SessionDir| {
                let plans = session_dir.plans();
                let since = plans.last()?.ended_ms;
                (since != 0).then(|| (since, plans.iter().all(|plan| plan.stored), session_dir))
            };
            let mut resting: Vec<_> = session_dirs.into_iter().filter_map(if_resting).collect();
            resting.sort_by_key(|(since, ..)| *since);
            Ok(resting)
        });
        for (since, stored, session_dir) in resting.await.unwrap_or_default() {
            let Ok(_guard) = self.lock_of(&session_dir.session).try_lock_owned() else { continue };
            let is_old = now_ms().saturating_sub(since) > u64::from(self.config.retain_days) * DAY_MS;
            let done = if is_old || Disk::new(self.registry.dir().root()).bytes_to_free() > 0 {
                self.evict(&session_dir).await
            } else if !stored {
                self.upload_missing_runs(&session_dir).await
            } else {
                Ok(())
            };
            if let Err(error) = done {
                warn!(session = session_dir.session, %error, "a resting session is not fully stored, so its files stay");
            }
        }
    }

    /// Uploads the parts of a session's finished runs that the store lacks (rule S6). The caller holds the session's lock.
    pub(super) async fn upload_missing_runs(self: &Arc<Self>, session_dir: &SessionDir) -> Result<(), Error> {
        let plans: Vec<_> =
            session_dir.plans().into_iter().filter(|plan| plan.ready && plan.ended_ms != 0).collect();
        let Some(newest) = plans.last() else { return Ok(()) };
        let ends =
            conversation::ends(&self.gateway(&session_dir.session, newest.epoch), &session_dir.session)
                .await?;
        let last_epoch_per_tree = last_epoch_per_tree(&plans);
        for plan in plans {
            let length = session_dir.journal(plan.epoch).metadata()?.len();
            let is_stored =
                |part: &Point| ends.iter().any(|end| end.epoch == part.epoch && end.offset >= part.offset);
            if plan.stored
                && plan.parts.iter().all(is_stored)
                && is_stored(&Point { epoch: plan.epoch, offset: length })
            {
                continue;
            }
            // The flag is cleared on disk first, so that the next agent process retries if this one exits meanwhile.
            session_dir.save(&RunPlan { stored: false, ..plan.clone() }).await.ok();
            let mut adjusted_plan = plan.clone();
            if !last_epoch_per_tree.contains(&plan.epoch) || self.check_tree(&plan.start.tree).is_err() {
                adjusted_plan.start.tree.clear();
            }
            let session_run = SessionRun::load(self, session_dir, adjusted_plan).await?;
            Box::pin(session_run.upload_missing()).await?;
            if !plan.stored && session_run.plan.has_tree() {
                session_run.store_now().await?;
            }
            session_dir.save(&RunPlan { stored: true, ..plan }).await?;
        }
        Ok(())
    }

    /// Makes sure that the store has a complete checkpoint of a run's current tree, and returns that checkpoint.
    pub(super) async fn ensure_stored_checkpoint(
        self: &Arc<Self>,
        session_dir: &SessionDir,
        plan: RunPlan,
    ) -> Result<Checkpoint, Error> {
        let session_run = SessionRun::load(self, session_dir, plan).await?;
        Box::pin(session_run.upload_missing()).await?;
        session_run.store_now().await?;
        let last = session_run.journal(|_, journal| Ok(journal.last.clone())).await?;
        last.filter(|mark| mark.why != Why::Work)
            .map(|mark| mark.checkpoint)
            .ok_or_else(|| Error::Failed("it has no checkpoint".into()))
    }

    /// Removes a session's files from this host, if the store has all of them except those that git ignores.
    async fn evict(self: &Arc<Self>, session_dir: &SessionDir) -> Result<(), Error> {
        self.upload_missing_runs(session_dir).await?;
        let plans = session_dir.plans();
        if plans.iter().any(|plan| plan.ended_ms == 0) {
            return Ok(());
        }
        let last_epoch_per_tree = last_epoch_per_tree(&plans);
        for plan in plans {
            if last_epoch_per_tree.contains(&plan.epoch)
                && session_dir.for_account(plan.account.as_ref()).owns(&plan.start.tree)
            {
                let checkpoint = self.ensure_stored_checkpoint(session_dir, plan).await?;
                if checkpoint.unsaved > 0 {
                    return Err(Error::Failed(format!(
                        "checkpoints leave out {}",
                        checkpoint.left_out.join(", ")
                    )));
                }
            }
        }
        let cloned = session_dir.clone();
        self.run_tree_job(move || cloned.remove_from_accounts()).await?;
        let trash = self.registry.dir().sessions().join("removed");
        let remove = |dir: std::path::PathBuf| self.run_tree_job(move || Ok(session_dir::remove(&dir)?));
        remove(trash.clone()).await?;
        {
            let _no_begin = self.removal_lock.write().await;
            if session_dir.plans().iter().any(|plan| plan.ended_ms == 0) {
                return Ok(());
            }
            session_dir.unpublish()?;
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
