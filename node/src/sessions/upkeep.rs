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
/// The most session ids that one search of the rows returns. This limits the size of the Raft entry that drops those rows.
const SESSIONS_PER_ROUND_MAX: usize = 1000;

impl Sessions {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = Box::pin(self.store.run()) => {}
            () = Box::pin(self.run_leader_upkeep()) => {}
            () = Box::pin(self.run_sweeps()) => {}
            () = Box::pin(self.sweep_repositories()) => {}
            () = Box::pin(self.watch_overlaps()) => {}
            () = Box::pin(self.follow_earlier_runs()) => {}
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
            for id in self.raft.read(|state| active_since(state.sessions(), since)) {
                self.store.archive_soon(&id.to_string());
            }
            archiving_queued_until = now;
            let mut result = self.clean_up_sessions().await;
            if result.is_ok() && last_store_scan.is_none_or(|at| at.elapsed() > STORE_SCAN_INTERVAL) {
                result = self.delete_scopes_without_rows().await;
                last_store_scan = result.is_ok().then(Instant::now);
            }
            if let Err(error) = result {
                tracing::debug!(%error, "the cleanup of sessions failed; retrying");
            }
        }
    }

    /// Returns the ids of at most [`SESSIONS_PER_ROUND_MAX`] matching sessions. Later rounds of the cleanup find the rest.
    fn matching_ids(&self, is_match: impl Fn(&SessionRecord, &State) -> bool) -> Vec<Uuid> {
        let mut ids = Vec::new();
        crate::paged::for_each_session(&self.raft, |row, state| {
            if ids.len() < SESSIONS_PER_ROUND_MAX && is_match(row, state) {
                ids.push(row.id);
            }
        });
        ids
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
    async fn clean_up_sessions(&self) -> Result<(), ApiError> {
        let (all_origins, uncopied_origins) = self.raft.read(origin_scopes);
        for session in self.matching_ids(|row, state| {
            self.is_expired(row, state)
                && !uncopied_origins.contains(&row.id.to_string())
                && row.needed_by(state).is_none()
        }) {
            self.propose(Actor::System, Command::DeleteSession(DeleteSession { session })).await?;
        }
        let (deleted, inactive) = (
            self.matching_ids(|session, _| session.deleted),
            self.matching_ids(DropSessions::is_long_unused),
        );
        let copied_uploads = all_origins
            .difference(&uncopied_origins)
            .filter(|scope| scope.starts_with(names::UPLOAD_PREFIX) && !self.store.is_deleted(scope));
        let scopes: Vec<String> =
            copied_uploads.cloned().chain(deleted.iter().map(Uuid::to_string)).collect();
        for scope in scopes {
            self.initialized_store().await?.delete_scope(&scope).await?;
        }
        if deleted.is_empty() && inactive.is_empty() {
            return Ok(());
        }
        self.propose(Actor::System, Command::DropSessions(DropSessions { deleted, long_unused: inactive }))
            .await
    }

    /// Scans the store for data that has no row. Deletes uploads that are more than a day old and that no session still needs.
    /// Also deletes expired sessions whose rows were dropped.
    async fn delete_scopes_without_rows(&self) -> Result<(), ApiError> {
        let scopes = self.initialized_store().await?.scopes().await?;
        let ((_, uncopied_origins), now) =
            self.raft.read(|state| (origin_scopes(state), retention_time(state)));
        for scope in scopes {
            let uploaded_at = scope
                .strip_prefix(names::UPLOAD_PREFIX)
                .and_then(|id| dedup::uuid_creation_time(&id.parse().ok()?));
            if uploaded_at.is_some_and(|time| time < now.minus(DAY_MS)) && !uncopied_origins.contains(&scope)
            {
                self.store.delete_scope(&scope).await?;
            }
        }
        if self.config.keep_ms().is_none() {
            return Ok(());
        }
        for id in self.ids_of_sessions_without_rows().await? {
            let rebuilt_row = self.rebuild_row_from_store(id).await?;
            if let Some(session) =
                rebuilt_row.filter(|row| self.raft.read(|state| self.is_expired(row, state)))
            {
                // `DeleteSession` needs a row, so `AdoptSession` first puts the row back into the state.
                self.propose(Actor::System, Command::AdoptSession(Box::new(AdoptSession { session })))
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

/// Returns the ids of all sessions that were active after `since`. Their number is not limited: the next round uses a later
/// `since`, so it would miss any session that was left out here.
fn active_since<'a>(sessions: impl Iterator<Item = &'a SessionRecord>, since: Millis) -> Vec<Uuid> {
    sessions.filter(|session| session.active_at > since).map(|session| session.id).collect()
}

/// Returns two sets: the origins of all sessions, and the origins that a session has yet to copy.
pub(super) fn origin_scopes(state: &State) -> (BTreeSet<String>, BTreeSet<String>) {
    let all = state.sessions().filter_map(|session| session.spec.session.as_ref()?.origin.as_ref());
    let uncopied = state.sessions().filter_map(SessionRecord::uncopied_origin);
    (all.map(|origin| origin.scope.clone()).collect(), uncopied.map(|origin| origin.scope.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_recently_active_session_is_archived_however_many_there_are() {
        let session = |active_at: u64| SessionRecord {
            allowed_hosts: Vec::new(),
            overlaps: Vec::new(),
            id: Uuid::new_v4(),
            name: "web-1".parse().unwrap(),
            project: "web".parse().unwrap(),
            spec: Default::default(),
            created_by: Actor::System,
            runner: None,
            resume_point: None,
            requested_host: None,
            summary: Default::default(),
            created_at: Millis(0),
            active_at: Millis(active_at),
            losses: Vec::new(),
            loss_accepted_for: None,
            resumed_by: None,
            step: None,
            has_succeeded: false,
            result: None,
            deleted: false,
        };
        let sessions: Vec<_> = (0..=2 * SESSIONS_PER_ROUND_MAX as u64).map(session).collect();
        assert_eq!(active_since(sessions.iter(), Millis(0)).len(), 2 * SESSIONS_PER_ROUND_MAX);
    }
}
