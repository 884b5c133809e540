//! Sessions that rest on this host: what is not stored is stored, what is deleted goes, and old ones make room.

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
use super::{Error, Place, Plan, Sessions, Stay, blocking, now_ms, place};
use crate::disk::Disk;

const LOOK: Duration = Duration::from_secs(3);
/// Between two questions of an idle host about deleted sessions. At each look they would cost more than its renewals.
const ASK_IDLE: Duration = Duration::from_secs(120);
/// Between two looks at all plans: as a rule, and while the disk is full.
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
        let looked = blocking(move || Ok((Place::all(&dir), Disk::new(dir.root()).lacks() > 0))).await;
        let Ok((places, is_pressed)) = looked else { continue };
        let words = programs.features(&sessions.config.programs).await;
        if words != told && gateway.once(Call::Programs(Words { words: words.clone() })).await.is_ok() {
            told = words;
        }
        let asks = is_new_link || !sessions.idle.load(Ordering::Relaxed) || asked.elapsed() > ASK_IDLE;
        for some in places.chunks(HELD_MAX).filter(|_| asks) {
            asked = Instant::now();
            let words = some.iter().map(|place| place.session.clone()).collect();
            for deleted in gateway.once(Call::Held(Words { words })).await.unwrap_or_default().words {
                if let Err(error) = sessions.delete(&deleted).await {
                    warn!(session = deleted, %error, "a deleted session cannot be removed");
                }
            }
        }
        // S6: this may be a restored cluster. Stays that are not over are asked about when they are.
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
    /// S3: only for a deletion that the store has. The output of its runners shows the conversation, so that goes too.
    async fn delete(&self, session: &str) -> Result<(), Error> {
        let Ok(_turn) = self.lock_of(session).try_lock_owned() else { return Ok(()) };
        let (place, data) = (Place::of(self.registry.dir(), session)?, self.registry.dir().clone());
        self.heavy(move || {
            for key in place.plans().iter().filter_map(|plan| plan.runner.parse().ok()) {
                place::remove(&crate::shim::log::dir(&data.runner(&key)))?;
            }
            place.remove_from_accounts()?;
            place.unpublish()?;
            Ok(place::remove(&place.root)?)
        })
        .await
    }

    /// Settles those that nobody works on; the others.
    async fn check(self: &Arc<Self>, places: Vec<Place>) -> Vec<Place> {
        let mut busy = Vec::new();
        for place in places {
            let Ok(_turn) = self.lock_of(&place.session).try_lock_owned() else {
                busy.push(place);
                continue;
            };
            if let Err(error) = self.settle(&place).await {
                warn!(session = place.session, %error, "the store lacks a part of a resting session");
            }
        }
        busy
    }

    async fn sweep(self: &Arc<Self>, places: Vec<Place>) {
        let resting = blocking(move || {
            let rests = |place: Place| {
                let plans = place.plans();
                let since = plans.last()?.ended_ms;
                (since != 0).then(|| (since, plans.iter().all(|plan| plan.stored), place))
            };
            let mut resting: Vec<_> = places.into_iter().filter_map(rests).collect();
            resting.sort_by_key(|(since, ..)| *since);
            Ok(resting)
        });
        for (since, stored, place) in resting.await.unwrap_or_default() {
            let Ok(_turn) = self.lock_of(&place.session).try_lock_owned() else { continue };
            let is_old = now_ms().saturating_sub(since) > u64::from(self.config.retain_days) * DAY_MS;
            let done = if is_old || Disk::new(self.registry.dir().root()).lacks() > 0 {
                self.give_up(&place).await
            } else if !stored {
                self.settle(&place).await
            } else {
                Ok(())
            };
            if let Err(error) = done {
                warn!(session = place.session, %error, "a resting session is not stored whole, so its files stay");
            }
        }
    }

    /// Stores what the store lacks of the stays that are over (S6). The caller holds the session's lock.
    pub(super) async fn settle(self: &Arc<Self>, place: &Place) -> Result<(), Error> {
        let plans: Vec<_> =
            place.plans().into_iter().filter(|plan| plan.ready && plan.ended_ms != 0).collect();
        let Some(newest) = plans.last() else { return Ok(()) };
        let ends = conversation::ends(&self.gateway(&place.session, newest.epoch), &place.session).await?;
        let last_users = last_users(&plans);
        for plan in plans {
            let length = place.journal(plan.epoch).metadata()?.len();
            let has =
                |part: &Point| ends.iter().any(|end| end.epoch == part.epoch && end.offset >= part.offset);
            if plan.stored && plan.parts.iter().all(has) && has(&Point { epoch: plan.epoch, offset: length })
            {
                continue;
            }
            // Until all of it is there, also if this agent ends meanwhile.
            place.save(&Plan { stored: false, ..plan.clone() }).await.ok();
            let mut view = plan.clone();
            if !last_users.contains(&plan.epoch) || self.check_tree(&plan.start.tree).is_err() {
                view.start.tree.clear();
            }
            let stay = Stay::load(self, place, view).await?;
            Box::pin(stay.refill()).await?;
            if !plan.stored && stay.plan.has_tree() {
                stay.store_now().await?;
            }
            place.save(&Plan { stored: true, ..plan }).await?;
        }
        Ok(())
    }

    /// A checkpoint of a stay's tree as it is now, which the store has whole.
    pub(super) async fn last_stored(
        self: &Arc<Self>,
        place: &Place,
        plan: Plan,
    ) -> Result<Checkpoint, Error> {
        let stay = Stay::load(self, place, plan).await?;
        Box::pin(stay.refill()).await?;
        stay.store_now().await?;
        let last = stay.journal(|_, journal| Ok(journal.last.clone())).await?;
        last.filter(|mark| mark.why != Why::Work)
            .map(|mark| mark.checkpoint)
            .ok_or_else(|| Error::Failed("it has no checkpoint".into()))
    }

    /// Removes a session's files from this host, if the store has them all but the ignored ones.
    async fn give_up(self: &Arc<Self>, place: &Place) -> Result<(), Error> {
        self.settle(place).await?;
        let plans = place.plans();
        if plans.iter().any(|plan| plan.ended_ms == 0) {
            return Ok(());
        }
        let last_users = last_users(&plans);
        for plan in plans {
            if last_users.contains(&plan.epoch) && place.under(plan.account.as_ref()).owns(&plan.start.tree) {
                let checkpoint = self.last_stored(place, plan).await?;
                if checkpoint.unsaved > 0 {
                    return Err(Error::Failed(format!(
                        "checkpoints leave out {}",
                        checkpoint.left_out.join(", ")
                    )));
                }
            }
        }
        let own = place.clone();
        self.heavy(move || own.remove_from_accounts()).await?;
        let doomed = self.registry.dir().sessions().join("removed");
        let remove = |dir: std::path::PathBuf| self.heavy(move || Ok(place::remove(&dir)?));
        remove(doomed.clone()).await?;
        {
            let _no_begin = self.beginning.write().await;
            if place.plans().iter().any(|plan| plan.ended_ms == 0) {
                return Ok(());
            }
            place.unpublish()?;
            tokio::fs::rename(&place.root, &doomed).await?;
        }
        info!(session = place.session, "a resting session is stored, and its files here make room");
        remove(doomed).await
    }
}

/// For each tree that is there, the epoch that has worked in it last.
fn last_users(plans: &[Plan]) -> Vec<u64> {
    let by_tree: BTreeMap<_, _> =
        plans.iter().filter(|plan| plan.has_tree()).map(|plan| (&plan.start.tree, plan.epoch)).collect();
    by_tree.into_values().collect()
}
