//! Lets this cluster take over a Postgres database whose events come from another copy of the cluster, as
//! after a restore (rule P27 in docs/protocol.md). It finds the *fork*, the last event that both histories
//! share, and marks the other history's later rows as *abandoned*. Rows whose ids this cluster needs are
//! *displaced*: moved to the table `displaced_events`.
//!
//! An event id has three parts: the *incarnation*, the Raft index and an ordinal. The incarnation is a number
//! that each restore raises. An event's *link* is a hash over all events up to it. Each incarnation has a
//! *cursor* row that names its last event in Postgres.

use sqlx::PgConnection;
use stratavore_model::{EventId, Link, RecordedEvent};
use stratavore_raft::{EventError, Handle};

use crate::history::cursor::{self, CursorRow};
use crate::history::database::{Database, Fault, Statement, statement};
use crate::history::reader::unreadable;
use crate::history::sql;
use crate::history::store::{self, to_bigint};

impl From<EventError> for Fault {
    fn from(error: EventError) -> Self {
        unreadable(&error).into()
    }
}

/// The event of this id, if the log has it.
pub(crate) fn event_at(raft: &Handle, id: EventId) -> Result<Option<RecordedEvent>, EventError> {
    Ok(raft.events_upto(id, 1)?.pop().filter(|event| event.id == id))
}

/// Whether this node's log has the event with this id and link. `None` if that part of the log was trimmed.
pub(crate) fn is_ours(raft: &Handle, id: EventId, link: Option<Link>) -> Result<Option<bool>, EventError> {
    Ok(match event_at(raft, id)? {
        Some(event) => Some(event.link == link),
        None => (raft.events_trimmed_upto()? < Some(id)).then_some(false),
    })
}

/// Finds the newest row of the table `events` that this node's log also has, or that is older than the log.
/// Returns its id and link. Equal links imply that all earlier events are equal too.
pub(crate) async fn last_shared(
    database: &mut Database,
    raft: &Handle,
) -> Result<(EventId, Option<Link>), Fault> {
    let mut upto = end_of(u64::MAX);
    loop {
        // `store::id` gives the id's three columns.
        let from = store::id(raft.newest_event_upto(upto)?.unwrap_or(upto));
        let rows =
            database.rows(statement(sql::LINKS_BACKWARDS).bind(from.0).bind(from.1).bind(from.2)).await?;
        if rows.is_empty() {
            return Ok((EventId::default(), None));
        }
        for row in &rows {
            let link_column = 3;
            let (id, link) = (store::event_id(row)?, store::link(row, link_column)?);
            if id.index == 0 || is_ours(raft, id, link)? != Some(false) {
                return Ok((id, link));
            }
            upto = id.previous();
        }
    }
}

/// An id that is higher than that of every event of `incarnation`.
pub(crate) const fn end_of(incarnation: u64) -> EventId {
    EventId { incarnation, index: u64::MAX, ordinal: u32::MAX }
}

/// What a takeover changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fork {
    /// The id and link of the last shared event.
    pub(crate) shared: (EventId, Option<Link>),
    /// The newest incarnation whose cursor is not abandoned.
    pub(crate) active_incarnation: Option<u64>,
    /// Whether any rows must be displaced.
    pub(crate) displaces: bool,
    /// This cluster's current incarnation.
    incarnation: u64,
    /// The earlier incarnations in which this cluster has events after the fork.
    continued: Vec<i64>,
    /// Each earlier incarnation that has a cursor, with the last index that this cluster has of it.
    last_indexes: Vec<(u64, u64)>,
}

impl Fork {
    /// Finds the fork, and works out what a takeover would change. It writes nothing.
    pub(crate) async fn find(
        database: &mut Database,
        raft: &Handle,
        cursors: &[CursorRow],
    ) -> Result<Self, Fault> {
        let shared = last_shared(database, raft).await?;
        let (incarnation, raised_at) = raft.read(|state| {
            (state.incarnation(), state.cluster().map_or(0, |cluster| cluster.raised_at_index))
        });
        let (mut continued, mut last_indexes, mut later) = (Vec::new(), Vec::new(), incarnation);
        // Walk back through the earlier incarnations in this node's log, as far as the fork. `later` is the one visited last.
        while let Some(last) = raft.newest_event_upto(end_of(later.saturating_sub(1)))?
            && last > shared.0
            && last.incarnation < later
        {
            later = last.incarnation;
            continued.push(to_bigint(later));
        }
        for row in cursors.iter().filter(|row| row.incarnation < incarnation) {
            let index = match raft.newest_event_upto(end_of(row.incarnation))? {
                Some(last) if last.incarnation == row.incarnation => last.index,
                Some(_) => 0,
                // All events of that incarnation were trimmed. The best known bound is the entry that began
                // the current one.
                None => row.abandoned_after.unwrap_or_else(|| raised_at.saturating_sub(1)),
            };
            last_indexes.push((row.incarnation, index));
        }
        let active_incarnation = cursor::active(cursors).map(|row| row.incarnation);
        let fork =
            Self { shared, active_incarnation, displaces: false, incarnation, continued, last_indexes };
        let displaces = !database.rows(fork.bind_displaced_range(sql::ANY_TO_DISPLACE)).await?.is_empty();
        Ok(Self { displaces, ..fork })
    }

    /// Binds the parameters that select the rows to displace.
    fn bind_displaced_range(&self, sql: &'static str) -> Statement {
        let after = store::id(self.shared.0);
        statement(sql)
            .bind(after.0)
            .bind(after.1)
            .bind(after.2)
            .bind(to_bigint(self.incarnation))
            .bind(&self.continued)
    }

    /// Abandons the other history. The caller must hold the cursor's lock. Returns false if the other copy
    /// has written since, so that the fork must be found again.
    pub(crate) async fn abandon_other_history(&self, tx: &mut PgConnection) -> Result<bool, sqlx::Error> {
        if self.displaces {
            statement(sql::ALLOW_DISPLACING).execute(&mut *tx).await?;
            self.bind_displaced_range(sql::DISPLACE_EVENTS).execute(&mut *tx).await?;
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
        let (incarnation, index, _) = store::id(self.shared.0);
        for sql in [sql::ABANDON_PROJECTS, sql::ABANDON_QUOTAS, sql::ABANDON_RUNNERS] {
            statement(sql).bind(incarnation).bind(index).execute(&mut *tx).await?;
        }
        Ok(true)
    }
}
