//! Records in the replicated state how far events have been exported to Postgres or RabbitMQ (rules P26, P28
//! in docs/protocol.md). Such a record is a *note*. The events that are not exported yet are the *backlog*.
//! The state machine uses the note to keep the backlog and to limit its size. Each note costs a Raft entry, so
//! the leader writes one at once only if it matters, and otherwise seldom.
//!
//! To *project* events is to copy them to Postgres. To *relay* them is to publish them to RabbitMQ, the broker.

use std::time::{Duration, Instant};

use stratavore_model::command::NoteHistory;
use stratavore_model::{Backlog, Command, EventId, HistoryRecord, Millis, RelayCursor, State};

use crate::history::History;
use crate::history::crash_point::{self, CrashPoint};
use crate::history::retention::Projected;
use crate::leader::Term;

/// The interval of notes without Postgres. It is short because the next leader publishes again everything
/// after the last note.
const RELAYED_EVERY: Duration = Duration::from_secs(10);

/// The interval of notes with Postgres. It can be long because Postgres stores its own position, and the note
/// only limits trimming.
const PROJECTED_EVERY: Duration = Duration::from_secs(3600);

/// Once the recorded backlog reaches its limit divided by this, all progress is noted at once.
const NEAR_LIMIT_DIVISOR: u64 = 8;

/// Where events are exported to, with the progress if this leader knows it yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    Nowhere,
    InPostgres(Option<Projected>),
    /// RabbitMQ without Postgres. The progress is the last exported event, and the position at which publishing resumes.
    AtBroker(Option<(EventId, RelayCursor)>),
}

/// Remembers when this leader last wrote a note.
#[derive(Debug, Default)]
pub(crate) struct ProgressNotes {
    last: Option<Instant>,
}

impl ProgressNotes {
    /// Proposes a note if one is due. With `at_once`, any progress is noted without waiting for the interval.
    pub(crate) async fn propose_if_due(&mut self, history: &History, term: &Term, at_once: bool) {
        let since = self.last.filter(|_| !at_once).map(|last| last.elapsed());
        let (destination, bytes_max) = (history.destination(), history.bytes_max());
        let Some(mut note) = term.raft.read(|state| due(state, destination, bytes_max, since)) else {
            return;
        };
        if history.settings.rabbitmq.is_configured()
            && history.shared.projected().is_none()
            && term.raft.read(|state| state.history().is_none())
        {
            // The first note fixes where publishing starts, so that later leaders use the same position.
            let begin = history.relay_cursor(&term.raft);
            if !history.is_projected() {
                note.upto = begin.upto;
            }
            note.relay = Some(begin).filter(|begin| *begin != RelayCursor::default()).or(note.relay);
        }
        let has_relay_cursor = note.relay.is_some();
        match term.propose(Command::NoteHistory(note)).await {
            Ok(_) => {
                self.last = Some(Instant::now());
                if has_relay_cursor {
                    // Tests can make the process crash here.
                    crash_point::reached(CrashPoint::Marked);
                }
            }
            Err(error) => tracing::info!(%error, "the progress of history was not committed"),
        }
    }
}

/// The note to propose now, if any. `since` is the time since the last note, or `None` to ignore the
/// interval.
fn due(
    state: &State,
    destination: Destination,
    bytes_max: u64,
    since: Option<Duration>,
) -> Option<NoteHistory> {
    let Some(row) = state.history() else {
        // The first note is always due, since only it protects unexported events from trimming.
        return build_note(None, destination, bytes_max);
    };
    let backlog = state.backlog();
    let note = build_note(Some(row), destination, bytes_max)?;
    let moved = note.upto != row.upto || note.relay != row.relay;
    let interval = if note.relay.is_some() { RELAYED_EVERY } else { PROJECTED_EVERY };
    let matters = note.bytes_max != row.bytes_max
        || note.relay.is_some() != row.relay.is_some()
        || note.upto < row.upto
        || backlog.is_alarming() != row.alarmed
        || (moved && (is_near_limit(backlog) || since.is_none_or(|since| since >= interval)));
    matters.then_some(note)
}

fn is_near_limit(backlog: Backlog) -> bool {
    backlog.bytes >= backlog.bytes_max / NEAR_LIMIT_DIVISOR
}

/// The note that describes the current progress. If this leader does not know the progress yet, the recorded
/// one stays, unless the destination has changed. Then no event counts as exported.
fn build_note(row: Option<&HistoryRecord>, destination: Destination, bytes_max: u64) -> Option<NoteHistory> {
    let postgres_row = row.filter(|row| row.relay.is_none());
    let broker_row = row.filter(|row| row.relay.is_some());
    let recorded = |row: &HistoryRecord| (row.upto, row.at, row.relay.clone());
    let (upto, at, relay) = match destination {
        // Keep the record when the destination is removed from the configuration. Only an operator may
        // discard the backlog.
        Destination::Nowhere => recorded(row?),
        Destination::InPostgres(Some(Projected { upto, at })) => (upto, at, None),
        // The broker's progress is remembered until Postgres, in its outbox table, takes over tracking it.
        Destination::InPostgres(None) => postgres_row
            .map_or_else(|| (EventId::default(), Millis(0), row.and_then(|row| row.relay.clone())), recorded),
        Destination::AtBroker(Some((upto, cursor))) => (upto, Millis(0), Some(cursor)),
        Destination::AtBroker(None) => {
            broker_row.map_or_else(|| (EventId::default(), Millis(0), Some(RelayCursor::default())), recorded)
        }
    };
    // Events that an operator has discarded are not part of the backlog.
    let upto = row.and_then(|row| row.dropped).map_or(upto, |dropped| dropped.max(upto));
    Some(NoteHistory { upto, at, bytes_max, relay })
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_model::{
        ClusterRecord, Incarnation, LeaseSettings, NEWEST_CLUSTER_VERSION, NodeId, Row, SecretBytes,
        SegmentRecord,
    };

    /// The limit of the backlog, in bytes.
    const BOUND: u64 = 1000;

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    fn state(version: u32, history: Option<HistoryRecord>) -> State {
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
            maintenance: None,
            former_cas: vec![],
            ca_lost_at: 0,
            has_store: false,
            resources: Default::default(),
            began_with_roles: false,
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

    fn row(upto: u64) -> HistoryRecord {
        HistoryRecord {
            upto: id(upto),
            at: Millis(0),
            bytes_max: BOUND,
            alarmed: false,
            dropped: None,
            relay: None,
        }
    }

    fn projected(upto: u64) -> Destination {
        Destination::InPostgres(Some(Projected { upto: id(upto), at: Millis(0) }))
    }

    const SOON: Option<Duration> = Some(Duration::from_secs(1));

    #[test]
    fn p26_no_note_is_written_without_a_destination() {
        assert_eq!(due(&state(NEWEST_CLUSTER_VERSION, None), Destination::Nowhere, BOUND, None), None);
        let first =
            due(&state(NEWEST_CLUSTER_VERSION, None), Destination::InPostgres(None), BOUND, None).unwrap();
        assert_eq!(first.upto, EventId::default(), "everything that is kept stays");
    }

    #[test]
    fn p26_progress_is_noted_seldom_unless_the_limit_is_near() {
        let calm = state(NEWEST_CLUSTER_VERSION, Some(row(95)));
        assert_eq!(due(&calm, projected(99), BOUND, SOON), None);
        assert_eq!(due(&calm, projected(99), BOUND, Some(PROJECTED_EVERY)).unwrap().upto, id(99));
        assert_eq!(due(&calm, projected(99), 2 * BOUND, SOON).unwrap().bytes_max, 2 * BOUND);
        assert!(due(&calm, projected(90), BOUND, SOON).is_some(), "a database was set back");
        let near = state(NEWEST_CLUSTER_VERSION, Some(row(70)));
        assert!(due(&near, projected(99), BOUND, SOON).is_some());
        assert_eq!(due(&near, Destination::InPostgres(None), BOUND, SOON), None, "there is no new progress");
        let alarming = state(NEWEST_CLUSTER_VERSION, Some(row(45)));
        assert!(due(&alarming, Destination::Nowhere, BOUND, SOON).is_some());
    }

    #[test]
    fn p28_a_new_destination_starts_without_progress() {
        let before = state(NEWEST_CLUSTER_VERSION, Some(row(95)));
        let note = due(&before, Destination::AtBroker(None), BOUND, SOON).unwrap();
        assert_eq!((note.upto, note.relay), (EventId::default(), Some(RelayCursor::default())));
    }

    #[test]
    fn p26_discarded_events_are_not_part_of_the_backlog() {
        let given_up = HistoryRecord { dropped: Some(id(90)), ..row(90) };
        let state = state(NEWEST_CLUSTER_VERSION, Some(given_up));
        assert_eq!(due(&state, projected(5), BOUND, SOON), None);
    }
}
