//! Runs the background work of the *store*, the nodes' replicated storage for session data, in which each
//! session or upload has its own *scope*. On the leader it also queues sessions for archiving, deletes the
//! data of deleted and expired sessions (rule S3 in docs/protocol.md), and drops the rows of long inactive
//! sessions from the replicated state.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stratavore_journal::names;
use stratavore_model::command::{AdoptSession, DeleteSession, DropSessions};
use stratavore_model::{Actor, Command, DAY_MS, Millis, SessionRecord, State, dedup};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{Sessions, has_store};
use crate::api::error::ApiError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between sweeps of stored data that has no row.
const SWEEP_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The most sessions that one Raft entry drops.
const DROPS_MAX: usize = 1000;

impl Sessions {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = Box::pin(self.store.run()) => {}
            () = Box::pin(self.upkeep()) => {}
        }
    }

    async fn upkeep(&self) {
        let (mut archived, mut swept) = (Millis(0), None::<Instant>);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let has_any = |state: &State| has_store(state) || state.sessions().next().is_some();
            if !self.raft.leadership().borrow().is_leader || !self.raft.read(has_any) {
                continue;
            }
            let now = self.raft.read(State::now);
            for id in self.raft.read(|state| active_since(state.sessions(), archived)) {
                self.store.archive_soon(&id.to_string());
            }
            archived = now;
            let mut done = self.delete().await;
            if done.is_ok() && swept.is_none_or(|at| at.elapsed() > SWEEP_INTERVAL) {
                done = self.sweep().await;
                swept = done.is_ok().then(Instant::now);
            }
            if let Err(error) = done {
                tracing::debug!(%error, "the cleanup of sessions failed; retrying");
            }
        }
    }

    /// Returns at most [`DROPS_MAX`] matching ids. The next round of the cleanup finds the rest.
    fn ids(&self, wanted: impl Fn(&SessionRecord, &State) -> bool) -> Vec<Uuid> {
        self.raft.read(|state| {
            state.sessions().filter(|row| wanted(row, state)).map(|row| row.id).take(DROPS_MAX).collect()
        })
    }

    /// Whether the session has been inactive for longer than `sessions.keep`. This uses the state's `age`
    /// clock, which a wrong wall clock cannot advance (rule P4).
    fn is_expired(&self, session: &SessionRecord, state: &State) -> bool {
        let is_old = |keep_ms| session.active_at < state.clock().age.minus(keep_ms);
        self.config.keep_ms().is_some_and(is_old) && !session.deleted && session.owner(state).is_none()
    }

    async fn delete(&self) -> Result<(), ApiError> {
        let (origins, awaited) = self.raft.read(origins);
        for session in
            self.ids(|row, state| self.is_expired(row, state) && !awaited.contains(&row.id.to_string()))
        {
            self.propose(Actor::System, Command::DeleteSession(DeleteSession { session })).await?;
        }
        let (deleted, inactive) =
            (self.ids(|session, _| session.deleted), self.ids(DropSessions::is_long_unused));
        let copied = origins
            .difference(&awaited)
            .filter(|scope| scope.starts_with(names::SEED) && !self.store.is_deleted(scope));
        let scopes: Vec<String> = copied.cloned().chain(deleted.iter().map(Uuid::to_string)).collect();
        for scope in scopes {
            self.initialized_store().await?.delete(&scope).await?;
        }
        if deleted.is_empty() && inactive.is_empty() {
            return Ok(());
        }
        self.propose(Actor::System, Command::DropSessions(DropSessions { deleted, rested: inactive })).await
    }

    /// Deletes uploads that no launch has used within a day, and expired sessions that exist only in the
    /// store.
    async fn sweep(&self) -> Result<(), ApiError> {
        let scopes = self.initialized_store().await?.scopes().await?;
        let ((_, awaited), age) = self.raft.read(|state| (origins(state), state.clock().age));
        for scope in scopes {
            let sent = scope.strip_prefix(names::SEED).and_then(|id| dedup::v7_time(&id.parse().ok()?));
            if sent.is_some_and(|sent| sent < age.minus(DAY_MS)) && !awaited.contains(&scope) {
                self.store.delete(&scope).await?;
            }
        }
        if self.config.keep_ms().is_none() {
            return Ok(());
        }
        for id in self.found_ids().await? {
            let found = self.found(id).await?;
            if let Some(session) = found.filter(|row| self.raft.read(|state| self.is_expired(row, state))) {
                self.propose(Actor::System, Command::AdoptSession(Box::new(AdoptSession { session })))
                    .await?;
                self.propose(Actor::System, Command::DeleteSession(DeleteSession { session: id })).await?;
            }
        }
        Ok(())
    }
}

/// Returns the ids of all sessions that were active after `since`. There is no limit, because the next round
/// asks only for later activity.
fn active_since<'a>(sessions: impl Iterator<Item = &'a SessionRecord>, since: Millis) -> Vec<Uuid> {
    sessions.filter(|session| session.active_at > since).map(|session| session.id).collect()
}

/// Returns the scopes from which sessions were launched, and the subset that has not been copied yet.
fn origins(state: &State) -> (BTreeSet<String>, BTreeSet<String>) {
    let all = state.sessions().filter_map(|session| session.spec.session.as_ref()?.origin.as_ref());
    let awaited = state.sessions().filter_map(SessionRecord::awaited_origin);
    (all.map(|origin| origin.scope.clone()).collect(), awaited.map(|origin| origin.scope.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_recently_active_session_is_archived_however_many_there_are() {
        let session = |active_at: u64| SessionRecord {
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
            deleted: false,
        };
        let sessions: Vec<_> = (0..=2 * DROPS_MAX as u64).map(session).collect();
        assert_eq!(active_since(sessions.iter(), Millis(0)).len(), 2 * DROPS_MAX);
    }
}
