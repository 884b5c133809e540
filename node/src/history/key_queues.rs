//! Decides which message the relay sends next (rule P28 in docs/internals/protocol.md). There is no I/O and no clock here.
//!
//! Each message has an ordering *key*, such as its host or project. Messages with the same key are delivered in order, so each
//! key has a queue. Only the head of that queue is sent, and the next message waits until the broker has confirmed the head. Many
//! keys can have a message in flight at once, and a message that the broker refuses delays only its own key. After a refusal, the
//! key is *lagging* until it has no messages left.
//!
//! Messages are read in pages from the outbox, which is either a Postgres table or the cluster's event log. The broker routes
//! each message to queues of its own, the *broker queues*, and refuses the message if one of them is full. A message that is
//! refused repeatedly is *parked*: the relay gives up on it and continues with the key's next message.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use stratavore_model::event::history::HELD_MAX as CURSOR_KEYS_MAX;
use stratavore_model::{EventId, Held, RecordedEvent, RelayCursor};
use stratavore_settings::backoff::doubled;

use crate::history::envelope::Envelope;

/// The maximum number of sent but unconfirmed messages. More would not raise a broker's throughput.
pub(crate) const IN_FLIGHT_MAX: usize = 1_000;

/// Reading from the outbox pauses while this many messages, about 4 MiB, are in memory.
pub(crate) const IN_MEMORY_MAX: usize = 8_192;

/// Reading from the outbox pauses while this many keys wait to retry. Each such key keeps one message in memory, about 10 MiB in
/// all.
pub(crate) const WAITING_MAX: usize = 20_000;

/// The most messages in one refill. While a key waits to retry, the messages behind its head are *skipped*: they are left in the
/// outbox. A *refill* reads them later, once the key's queue is empty.
pub(crate) const REFILL_ROWS: usize = 256;

/// The pause after a message's first refusal. It doubles with each further one.
const BACKOFF_FIRST: Duration = Duration::from_millis(500);

/// The longest such pause.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A message is parked after this many refusals. The pauses add up to 7.5 s, enough for a replicated broker queue to elect a
/// leader.
const REFUSALS_MAX: u32 = 5;

/// For this long after a message was parked, a broker queue is assumed to be full. A message that is refused in that period is
/// parked at once, which restarts the period.
const ASSUME_FULL_FOR: Duration = Duration::from_secs(120);

/// The number of undelivered messages, and the age of the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct OutboxDepth {
    pub(crate) message_count: u64,
    pub(crate) oldest_age_ms: u64,
}

/// A row of the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) id: EventId,
    /// The key within which messages stay in order.
    pub(crate) order_key: String,
    /// The key by which the broker routes the message to its queues.
    pub(crate) routing_key: String,
    pub(crate) kind: String,
    pub(crate) subject: String,
    pub(crate) occurred_at_ms: u64,
    pub(crate) payload: String,
    /// The number of failed attempts to deliver the message.
    pub(crate) attempts: u32,
}

impl Message {
    /// Builds the message for an event from the event log. The Postgres table would hold the same message.
    pub(crate) fn from_event(event: &RecordedEvent) -> Self {
        let Envelope { routing_key, order_key, kind, subject, payload } = Envelope::from_event(event);
        let (id, occurred_at_ms) = (event.id, event.at.0);
        Self { id, order_key, routing_key, kind, subject, occurred_at_ms, payload, attempts: 0 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The head may be sent.
    Ready,
    /// The head is sent and not confirmed.
    InFlight,
    /// The head was refused, and is retried at `until`.
    Waiting { until: Duration },
    /// The queue is empty, and the outbox has more messages of this key.
    Refill,
}

#[derive(Debug)]
struct KeyQueue {
    queue: VecDeque<Message>,
    phase: Phase,
    /// Whether messages of this key were skipped. They are read from the outbox again once this queue is empty.
    has_skipped: bool,
    /// Whether the broker has refused a message of this key. The flag stays set until the key has no messages left.
    is_lagging: bool,
    /// The id of the last message that left this queue, delivered or parked.
    last_delivered: EventId,
}

/// How far delivery has progressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeliveryProgress {
    /// Every message up to this id was delivered or parked, or belongs to a lagging key.
    pub(crate) attempted_upto: EventId,
    /// The position from which another relay would resume. Most keys resume after the id `cursor.upto`. The lagging keys are
    /// listed in `cursor.held`, each with the id of its first undelivered message.
    pub(crate) cursor: RelayCursor,
}

/// A failed attempt to deliver a message, for the caller to record in the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailedAttempt {
    pub(crate) id: EventId,
    pub(crate) attempts: u32,
}

/// The queues of all keys that have undelivered messages.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    key_queues: BTreeMap<String, KeyQueue>,
    /// The keys in [`Phase::Ready`], in the order in which their heads will be sent.
    ready: VecDeque<String>,
    /// The keys in [`Phase::Waiting`], each with the time of its retry.
    waiting: BTreeSet<(Duration, String)>,
    /// The keys in [`Phase::Refill`].
    refill: VecDeque<String>,
    /// The number of messages that are sent and not confirmed.
    in_flight: usize,
    /// The number of messages in memory, over all keys.
    in_memory: usize,
    /// The keys that were listed as lagging in the [`RelayCursor`] from which this relay resumed.
    lagging_at_start: BTreeSet<String>,
    /// When the last message was parked, and how many have been parked since a broker queue became full.
    recent_parking: Option<(Duration, u64)>,
}

impl KeyQueues {
    /// Creates empty queues for a relay that resumes from `cursor`.
    pub(crate) fn resuming_from(cursor: &RelayCursor) -> Self {
        Self {
            lagging_at_start: cursor.held.iter().map(|held| held.key.clone()).collect(),
            ..Self::default()
        }
    }

    /// The delivery progress, given that the outbox was read up to `read_upto`.
    pub(crate) fn progress(&self, read_upto: EventId) -> DeliveryProgress {
        let mut upto = read_upto;
        // The lagging keys with their first undelivered ids. The cursor lists them separately, so `upto` can advance past them.
        let mut held = Vec::new();
        for (key, key_queue) in &self.key_queues {
            let first =
                key_queue.queue.front().map_or_else(|| key_queue.last_delivered.next(), |head| head.id);
            if key_queue.is_lagging {
                held.push(Held { key: key.clone(), first });
            } else {
                upto = upto.min(first.previous());
            }
        }
        let attempted_upto = upto;
        // The cursor's list has a size limit. `upto` must stay before the first message of every lagging key that does not fit.
        if held.len() > CURSOR_KEYS_MAX {
            held.sort_by_key(|held| held.first);
            let unlisted = held.split_off(CURSOR_KEYS_MAX);
            upto = unlisted.first().map_or(upto, |oldest| upto.min(oldest.first.previous()));
        }
        DeliveryProgress { attempted_upto, cursor: RelayCursor { upto, held } }
    }

    /// The number of messages in memory, and the age of the oldest at the Unix time `now_ms`.
    pub(crate) fn depth(&self, now_ms: u64) -> OutboxDepth {
        let heads = self.key_queues.values().filter_map(|key_queue| key_queue.queue.front());
        let oldest = heads.map(|head| head.occurred_at_ms).min();
        let oldest_ms = oldest.map_or(0, |oldest| now_ms.saturating_sub(oldest));
        OutboxDepth { message_count: self.in_memory as u64, oldest_age_ms: oldest_ms }
    }

    /// Whether messages of this key are pending.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.key_queues.contains_key(key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.key_queues.is_empty()
    }

    /// How many messages have been parked since a broker queue became full, or 0 if none is assumed to be full any more.
    pub(crate) fn parked_count(&self, now: Duration) -> u64 {
        self.recent_parking.filter(|(last, _)| now < *last + ASSUME_FULL_FOR).map_or(0, |(_, count)| count)
    }

    /// Whether there is room in memory for another page.
    pub(crate) fn has_capacity(&self) -> bool {
        self.in_memory < IN_MEMORY_MAX && self.waiting.len() < WAITING_MAX
    }

    /// Adds a page of messages, which must be sorted by id.
    pub(crate) fn add_page(&mut self, page: Vec<Message>) {
        for message in page {
            let key = message.order_key.clone();
            let lagging_at_start = &self.lagging_at_start;
            let key_queue = self.key_queues.entry(key.clone()).or_insert_with(|| {
                let (queue, phase) = (VecDeque::new(), Phase::Ready);
                let is_lagging = lagging_at_start.contains(&key);
                self.ready.push_back(key);
                KeyQueue { queue, phase, has_skipped: false, is_lagging, last_delivered: EventId::default() }
            });
            if key_queue.has_skipped || matches!(key_queue.phase, Phase::Waiting { .. }) {
                key_queue.has_skipped = true;
                continue;
            }
            key_queue.queue.push_back(message);
            self.in_memory += 1;
        }
    }

    /// Returns the next message to send, if one can be sent now, and marks it as in flight.
    pub(crate) fn take_next(&mut self) -> Option<Message> {
        if self.in_flight >= IN_FLIGHT_MAX {
            return None;
        }
        let key = self.ready.pop_front()?;
        let key_queue = self.key_queues.get_mut(&key)?;
        let head = key_queue.queue.front()?.clone();
        key_queue.phase = Phase::InFlight;
        self.in_flight += 1;
        Some(head)
    }

    /// Records that the broker has confirmed the head of this key.
    pub(crate) fn confirm(&mut self, key: &str) {
        let Some(key_queue) = self.key_queues.get_mut(key) else { return };
        if let Some(last_delivered) = key_queue.queue.pop_front() {
            key_queue.last_delivered = last_delivered.id;
        }
        self.in_flight -= 1;
        self.in_memory -= 1;
        if !key_queue.queue.is_empty() {
            key_queue.phase = Phase::Ready;
            self.ready.push_back(key.to_owned());
        } else if key_queue.has_skipped {
            key_queue.phase = Phase::Refill;
            self.refill.push_back(key.to_owned());
        } else {
            self.key_queues.remove(key);
        }
    }

    /// Records that the broker has refused the head of this key. Normally the key then waits to retry, and the failed attempt is
    /// returned. Returns `None` if the message is parked instead. Parking lets the key's later messages reach the broker queues
    /// that are not full. For [`ASSUME_FULL_FOR`] after any message was parked, a message is parked at its first refusal.
    pub(crate) fn record_refusal(&mut self, key: &str, now: Duration) -> Option<FailedAttempt> {
        let parked_count = self.parked_count(now);
        let key_queue = self.key_queues.get_mut(key)?;
        if parked_count > 0 || key_queue.queue.front()?.attempts >= REFUSALS_MAX - 1 {
            self.recent_parking = Some((now, parked_count + 1));
            // A parked message leaves its queue in the same way as a delivered one.
            self.confirm(key);
            return None;
        }
        // Only the head stays in memory while the key waits. The messages behind it are read again later.
        let dropped = key_queue.queue.len().saturating_sub(1);
        key_queue.queue.truncate(1);
        key_queue.has_skipped |= dropped > 0;
        key_queue.is_lagging = true;
        self.in_memory -= dropped;
        self.in_flight -= 1;
        let head = key_queue.queue.front_mut()?;
        head.attempts = head.attempts.saturating_add(1);
        let until = now + backoff(head.attempts);
        key_queue.phase = Phase::Waiting { until };
        self.waiting.insert((until, key.to_owned()));
        Some(FailedAttempt { id: head.id, attempts: head.attempts })
    }

    /// Lets the keys whose pause is over try again.
    pub(crate) fn wake_due_keys(&mut self, now: Duration) {
        while self.waiting.first().is_some_and(|(until, _)| *until <= now) {
            let Some((_, key)) = self.waiting.pop_first() else { return };
            if let Some(key_queue) = self.key_queues.get_mut(&key) {
                key_queue.phase = Phase::Ready;
                self.ready.push_back(key);
            }
        }
    }

    /// When the next pause is over.
    pub(crate) fn next_wake(&self) -> Option<Duration> {
        self.waiting.first().map(|(until, _)| *until)
    }

    /// Takes the next key that needs a refill, together with the id of the key's last delivered message.
    pub(crate) fn take_refill_key(&mut self) -> Option<(String, EventId)> {
        let key = self.refill.pop_front()?;
        let last_delivered = self.key_queues.get(&key)?.last_delivered;
        Some((key, last_delivered))
    }

    /// Refills the queue of a key that [`Self::take_refill_key`] has returned. `rows` are the key's oldest undelivered messages,
    /// at most [`REFILL_ROWS`] of them.
    pub(crate) fn refill(&mut self, key: &str, rows: Vec<Message>) {
        let Some(key_queue) = self.key_queues.get_mut(key) else { return };
        key_queue.has_skipped = rows.len() >= REFILL_ROWS;
        if rows.is_empty() {
            self.key_queues.remove(key);
            return;
        }
        self.in_memory += rows.len();
        key_queue.queue = rows.into();
        key_queue.phase = Phase::Ready;
        self.ready.push_back(key.to_owned());
    }
}

fn backoff(attempts: u32) -> Duration {
    doubled(BACKOFF_FIRST, attempts.saturating_sub(1), BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn message(key: &str, index: u64) -> Message {
        Message {
            id: EventId { incarnation: 1, index, ordinal: 0 },
            order_key: key.into(),
            routing_key: "runner.started.web".into(),
            kind: "k".into(),
            subject: key.into(),
            occurred_at_ms: index,
            payload: "{}".into(),
            attempts: 0,
        }
    }

    fn send_all(key_queues: &mut KeyQueues) -> Vec<(String, u64)> {
        std::iter::from_fn(|| key_queues.take_next())
            .map(|message| (message.order_key, message.id.index))
            .collect()
    }

    fn sent(key: &str, index: u64) -> (String, u64) {
        (key.to_owned(), index)
    }

    #[test]
    fn p28_a_key_sends_its_next_message_only_after_the_confirm() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 1), message("a", 2), message("b", 3)]);
        assert_eq!(send_all(&mut key_queues), [sent("a", 1), sent("b", 3)]);
        key_queues.confirm("b");
        assert_eq!(send_all(&mut key_queues), []);
        key_queues.confirm("a");
        assert_eq!(send_all(&mut key_queues), [sent("a", 2)]);
        key_queues.confirm("a");
        assert_eq!((key_queues.in_flight, key_queues.key_queues.len(), key_queues.in_memory), (0, 0, 0));
    }

    #[test]
    fn p28_a_failed_message_holds_back_its_key_and_no_other() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 1), message("a", 2), message("b", 3), message("b", 4)]);
        send_all(&mut key_queues);
        let failed = key_queues.record_refusal("a", START).unwrap();
        assert_eq!((failed.id.index, failed.attempts), (1, 1));
        key_queues.confirm("b");
        key_queues.add_page(vec![message("a", 5), message("b", 6)]);
        assert_eq!(send_all(&mut key_queues), [sent("b", 4)]);
        key_queues.wake_due_keys(START + BACKOFF_FIRST / 2);
        assert_eq!(send_all(&mut key_queues), []);
        key_queues.wake_due_keys(START + BACKOFF_FIRST);
        assert_eq!(send_all(&mut key_queues), [sent("a", 1)], "the refused message is sent first");
        key_queues.confirm("a");
        assert_eq!(key_queues.take_refill_key().unwrap().0, "a");
        key_queues.refill("a", vec![message("a", 2), message("a", 5)]);
        assert_eq!(send_all(&mut key_queues), [sent("a", 2)]);
    }

    #[test]
    fn p28_after_one_message_is_parked_later_refused_messages_are_parked_at_once() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page((1..=3).map(|n| message("a", n)).collect());
        let mut now = START;
        for _ in 1..REFUSALS_MAX {
            assert_eq!(send_all(&mut key_queues), [sent("a", 1)]);
            key_queues.record_refusal("a", now).unwrap();
            now = key_queues.next_wake().unwrap();
            key_queues.wake_due_keys(now);
        }
        assert_eq!((now.as_millis(), send_all(&mut key_queues)), (7500, vec![sent("a", 1)]));
        assert_eq!(key_queues.record_refusal("a", now), None);
        key_queues.refill("a", vec![message("a", 2), message("a", 3)]);
        assert_eq!(send_all(&mut key_queues), [sent("a", 2)]);
        assert_eq!((key_queues.record_refusal("a", now), key_queues.parked_count(now)), (None, 2));
        assert_eq!(send_all(&mut key_queues), [sent("a", 3)]);
        assert!(
            key_queues.record_refusal("a", now + ASSUME_FULL_FOR).is_some(),
            "no broker queue counts as full now"
        );
    }

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    #[test]
    fn p28_the_cursor_stops_before_unconfirmed_messages_and_lists_refused_keys() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 1), message("b", 2), message("c", 3), message("b", 4)]);
        send_all(&mut key_queues);
        key_queues.record_refusal("a", START);
        key_queues.confirm("c");
        let held = vec![Held { key: "a".into(), first: id(1) }];
        let progress = key_queues.progress(id(4));
        assert_eq!(progress.cursor, RelayCursor { upto: id(2).previous(), held: held.clone() });
        key_queues.confirm("b");
        send_all(&mut key_queues);
        key_queues.confirm("b");
        assert_eq!(key_queues.progress(id(4)).cursor, RelayCursor { upto: id(4), held });
        // A new relay resumes from that cursor, and treats the key as lagging until it has caught up.
        let mut resumed = KeyQueues::resuming_from(&key_queues.progress(id(4)).cursor);
        resumed.add_page(vec![message("a", 1), message("d", 5)]);
        send_all(&mut resumed);
        resumed.confirm("d");
        assert_eq!(resumed.progress(id(5)).cursor.upto, id(5));
        resumed.confirm("a");
        assert_eq!(resumed.progress(id(5)).cursor.held, []);
    }

    #[test]
    fn p28_too_many_refused_keys_hold_back_the_cursor_but_not_attempted_upto() {
        let mut key_queues = KeyQueues::default();
        let keys = CURSOR_KEYS_MAX as u64 + 10;
        key_queues.add_page((1..=keys).map(|n| message(&format!("k{n}"), n)).collect());
        send_all(&mut key_queues);
        (1..=keys).for_each(|n| {
            key_queues.record_refusal(&format!("k{n}"), START);
        });
        let progress = key_queues.progress(id(keys));
        assert_eq!((progress.attempted_upto, progress.cursor.held.len()), (id(keys), CURSOR_KEYS_MAX));
        assert_eq!(progress.cursor.upto, id(CURSOR_KEYS_MAX as u64 + 1).previous());
    }

    #[test]
    fn the_number_of_messages_in_flight_is_limited() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page((0..2_000).map(|n| message(&format!("k{n}"), n)).collect());
        assert_eq!(send_all(&mut key_queues).len(), IN_FLIGHT_MAX);
        assert!(key_queues.has_capacity());
        key_queues.confirm("k0");
        assert_eq!(send_all(&mut key_queues).len(), 1);
    }

    #[test]
    fn a_key_that_waits_holds_one_message_however_long_it_waits() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 0)]);
        send_all(&mut key_queues);
        key_queues.record_refusal("a", START);
        key_queues.add_page((1..10_000).map(|n| message("a", n)).collect());
        assert_eq!(key_queues.in_memory, 1);
        key_queues.wake_due_keys(BACKOFF_MAX);
        send_all(&mut key_queues);
        key_queues.confirm("a");
        assert_eq!(key_queues.take_refill_key().unwrap().0, "a");
        key_queues.refill("a", (1..=REFILL_ROWS as u64).map(|n| message("a", n)).collect());
        // The outbox might have more messages of this key, so a later one is skipped to keep the order.
        key_queues.add_page(vec![message("a", 10_000)]);
        assert_eq!(key_queues.in_memory, REFILL_ROWS);
    }
}
