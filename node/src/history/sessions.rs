//! Writes the Postgres table `sessions`. The table does not hold the text of the conversations: its column `transcript` only says
//! where the cluster stores the text. `sql::UPSERT_SESSIONS` derives that column from the session's id.

use std::collections::BTreeSet;

use sqlx::PgConnection;
use stratavore_model::{EventKind, Millis, RecordedEvent, SessionRecord, State};

use crate::history::database::statement;
use crate::history::sql;

/// The changes that one transaction makes to the table.
#[derive(Debug, Default)]
pub(crate) struct SessionRows {
    /// Each session to insert or update, with whether it currently has a runner.
    upserts: Vec<(SessionRecord, bool)>,
    /// The ids of the sessions to delete.
    deleted: Vec<String>,
}

impl SessionRows {
    /// The changes for the sessions that the events concern.
    pub(crate) fn for_events(state: &State, events: &[RecordedEvent]) -> Self {
        // A session event holds the session's id in its `reason` field. For any other event, use the session of the event's
        // runner.
        let session_id = |event: &RecordedEvent| match event.kind.as_str().starts_with("session.") {
            true => event.reason.parse().ok(),
            false => Some(state.runner(event.runner?)?.spec.session.as_ref()?.id),
        };
        let ids: BTreeSet<_> = events.iter().filter_map(session_id).collect();
        let deleted = events.iter().filter(|event| event.kind == EventKind::SessionDeleted);
        let deleted = deleted.map(|event| event.reason.clone()).collect();
        Self { deleted, ..Self::for_sessions(state, ids.into_iter().filter_map(|id| state.session(id))) }
    }

    /// The changes that insert or update the given sessions. Sessions that are marked as deleted are skipped.
    pub(crate) fn for_sessions<'a>(state: &State, sessions: impl Iterator<Item = &'a SessionRecord>) -> Self {
        let upserts =
            sessions.filter(|row| !row.deleted).map(|row| (row.clone(), row.owning_runner(state).is_some()));
        Self { upserts: upserts.collect(), deleted: Vec::new() }
    }

    pub(crate) async fn write(&self, connection: &mut PgConnection) -> Result<(), sqlx::Error> {
        let to_bigint = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        // Postgres refuses a time that is too far in the future, so limit times to 2^47 ms (in the 65th century). A later
        // time is possible, because the cluster does not check times when it rebuilds a record from a session's stored files.
        let clamp_time = |at: Millis| to_bigint(at.0.min(1 << 47));
        let rows = || self.upserts.iter();
        if !self.upserts.is_empty() {
            let query = statement(sql::UPSERT_SESSIONS)
                .bind(rows().map(|(row, _)| row.id.to_string()).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| row.project.to_string()).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| row.runner.map(|id| id.to_string())).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| clamp_time(row.created_at)).collect::<Vec<_>>())
                // The column `ended_at`, which is null while the session has a runner.
                .bind(
                    rows()
                        .map(|(row, has_runner)| (!has_runner).then(|| clamp_time(row.active_at)))
                        .collect::<Vec<_>>(),
                )
                // The number of AI model tokens that the session has used.
                .bind(rows().map(|(row, _)| to_bigint(row.summary.tokens())).collect::<Vec<_>>());
            query.execute(&mut *connection).await?;
        }
        if !self.deleted.is_empty() {
            statement(sql::DELETE_SESSIONS).bind(&self.deleted).execute(connection).await?;
        }
        Ok(())
    }
}
