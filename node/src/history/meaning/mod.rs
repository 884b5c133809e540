//! Compares sessions by meaning. The leader keeps a vector for each session in Postgres, and any node compares a text with them.
//!
//! The leader's loop is level-triggered: it compares the search index with the table. So it also reaches sessions that are older
//! than the setting, and makes up for any outage. It has a connection of its own, and the export of events never waits for it.

mod endpoint;
mod table;

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use stratavore_raft::Handle;
use stratavore_settings::backoff::Backoff;
use stratavore_store::Store;
use tokio_util::sync::CancellationToken;

use self::endpoint::{EmbedError, Endpoint};
use self::table::Table;
use super::check::Finding;
use super::error::HistoryError;
use super::{History, until_cancelled};

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// After this time the table is read again, since an operator may have emptied it, and refused texts get another try.
const RELOAD_INTERVAL: Duration = Duration::from_secs(300);
/// Deletions wait for at most this many vectors.
const VECTORS_PER_ROUND_MAX: usize = 100;
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(60);
/// For Postgres and the endpoint while a person waits. It leaves time to answer by words instead.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// What the table has of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Stored {
    /// The length of the session's journals when its text was read.
    journal_bytes: u64,
    has_vector: bool,
}

impl Stored {
    /// Each vector may cost money, so a session that still runs gets a new one only when it has grown by a quarter.
    fn is_outdated(self, journal_bytes: u64, is_live: bool) -> bool {
        let tolerated = if is_live && self.has_vector { self.journal_bytes / 4 } else { 0 };
        journal_bytes > self.journal_bytes + tolerated
    }
}

impl History {
    pub(crate) fn has_embeddings(&self) -> bool {
        self.settings.embeddings.is_configured()
    }

    async fn open_vectors(&self) -> Result<Table<'_>, HistoryError> {
        Box::pin(Table::open(self.permit()?, &self.settings.postgresql, &self.settings.embeddings.model))
            .await
    }

    /// Returns the similarity of `text` to each session in the table. If the text is that of a `session` which has a vector, the
    /// endpoint is not asked.
    pub(crate) async fn rank_by_meaning(
        &self,
        text: &str,
        session: Option<&str>,
    ) -> Result<Vec<(String, f64)>, HistoryError> {
        let began = Instant::now();
        let ranking = Box::pin(async {
            let mut table = self.open_vectors().await?;
            let stored = match session {
                Some(session) => table.vector_of(session).await?,
                None => None,
            };
            let vector = match stored {
                Some(vector) => Ok(vector),
                // The endpoint's own limit ends first, so that the message names it.
                None => self.embed_now(text, QUERY_TIMEOUT.saturating_sub(began.elapsed()) * 9 / 10).await,
            };
            let ranking = match vector {
                Ok(vector) => table.compare(vector).await,
                Err(problem) => Err(problem),
            };
            table.close().await;
            ranking
        });
        let timed_out = |_| super::database::timeout_error(&self.settings.postgresql);
        tokio::time::timeout(QUERY_TIMEOUT, ranking).await.map_err(timed_out)?
    }

    async fn embed_now(&self, text: &str, timeout: Duration) -> Result<Vec<f32>, HistoryError> {
        Endpoint::new(self.permit()?, &self.settings.embeddings)?
            .embed(text, timeout)
            .await
            .map_err(|error| error.problem)
    }

    /// Asks the endpoint for one vector.
    pub(super) async fn check_embeddings(&self) -> Finding {
        if !self.has_embeddings() {
            return Finding::NotConfigured("similar sessions are found by their words".to_owned());
        }
        match self.embed_now("check", QUERY_TIMEOUT).await {
            Ok(vector) => Finding::Healthy(format!("answers with {} dimensions", vector.len())),
            Err(problem) => Finding::Failed(problem),
        }
    }

    /// Keeps the table up to date whenever this node leads, until `stop` is cancelled.
    pub(crate) async fn keep_vectors(self, raft: Handle, store: Store, stop: CancellationToken) {
        if !self.has_embeddings() {
            return;
        }
        let keeper = Keeper { history: &self, raft, store };
        until_cancelled(stop, self.when_open(keeper.run())).await;
    }
}

struct Keeper<'a> {
    history: &'a History,
    raft: Handle,
    store: Store,
}

/// What the leader remembers between two readings of the table.
struct Known {
    stored: HashMap<String, Stored>,
    /// The sessions whose text the endpoint has refused, and its last such answer.
    refused: HashSet<String>,
    refusal: Option<HistoryError>,
}

impl Keeper<'_> {
    async fn run(&self) {
        let mut backoff = Backoff::new(2 * ROUND_INTERVAL, RETRY_INTERVAL_MAX);
        loop {
            if !self.is_leader() {
                self.report(None);
            } else if let Err(problem) = self.work(&mut backoff).await {
                self.report(Some(problem));
                tokio::time::sleep(backoff.next_pause()).await;
                continue;
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    fn is_leader(&self) -> bool {
        self.raft.leadership().borrow().is_leader
    }

    /// Sets or ends the alarm, and logs a problem once.
    fn report(&self, problem: Option<HistoryError>) {
        let mut reported = self.history.vectors_problem.lock();
        if let Some(problem) = problem.as_ref().filter(|_| *reported != problem) {
            tracing::warn!("sessions get no vectors: {problem}");
        }
        *reported = problem;
    }

    /// Runs rounds until the table must be read again. A round that succeeds resets `backoff`.
    async fn work(&self, backoff: &mut Backoff) -> Result<(), HistoryError> {
        let endpoint = Endpoint::new(self.history.permit()?, &self.history.settings.embeddings)?;
        let (mut table, began) = (self.history.open_vectors().await?, Instant::now());
        let rounds = async {
            let mut known = Known { stored: table.list().await?, refused: HashSet::new(), refusal: None };
            while self.is_leader() && began.elapsed() < RELOAD_INTERVAL {
                let has_more = Box::pin(self.round(&endpoint, &mut table, &mut known)).await?;
                self.report(known.refusal.clone());
                backoff.reset();
                if !has_more {
                    tokio::time::sleep(ROUND_INTERVAL).await;
                }
            }
            Ok(())
        };
        let result = rounds.await;
        table.close().await;
        result
    }

    /// Returns whether more sessions wait. Deletions come first, since they do not need the endpoint.
    async fn round(
        &self,
        endpoint: &Endpoint,
        table: &mut Table<'_>,
        known: &mut Known,
    ) -> Result<bool, HistoryError> {
        let deleted: Vec<_> =
            known.stored.extract_if(|session, _| self.store.is_deleted(session)).map(|(id, _)| id).collect();
        if !deleted.is_empty() {
            table.delete(deleted).await?;
        }
        let is_due = |(session, journal_bytes): &(String, u64)| {
            let stored = known.stored.get(session).copied().unwrap_or_default();
            *journal_bytes > stored.journal_bytes
                && !known.refused.contains(session)
                && !self.store.is_deleted(session)
                && self.is_live(session).is_some_and(|is_live| stored.is_outdated(*journal_bytes, is_live))
        };
        let due: Vec<_> =
            self.store.searchable_lengths().into_iter().filter(is_due).take(VECTORS_PER_ROUND_MAX).collect();
        let has_more = due.len() == VECTORS_PER_ROUND_MAX;
        for (session, journal_bytes) in due.into_iter().take_while(|_| self.is_leader()) {
            let text = self.store.sample_text(&session).await.map_err(|error| {
                HistoryError::new(format!("a conversation cannot be read: {error}"), "see this node's log")
            })?;
            let vector = match text.trim().is_empty() {
                true => Ok(None),
                false => endpoint.embed(&text, BACKGROUND_TIMEOUT).await.map(Some),
            };
            match vector {
                Ok(vector) => {
                    let stored = Stored { journal_bytes, has_vector: vector.is_some() };
                    table.put(&session, journal_bytes, vector).await?;
                    known.stored.insert(session, stored);
                }
                Err(EmbedError { problem, is_about_the_text: true }) => {
                    let what = format!("for session {session}, {}", problem.what);
                    known.refusal = Some(HistoryError { what, ..problem });
                    known.refused.insert(session);
                }
                Err(EmbedError { problem, .. }) => return Err(problem),
            }
        }
        Ok(has_more)
    }

    /// `None` if the scope is no session, or one that is being deleted.
    fn is_live(&self, scope: &str) -> Option<bool> {
        let id = scope.parse().ok()?;
        self.raft.read(|state| match state.session(id) {
            Some(row) => (!row.deleted).then(|| row.owning_runner(state).is_some()),
            None => Some(false),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_live_session_gets_few_vectors_and_its_last_one_when_it_rests() {
        let stored = Stored { journal_bytes: 1000, has_vector: true };
        assert!(!stored.is_outdated(1250, true) && stored.is_outdated(1251, true));
        assert!(stored.is_outdated(1001, false));
        // A new leader may not have indexed as much as the old one.
        assert!(!stored.is_outdated(1000, false) && !stored.is_outdated(10, false));
        assert!(Stored { has_vector: false, ..stored }.is_outdated(1001, true));
    }
}
