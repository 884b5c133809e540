//! The *projector* copies the cluster's events to Postgres. The *cursor* is the row in Postgres that names the
//! last copied event. This file decides where the projector starts after connecting, by comparing the cursor
//! with this node's event log. In doubt the projector stops rather than skip events (rule P27 in
//! docs/protocol.md). There is no I/O here.
//!
//! Each restore raises the cluster's *incarnation*, and each incarnation has its own cursor. An event's
//! *link* is a hash over all events up to it, so different links for one id reveal that another copy of the
//! cluster wrote the row.

use stratavore_model::{EventId, Link};

use crate::history::error::HistoryError;

/// A running projector updates its cursor every five seconds. After this long without an update, it counts as
/// gone.
const GONE_AFTER_MS: u64 = 20_000;

/// The advice for the operator when two copies of a cluster use one database.
pub(crate) const TAKE_OVER: &str = "run `stratavore history rebuild --take-over` on the cluster that should keep the database; \
    stop the other, or give it a database of its own";

/// A row of `projection_cursor`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CursorRow {
    pub(crate) cluster: String,
    pub(crate) incarnation: u64,
    /// The last event in Postgres.
    pub(crate) at: EventId,
    /// That event's link. The links form the *audit chain*, and this is the newest one in Postgres.
    pub(crate) link: Option<Link>,
    /// Set if a restore has undone the later events of this incarnation: the last Raft index that is still
    /// valid.
    pub(crate) abandoned_after: Option<u64>,
    /// Whether an operator has asked for the tables to be refilled from the state.
    pub(crate) rebuild_requested: bool,
    /// The time since the row was last updated.
    pub(crate) silent_ms: u64,
}

/// What this node knows about its own event log and about the cursor's place in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogFacts {
    pub(crate) incarnation: u64,
    /// The oldest kept event.
    pub(crate) oldest: EventId,
    /// The last event that was trimmed (deleted from the start of the log), if any.
    pub(crate) trimmed_upto: Option<EventId>,
    /// The time since this incarnation began.
    pub(crate) age_ms: u64,
    /// Whether the log has the cursor's event, or that event is the last one trimmed.
    pub(crate) has_cursor: bool,
    /// Whether that event has a different link here, which means that the histories diverged.
    pub(crate) other_link: bool,
    /// Whether everything up to the cursor's index is applied here.
    pub(crate) applied_cursor: bool,
    /// Set if an operator has discarded events that were not yet copied: the id up to which they are gone (rule P26).
    pub(crate) dropped: Option<EventId>,
}

impl LogFacts {
    /// Whether events after `at` have been trimmed.
    pub(crate) fn is_trimmed_after(&self, at: EventId) -> bool {
        self.trimmed_upto.is_some_and(|last_trimmed| at < last_trimmed)
    }
}

/// How the projector starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Begin {
    /// Continue after the cursor.
    Resume,
    /// The database is empty: fill the tables from the state, and start with the oldest kept event.
    First,
    /// Refill the tables, because an operator asked for that or discarded events. `gap` is true if events
    /// after the cursor are lost.
    Rebuild { gap: bool },
    /// This cluster was restored, and the one that used the database before is gone.
    TakeOver,
    /// Do not start now. If the error is `stalled`, an operator must act.
    Stop(HistoryError),
}

/// The cursor in use: that of the newest incarnation that is not abandoned.
pub(crate) fn active(rows: &[CursorRow]) -> Option<&CursorRow> {
    rows.iter().filter(|row| row.abandoned_after.is_none()).max_by_key(|row| row.incarnation)
}

/// Checks that the database has no cursor of another cluster.
pub(crate) fn check_cluster(rows: &[CursorRow], cluster: &str) -> Result<(), HistoryError> {
    let Some(other) = rows.iter().find(|row| row.cluster != cluster) else { return Ok(()) };
    Err(HistoryError::stalled(
        format!("the database holds the history of cluster {}", other.cluster),
        "give each cluster a database of its own: database.postgresql.database",
    ))
}

/// Whether this cluster has written the row, as far as its log can tell.
pub(crate) fn is_ours(row: &CursorRow, log: &LogFacts) -> bool {
    row.incarnation == log.incarnation && !log.other_link && (log.has_cursor || log.is_trimmed_after(row.at))
}

/// Decides from all rows of the cursor table.
pub(crate) fn begin(rows: &[CursorRow], cluster: &str, log: &LogFacts) -> Begin {
    if let Err(problem) = check_cluster(rows, cluster) {
        return Begin::Stop(problem);
    }
    match active(rows) {
        None if rows.is_empty() => Begin::First,
        None => Begin::Stop(HistoryError::stalled(
            "every row of projection_cursor is marked abandoned, so the table was changed by hand",
            "restore the database from its backup, or begin with an empty one",
        )),
        Some(row) if is_ours(row, log) => resume(row, log),
        Some(row) if row.incarnation < log.incarnation && !log.other_link => after_restore(row, log),
        Some(row) => Begin::Stop(foreign_cursor_error(row, log)),
    }
}

/// Decides whether a restored cluster may take over from an older incarnation. It must not while the older
/// one still runs, since the restore may be only a trial.
fn after_restore(row: &CursorRow, log: &LogFacts) -> Begin {
    let old = row.incarnation;
    if row.silent_ms < log.age_ms {
        let what =
            format!("incarnation {old} of this cluster has used the database since this one was restored");
        return Begin::Stop(HistoryError::stalled(what, TAKE_OVER));
    }
    if row.silent_ms < GONE_AFTER_MS {
        let what = format!("incarnation {old} of this cluster used the database a moment ago");
        return Begin::Stop(HistoryError::new(what, "wait: if it stays silent, this one takes over"));
    }
    Begin::TakeOver
}

/// The error for a cursor that this cluster has not written, as far as this node can tell.
fn foreign_cursor_error(row: &CursorRow, log: &LogFacts) -> HistoryError {
    let CursorRow { at, incarnation, .. } = row;
    let what = if *incarnation > log.incarnation {
        format!("a restored copy of this cluster, incarnation {incarnation}, has taken the database over")
    } else if log.other_link {
        format!(
            "Postgres has another history up to event {at}: its audit chain hash differs from this cluster's"
        )
    } else if log.applied_cursor {
        format!("Postgres names event {at}, which this cluster's history does not have")
    } else {
        let next =
            format!("wait a moment; if this persists, a copy of this cluster has written there: {TAKE_OVER}");
        return HistoryError::new("Postgres is ahead of this node", next);
    };
    HistoryError::stalled(what, TAKE_OVER)
}

/// Decides how to continue from a cursor that this cluster has written.
fn resume(row: &CursorRow, log: &LogFacts) -> Begin {
    let gap = log.is_trimmed_after(row.at);
    let was_discarded = gap && log.dropped.is_some_and(|dropped| row.at < dropped);
    if row.rebuild_requested || was_discarded {
        return Begin::Rebuild { gap };
    }
    if log.has_cursor {
        return Begin::Resume;
    }
    Begin::Stop(HistoryError::stalled(
        format!(
            "Postgres has the history up to event {}, and the event log begins with {}",
            row.at, log.oldest
        ),
        "seed the tables again with `stratavore history rebuild`; the lost stretch becomes a gap row",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(incarnation: u64, index: u64) -> EventId {
        EventId { incarnation, index, ordinal: 0 }
    }

    fn row(incarnation: u64, at: EventId) -> CursorRow {
        CursorRow {
            cluster: "c".into(),
            incarnation,
            at,
            link: None,
            abandoned_after: None,
            rebuild_requested: false,
            silent_ms: 0,
        }
    }

    /// A log that was never trimmed and contains the cursor's event.
    fn complete_log() -> LogFacts {
        LogFacts {
            incarnation: 1,
            oldest: id(1, 1),
            trimmed_upto: None,
            age_ms: 1000,
            has_cursor: true,
            other_link: false,
            applied_cursor: true,
            dropped: None,
        }
    }

    #[track_caller]
    fn expect_stop(begin: Begin) -> HistoryError {
        match begin {
            Begin::Stop(problem) => problem,
            other => panic!("continues with {other:?}"),
        }
    }

    #[test]
    fn p27_projection_resumes_after_the_cursor_or_starts_without_one() {
        assert_eq!(begin(&[], "c", &complete_log()), Begin::First);
        assert_eq!(begin(&[row(1, id(1, 7))], "c", &complete_log()), Begin::Resume);
        let behind = LogFacts { has_cursor: false, applied_cursor: false, ..complete_log() };
        assert!(!expect_stop(begin(&[row(1, id(1, 99))], "c", &behind)).stalled);
    }

    #[test]
    fn p27_a_cursor_before_the_kept_events_stops_and_suggests_a_rebuild() {
        let trimmed = LogFacts {
            oldest: id(1, 50),
            trimmed_upto: Some(id(1, 49)),
            has_cursor: false,
            ..complete_log()
        };
        let problem = expect_stop(begin(&[row(1, id(1, 7))], "c", &trimmed));
        assert!(problem.stalled && problem.next.contains("stratavore history rebuild"), "{problem}");
        let asked = CursorRow { rebuild_requested: true, ..row(1, id(1, 7)) };
        assert_eq!(begin(std::slice::from_ref(&asked), "c", &trimmed), Begin::Rebuild { gap: true });
        assert_eq!(begin(&[asked], "c", &complete_log()), Begin::Rebuild { gap: false });
        let was_discarded = LogFacts { dropped: Some(id(1, 49)), ..trimmed };
        assert_eq!(begin(&[row(1, id(1, 7))], "c", &was_discarded), Begin::Rebuild { gap: true }, "P26");
        // The cursor's own event may be trimmed: nothing after it is missing.
        let no_gap = LogFacts { has_cursor: true, ..trimmed };
        assert_eq!(begin(&[row(1, id(1, 49))], "c", &no_gap), Begin::Resume);
    }

    #[test]
    fn p27_a_cursor_that_is_not_on_our_history_stops() {
        let elsewhere = LogFacts { has_cursor: false, ..complete_log() };
        assert!(expect_stop(begin(&[row(1, id(1, 7))], "c", &elsewhere)).what.contains("1.7.0"));
        assert!(expect_stop(begin(&[row(1, id(1, 7))], "other", &complete_log())).what.contains("cluster c"));
        let two = [row(2, id(2, 7)), CursorRow { abandoned_after: Some(5), ..row(1, id(1, 5)) }];
        assert!(expect_stop(begin(&two, "c", &complete_log())).what.contains("incarnation 2"));
    }

    #[test]
    fn p27_an_audit_head_that_is_not_on_our_history_stops_in_every_incarnation() {
        let diverged = LogFacts { other_link: true, ..complete_log() };
        assert!(
            expect_stop(begin(&[row(1, id(1, 7))], "c", &diverged))
                .what
                .contains("another history up to event 1.7.0")
        );
        let raised = LogFacts { incarnation: 2, ..diverged };
        assert!(expect_stop(begin(&[row(1, id(1, 7))], "c", &raised)).stalled);
        let asked = CursorRow { rebuild_requested: true, ..row(1, id(1, 7)) };
        assert!(expect_stop(begin(&[asked], "c", &diverged)).stalled, "the other copy has asked");
    }

    #[test]
    fn p27_a_restore_takes_over_by_itself_only_from_a_cluster_that_has_been_silent_since() {
        let after = |silent_ms, age_ms| {
            begin(
                &[CursorRow { silent_ms, ..row(1, id(1, 90)) }],
                "c",
                &LogFacts { incarnation: 2, age_ms, ..complete_log() },
            )
        };
        assert!(!expect_stop(after(3000, 1000)).stalled);
        assert_eq!(after(GONE_AFTER_MS, 1000), Begin::TakeOver);
        assert!(expect_stop(after(500, 1000)).stalled);
        assert!(
            expect_stop(after(10 * GONE_AFTER_MS, 11 * GONE_AFTER_MS)).stalled,
            "the original ran after the restore"
        );
    }
}
