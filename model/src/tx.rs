//! The transaction in which one entry is applied. Commands change rows and emit events through it, and it either commits completely or
//! leaves no trace (rule P23 in docs/protocol.md).
//!
//! The event log is counted and trimmed in segments, which are runs of consecutive events. The audit chain is the event log with each event
//! hashed together with the previous one, which makes tampering detectable. An event's hash in that chain is its link. The digest is a hash
//! over all rows, by which nodes check that their states are equal. An epoch is one start of a runner.

use std::collections::btree_map::{self, BTreeMap};
use std::sync::Arc;

use uuid::Uuid;

use crate::apply::Stamped;
use crate::audit::{self, AuditRecord, ChainRecord};
use crate::canonical;
use crate::changes::Changes;
use crate::cluster::ClockRecord;
use crate::command::Command;
use crate::entry::LogPosition;
use crate::event::{EventKind, RecordedEvent, SegmentRecord};
use crate::history::EVENT_BYTES_MAX;
use crate::host::HostRecord;
use crate::id::{Epoch, EventId, HostId, ProjectName};
use crate::identity::Actor;
use crate::inbox::QuestionRecord;
use crate::limits::truncate_text;
use crate::row::{Row, RowKey};
use crate::runner::{QueuePlace, RunnerRecord};
use crate::session::SessionRecord;
use crate::state::State;
use crate::time::Millis;

/// Events per segment: few enough for fine-grained trimming, and enough that a full event log has few segments.
pub(crate) const SEGMENT_EVENTS: u32 = 1024;

/// The next numbers for events and queue positions within one log entry. The commands of a batch share them, so that no number is given
/// twice.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) events: u32,
    /// Counts the places that runners were given in the queue.
    pub(crate) places: u32,
}

/// A changed row: its content when the transaction began, and now.
struct Touched {
    before: Option<Row>,
    now: Option<Row>,
}

/// A transaction. It writes directly to the state, so reads see its writes. Dropping it without [`Tx::commit`], as a panic does, undoes
/// them.
pub(crate) struct Tx<'a> {
    state: &'a mut State,
    pub(crate) position: LogPosition,
    /// The leader's timestamp on the entry (rule P4). It may be earlier than [`Self::now`], which never goes back.
    pub(crate) stamp: Millis,
    pub(crate) actor: &'a Actor,
    pub(crate) request_id: Option<Uuid>,
    command: &'a Command,
    /// The outcome that the audit chain records: done or refused.
    pub(crate) outcome: &'static str,
    /// The counters when the transaction began.
    initial_counters: Counters,
    counters: Counters,
    touched: BTreeMap<RowKey, Touched>,
    events: Vec<Arc<RecordedEvent>>,
    /// Set if this transaction trims the event log: the id of the first event to keep.
    trim_events_before: Option<EventId>,
    committed: bool,
}

impl<'a> Tx<'a> {
    /// Begins a transaction, and moves the replicated clock forward to the entry's time.
    pub(crate) fn begin(
        state: &'a mut State,
        position: LogPosition,
        Stamped { entry, time }: Stamped<'a>,
        counters: Counters,
    ) -> Self {
        let mut tx = Self {
            state,
            position,
            stamp: time,
            actor: &entry.actor,
            request_id: entry.request_id,
            command: &entry.command,
            outcome: audit::DONE,
            initial_counters: counters,
            counters,
            touched: BTreeMap::new(),
            events: Vec::new(),
            trim_events_before: None,
            committed: false,
        };
        tx.move_clock(time);
        tx
    }

    fn move_clock(&mut self, to: Millis) {
        let clock = self.state.clock();
        if to > clock.now {
            self.put_clock(ClockRecord { now: to, ..clock });
        }
    }

    /// Rolls everything back. The refusal of a person's request is then recorded as an event. Refusals for nodes and hosts are not, because
    /// they occur routinely whenever one loses a race.
    pub(crate) fn refuse(&mut self) {
        let now = self.now();
        self.undo();
        (self.outcome, self.counters, self.trim_events_before) =
            (audit::REFUSED, self.initial_counters, None);
        self.events.clear();
        if self.is_audited() {
            self.move_clock(now);
        }
    }

    /// Whether the request goes into the audit chain: a person sent it, and the cluster keeps a chain.
    fn is_audited(&self) -> bool {
        matches!(self.actor, Actor::User(_)) && audit::is_chain_started(self.state)
    }

    fn undo(&mut self) {
        for (key, touched) in std::mem::take(&mut self.touched) {
            match touched.before {
                Some(row) => drop(self.state.put(row)),
                None => drop(self.state.remove(&key)),
            }
        }
    }

    pub(crate) fn state(&self) -> &State {
        self.state
    }

    pub(crate) fn now(&self) -> Millis {
        self.state.now()
    }

    /// The epoch of a runner that this entry places, or of a host that it admits (rules P2, P3).
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch { incarnation: self.state.incarnation(), index: self.position.index }
    }

    /// Allocates the next place in the queue of waiting runners.
    pub(crate) fn next_place(&mut self) -> QueuePlace {
        let place = QueuePlace { index: self.position.index, ordinal: self.counters.places };
        self.counters.places = self.counters.places.saturating_add(1);
        place
    }

    pub(crate) fn put(&mut self, row: Row) {
        let (key, now) = (row.key(), Some(row.clone()));
        let before = self.state.put(row);
        self.touch(key, Touched { before, now });
    }

    pub(crate) fn put_clock(&mut self, clock: ClockRecord) {
        self.put(Row::Clock(clock));
    }

    pub(crate) fn put_runner(&mut self, runner: RunnerRecord) {
        // Close the open questions of an ended epoch here, because every way of ending a runner passes through this function.
        crate::inbox::close_with_epoch(self, &runner);
        self.put(runner.into());
    }

    pub(crate) fn put_host(&mut self, host: HostRecord) {
        self.put(host.into());
    }

    pub(crate) fn remove(&mut self, key: RowKey) {
        if let Some(old) = self.state.remove(&key) {
            self.touch(key, Touched { before: Some(old), now: None });
        }
    }

    /// Notes a change of a row. If the row was changed before, its original `before` is kept.
    fn touch(&mut self, key: RowKey, touched: Touched) {
        match self.touched.entry(key) {
            btree_map::Entry::Vacant(place) => drop(place.insert(touched)),
            btree_map::Entry::Occupied(mut place) => place.get_mut().now = touched.now,
        }
    }

    /// Emits an event about the cluster as a whole.
    pub(crate) fn event(&mut self, kind: EventKind, reason: &str) {
        self.push(kind, reason, |_| {});
    }

    pub(crate) fn project_event(&mut self, kind: EventKind, project: &ProjectName, reason: &str) {
        self.push(kind, reason, |event| event.project = Some(project.clone()));
    }

    pub(crate) fn host_event(&mut self, kind: EventKind, host: &HostRecord, reason: &str) {
        self.push(kind, reason, |event| {
            event.host = Some(host.id);
            event.host_name = Some(host.name.clone());
        });
    }

    pub(crate) fn runner_event(&mut self, kind: EventKind, runner: &RunnerRecord, reason: &str) {
        let host_name = runner.host.and_then(|id| self.state.host(id)).map(|host| host.name.clone());
        self.push(kind, reason, |event| {
            event.project = Some(runner.project.clone());
            event.runner = Some(runner.id);
            event.epoch = runner.epoch;
            event.host = runner.host;
            event.host_name = host_name;
        });
    }

    /// Emits an event whose reason is the session's id. The content of a conversation never goes into an event.
    pub(crate) fn session_event(&mut self, kind: EventKind, session: &SessionRecord) {
        self.push(kind, &session.id.to_string(), |event| {
            event.project = Some(session.project.clone());
            event.runner = session
                .runner
                .filter(|_| !matches!(kind, EventKind::SessionDeleted | EventKind::SessionAdopted));
        });
    }

    /// Emits an event whose reason is the question's id, followed by `detail`.
    pub(crate) fn question_event(&mut self, kind: EventKind, question: &QuestionRecord, detail: &str) {
        self.push(kind, &format!("{} {detail}", question.id), |event| {
            event.project = Some(question.project.clone());
            event.runner = Some(question.runner);
            event.epoch = Some(question.epoch);
        });
    }

    /// Records the last event as if `person` had sent `command`. This is for answers that a person's policy gives automatically.
    pub(crate) fn audit_for(&mut self, person: &Actor, command: &Command) {
        if let Some(event) = self.events.last_mut().map(Arc::make_mut) {
            event.actor = person.clone();
            let mark_truncation = true;
            event.audit = Some(Box::new(AuditRecord::of(command, audit::DONE, mark_truncation)));
        }
    }

    /// Emits an event. `set_subject` fills in what it is about, such as a project or a runner.
    fn push(&mut self, kind: EventKind, reason: &str, set_subject: impl FnOnce(&mut RecordedEvent)) {
        let id = EventId {
            incarnation: self.state.incarnation(),
            index: self.position.index,
            ordinal: self.counters.events,
        };
        self.counters.events = self.counters.events.saturating_add(1);
        let mut event = RecordedEvent {
            id,
            at: self.now(),
            actor: self.actor.clone(),
            kind,
            project: None,
            runner: None,
            epoch: None,
            host: None,
            host_name: None,
            reason: truncate_text(reason),
            audit: None,
            link: None,
        };
        set_subject(&mut event);
        self.events.push(Arc::new(event));
    }

    /// Trims the oldest segment from the event log.
    pub(crate) fn trim_segment(&mut self, segment: SegmentRecord) {
        // The first id to keep. Later events always exist, at the latest those of this entry.
        let next = EventId { ordinal: segment.last.ordinal.saturating_add(1), ..segment.last };
        self.trim_events_before = self.trim_events_before.max(Some(next));
        self.remove(RowKey::Segment(segment.first));
    }

    /// Attaches a person's request to its first event; a request without events gets one.
    fn audit_command(&mut self) {
        if self.events.is_empty() {
            let refused = self.outcome == audit::REFUSED;
            let kind = if refused { EventKind::CommandRefused } else { EventKind::CommandApplied };
            let (command, project) = (self.command, self.command.project());
            self.push(kind, command.name(), |event| event.project = project.cloned());
        }
        let mark_truncation = self.state().is_at(crate::command::VERSION_6);
        let record = AuditRecord::of(self.command, self.outcome, mark_truncation);
        if let Some(first) = self.events.first_mut() {
            Arc::make_mut(first).audit = Some(Box::new(record));
        }
    }

    /// Adds the events to the newest segment and, if the cluster keeps one, to the audit chain.
    fn append_events(&mut self) {
        let chained = audit::is_chain_started(self.state);
        if self.is_audited() {
            self.audit_command();
        }
        for at in 0..self.events.len() {
            let newest = self.state.segments().next_back().copied();
            // No other reference exists yet, so nothing is copied.
            let event = Arc::make_mut(&mut self.events[at]);
            if chained && event.reason.contains('\0') {
                // Postgres cannot store NUL, and the event must hash to the same link when it is read back from there.
                event.reason = event.reason.replace('\0', "\u{fffd}");
            }
            let encoded = canonical::bytes(event);
            let chain = chained.then(|| {
                let chain = newest.and_then(|newest| newest.chain);
                let before = chain.map_or(audit::CHAIN_START, |chain| chain.head);
                ChainRecord { before, head: audit::link(&before, &encoded) }
            });
            event.link = chain.map(|chain| chain.head);
            let (id, time, bytes) = (event.id, event.at, encoded.len() as u64);
            // The newest segment takes the event if it has room. A segment never mixes chained and unchained events.
            let open = newest.filter(|open| open.count < SEGMENT_EVENTS && open.chain.is_some() == chained);
            let segment = match open {
                Some(open) => SegmentRecord {
                    last: id,
                    count: open.count + 1,
                    bytes: open.bytes + bytes,
                    newest: open.newest.max(time),
                    chain: chain.map(|new| ChainRecord {
                        before: open.chain.map_or(new.before, |c| c.before),
                        ..new
                    }),
                    ..open
                },
                None => SegmentRecord { first: id, last: id, count: 1, bytes, newest: time, chain },
            };
            self.put(Row::Segment(segment));
        }
        let bound = self.state.history().map_or(EVENT_BYTES_MAX, |history| history.bytes_max);
        self.trim_events_to(bound);
    }

    /// Drops the oldest segments while the event log is larger than `bytes`, without waiting for a `Trim` command. Segments that are not
    /// exported yet stay (rule P26).
    fn trim_events_to(&mut self, bytes: u64) {
        while self.state.event_totals().bytes > bytes {
            let Some(oldest) = self.state.next_segment_to_trim() else { return };
            self.trim_segment(oldest);
        }
    }

    /// Commits: updates the digest, records the changes, and returns the events.
    pub(crate) fn commit(
        mut self,
        changes: &mut Changes,
        counters: &mut Counters,
    ) -> Vec<Arc<RecordedEvent>> {
        self.append_events();
        self.committed = true;
        for (key, Touched { before, now }) in std::mem::take(&mut self.touched) {
            if before == now {
                continue;
            }
            self.state.record_digest_change(&key, before, now.as_ref());
            changes.record_row(key, now);
        }
        let events = std::mem::take(&mut self.events);
        changes.record_events(&events);
        if let Some(before) = self.trim_events_before {
            changes.record_trim(before);
        }
        *counters = self.counters;
        events
    }

    /// A host's name for messages, or its id if the host's row is gone.
    pub(crate) fn host_name_or_id(&self, id: HostId) -> String {
        self.state.host(id).map_or_else(|| id.to_string(), |host| host.name.to_string())
    }
}

impl Drop for Tx<'_> {
    fn drop(&mut self) {
        if self.committed {
            return;
        }
        self.undo();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;

    #[test]
    fn p26_the_event_log_is_cut_to_its_bound_without_a_trim() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        for _ in 0..3000 {
            lab.set_quota("web", 7).unwrap();
        }
        let bound = lab.state.event_totals().bytes / 2;
        let entry = lab.log[0].clone();
        let entry = Stamped { time: entry.at, entry: &entry };
        let at = LogPosition { index: lab.index + 1, term: lab.term };
        let mut tx = Tx::begin(&mut lab.state, at, entry, Counters::default());
        tx.trim_events_to(bound);
        tx.commit(&mut lab.changes, &mut Counters::default());
        assert!(lab.state.event_totals().bytes <= bound);
        let first_kept = lab.changes.trim_events_before().unwrap();
        let kept = lab.changes.events().iter().filter(|event| event.id >= first_kept).count() as u64;
        assert_eq!(kept, lab.state.event_totals().count);
    }

    #[test]
    fn dropping_rolls_back_and_committing_records_only_changed_rows() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let before = lab.state.clone();
        let entry = lab.log[0].clone();
        let entry = Stamped { time: entry.at, entry: &entry };
        let at = LogPosition { index: lab.index + 1, term: lab.term };
        let project = Row::from(lab.project("web").clone());
        let mut tx = Tx::begin(&mut lab.state, at, entry, Counters::default());
        tx.remove(project.key());
        tx.event(EventKind::SystemAlert, "never happened");
        drop(tx);
        assert_eq!(lab.state, before);
        let mut tx = Tx::begin(&mut lab.state, at, entry, Counters::default());
        tx.remove(project.key());
        tx.put(project);
        let mut changes = Changes::new();
        tx.commit(&mut changes, &mut Counters::default());
        assert!(changes.is_empty(), "{changes:?}");
        assert_eq!(lab.state, before);
    }
}
