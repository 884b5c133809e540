//! Writes the Postgres table `sessions`. It holds no conversations: the column `transcript` only says where
//! the nodes store a session's conversation.

use std::collections::BTreeSet;

use sqlx::PgConnection;
use stratavore_model::{EventKind, Millis, RecordedEvent, SessionRecord, State};

use crate::history::database::statement;
use crate::history::sql;

/// The changes that one transaction makes to the table.
#[derive(Debug, Default)]
pub(crate) struct SessionRows {
    /// Each session to insert or update, with whether it currently has a runner.
    present: Vec<(SessionRecord, bool)>,
    /// The ids of the sessions to delete.
    deleted: Vec<String>,
}

impl SessionRows {
    /// The sessions that the events concern.
    pub(crate) fn of(state: &State, events: &[RecordedEvent]) -> Self {
        // A session event has the session's id as its reason. Any other event leads to a session through its runner.
        let session_id = |event: &RecordedEvent| match event.kind.as_str().starts_with("session.") {
            true => event.reason.parse().ok(),
            false => Some(state.runner(event.runner?)?.spec.session.as_ref()?.id),
        };
        let ids: BTreeSet<_> = events.iter().filter_map(session_id).collect();
        let deleted = events.iter().filter(|event| event.kind == EventKind::SessionDeleted);
        let deleted = deleted.map(|event| event.reason.clone()).collect();
        Self { deleted, ..Self::with(state, ids.into_iter().filter_map(|id| state.session(id))) }
    }

    /// The rows of the given sessions.
    pub(crate) fn with<'a>(state: &State, sessions: impl Iterator<Item = &'a SessionRecord>) -> Self {
        let present =
            sessions.filter(|row| !row.deleted).map(|row| (row.clone(), row.owner(state).is_some()));
        Self { present: present.collect(), deleted: Vec::new() }
    }

    pub(crate) async fn write(&self, connection: &mut PgConnection) -> Result<(), sqlx::Error> {
        let bigint = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        // A session that was rebuilt from its stored files has unverified times. Clamp them, since Postgres
        // refuses times beyond its calendar.
        let time = |at: Millis| bigint(at.0.min(1 << 47));
        let rows = || self.present.iter();
        if !self.present.is_empty() {
            let query = statement(sql::UPSERT_SESSIONS)
                .bind(rows().map(|(row, _)| row.id.to_string()).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| row.project.to_string()).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| row.runner.map(|id| id.to_string())).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| time(row.created_at)).collect::<Vec<_>>())
                // The column `ended_at`, which is null while the session has a runner.
                .bind(rows().map(|(row, live)| (!live).then(|| time(row.active_at))).collect::<Vec<_>>())
                .bind(rows().map(|(row, _)| bigint(row.summary.tokens())).collect::<Vec<_>>());
            query.execute(&mut *connection).await?;
        }
        if !self.deleted.is_empty() {
            statement(sql::DELETE_SESSIONS).bind(&self.deleted).execute(connection).await?;
        }
        Ok(())
    }
}
