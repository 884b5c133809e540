//! Records in the replicated state how far events have been exported to Postgres or RabbitMQ (P26, P28). Each note is a log entry, so
//! one is written when something depends on it, and otherwise seldom.

use std::time::{Duration, Instant};

use stratavore_model::command::NoteHistory;
use stratavore_model::{Backlog, Command, EventId, HistoryRecord, Millis, RelayCursor, State};

use crate::history::History;
use crate::history::crash_point::{self, CrashPoint};
use crate::history::retention::Projected;
use crate::leader::Term;

/// Messages relayed since the last note are sent again by the next leader: a few seconds' worth, with one entry for all that happened
/// meanwhile.
const RELAYED_EVERY: Duration = Duration::from_secs(10);

/// Postgres stores its own position; the note only limits what may be trimmed.
const PROJECTED_EVERY: Duration = Duration::from_secs(3600);

/// A backlog of one part in this many of the limit is worth checking for its real size.
const CLOSE_TO_BOUND: u64 = 8;

/// Where events are exported to, and the progress as this term knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    Nowhere,
    InPostgres(Option<Projected>),
    AtBroker(Option<(EventId, RelayCursor)>),
}

/// The leader's memory of its last note.
#[derive(Debug, Default)]
pub(crate) struct ProgressNotes {
    last: Option<Instant>,
}

impl ProgressNotes {
    /// Proposes a note if one is due. `at_once`: even one that could wait.
    pub(crate) async fn look(&mut self, history: &History, term: &Term, at_once: bool) {
        let since = self.last.filter(|_| !at_once).map(|last| last.elapsed());
        let (wanted, bytes_max) = (history.wanted(), history.bytes_max());
        let Some(mut note) = term.raft.read(|state| due(state, wanted, bytes_max, since)) else { return };
        if history.settings.rabbitmq.is_configured()
            && history.shared.projected().is_none()
            && term.raft.read(|state| state.history().is_none())
        {
            // Where messaging begins is decided once, for every later leader.
            let begin = history.relay_cursor(&term.raft);
            if !history.is_projected() {
                note.upto = begin.upto;
            }
            note.relay = Some(begin).filter(|begin| *begin != RelayCursor::default()).or(note.relay);
        }
        let of_relay = note.relay.is_some();
        match term.propose(Command::NoteHistory(note)).await {
            Ok(_) => {
                self.last = Some(Instant::now());
                if of_relay {
                    crash_point::reached(CrashPoint::Marked);
                }
            }
            Err(error) => tracing::info!(%error, "the progress of history was not committed"),
        }
    }
}

/// The note to propose now, if any. `since`: time since the last note; none if there was none, or the note may not wait.
fn due(state: &State, wanted: Destination, bytes_max: u64, since: Option<Duration>) -> Option<NoteHistory> {
    let Some(row) = state.history() else {
        // From now on no event is trimmed before it is exported.
        return next(None, wanted, bytes_max);
    };
    let backlog = state.backlog();
    let note = next(Some(row), wanted, bytes_max)?;
    let moved = note.upto != row.upto || note.relay != row.relay;
    let every = if note.relay.is_some() { RELAYED_EVERY } else { PROJECTED_EVERY };
    let matters = note.bytes_max != row.bytes_max
        || note.relay.is_some() != row.relay.is_some()
        || note.upto < row.upto
        || backlog.is_alarming() != row.alarmed
        || (moved && (is_close(backlog) || since.is_none_or(|since| since >= every)));
    matters.then_some(note)
}

fn is_close(backlog: Backlog) -> bool {
    backlog.bytes >= backlog.bytes_max / CLOSE_TO_BOUND
}

/// The row as it should be. Values that this term does not know stay as recorded, unless the destination has changed: then none of the
/// kept events is known to be there.
fn next(row: Option<&HistoryRecord>, wanted: Destination, bytes_max: u64) -> Option<NoteHistory> {
    let same = |relay: bool| row.filter(|row| row.relay.is_some() == relay);
    let said = |row: &HistoryRecord| (row.upto, row.at, row.relay.clone());
    let (upto, at, relay) = match wanted {
        // Only a person may discard events that a person wanted exported.
        Destination::Nowhere => said(row?),
        Destination::InPostgres(Some(Projected { upto, at })) => (upto, at, None),
        // The broker's progress is remembered until the outbox table takes over.
        Destination::InPostgres(None) => same(false)
            .map_or_else(|| (EventId::default(), Millis(0), row.and_then(|row| row.relay.clone())), said),
        Destination::AtBroker(Some((upto, cursor))) => (upto, Millis(0), Some(cursor)),
        Destination::AtBroker(None) => {
            same(true).map_or_else(|| (EventId::default(), Millis(0), Some(RelayCursor::default())), said)
        }
    };
    // There is nothing to wait for among the events that a person discarded.
    let upto = row.and_then(|row| row.dropped).map_or(upto, |dropped| dropped.max(upto));
    Some(NoteHistory { upto, at, bytes_max, relay })
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_model::{
        COMMAND_VERSION, ClusterRecord, Incarnation, LeaseNumbers, NodeId, Row, SecretBytes, SegmentRecord,
    };

    const BOUND: u64 = 1000;

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    fn state(version: u32, history: Option<HistoryRecord>) -> State {
        let cluster = Row::from(ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: Incarnation { n: 1, nonce: [0; 16] },
            created_at: Millis(1),
            lease: LeaseNumbers::default(),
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
    fn p26_nothing_is_said_where_nobody_asks() {
        assert_eq!(due(&state(COMMAND_VERSION, None), Destination::Nowhere, BOUND, None), None);
        let first = due(&state(COMMAND_VERSION, None), Destination::InPostgres(None), BOUND, None).unwrap();
        assert_eq!(first.upto, EventId::default(), "everything that is kept stays");
    }

    #[test]
    fn p26_progress_is_said_seldom_unless_the_bound_is_near() {
        let calm = state(COMMAND_VERSION, Some(row(95)));
        assert_eq!(due(&calm, projected(99), BOUND, SOON), None);
        assert_eq!(due(&calm, projected(99), BOUND, Some(PROJECTED_EVERY)).unwrap().upto, id(99));
        assert_eq!(due(&calm, projected(99), 2 * BOUND, SOON).unwrap().bytes_max, 2 * BOUND);
        assert!(due(&calm, projected(90), BOUND, SOON).is_some(), "a database was set back");
        let near = state(COMMAND_VERSION, Some(row(70)));
        assert!(due(&near, projected(99), BOUND, SOON).is_some());
        assert_eq!(
            due(&near, Destination::InPostgres(None), BOUND, SOON),
            None,
            "there is nothing new to say"
        );
        let alarming = state(COMMAND_VERSION, Some(row(45)));
        assert!(due(&alarming, Destination::Nowhere, BOUND, SOON).is_some());
    }

    #[test]
    fn p28_who_wants_events_now_is_not_believed_to_have_those_of_before() {
        let before = state(COMMAND_VERSION, Some(row(95)));
        let note = due(&before, Destination::AtBroker(None), BOUND, SOON).unwrap();
        assert_eq!((note.upto, note.relay), (EventId::default(), Some(RelayCursor::default())));
    }

    #[test]
    fn p26_what_was_given_up_is_not_waited_for() {
        let given_up = HistoryRecord { dropped: Some(id(90)), ..row(90) };
        let state = state(COMMAND_VERSION, Some(given_up));
        assert_eq!(due(&state, projected(5), BOUND, SOON), None);
    }
}
