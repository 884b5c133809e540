//! Runs the background work for sessions.
//!
//! A session has a row in the Raft-replicated state, and its data is in the store. The store groups data into named *scopes*: one
//! for each session, and one for each *upload*, a set of files that a user has sent for a new session to start from. A new
//! session can start as a copy of an upload or of another session. The scope to be copied is the new session's *origin*, and must
//! be kept until the copy has been made.
//!
//! Every node runs the store's own background tasks. The leader also does the following:
//!
//! - It queues recently active sessions for archiving in object storage.
//! - It deletes the data of deleted and expired sessions (rule S3 in docs/internals/protocol.md). A session expires only if the setting
//!   `sessions.keep` limits how long inactive sessions are kept.
//! - It drops the rows of sessions that have been inactive for thirty days. This is separate from expiry: their data stays in the
//!   store.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::FutureExt;
use stratavore_journal::names;
use stratavore_model::apply::dedup;
use stratavore_model::command::{AdoptSession, DeleteSession, DropSessions};
use stratavore_model::{Actor, Command, DAY_MS, Millis, SessionRecord, State};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{Sessions, was_store_used};
use crate::error::ApiError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two calls of [`Sessions::delete_scopes_without_rows`].
const STORE_SCAN_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The store archives older changes by itself, so a new leader need not queue every session.
const ARCHIVING_DELAY_MS: u64 = 60_000;
/// The most sessions of one kind that a round cleans up. This limits the size of the Raft entry that drops those rows.
const SESSIONS_PER_ROUND_MAX: usize = 1000;

/// What is due in one round.
#[derive(Default)]
struct Survey {
    /// Never cut short, unlike the three lists below: the next round looks at a later time, and would miss the rest.
    active: Vec<Uuid>,
    expired: Vec<Uuid>,
    deleted: Vec<Uuid>,
    long_unused: Vec<Uuid>,
    copied_uploads: BTreeSet<String>,
}

impl Sessions {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = Box::pin(self.store.run()) => {}
            () = Box::pin(self.run_leader_upkeep()) => {}
            () = Box::pin(self.run_sweeps()) => {}
            () = Box::pin(self.sweep_repositories()) => {}
            () = Box::pin(self.sweep_diffs()) => {}
            () = Box::pin(self.gate.opened().then(|_| self.watch_overlaps())) => {}
            () = Box::pin(self.follow_earlier_runs()) => {}
            () = Box::pin(self.search_late_journals()) => {}
            () = Box::pin(self.follow_unreported_tasks()) => {}
            () = Box::pin(self.follow_found_names()) => {}
        }
    }

    async fn run_leader_upkeep(&self) {
        let (mut archiving_queued_until, mut last_store_scan) = (Millis(0), None::<Instant>);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let uses_sessions = |state: &State| was_store_used(state) || state.sessions().next().is_some();
            if !self.raft.leadership().borrow().is_leader || !self.raft.read(uses_sessions) {
                continue;
            }
            let now = self.raft.read(State::now);
            let since = archiving_queued_until.max(now.minus(ARCHIVING_DELAY_MS));
            let survey = self.raft.read(|state| self.survey(state, since));
            for id in &survey.active {
                self.store.archive_soon(&id.to_string());
            }
            archiving_queued_until = now;
            Box::pin(self.clean_up_previews()).await;
            Box::pin(self.clean_up_check_runs()).await;
            let mut result = self.clean_up_sessions(survey).await;
            if result.is_ok() && last_store_scan.is_none_or(|at| at.elapsed() > STORE_SCAN_INTERVAL) {
                result = self.delete_scopes_without_rows().await;
                last_store_scan = result.is_ok().then(Instant::now);
            }
            if let Err(error) = result {
                tracing::debug!(%error, "the cleanup of sessions failed; retrying");
            }
        }
    }

    /// Reads only the newest and the oldest rows. An upload that it misses is left to [`Self::delete_scopes_without_rows`].
    fn survey(&self, state: &State, active_since: Millis) -> Survey {
        fn some_ids<'a>(rows: impl Iterator<Item = &'a SessionRecord>) -> Vec<Uuid> {
            rows.take(SESSIONS_PER_ROUND_MAX).map(|row| row.id).collect()
        }
        fn origin_of(row: &SessionRecord) -> Option<&String> {
            Some(&row.spec.session.as_ref()?.origin.as_ref()?.scope)
        }
        let older_than = |age_ms| {
            state
                .sessions_by_activity()
                .take_while(move |row| row.active_at < retention_time(state).minus(age_ms))
        };
        let expired = self.config.keep_ms().into_iter().flat_map(older_than).filter(|row| {
            self.is_expired(row, state)
                && row.needed_by(state).is_none()
                && !state.is_uncopied_origin(&row.id.to_string())
        });
        let recent = state
            .sessions_active_since(state.now().minus(ARCHIVING_DELAY_MS))
            .chain(state.deleted_sessions());
        let (sharing, others): (Vec<_>, Vec<_>) =
            recent.partition(|row| self.config.auto_setup && row.may_share_upload(state));
        let shared = BTreeSet::from_iter(sharing.into_iter().filter_map(origin_of));
        let origins = others.into_iter().filter_map(origin_of).filter(|scope| !shared.contains(scope));
        Survey {
            active: state.sessions_active_since(active_since).map(|row| row.id).collect(),
            expired: some_ids(expired),
            deleted: some_ids(state.deleted_sessions()),
            long_unused: some_ids(
                older_than(DropSessions::UNUSED_MS).filter(|row| DropSessions::is_long_unused(row, state)),
            ),
            copied_uploads: origins
                .filter(|scope| scope.starts_with(names::UPLOAD_PREFIX) && !state.is_uncopied_origin(scope))
                .cloned()
                .collect(),
        }
    }

    /// Whether the session is no longer running and has been inactive for longer than the setting `sessions.keep`.
    fn is_expired(&self, session: &SessionRecord, state: &State) -> bool {
        let is_old = |keep_ms| session.active_at < retention_time(state).minus(keep_ms);
        self.config.keep_ms().is_some_and(is_old)
            && !session.deleted
            && session.owning_runner(state).is_none()
    }

    /// Marks expired sessions as deleted, and deletes the data of deleted sessions and of uploads that are no longer needed. Then
    /// drops the rows of deleted sessions and of sessions that have been inactive for thirty days.
    async fn clean_up_sessions(&self, survey: Survey) -> Result<(), ApiError> {
        let Survey { expired, deleted, long_unused, mut copied_uploads, .. } = survey;
        for session in expired {
            self.propose(Actor::System, Command::DeleteSession(DeleteSession { session })).await?;
        }
        copied_uploads.retain(|scope| !self.store.is_deleted(scope));
        let scopes: Vec<String> =
            copied_uploads.into_iter().chain(deleted.iter().map(Uuid::to_string)).collect();
        for scope in scopes {
            self.initialized_store().await?.delete_scope(&scope).await?;
        }
        if deleted.is_empty() && long_unused.is_empty() {
            return Ok(());
        }
        self.propose(Actor::System, Command::DropSessions(DropSessions { deleted, long_unused })).await
    }

    /// Scans the store for data that has no row. Deletes uploads that are more than a day old and that no session still needs.
    /// Also deletes expired sessions whose rows were dropped.
    async fn delete_scopes_without_rows(&self) -> Result<(), ApiError> {
        let scopes = self.initialized_store().await?.scopes().await?;
        let now = self.raft.read(retention_time);

        for scope in scopes {
            let uploaded_at = scope
                .strip_prefix(names::UPLOAD_PREFIX)
                .and_then(|id| dedup::uuid_creation_time(&id.parse().ok()?));
            let is_unneeded_upload = uploaded_at.is_some_and(|time| time < now.minus(DAY_MS))
                && !self.raft.read(|state| state.is_uncopied_origin(&scope));
            if is_unneeded_upload || super::images::is_expired(&scope, now) {
                self.store.delete_scope(&scope).await?;
            }
        }
        let Some(keep_ms) = self.config.keep_ms() else { return Ok(()) };
        for id in self.found_before(now.minus(keep_ms)).await? {
            let rebuilt_row = self.rebuild_row_from_store(id).await?;
            if let Some(session) =
                rebuilt_row.filter(|row| self.raft.read(|state| self.is_expired(row, state)))
            {
                // `DeleteSession` needs a row, so `AdoptSession` first puts the row back into the state.
                self.propose(
                    Actor::System,
                    Command::AdoptSession(Box::new(AdoptSession { session, definition: None })),
                )
                .await?;
                self.propose(Actor::System, Command::DeleteSession(DeleteSession { session: id })).await?;
            }
        }
        Ok(())
    }
}

/// The current time on the clock by which old data is deleted. That clock follows the cluster's time, but advances by at most one
/// day per real hour, so that a wrong wall clock cannot expire everything at once (rule P4).
fn retention_time(state: &State) -> Millis {
    state.clock().retention_now
}
