//! Records in the replicated state how far the cluster's events have been exported to Postgres or RabbitMQ (rules P26, P28 in
//! docs/internals/protocol.md). Such a record is a *note*. It is proposed as a [`RecordExportProgress`] command and stored as an
//! [`ExportRecord`]. Each note costs a Raft entry, so the leader notes ordinary progress only at intervals. It notes urgent
//! changes at once.
//!
//! The state machine deletes (*trims*) old events. The note tells it which events it must still keep, and how large the backlog
//! is allowed to get.
//!
//! In a note, `upto` is the last exported event and `at` is that event's time. The field `relay` is the position at which
//! publishing resumes. A cluster with Postgres normally keeps that position in Postgres, and `relay` is then `None`.

use std::time::{Duration, Instant};

use stratavore_model::command::RecordExportProgress;
use stratavore_model::{Backlog, Command, EventId, ExportRecord, Millis, RelayCursor, State};

use crate::history::History;
use crate::history::crash_point::{self, CrashPoint};
use crate::history::retention::PostgresCursor;
use crate::term::Term;

/// The interval between notes when events go only to RabbitMQ. It is short because a new leader publishes all events after the
/// last note a second time.
const INTERVAL_WITHOUT_POSTGRES: Duration = Duration::from_secs(10);

/// The interval between notes when events go to Postgres. It can be long because Postgres itself stores the progress, so an
/// outdated note only delays trimming.
const INTERVAL_WITH_POSTGRES: Duration = Duration::from_secs(3600);

/// The backlog counts as near its limit once its size reaches `bytes_max / NEAR_LIMIT_DIVISOR`. From then on, any progress is noted
/// without waiting for the interval.
const NEAR_LIMIT_DIVISOR: u64 = 8;

/// Where events are exported to, with the progress if this leader knows it yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    Nowhere,
    Postgres(Option<PostgresCursor>),
    /// RabbitMQ without Postgres. The progress is the last exported event, and the position at which publishing resumes.
    BrokerOnly(Option<(EventId, RelayCursor)>),
}

/// Remembers when this leader last wrote a note.
#[derive(Debug, Default)]
pub(crate) struct ProgressNotes {
    last_note_at: Option<Instant>,
}

impl ProgressNotes {
    /// Proposes a note if one is due. `history` has the export's settings and its progress so far. `term` is this node's current
    /// term as the Raft leader. With `at_once`, any progress is noted without waiting for the interval.
    pub(crate) async fn propose_if_due(&mut self, history: &History, term: &Term, at_once: bool) {
        let since_last_note = self.last_note_at.filter(|_| !at_once).map(|last| last.elapsed());
        let (destination, bytes_max) = (history.destination(), history.backlog_bytes_max());
        let Some(mut note) =
            term.raft.read(|state| note_if_due(state, destination, bytes_max, since_last_note))
        else {
            return;
        };
        if history.settings.rabbitmq.is_configured()
            && history.export_status.last_projected_event().is_none()
            && term.raft.read(|state| state.export_progress().is_none())
        {
            // This is the first note, and Postgres has reported no progress. If RabbitMQ was added to a cluster that was already
            // in use, the old events are not published. The note records where publishing starts, so that later leaders use the
            // same position.
            let start_cursor = history.relay_cursor(&term.raft);
            if !history.has_postgres() {
                // The events before that position have no other destination, so they count as exported.
                note.upto = start_cursor.upto;
            }
            // The default cursor means "from the very first event", and does not need to be recorded here.
            note.relay = Some(start_cursor)
                .filter(|start_cursor| *start_cursor != RelayCursor::default())
                .or(note.relay);
        }
        let has_relay_cursor = note.relay.is_some();
        match term.propose(Command::RecordExportProgress(note)).await {
            Ok(_) => {
                self.last_note_at = Some(Instant::now());
                if has_relay_cursor {
                    // Tests can make the process crash here, just after the published events were marked as delivered.
                    crash_point::crash_if_requested(CrashPoint::Marked);
                }
            }
            Err(error) => tracing::info!(%error, "the progress of history was not committed"),
        }
    }
}

/// The note to propose now, if any. `bytes_max` is the limit of the backlog. If `since_last_note` is `None`, the interval is
/// ignored.
fn note_if_due(
    state: &State,
    destination: Destination,
    bytes_max: u64,
    since_last_note: Option<Duration>,
) -> Option<RecordExportProgress> {
    let Some(record) = state.export_progress() else {
        // The first note is always due, because until there is a note, unexported events can be trimmed.
        return build_note(None, destination, bytes_max);
    };
    let backlog = state.backlog();
    let note = build_note(Some(record), destination, bytes_max)?;
    let has_progressed = note.upto != record.upto || note.relay != record.relay;
    let interval = if note.relay.is_some() { INTERVAL_WITHOUT_POSTGRES } else { INTERVAL_WITH_POSTGRES };
    let is_due = note.bytes_max != record.bytes_max
        || note.relay.is_some() != record.relay.is_some()
        // The destination has lost events, for example because Postgres was restored from a backup.
        || note.upto < record.upto
        // `alarmed` says whether the alert for a half-full backlog is raised. Applying a note raises or clears that alert.
        || backlog.is_half_full() != record.alarmed
        || (has_progressed && (is_near_limit(backlog) || since_last_note.is_none_or(|elapsed| elapsed >= interval)));
    is_due.then_some(note)
}

fn is_near_limit(backlog: Backlog) -> bool {
    backlog.bytes >= backlog.bytes_max / NEAR_LIMIT_DIVISOR
}

/// The note that describes the current progress. `record` is the last note, as stored.
///
/// A new leader might not know the progress yet. Its note then repeats the stored progress if the destination is unchanged, and
/// counts no event as exported if the destination has changed.
fn build_note(
    record: Option<&ExportRecord>,
    destination: Destination,
    bytes_max: u64,
) -> Option<RecordExportProgress> {
    let postgres_record = record.filter(|record| record.relay.is_none());
    let broker_record = record.filter(|record| record.relay.is_some());
    let progress_of = |record: &ExportRecord| (record.upto, record.at, record.relay.clone());
    let (upto, at, relay) = match destination {
        // Keep the stored progress when the destination is removed from the configuration, because only an operator is allowed
        // to discard the backlog.
        Destination::Nowhere => progress_of(record?),
        Destination::Postgres(Some(PostgresCursor { last_event: upto, at })) => (upto, at, None),
        // If Postgres was added to a cluster that had only the broker, Postgres does not know yet which events were published. So
        // `relay` stays in the note until Postgres stores the publishing position itself.
        Destination::Postgres(None) => postgres_record.map_or_else(
            || (EventId::default(), Millis(0), record.and_then(|record| record.relay.clone())),
            progress_of,
        ),
        Destination::BrokerOnly(Some((upto, cursor))) => (upto, Millis(0), Some(cursor)),
        Destination::BrokerOnly(None) => broker_record
            .map_or_else(|| (EventId::default(), Millis(0), Some(RelayCursor::default())), progress_of),
    };
    // `dropped` is the last event that an operator has discarded. Discarded events are not part of the backlog.
    let upto = record.and_then(|record| record.dropped).map_or(upto, |dropped| dropped.max(upto));
    Some(RecordExportProgress { upto, at, bytes_max, relay })
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_model::{
        ClusterRecord, Incarnation, LeaseSettings, NEWEST_CLUSTER_VERSION, NodeId, Row, SecretBytes,
        SegmentRecord,
    };

    const BACKLOG_BYTES_MAX: u64 = 1000;

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    /// A state with the events 1 to 100, stored in ten segments of 100 bytes each.
    fn state(version: u32, history: Option<ExportRecord>) -> State {
        let cluster = Row::from(ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: Incarnation { n: 1, nonce: [0; 16] },
            created_at: Millis(1),
            lease: LeaseSettings::default(),
            ca_cert_der: vec![],
            ca_key_der: SecretBytes::new(vec![]),
            version,
            next_node: NodeId(2),
            raised_at_index: 0,
            lost_period: None,
            maintenance: None,
            former_cas: vec![],
            ca_exposed_at_index: 0,
            has_store: false,
            resources: Default::default(),
            began_with_roles: false,
            began_with_task_hold: false,
            quotas: Default::default(),
            configured_quotas: String::new(),
        });
        let segment = |n: u64| {
            Row::Segment(SegmentRecord {
                first: id(n * 10 + 1),
                last: id(n * 10 + 10),
                count: 10,
                bytes: 100,
                newest: Millis(n),
                chain: None,
            })
        };
        State::from_rows((0..10).map(segment).chain([cluster]).chain(history.map(Row::from)))
    }

    fn record_upto(upto: u64) -> ExportRecord {
        ExportRecord {
            upto: id(upto),
            at: Millis(0),
            bytes_max: BACKLOG_BYTES_MAX,
            alarmed: false,
            dropped: None,
            relay: None,
        }
    }

    fn projected(upto: u64) -> Destination {
        Destination::Postgres(Some(PostgresCursor { last_event: id(upto), at: Millis(0) }))
    }

    const ONE_SECOND_AFTER_NOTE: Option<Duration> = Some(Duration::from_secs(1));

    #[test]
    fn p26_no_note_is_written_without_a_destination() {
        assert_eq!(
            note_if_due(&state(NEWEST_CLUSTER_VERSION, None), Destination::Nowhere, BACKLOG_BYTES_MAX, None),
            None
        );
        let first = note_if_due(
            &state(NEWEST_CLUSTER_VERSION, None),
            Destination::Postgres(None),
            BACKLOG_BYTES_MAX,
            None,
        )
        .unwrap();
        assert_eq!(first.upto, EventId::default(), "the first note counts no event as exported");
    }

    #[test]
    fn p26_progress_is_noted_seldom_unless_the_limit_is_near() {
        let small_backlog = state(NEWEST_CLUSTER_VERSION, Some(record_upto(95)));
        assert_eq!(
            note_if_due(&small_backlog, projected(99), BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE),
            None
        );
        assert_eq!(
            note_if_due(&small_backlog, projected(99), BACKLOG_BYTES_MAX, Some(INTERVAL_WITH_POSTGRES))
                .unwrap()
                .upto,
            id(99)
        );
        assert_eq!(
            note_if_due(&small_backlog, projected(99), 2 * BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE)
                .unwrap()
                .bytes_max,
            2 * BACKLOG_BYTES_MAX
        );
        assert!(
            note_if_due(&small_backlog, projected(90), BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE).is_some(),
            "progress that goes backwards is noted at once"
        );
        let near_limit = state(NEWEST_CLUSTER_VERSION, Some(record_upto(70)));
        assert!(note_if_due(&near_limit, projected(99), BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE).is_some());
        assert_eq!(
            note_if_due(&near_limit, Destination::Postgres(None), BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE),
            None,
            "there is no new progress"
        );
        let half_full = state(NEWEST_CLUSTER_VERSION, Some(record_upto(45)));
        assert!(
            note_if_due(&half_full, Destination::Nowhere, BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE).is_some()
        );
    }

    #[test]
    fn p28_a_new_destination_starts_without_progress() {
        let before = state(NEWEST_CLUSTER_VERSION, Some(record_upto(95)));
        let note =
            note_if_due(&before, Destination::BrokerOnly(None), BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE)
                .unwrap();
        assert_eq!((note.upto, note.relay), (EventId::default(), Some(RelayCursor::default())));
    }

    #[test]
    fn p26_discarded_events_are_not_part_of_the_backlog() {
        let with_discarded_events = ExportRecord { dropped: Some(id(90)), ..record_upto(90) };
        let state = state(NEWEST_CLUSTER_VERSION, Some(with_discarded_events));
        assert_eq!(note_if_due(&state, projected(5), BACKLOG_BYTES_MAX, ONE_SECOND_AFTER_NOTE), None);
    }
}
