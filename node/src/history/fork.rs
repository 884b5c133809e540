//! Lets this cluster take over a Postgres database that holds a different history of events (rule P27 in docs/internals/protocol.md). That
//! happens after a restore from a backup: the original cluster has written events to Postgres that the restored cluster never
//! had. A takeover finds the *fork*, the last event that both histories share, and marks the other history's later rows as
//! *abandoned*.
//!
//! An event id has three parts: the incarnation, the index of the Raft entry, and the event's ordinal within that entry. For each
//! incarnation, Postgres has a *cursor*: a row that names the last event that was written to Postgres. A takeover marks the
//! cursors of earlier incarnations as abandoned too. The *active* cursor is the newest one that is not abandoned.
//!
//! Both histories can use the same incarnation, for example if one backup is restored twice. Their event ids can then collide.
//! Abandoned rows whose ids this cluster might need are therefore *displaced*: moved to the table `displaced_events`.

use sqlx::PgConnection;
use stratavore_model::{EventId, Link, RecordedEvent};
use stratavore_raft::{EventError, Handle};

use crate::history::cursor::{self, CursorRow};
use crate::history::database::{Database, OperationError, Statement, statement};
use crate::history::reader::unreadable_log_error;
use crate::history::sql;
use crate::history::store::{self, to_bigint};

impl From<EventError> for OperationError {
    fn from(error: EventError) -> Self {
        unreadable_log_error(&error).into()
    }
}

/// Returns the event with this id, if this node's event log has it.
pub(crate) fn event_at(raft: &Handle, id: EventId) -> Result<Option<RecordedEvent>, EventError> {
    Ok(raft.events_upto(id, 1)?.pop().filter(|event| event.id == id))
}

/// Whether this node's event log has the event with this id and link. `None` if that part of the log has been trimmed (deleted
/// because of its age).
pub(crate) fn is_in_own_log(
    raft: &Handle,
    id: EventId,
    link: Option<Link>,
) -> Result<Option<bool>, EventError> {
    Ok(match event_at(raft, id)? {
        Some(event) => Some(event.link == link),
        None => (raft.events_trimmed_upto()? < Some(id)).then_some(false),
    })
}

/// Finds the fork: the newest row of the table `events` that this node's event log also has. A row from the trimmed part of the
/// log cannot be compared, and counts as shared. Returns the row's id and link. Equal links imply that all earlier events are
/// equal too.
pub(crate) async fn find_last_shared_event(
    database: &mut Database,
    raft: &Handle,
) -> Result<(EventId, Option<Link>), OperationError> {
    let mut search_upto = id_after_incarnation(u64::MAX);
    loop {
        let store::Position { incarnation, index, ordinal } =
            store::Position::of(raft.newest_event_upto(search_upto)?.unwrap_or(search_upto));
        let rows = database
            .fetch_rows(statement(sql::NEWEST_IDS_AND_LINKS).bind(incarnation).bind(index).bind(ordinal))
            .await?;
        if rows.is_empty() {
            return Ok((EventId::default(), None));
        }
        for row in &rows {
            let (id, link) = (store::read_event_id(row)?, store::read_chain_hash(row, "link")?);
            // No event in the log has index 0, so such a row cannot be compared either.
            if id.index == 0 || is_in_own_log(raft, id, link)? != Some(false) {
                return Ok((id, link));
            }
            search_upto = id.previous();
        }
    }
}

/// An id that is higher than that of every event of `incarnation`.
pub(crate) const fn id_after_incarnation(incarnation: u64) -> EventId {
    EventId { incarnation, index: u64::MAX, ordinal: u32::MAX }
}

/// What a takeover changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fork {
    /// The id and link of the last shared event.
    pub(crate) shared: (EventId, Option<Link>),
    /// The incarnation of the active cursor.
    pub(crate) active_incarnation: Option<u64>,
    /// Whether any rows must be displaced.
    pub(crate) must_displace_rows: bool,
    /// This cluster's current incarnation.
    incarnation: u64,
    /// The earlier incarnations in which this cluster has events after the fork.
    incarnations_after_fork: Vec<i64>,
    /// One pair for each earlier incarnation that has a cursor: the incarnation, and the Raft index of this cluster's last event
    /// in that incarnation. The rows after that index will be marked as abandoned.
    last_indexes: Vec<(u64, u64)>,
}

impl Fork {
    /// Finds the fork, and works out what a takeover would change. It writes nothing.
    pub(crate) async fn find(
        database: &mut Database,
        raft: &Handle,
        cursors: &[CursorRow],
    ) -> Result<Self, OperationError> {
        let shared = find_last_shared_event(database, raft).await?;
        let (incarnation, incarnation_start_index) = raft.read(|state| {
            (state.incarnation(), state.cluster().map_or(0, |cluster| cluster.raised_at_index))
        });
        let (mut incarnations_after_fork, mut last_indexes, mut last_visited) =
            (Vec::new(), Vec::new(), incarnation);
        // Walk back through the earlier incarnations in this node's event log, as far as the fork.
        while let Some(last) = raft.newest_event_upto(id_after_incarnation(last_visited.saturating_sub(1)))?
            && last > shared.0
            && last.incarnation < last_visited
        {
            last_visited = last.incarnation;
            incarnations_after_fork.push(to_bigint(last_visited));
        }
        for row in cursors.iter().filter(|row| row.incarnation < incarnation) {
            let index = match raft.newest_event_upto(id_after_incarnation(row.incarnation))? {
                Some(last) if last.incarnation == row.incarnation => last.index,
                // This cluster has no event in that incarnation, so all rows of the incarnation will be abandoned.
                Some(_) => 0,
                // All events of that incarnation have been trimmed. Use the index that an earlier takeover recorded, or else the
                // last index before the current incarnation began.
                None => row.abandoned_after.unwrap_or_else(|| incarnation_start_index.saturating_sub(1)),
            };
            last_indexes.push((row.incarnation, index));
        }
        let active_incarnation = cursor::active_row(cursors).map(|row| row.incarnation);
        let fork = Self {
            shared,
            active_incarnation,
            must_displace_rows: false,
            incarnation,
            incarnations_after_fork,
            last_indexes,
        };
        let displaces =
            !database.fetch_rows(fork.bind_displaced_range(sql::ANY_TO_DISPLACE)).await?.is_empty();
        Ok(Self { must_displace_rows: displaces, ..fork })
    }

    /// Binds the parameters that select the rows to displace.
    fn bind_displaced_range(&self, sql: &'static str) -> Statement {
        let fork = store::Position::of(self.shared.0);
        statement(sql)
            .bind(fork.incarnation)
            .bind(fork.index)
            .bind(fork.ordinal)
            .bind(to_bigint(self.incarnation))
            .bind(&self.incarnations_after_fork)
    }

    /// Marks the other history as abandoned, and displaces rows if necessary. The caller must hold the Postgres lock on the
    /// active cursor. Returns false if the other cluster has written conflicting rows since [`Self::find`] ran; the caller must
    /// then find the fork again.
    pub(crate) async fn abandon_other_history(&self, tx: &mut PgConnection) -> Result<bool, sqlx::Error> {
        if self.must_displace_rows {
            statement(sql::ALLOW_DISPLACING).execute(&mut *tx).await?;
            self.bind_displaced_range(sql::DISPLACE_EVENTS).execute(&mut *tx).await?;
            // Delete the outgoing messages that were queued for the displaced events.
            self.bind_displaced_range(sql::DISPLACE_MESSAGES).execute(&mut *tx).await?;
        } else if self.bind_displaced_range(sql::ANY_TO_DISPLACE).fetch_optional(&mut *tx).await?.is_some() {
            return Ok(false);
        }
        self.bind_displaced_range(sql::DISPLACE_CURSORS).execute(&mut *tx).await?;
        for (incarnation, index) in &self.last_indexes {
            statement(sql::ABANDON_CURSOR)
                .bind(to_bigint(*incarnation))
                .bind(to_bigint(*index))
                .execute(&mut *tx)
                .await?;
        }
        // Postgres also has tables that mirror the cluster's projects, quotas and runners. Mark the rows that were written after
        // the fork, so that this cluster can overwrite them.
        let store::Position { incarnation, index, .. } = store::Position::of(self.shared.0);
        for sql in [sql::ABANDON_PROJECTS, sql::ABANDON_QUOTAS, sql::ABANDON_RUNNERS] {
            statement(sql).bind(incarnation).bind(index).execute(&mut *tx).await?;
        }
        Ok(true)
    }
}
