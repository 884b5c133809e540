//! Upkeep of the sessions that rest on this host: stores unstored data, removes deleted sessions, and evicts old ones to free space.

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
use super::{Error, Plan, SessionDir, SessionRun, Sessions, blocking, now_ms, session_dir};
use crate::disk::Disk;

const LOOK: Duration = Duration::from_secs(3);
/// Interval between an idle host's queries about deleted sessions. Querying at each check would cost more than its renewals.
const ASK_IDLE: Duration = Duration::from_secs(120);
/// Intervals between scans of all plans: normally, and while the disk is full.
const SWEEP: Duration = Duration::from_secs(300);
const SWEEP_PRESSED: Duration = Duration::from_secs(10);
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// Ids of one call.
const HELD_MAX: usize = 10_000;

/// Runs for the agent's life. `greeted` are the features that each hello has.
pub(super) async fn run(sessions: Arc<Sessions>, greeted: Vec<String>) {
    let (gateway, mut link) = (sessions.gateway("", 0), sessions.link.subscribe());
    let (mut told, mut swept, mut unchecked) = (greeted.clone(), Instant::now(), Vec::new());
    let mut programs = Programs::default();
    let mut asked = Instant::now();
    link.mark_changed();
    loop {
        let is_new_link = tokio::time::timeout(LOOK, link.changed()).await.is_ok();
        if is_new_link {
            told.clone_from(&greeted);
        }
        let dir = sessions.registry.dir().clone();
        let looked = blocking(move || Ok((SessionDir::all(&dir), Disk::new(dir.root()).lacks() > 0))).await;
        let Ok((places, is_pressed)) = looked else { continue };
        let words = programs.features(&sessions.config.programs).await;
        if words != told && gateway.once(Call::Programs(Words { words: words.clone() })).await.is_ok() {
            told = words;
        }
        let asks = is_new_link || !sessions.idle.load(Ordering::Relaxed) || asked.elapsed() > ASK_IDLE;
        for some in places.chunks(HELD_MAX).filter(|_| asks) {
            asked = Instant::now();
            let words = some.iter().map(|session_dir| session_dir.session.clone()).collect();
            for deleted in gateway.once(Call::Held(Words { words })).await.unwrap_or_default().words {
                if let Err(error) = sessions.delete(&deleted).await {
                    warn!(session = deleted, %error, "a deleted session cannot be removed");
                }
            }
        }
        // S6: this may be a restored cluster. Unfinished session runs are checked when they finish.
        if is_new_link {
            unchecked.clone_from(&places);
        }
        unchecked = Box::pin(sessions.check(unchecked)).await;
        if is_new_link || swept.elapsed() > if is_pressed { SWEEP_PRESSED } else { SWEEP } {
            Box::pin(sessions.sweep(places)).await;
            swept = Instant::now();
        }
    }
}

impl Sessions {
    /// S3: only for a deletion that the store has recorded. The output of the session's runners shows the conversation, so it is removed
    /// too.
    async fn delete(&self, session: &str) -> Result<(), Error> {
        let Ok(_turn) = self.lock_of(session).try_lock_owned() else { return Ok(()) };
        let (session_dir, data) =
            (SessionDir::of(self.registry.dir(), session)?, self.registry.dir().clone());
        self.heavy(move || {
            for key in session_dir.plans().iter().filter_map(|plan| plan.runner.parse().ok()) {
                session_dir::remove(&crate::shim::log::dir(&data.runner(&key)))?;
            }
            session_dir.remove_from_accounts()?;
            session_dir.unpublish()?;
            Ok(session_dir::remove(&session_dir.root)?)
        })
        .await
    }

    /// Settles the sessions that are not in use; returns the others.
    async fn check(self: &Arc<Self>, places: Vec<SessionDir>) -> Vec<SessionDir> {
        let mut busy = Vec::new();
        for session_dir in places {
            let Ok(_turn) = self.lock_of(&session_dir.session).try_lock_owned() else {
                busy.push(session_dir);
                continue;
            };
            if let Err(error) = self.settle(&session_dir).await {
                warn!(session = session_dir.session, %error, "the store lacks a part of a resting session");
            }
        }
        busy
    }

    async fn sweep(self: &Arc<Self>, places: Vec<SessionDir>) {
        let resting = blocking(move || {
            let rests = |session_dir: SessionDir| {
                let plans = session_dir.plans();
                let since = plans.last()?.ended_ms;
                (since != 0).then(|| (since, plans.iter().all(|plan| plan.stored), session_dir))
            };
            let mut resting: Vec<_> = places.into_iter().filter_map(rests).collect();
            resting.sort_by_key(|(since, ..)| *since);
            Ok(resting)
        });
        for (since, stored, session_dir) in resting.await.unwrap_or_default() {
            let Ok(_turn) = self.lock_of(&session_dir.session).try_lock_owned() else { continue };
            let is_old = now_ms().saturating_sub(since) > u64::from(self.config.retain_days) * DAY_MS;
            let done = if is_old || Disk::new(self.registry.dir().root()).lacks() > 0 {
                self.give_up(&session_dir).await
            } else if !stored {
                self.settle(&session_dir).await
            } else {
                Ok(())
            };
            if let Err(error) = done {
                warn!(session = session_dir.session, %error, "a resting session is not stored whole, so its files stay");
            }
        }
    }

    /// Stores the parts of finished session runs that the store lacks (S6). The caller holds the session's lock.
    pub(super) async fn settle(self: &Arc<Self>, session_dir: &SessionDir) -> Result<(), Error> {
        let plans: Vec<_> =
            session_dir.plans().into_iter().filter(|plan| plan.ready && plan.ended_ms != 0).collect();
        let Some(newest) = plans.last() else { return Ok(()) };
        let ends =
            conversation::ends(&self.gateway(&session_dir.session, newest.epoch), &session_dir.session)
                .await?;
        let last_users = last_users(&plans);
        for plan in plans {
            let length = session_dir.journal(plan.epoch).metadata()?.len();
            let has =
                |part: &Point| ends.iter().any(|end| end.epoch == part.epoch && end.offset >= part.offset);
            if plan.stored && plan.parts.iter().all(has) && has(&Point { epoch: plan.epoch, offset: length })
            {
                continue;
            }
            // Until all of it is stored, even if this agent exits meanwhile.
            session_dir.save(&Plan { stored: false, ..plan.clone() }).await.ok();
            let mut view = plan.clone();
            if !last_users.contains(&plan.epoch) || self.check_tree(&plan.start.tree).is_err() {
                view.start.tree.clear();
            }
            let session_run = SessionRun::load(self, session_dir, view).await?;
            Box::pin(session_run.refill()).await?;
            if !plan.stored && session_run.plan.has_tree() {
                session_run.store_now().await?;
            }
            session_dir.save(&Plan { stored: true, ..plan }).await?;
        }
        Ok(())
    }

    /// A checkpoint of a session run's current tree that the store has completely.
    pub(super) async fn last_stored(
        self: &Arc<Self>,
        session_dir: &SessionDir,
        plan: Plan,
    ) -> Result<Checkpoint, Error> {
        let session_run = SessionRun::load(self, session_dir, plan).await?;
        Box::pin(session_run.refill()).await?;
        session_run.store_now().await?;
        let last = session_run.journal(|_, journal| Ok(journal.last.clone())).await?;
        last.filter(|mark| mark.why != Why::Work)
            .map(|mark| mark.checkpoint)
            .ok_or_else(|| Error::Failed("it has no checkpoint".into()))
    }

    /// Removes a session's files from this host, if the store has them all but the ignored ones.
    async fn give_up(self: &Arc<Self>, session_dir: &SessionDir) -> Result<(), Error> {
        self.settle(session_dir).await?;
        let plans = session_dir.plans();
        if plans.iter().any(|plan| plan.ended_ms == 0) {
            return Ok(());
        }
        let last_users = last_users(&plans);
        for plan in plans {
            if last_users.contains(&plan.epoch)
                && session_dir.under(plan.account.as_ref()).owns(&plan.start.tree)
            {
                let checkpoint = self.last_stored(session_dir, plan).await?;
                if checkpoint.unsaved > 0 {
                    return Err(Error::Failed(format!(
                        "checkpoints leave out {}",
                        checkpoint.left_out.join(", ")
                    )));
                }
            }
        }
        let own = session_dir.clone();
        self.heavy(move || own.remove_from_accounts()).await?;
        let doomed = self.registry.dir().sessions().join("removed");
        let remove = |dir: std::path::PathBuf| self.heavy(move || Ok(session_dir::remove(&dir)?));
        remove(doomed.clone()).await?;
        {
            let _no_begin = self.beginning.write().await;
            if session_dir.plans().iter().any(|plan| plan.ended_ms == 0) {
                return Ok(());
            }
            session_dir.unpublish()?;
            tokio::fs::rename(&session_dir.root, &doomed).await?;
        }
        info!(
            session = session_dir.session,
            "a resting session is stored, so its files on this host are removed"
        );
        remove(doomed).await
    }
}

/// For each existing tree, the epoch that last worked in it.
fn last_users(plans: &[Plan]) -> Vec<u64> {
    let by_tree: BTreeMap<_, _> =
        plans.iter().filter(|plan| plan.has_tree()).map(|plan| (&plan.start.tree, plan.epoch)).collect();
    by_tree.into_values().collect()
}
