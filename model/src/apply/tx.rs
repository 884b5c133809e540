//! The transaction in which one Raft log entry is applied to the replicated state. Commands change the state's rows and emit
//! events through the transaction, which either commits completely or leaves no trace (rule P23 in docs/internals/protocol.md).

use std::collections::btree_map::{self, BTreeMap};
use std::sync::Arc;

use uuid::Uuid;

use crate::apply::TimestampedEntry;
use crate::apply::changes::Changes;
use crate::apply::entry::LogPosition;
use crate::cluster::ClockRecord;
use crate::command::Command;
use crate::event::audit::{self, AuditRecord, ChainRecord};
use crate::event::history::EVENT_BYTES_MAX;
use crate::event::{EventKind, RecordedEvent, SegmentRecord};
use crate::host::HostRecord;
use crate::id::{Epoch, EventId, HostId, ProjectName, RunnerId};
use crate::identity::Actor;
use crate::inbox::QuestionRecord;
use crate::limits::truncate_text;
use crate::migration::OldRule;
use crate::runner::{QueuePlace, RunnerRecord};
use crate::session::SessionRecord;
use crate::state::State;
use crate::state::canonical;
use crate::state::row::{Row, RowKey};
use crate::time::Millis;

/// The most events in one segment. A smaller number would allow finer trimming, but the state holds one row for each segment.
pub(crate) const SEGMENT_EVENTS: u32 = 1024;

/// The next sequence numbers (*ordinals*) within one log entry: one for events, and one for places in the queue of runners that
/// wait for a host. An entry can hold a batch of commands, each with its own transaction. These transactions share the counters,
/// so that no ordinal is used twice.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) events: u32,
    pub(crate) queue_places: u32,
}

/// A changed row: its content when the transaction began, and its current content. `None` means that the row does not exist.
struct RowChange {
    before: Option<Row>,
    after: Option<Row>,
}

/// A transaction. It writes directly to the state, so reads see its writes. Dropping it without [`Tx::commit`], as a panic does,
/// undoes the writes.
pub(crate) struct Tx<'a> {
    state: &'a mut State,
    pub(crate) position: LogPosition,
    /// The leader's timestamp on the entry (rule P4). It can be earlier than [`Self::now`], which never goes back.
    pub(crate) entry_timestamp: Millis,
    /// The cluster time before this entry.
    pub(crate) previous_time: Millis,
    pub(crate) actor: &'a Actor,
    pub(crate) request_id: Option<Uuid>,
    command: &'a Command,
    /// The outcome that the audit chain records: done or refused.
    pub(crate) outcome: &'static str,
    /// The counters when the transaction began.
    initial_counters: Counters,
    counters: Counters,
    row_changes: BTreeMap<RowKey, RowChange>,
    /// The changes from before each [`Self::all_or_nothing`] that is under way.
    outer_changes: Vec<BTreeMap<RowKey, RowChange>>,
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
        TimestampedEntry { entry, time }: TimestampedEntry<'a>,
        counters: Counters,
    ) -> Self {
        let mut tx = Self {
            previous_time: state.now(),
            state,
            position,
            entry_timestamp: time,
            actor: &entry.actor,
            request_id: entry.request_id,
            command: &entry.command,
            outcome: audit::DONE,
            initial_counters: counters,
            counters,
            row_changes: BTreeMap::new(),
            outer_changes: Vec::new(),
            events: Vec::new(),
            trim_events_before: None,
            committed: false,
        };
        tx.advance_clock(time);
        tx
    }

    fn advance_clock(&mut self, to: Millis) {
        let clock = self.state.clock();
        if to > clock.now {
            self.put_clock(ClockRecord { now: to, ..clock });
        }
    }

    /// Rolls everything back, and marks the command as refused. If the request is audited, [`Self::commit`] then records the
    /// refusal as an event. Requests from nodes and hosts are not audited, because they are routinely refused when another
    /// command got there first.
    pub(crate) fn refuse(&mut self) {
        let now = self.now();
        self.undo();
        (self.outcome, self.counters, self.trim_events_before) =
            (audit::REFUSED, self.initial_counters, None);
        self.events.clear();
        if self.is_audited() {
            self.advance_clock(now);
        }
    }

    /// Whether the request itself is recorded in an event: a person sent it, and the audit chain has started.
    fn is_audited(&self) -> bool {
        matches!(self.actor, Actor::User(_)) && audit::is_chain_started(self.state)
    }

    fn undo(&mut self) {
        self.undo_innermost();
        // Only after a panic within `all_or_nothing`.
        while let Some(earlier) = self.outer_changes.pop() {
            self.row_changes = earlier;
            self.undo_innermost();
        }
    }

    fn undo_innermost(&mut self) {
        for (key, change) in std::mem::take(&mut self.row_changes) {
            match change.before {
                Some(row) => drop(self.state.put(row)),
                None => drop(self.state.remove(&key)),
            }
        }
    }

    /// Runs `step`, and undoes what it has done if it fails. What the transaction did before stays.
    pub(crate) fn all_or_nothing<T, E>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let (earlier, counters, events) =
            (std::mem::take(&mut self.row_changes), self.counters, self.events.len());
        self.outer_changes.push(earlier);
        let result = step(self);
        if result.is_err() {
            self.undo_innermost();
            self.counters = counters;
            self.events.truncate(events);
        }
        let earlier = self.outer_changes.pop().unwrap_or_default();
        for (key, change) in std::mem::replace(&mut self.row_changes, earlier) {
            self.track_change(key, change);
        }
        result
    }

    /// The sessions whose rows, or whose runners' rows, have changed so far, and those that a removed host has left unstored.
    pub(crate) fn changed_sessions(&self) -> impl Iterator<Item = Uuid> {
        let removed_hosts = self.row_changes.values().filter_map(|change| match &change.after {
            Some(Row::Host(host)) if host.state == crate::HostState::Removed => Some(host.id),
            _ => None,
        });
        let left = removed_hosts
            .flat_map(|host| self.state.sessions_last_on(host))
            .filter(|session| session.is_left_unstored(self.state));
        self.row_changes
            .iter()
            .filter_map(|(key, change)| match (key, &change.after) {
                (RowKey::Session(id), _) => Some(*id),
                (_, Some(Row::Runner(runner))) => Some(runner.spec.session.as_ref()?.id),
                _ => None,
            })
            .chain(left.map(|session| session.id))
    }

    pub(crate) fn state(&self) -> &State {
        self.state
    }

    pub(crate) fn now(&self) -> Millis {
        self.state.now()
    }

    /// The incarnation and log index of this entry. If the entry assigns a runner to a host, this value identifies the runner's
    /// new epoch (rule P2). If the entry admits a host to the cluster, the value identifies that admission (rule P3).
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch { incarnation: self.state.incarnation(), index: self.position.index }
    }

    /// Allocates the next place in the queue of waiting runners.
    pub(crate) fn next_queue_place(&mut self) -> QueuePlace {
        let place = QueuePlace { index: self.position.index, ordinal: self.counters.queue_places };
        self.counters.queue_places = self.counters.queue_places.saturating_add(1);
        place
    }

    pub(crate) fn put(&mut self, mut row: Row) {
        crate::migration::tasks::fill_in_kind(&mut row);
        let (key, after) = (row.key(), Some(row.clone()));
        let before = self.state.put(row);
        self.track_change(key, RowChange { before, after });
    }

    pub(crate) fn put_clock(&mut self, clock: ClockRecord) {
        self.put(Row::Clock(clock));
    }

    pub(crate) fn put_runner(&mut self, runner: RunnerRecord) {
        // When an epoch ends, the questions that its coding agent asked people must be closed. That is done here, because every
        // way of ending an epoch calls this function.
        crate::inbox::close_questions_of_ended_epochs(self, &runner);
        self.put(runner.into());
    }

    pub(crate) fn put_host(&mut self, host: HostRecord) {
        self.put(host.into());
    }

    pub(crate) fn remove(&mut self, key: RowKey) {
        if let Some(old) = self.state.remove(&key) {
            self.track_change(key, RowChange { before: Some(old), after: None });
        }
    }

    /// Notes a change of a row. If the row was changed before, its original `before` is kept.
    fn track_change(&mut self, key: RowKey, change: RowChange) {
        match self.row_changes.entry(key) {
            btree_map::Entry::Vacant(slot) => drop(slot.insert(change)),
            btree_map::Entry::Occupied(mut slot) => slot.get_mut().after = change.after,
        }
    }

    /// Emits an event about the cluster as a whole.
    pub(crate) fn emit_event(&mut self, kind: EventKind, reason: &str) {
        self.emit(kind, reason, |_| {});
    }

    pub(crate) fn emit_project_event(&mut self, kind: EventKind, project: &ProjectName, reason: &str) {
        self.emit(kind, reason, |event| event.project = Some(project.clone()));
    }

    pub(crate) fn emit_host_event(&mut self, kind: EventKind, host: &HostRecord, reason: &str) {
        self.emit(kind, reason, |event| {
            event.host = Some(host.id);
            event.host_name = Some(host.name.clone());
        });
    }

    pub(crate) fn emit_runner_event(&mut self, kind: EventKind, runner: &RunnerRecord, reason: &str) {
        let carries_exit = matches!(kind, EventKind::RunnerStopped | EventKind::RunnerFailed)
            && !self.state.has_old_rule(OldRule::EventsWithoutExit);
        let host_name = runner.host.and_then(|id| self.state.host(id)).map(|host| host.name.clone());
        self.emit(kind, reason, |event| {
            event.project = Some(runner.project.clone());
            event.runner = Some(runner.id);
            event.epoch = runner.epoch;
            event.host = runner.host;
            if let Some(exit) = runner.exit.as_ref().filter(|_| carries_exit) {
                (event.exit_code, event.signal) = (exit.code, exit.signal);
            }
            event.host_name = host_name;
        });
    }

    /// Emits an event about a session. Its `reason` field holds only the session's id, because the content of a conversation must
    /// never go into an event.
    pub(crate) fn emit_session_event(&mut self, kind: EventKind, session: &SessionRecord) {
        self.emit(kind, &session.id.to_string(), |event| {
            event.project = Some(session.project.clone());
            // `session.runner` is left out if the session was deleted or *adopted*. Adopting replaces a missing or outdated row
            // with a copy from the session store.
            event.runner = session
                .runner
                .filter(|_| !matches!(kind, EventKind::SessionDeleted | EventKind::SessionAdopted));
        });
    }

    /// Emits an event about what a session has made. The runner may have ended long ago.
    pub(crate) fn emit_work_event(
        &mut self,
        kind: EventKind,
        project: &ProjectName,
        runner: Option<RunnerId>,
        reason: &str,
    ) {
        self.emit(kind, reason, |event| (event.project, event.runner) = (Some(project.clone()), runner));
    }

    /// Emits an event about a coding agent's question. Its `reason` field holds the question's id, followed by `detail`.
    pub(crate) fn emit_question_event(&mut self, kind: EventKind, question: &QuestionRecord, detail: &str) {
        self.emit(kind, &format!("{} {detail}", question.id), |event| {
            event.project = Some(question.project.clone());
            event.runner = Some(question.runner);
            event.epoch = Some(question.epoch);
        });
    }

    /// Records the last event as if `person` had sent `command`. This is used when a coding agent's question is answered
    /// automatically, by a rule that `person` has set up.
    pub(crate) fn attribute_last_event_to(&mut self, person: &Actor, command: &Command) {
        if let Some(event) = self.events.last_mut().map(Arc::make_mut) {
            event.actor = person.clone();
            // The record shows where long arguments of the command were cut off.
            let mark_truncation = true;
            event.audit = Some(Box::new(AuditRecord::from_command(command, audit::DONE, mark_truncation)));
        }
    }

    /// Emits an event. `set_subject` fills in what it is about, such as a project or a runner.
    fn emit(&mut self, kind: EventKind, reason: &str, set_subject: impl FnOnce(&mut RecordedEvent)) {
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
            exit_code: None,
            signal: None,
        };
        set_subject(&mut event);
        self.events.push(Arc::new(event));
    }

    /// Trims the oldest segment from the event log.
    pub(crate) fn trim_segment(&mut self, segment: SegmentRecord) {
        // The newest segment is never trimmed, so there are always events at or after this id.
        let first_kept = EventId { ordinal: segment.last.ordinal.saturating_add(1), ..segment.last };
        self.trim_events_before = self.trim_events_before.max(Some(first_kept));
        self.remove(RowKey::Segment(segment.first));
    }

    /// Attaches an audit record of the command to the transaction's first event. If the command emitted no event, this emits one.
    fn audit_command(&mut self) {
        if self.events.is_empty() {
            let refused = self.outcome == audit::REFUSED;
            let kind = if refused { EventKind::CommandRefused } else { EventKind::CommandApplied };
            let (command, project) = (self.command, self.command.project());
            self.emit(kind, command.name(), |event| event.project = project.cloned());
        }
        let mark_truncation = !self.state().has_old_rule(OldRule::UnmarkedAuditCuts);
        let record = AuditRecord::from_command(self.command, self.outcome, mark_truncation);
        if let Some(first) = self.events.first_mut() {
            Arc::make_mut(first).audit = Some(Box::new(record));
        }
    }

    /// Adds the events to the newest segment. If the audit chain has started, adds them to the chain too.
    fn append_events(&mut self) {
        let chained = audit::is_chain_started(self.state);
        if self.is_audited() {
            self.audit_command();
        }
        for index in 0..self.events.len() {
            let newest_segment = self.state.segments().next_back().copied();
            // The `Arc` is not shared yet, so `make_mut` copies nothing.
            let event = Arc::make_mut(&mut self.events[index]);
            if chained && event.reason.contains('\0') {
                // Events can be exported to Postgres, which cannot store NUL. Replace NUL before hashing, so that the exported
                // event still matches its link.
                event.reason = event.reason.replace('\0', "\u{fffd}");
            }
            let encoded = canonical::to_bytes(event);
            // In `event_links`, `before` is the previous event's link, and `head` is this event's link.
            let event_links = chained.then(|| {
                let previous = newest_segment.and_then(|segment| segment.chain);
                let before = previous.map_or(audit::CHAIN_START, |chain| chain.head);
                ChainRecord { before, head: audit::compute_link(&before, &encoded) }
            });
            event.link = event_links.map(|links| links.head);
            let (id, time, bytes) = (event.id, event.at, encoded.len() as u64);
            // The newest segment takes the event if it has room. A segment never mixes chained and unchained events.
            let open_segment = newest_segment
                .filter(|segment| segment.count < SEGMENT_EVENTS && segment.chain.is_some() == chained);
            let segment = match open_segment {
                Some(open) => SegmentRecord {
                    last: id,
                    count: open.count + 1,
                    bytes: open.bytes + bytes,
                    newest: open.newest.max(time),
                    // A segment keeps two links: the one before its first event, and that of its last event.
                    chain: event_links.map(|new| ChainRecord {
                        before: open.chain.map_or(new.before, |old| old.before),
                        ..new
                    }),
                    ..open
                },
                None => {
                    SegmentRecord { first: id, last: id, count: 1, bytes, newest: time, chain: event_links }
                }
            };
            self.put(Row::Segment(segment));
        }
        // If the cluster exports its events, the event log's size limit comes from the export progress row instead of the default.
        let bytes_max = self.state.export_progress().map_or(EVENT_BYTES_MAX, |export| export.bytes_max);
        self.trim_events_to_size(bytes_max);
    }

    /// Drops the oldest segments while the event log is larger than `bytes_max`, without waiting for the periodic `Trim` command.
    /// If the cluster exports its events, segments that are not exported yet stay (rule P26).
    fn trim_events_to_size(&mut self, bytes_max: u64) {
        while self.state.event_totals().bytes > bytes_max {
            let Some(oldest) = self.state.next_segment_to_trim() else { return };
            self.trim_segment(oldest);
        }
    }

    /// Commits: updates the digest and returns the events. The changed rows and the events are also added to `changes`, which the
    /// node later writes to its database.
    pub(crate) fn commit(
        mut self,
        changes: &mut Changes,
        counters: &mut Counters,
    ) -> Vec<Arc<RecordedEvent>> {
        self.append_events();
        self.committed = true;
        for (key, RowChange { before, after }) in std::mem::take(&mut self.row_changes) {
            if before == after {
                continue;
            }
            self.state.record_digest_change(&key, before, after.as_ref());
            changes.record_row(key, after);
        }
        self.state.update_digest_format();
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
    fn p26_the_event_log_is_cut_to_its_size_limit_without_a_trim_command() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        for _ in 0..3000 {
            lab.set_quota("web", 7).unwrap();
        }
        let limit = lab.state.event_totals().bytes / 2;
        let entry = lab.log[0].clone();
        let entry = TimestampedEntry { time: entry.at, entry: &entry };
        let position = LogPosition { index: lab.index + 1, term: lab.term };
        let mut tx = Tx::begin(&mut lab.state, position, entry, Counters::default());
        tx.trim_events_to_size(limit);
        tx.commit(&mut lab.changes, &mut Counters::default());
        assert!(lab.state.event_totals().bytes <= limit);
        let first_kept = lab.changes.first_kept_event().unwrap();
        let kept = lab.changes.events().iter().filter(|event| event.id >= first_kept).count() as u64;
        assert_eq!(kept, lab.state.event_totals().count);
    }

    #[test]
    fn dropping_rolls_back_and_committing_records_only_changed_rows() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let before = lab.state.clone();
        let entry = lab.log[0].clone();
        let entry = TimestampedEntry { time: entry.at, entry: &entry };
        let position = LogPosition { index: lab.index + 1, term: lab.term };
        let project = Row::from(lab.project("web").clone());
        let mut tx = Tx::begin(&mut lab.state, position, entry, Counters::default());
        tx.remove(project.key());
        tx.emit_event(EventKind::SystemAlert, "never happened");
        drop(tx);
        assert_eq!(lab.state, before);
        let mut tx = Tx::begin(&mut lab.state, position, entry, Counters::default());
        tx.remove(project.key());
        tx.put(project);
        let mut changes = Changes::new();
        tx.commit(&mut changes, &mut Counters::default());
        assert!(changes.is_empty(), "{changes:?}");
        assert_eq!(lab.state, before);
    }
}
