//! The projector copies the cluster's events to tables in Postgres. The *cursor* is the row in Postgres that names the last
//! copied event. This file decides where the projector starts after connecting, by comparing the cursor with this node's event
//! log. When in doubt, the projector stops rather than skipping events (rule P27 in docs/internals/protocol.md). There is no I/O here.
//!
//! Each incarnation has its own cursor. If the cursor's link differs from this node's link for the same event id, another copy of
//! the cluster has written the cursor.

use stratavore_model::{EventId, Link};

use crate::history::error::HistoryError;

/// A running projector updates its cursor every five seconds. After this long without an update, the projector counts as gone.
const GONE_AFTER_MS: u64 = 20_000;

/// The advice for the operator when two copies of a cluster use one database.
pub(crate) const TAKE_OVER_ADVICE: &str = "run `stratavore history rebuild --take-over` on the cluster that should keep the database; \
    stop the other cluster, or give it a database of its own";

/// A cursor: one row of the table `projection_cursor`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CursorRow {
    pub(crate) cluster: String,
    pub(crate) incarnation: u64,
    /// The last event in Postgres.
    pub(crate) last_event: EventId,
    /// The link of that event.
    pub(crate) link: Option<Link>,
    /// Set if this incarnation was replaced by a restore. The restore has undone the incarnation's events after this Raft index.
    pub(crate) abandoned_after: Option<u64>,
    /// Whether an operator has asked for the tables to be refilled from the replicated state.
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
    /// Whether the cursor's event is in the event log, or is the last event that was trimmed.
    pub(crate) has_cursor_event: bool,
    /// Whether this node and the cursor have different links for that event, which means that the histories diverged.
    pub(crate) link_differs: bool,
    /// Whether this node has applied the Raft log up to the index of the cursor's event.
    pub(crate) has_applied_cursor_index: bool,
    /// An operator can discard events that have not been copied yet (rule P26). This is the last such event, if any.
    pub(crate) discarded_upto: Option<EventId>,
}

impl LogFacts {
    /// Whether events after `event` have been trimmed.
    pub(crate) fn is_trimmed_after(&self, event: EventId) -> bool {
        self.trimmed_upto.is_some_and(|last_trimmed| event < last_trimmed)
    }
}

/// How the projector starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StartDecision {
    /// Continue after the cursor.
    Resume,
    /// The database is empty: fill the tables from the replicated state, and start with the oldest kept event.
    Initialize,
    /// Refill the tables, because an operator has requested a rebuild or has discarded events. `gap` is true if events after the
    /// cursor are lost.
    Rebuild { gap: bool },
    /// Take the database over: this cluster was restored, and the incarnation that used the database before is gone.
    TakeOver,
    /// Do not start now. If the error has `needs_operator` set, retrying cannot help and an operator must act.
    Stop(HistoryError),
}

/// Returns the cursor in use: among the rows without `abandoned_after`, the one with the highest incarnation.
pub(crate) fn active_row(rows: &[CursorRow]) -> Option<&CursorRow> {
    rows.iter().filter(|row| row.abandoned_after.is_none()).max_by_key(|row| row.incarnation)
}

/// Checks that the database has no cursor of another cluster.
pub(crate) fn check_cluster(rows: &[CursorRow], cluster: &str) -> Result<(), HistoryError> {
    let Some(other) = rows.iter().find(|row| row.cluster != cluster) else { return Ok(()) };
    Err(HistoryError::needing_operator(
        format!("the database holds the history of cluster {}", other.cluster),
        "give each cluster a database of its own, with the setting database.postgresql.database",
    ))
}

/// Whether this cluster has written the row, as far as this node's event log shows.
///
/// If the log has been trimmed past the cursor's event, the cursor's link cannot be checked. The row is then assumed to be this
/// cluster's, provided that the incarnation matches.
pub(crate) fn is_ours(row: &CursorRow, log: &LogFacts) -> bool {
    row.incarnation == log.incarnation
        && !log.link_differs
        && (log.has_cursor_event || log.is_trimmed_after(row.last_event))
}

/// Decides how the projector starts, given all rows of the cursor table.
pub(crate) fn decide_start(rows: &[CursorRow], cluster: &str, log: &LogFacts) -> StartDecision {
    if let Err(problem) = check_cluster(rows, cluster) {
        return StartDecision::Stop(problem);
    }
    match active_row(rows) {
        None if rows.is_empty() => StartDecision::Initialize,
        None => StartDecision::Stop(HistoryError::needing_operator(
            "every row of projection_cursor is marked abandoned, so the table was changed by hand",
            "restore the database from its backup, or begin with an empty one",
        )),
        Some(row) if is_ours(row, log) => decide_resume(row, log),
        Some(row) if row.incarnation < log.incarnation && !log.link_differs => decide_after_restore(row, log),
        Some(row) => StartDecision::Stop(foreign_cursor_error(row, log)),
    }
}

/// Decides whether a restored cluster is allowed to take the database over from an older incarnation. The restore might be
/// only a trial beside the original cluster. So the older incarnation keeps the database if it still runs, or has run since the
/// restore.
fn decide_after_restore(row: &CursorRow, log: &LogFacts) -> StartDecision {
    let old = row.incarnation;
    // The restore happened `log.age_ms` ago, so this tests whether the row was updated after the restore.
    if row.silent_ms < log.age_ms {
        let what = format!("incarnation {old} of this cluster has used the database since the restore");
        return StartDecision::Stop(HistoryError::needing_operator(what, TAKE_OVER_ADVICE));
    }
    if row.silent_ms < GONE_AFTER_MS {
        let what = format!("incarnation {old} of this cluster used the database a moment ago");
        return StartDecision::Stop(HistoryError::new(
            what,
            "wait: if that incarnation stays silent, the restored cluster takes the database over",
        ));
    }
    StartDecision::TakeOver
}

/// The error for a cursor that this cluster has not written, as far as this node can tell.
fn foreign_cursor_error(row: &CursorRow, log: &LogFacts) -> HistoryError {
    let (last_event, incarnation) = (&row.last_event, &row.incarnation);
    let what = if *incarnation > log.incarnation {
        format!("a restored copy of this cluster, incarnation {incarnation}, has taken the database over")
    } else if log.link_differs {
        format!(
            "Postgres has another history up to event {last_event}: its audit chain hash differs from this cluster's"
        )
    } else if log.has_applied_cursor_index {
        format!("the cursor in Postgres names event {last_event}, which this cluster's history does not have")
    } else {
        let advice = TAKE_OVER_ADVICE;
        let next = format!(
            "wait a moment; if this persists, a copy of this cluster has written to the database: {advice}"
        );
        return HistoryError::new("Postgres is ahead of this node", next);
    };
    HistoryError::needing_operator(what, TAKE_OVER_ADVICE)
}

/// Decides how to continue from a cursor that this cluster has written.
fn decide_resume(row: &CursorRow, log: &LogFacts) -> StartDecision {
    let gap = log.is_trimmed_after(row.last_event);
    let was_discarded = gap && log.discarded_upto.is_some_and(|dropped| row.last_event < dropped);
    if row.rebuild_requested || was_discarded {
        return StartDecision::Rebuild { gap };
    }
    if log.has_cursor_event {
        return StartDecision::Resume;
    }
    StartDecision::Stop(HistoryError::needing_operator(
        format!(
            "Postgres has the history up to event {}, and the event log begins with {}",
            row.last_event, log.oldest
        ),
        "run `stratavore history rebuild` to refill the tables; the history will then show a gap for the lost events",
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
            last_event: at,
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
            has_cursor_event: true,
            link_differs: false,
            has_applied_cursor_index: true,
            discarded_upto: None,
        }
    }

    #[track_caller]
    fn expect_stop(decision: StartDecision) -> HistoryError {
        match decision {
            StartDecision::Stop(problem) => problem,
            other => panic!("expected the projector to stop, got {other:?}"),
        }
    }

    #[test]
    fn p27_projection_resumes_after_the_cursor_or_starts_without_one() {
        assert_eq!(decide_start(&[], "c", &complete_log()), StartDecision::Initialize);
        assert_eq!(decide_start(&[row(1, id(1, 7))], "c", &complete_log()), StartDecision::Resume);
        let behind = LogFacts { has_cursor_event: false, has_applied_cursor_index: false, ..complete_log() };
        assert!(!expect_stop(decide_start(&[row(1, id(1, 99))], "c", &behind)).needs_operator);
    }

    #[test]
    fn p27_a_cursor_before_the_kept_events_stops_the_projector_and_suggests_a_rebuild() {
        let trimmed = LogFacts {
            oldest: id(1, 50),
            trimmed_upto: Some(id(1, 49)),
            has_cursor_event: false,
            ..complete_log()
        };
        let problem = expect_stop(decide_start(&[row(1, id(1, 7))], "c", &trimmed));
        assert!(problem.needs_operator && problem.next.contains("stratavore history rebuild"), "{problem}");
        let with_rebuild_request = CursorRow { rebuild_requested: true, ..row(1, id(1, 7)) };
        assert_eq!(
            decide_start(std::slice::from_ref(&with_rebuild_request), "c", &trimmed),
            StartDecision::Rebuild { gap: true }
        );
        assert_eq!(
            decide_start(&[with_rebuild_request], "c", &complete_log()),
            StartDecision::Rebuild { gap: false }
        );
        let was_discarded = LogFacts { discarded_upto: Some(id(1, 49)), ..trimmed };
        assert_eq!(
            decide_start(&[row(1, id(1, 7))], "c", &was_discarded),
            StartDecision::Rebuild { gap: true },
            "rule P26"
        );
        // Trimming up to the cursor's own event does no harm, since nothing after that event is missing.
        let no_gap = LogFacts { has_cursor_event: true, ..trimmed };
        assert_eq!(decide_start(&[row(1, id(1, 49))], "c", &no_gap), StartDecision::Resume);
    }

    #[test]
    fn p27_a_cursor_that_is_not_on_our_history_stops() {
        let without_cursor_event = LogFacts { has_cursor_event: false, ..complete_log() };
        assert!(
            expect_stop(decide_start(&[row(1, id(1, 7))], "c", &without_cursor_event)).what.contains("1.7.0")
        );
        assert!(
            expect_stop(decide_start(&[row(1, id(1, 7))], "other", &complete_log()))
                .what
                .contains("cluster c")
        );
        let two_rows = [row(2, id(2, 7)), CursorRow { abandoned_after: Some(5), ..row(1, id(1, 5)) }];
        assert!(expect_stop(decide_start(&two_rows, "c", &complete_log())).what.contains("incarnation 2"));
    }

    #[test]
    fn p27_a_cursor_with_a_different_link_stops_the_projector_in_every_incarnation() {
        let diverged = LogFacts { link_differs: true, ..complete_log() };
        assert!(
            expect_stop(decide_start(&[row(1, id(1, 7))], "c", &diverged))
                .what
                .contains("another history up to event 1.7.0")
        );
        let restored = LogFacts { incarnation: 2, ..diverged };
        assert!(expect_stop(decide_start(&[row(1, id(1, 7))], "c", &restored)).needs_operator);
        let with_rebuild_request = CursorRow { rebuild_requested: true, ..row(1, id(1, 7)) };
        assert!(
            expect_stop(decide_start(&[with_rebuild_request], "c", &diverged)).needs_operator,
            "a rebuild that the other copy of the cluster requested must be ignored"
        );
    }

    #[test]
    fn p27_a_restored_cluster_takes_over_only_if_the_original_has_been_silent_since_the_restore() {
        let decide = |silent_ms, age_ms| {
            decide_start(
                &[CursorRow { silent_ms, ..row(1, id(1, 90)) }],
                "c",
                &LogFacts { incarnation: 2, age_ms, ..complete_log() },
            )
        };
        assert!(!expect_stop(decide(3000, 1000)).needs_operator);
        assert_eq!(decide(GONE_AFTER_MS, 1000), StartDecision::TakeOver);
        assert!(expect_stop(decide(500, 1000)).needs_operator);
        assert!(
            expect_stop(decide(10 * GONE_AFTER_MS, 11 * GONE_AFTER_MS)).needs_operator,
            "the original ran after the restore"
        );
    }
}
