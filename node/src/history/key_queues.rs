//! P28: decides which message may be sent when. One unconfirmed message per key and many keys in flight; a message that fails holds back
//! only its own key. No I/O and no clock: the caller passes in the time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use stratavore_model::history::HELD_MAX as KEYS_NAMED_MAX;
use stratavore_model::{EventId, Held, RecordedEvent, RelayCursor};

use crate::history::envelope::Envelope;

/// Messages of different keys that may be unconfirmed: where a broker's throughput stops rising.
pub(crate) const IN_FLIGHT_MAX: usize = 1_000;

/// Messages held in memory for keys that are not blocked, about 4 MiB; the database keeps the others.
pub(crate) const HELD_MAX: usize = 8_192;

/// Keys that wait to try again, each with one message held, about 10 MiB. Beyond it nothing new is read until some of
/// them get through.
pub(crate) const WAITING_MAX: usize = 20_000;

/// Rows of one key read at a time after it was held back.
pub(crate) const REFILL_ROWS: usize = 256;

/// The first pause after a failure; each further one is twice as long …
const BACKOFF_FIRST: Duration = Duration::from_millis(500);

/// … up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Refusals after which a message is parked: 7.5 s of trying, enough for a queue to elect a leader.
const PARK_AFTER: u32 = 5;

/// A queue counts as full until nothing was refused for this long.
const FULL_FOR: Duration = Duration::from_secs(120);

/// What waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Depth {
    pub(crate) depth: u64,

    pub(crate) oldest_ms: u64,
}

/// A row of the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) id: EventId,
    pub(crate) order_key: String,
    pub(crate) routing_key: String,
    pub(crate) kind: String,
    pub(crate) subject: String,
    pub(crate) occurred_at_ms: u64,
    pub(crate) payload: String,
    /// Failures so far.
    pub(crate) attempts: u32,
}

impl Message {
    /// Straight from the log: the same bytes as through the outbox.
    pub(crate) fn of(event: &RecordedEvent) -> Self {
        let Envelope { routing_key, order_key, kind, subject, payload } = Envelope::of(event);
        let (id, occurred_at_ms) = (event.id, event.at.0);
        Self { id, order_key, routing_key, kind, subject, occurred_at_ms, payload, attempts: 0 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The head may go.
    Ready,
    /// The head is sent and not confirmed.
    InFlight,
    /// The head has failed and waits.
    Waiting { until: Duration },
    /// Empty, and the database has more of this key.
    Refill,
}

#[derive(Debug)]
struct KeyQueue {
    queue: VecDeque<Message>,
    phase: Phase,
    /// Rows of this key were skipped: they are read again when the head is delivered.
    spilled: bool,
    /// The broker has refused the key once, and it has not caught up since.
    late: bool,
    /// The last delivered message of this key, as far as it is remembered.
    through: EventId,
}

/// The position up to which the broker has everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reached {
    /// Every message up to here is delivered, or its key waits: each of them was offered to the broker.
    pub(crate) tried: EventId,
    /// Where another relay resumes.
    pub(crate) cursor: RelayCursor,
}

/// A failed message, to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failed {
    pub(crate) id: EventId,
    pub(crate) attempts: u32,
}

/// The relay's memory.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    key_queues: BTreeMap<String, KeyQueue>,
    ready: VecDeque<String>,
    waiting: BTreeSet<(Duration, String)>,
    refill: VecDeque<String>,
    in_flight: usize,
    held: usize,
    /// Keys that were late when these queues were created.
    late_before: BTreeSet<String>,
    /// When the last message was parked, and how many were parked since a queue became full.
    full: Option<(Duration, u64)>,
}

impl KeyQueues {
    /// Queues that begin after a cursor.
    pub(crate) fn behind(cursor: &RelayCursor) -> Self {
        Self { late_before: cursor.held.iter().map(|held| held.key.clone()).collect(), ..Self::default() }
    }

    /// The delivery progress, given that the log was read up to `read_upto`.
    pub(crate) fn reached(&self, read_upto: EventId) -> Reached {
        let mut upto = read_upto;
        let mut held = Vec::new();
        for (key, key_queue) in &self.key_queues {
            let first = key_queue.queue.front().map_or_else(|| key_queue.through.next(), |head| head.id);
            if key_queue.late {
                held.push(Held { key: key.clone(), first });
            } else {
                upto = upto.min(first.previous());
            }
        }
        let tried = upto;
        if held.len() > KEYS_NAMED_MAX {
            held.sort_by_key(|held| held.first);
            let unnamed = held.split_off(KEYS_NAMED_MAX);
            upto = unnamed.first().map_or(upto, |first| upto.min(first.first.previous()));
        }
        Reached { tried, cursor: RelayCursor { upto, held } }
    }

    /// The depth of these queues, at this time in milliseconds.
    pub(crate) fn depth(&self, now_ms: u64) -> Depth {
        let heads = self.key_queues.values().filter_map(|key_queue| key_queue.queue.front());
        let oldest = heads.map(|head| head.occurred_at_ms).min();

        Depth { depth: self.held as u64, oldest_ms: oldest.map_or(0, |oldest| now_ms.saturating_sub(oldest)) }
    }

    /// Whether messages of this key are pending.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.key_queues.contains_key(key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.key_queues.is_empty()
    }

    /// Messages that were parked for a queue that still counts as full.
    pub(crate) fn parked(&self, now: Duration) -> u64 {
        self.full.filter(|(last, _)| now < *last + FULL_FOR).map_or(0, |(_, count)| count)
    }

    /// Whether another page may be read.
    pub(crate) fn has_room(&self) -> bool {
        self.held < HELD_MAX && self.waiting.len() < WAITING_MAX
    }

    /// Adds a page, in the order of the ids.
    pub(crate) fn add_page(&mut self, page: Vec<Message>) {
        for message in page {
            let key = message.order_key.clone();
            let late_before = &self.late_before;
            let key_queue = self.key_queues.entry(key.clone()).or_insert_with(|| {
                let (queue, phase) = (VecDeque::new(), Phase::Ready);
                let late = late_before.contains(&key);
                self.ready.push_back(key);
                KeyQueue { queue, phase, spilled: false, late, through: EventId::default() }
            });
            if key_queue.spilled || matches!(key_queue.phase, Phase::Waiting { .. }) {
                key_queue.spilled = true;
                continue;
            }
            key_queue.queue.push_back(message);
            self.held += 1;
        }
    }

    /// The next message to send, if one may go.
    pub(crate) fn next(&mut self) -> Option<Message> {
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

    /// The broker has the head of this key.
    pub(crate) fn confirmed(&mut self, key: &str) {
        let Some(key_queue) = self.key_queues.get_mut(key) else { return };
        if let Some(through) = key_queue.queue.pop_front() {
            key_queue.through = through.id;
        }
        self.in_flight -= 1;
        self.held -= 1;
        if !key_queue.queue.is_empty() {
            key_queue.phase = Phase::Ready;
            self.ready.push_back(key.to_owned());
        } else if key_queue.spilled {
            key_queue.phase = Phase::Refill;
            self.refill.push_back(key.to_owned());
        } else {
            self.key_queues.remove(key);
        }
    }

    /// A queue has refused the head of this key: the message waits, and its key with it. None: the message is parked and the key
    /// continues, since the other queues have it and wait for the next. While a queue is full, that happens at the first refusal.
    pub(crate) fn failed(&mut self, key: &str, now: Duration) -> Option<Failed> {
        let parked = self.parked(now);
        let key_queue = self.key_queues.get_mut(key)?;
        if parked > 0 || key_queue.queue.front()?.attempts >= PARK_AFTER - 1 {
            self.full = Some((now, parked + 1));
            self.confirmed(key);
            return None;
        }
        let behind = key_queue.queue.len().saturating_sub(1);
        key_queue.queue.truncate(1);
        key_queue.spilled |= behind > 0;
        key_queue.late = true;
        self.held -= behind;
        self.in_flight -= 1;
        let head = key_queue.queue.front_mut()?;
        head.attempts = head.attempts.saturating_add(1);
        let until = now + backoff(head.attempts);
        key_queue.phase = Phase::Waiting { until };
        self.waiting.insert((until, key.to_owned()));
        Some(Failed { id: head.id, attempts: head.attempts })
    }

    /// Lets the keys whose pause is over try again.
    pub(crate) fn wake(&mut self, now: Duration) {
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

    /// A key whose rows were skipped and can be read now, and its last delivered message.
    pub(crate) fn wants_refill(&mut self) -> Option<(String, EventId)> {
        let key = self.refill.pop_front()?;
        let through = self.key_queues.get(&key)?.through;
        Some((key, through))
    }

    /// The oldest undelivered rows of a key, at most [`REFILL_ROWS`].
    pub(crate) fn refill(&mut self, key: &str, rows: Vec<Message>) {
        let Some(key_queue) = self.key_queues.get_mut(key) else { return };
        key_queue.spilled = rows.len() >= REFILL_ROWS;
        if rows.is_empty() {
            self.key_queues.remove(key);
            return;
        }
        self.held += rows.len();
        key_queue.queue = rows.into();
        key_queue.phase = Phase::Ready;
        self.ready.push_back(key.to_owned());
    }
}

fn backoff(attempts: u32) -> Duration {
    let doubled = 1_u32.checked_shl(attempts.saturating_sub(1)).unwrap_or(u32::MAX);
    BACKOFF_FIRST.saturating_mul(doubled).min(BACKOFF_MAX)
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

    fn sent(key_queues: &mut KeyQueues) -> Vec<(String, u64)> {
        std::iter::from_fn(|| key_queues.next())
            .map(|message| (message.order_key, message.id.index))
            .collect()
    }

    fn of(key: &str, index: u64) -> (String, u64) {
        (key.to_owned(), index)
    }

    #[test]
    fn p28_the_next_of_a_key_goes_only_after_the_confirm() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 1), message("a", 2), message("b", 3)]);
        assert_eq!(sent(&mut key_queues), [of("a", 1), of("b", 3)]);
        key_queues.confirmed("b");
        assert_eq!(sent(&mut key_queues), []);
        key_queues.confirmed("a");
        assert_eq!(sent(&mut key_queues), [of("a", 2)]);
        key_queues.confirmed("a");
        assert_eq!((key_queues.in_flight, key_queues.key_queues.len(), key_queues.held), (0, 0, 0));
    }

    #[test]
    fn p28_a_failed_message_holds_back_its_key_and_no_other() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 1), message("a", 2), message("b", 3), message("b", 4)]);
        sent(&mut key_queues);
        let failed = key_queues.failed("a", START).unwrap();
        assert_eq!((failed.id.index, failed.attempts), (1, 1));
        key_queues.confirmed("b");
        key_queues.add_page(vec![message("a", 5), message("b", 6)]);
        assert_eq!(sent(&mut key_queues), [of("b", 4)]);
        key_queues.wake(START + BACKOFF_FIRST / 2);
        assert_eq!(sent(&mut key_queues), []);
        key_queues.wake(START + BACKOFF_FIRST);
        assert_eq!(sent(&mut key_queues), [of("a", 1)], "the failed one goes first");
        key_queues.confirmed("a");
        assert_eq!(key_queues.wants_refill().unwrap().0, "a");
        key_queues.refill("a", vec![message("a", 2), message("a", 5)]);
        assert_eq!(sent(&mut key_queues), [of("a", 2)]);
    }

    #[test]
    fn p28_a_full_queue_delays_the_others_once() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page((1..=3).map(|n| message("a", n)).collect());
        let mut now = START;
        for _ in 1..PARK_AFTER {
            assert_eq!(sent(&mut key_queues), [of("a", 1)]);
            key_queues.failed("a", now).unwrap();
            now = key_queues.next_wake().unwrap();
            key_queues.wake(now);
        }
        assert_eq!((now.as_millis(), sent(&mut key_queues)), (7500, vec![of("a", 1)]));
        assert_eq!(key_queues.failed("a", now), None);
        key_queues.refill("a", vec![message("a", 2), message("a", 3)]);
        assert_eq!(sent(&mut key_queues), [of("a", 2)]);
        assert_eq!((key_queues.failed("a", now), key_queues.parked(now)), (None, 2));
        assert_eq!(sent(&mut key_queues), [of("a", 3)]);
        assert!(key_queues.failed("a", now + FULL_FOR).is_some(), "a later refusal may be a passing one");
    }

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    #[test]
    fn p28_the_cursor_is_behind_the_first_that_flows_and_names_the_keys_that_wait() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 1), message("b", 2), message("c", 3), message("b", 4)]);
        sent(&mut key_queues);
        key_queues.failed("a", START);
        key_queues.confirmed("c");
        let held = vec![Held { key: "a".into(), first: id(1) }];
        let reached = key_queues.reached(id(4));
        assert_eq!(reached.cursor, RelayCursor { upto: id(2).previous(), held: held.clone() });
        key_queues.confirmed("b");
        sent(&mut key_queues);
        key_queues.confirmed("b");
        assert_eq!(key_queues.reached(id(4)).cursor, RelayCursor { upto: id(4), held });
        // Another relay begins there: the key is late until it has caught up.
        let mut next = KeyQueues::behind(&key_queues.reached(id(4)).cursor);
        next.add_page(vec![message("a", 1), message("d", 5)]);
        sent(&mut next);
        next.confirmed("d");
        assert_eq!(next.reached(id(5)).cursor.upto, id(5));
        next.confirmed("a");
        assert_eq!(next.reached(id(5)).cursor.held, []);
    }

    #[test]
    fn p28_more_keys_than_a_cursor_names_hold_it_back_and_not_what_may_be_forgotten() {
        let mut key_queues = KeyQueues::default();
        let keys = KEYS_NAMED_MAX as u64 + 10;
        key_queues.add_page((1..=keys).map(|n| message(&format!("k{n}"), n)).collect());
        sent(&mut key_queues);
        (1..=keys).for_each(|n| {
            key_queues.failed(&format!("k{n}"), START);
        });
        let reached = key_queues.reached(id(keys));
        assert_eq!((reached.tried, reached.cursor.held.len()), (id(keys), KEYS_NAMED_MAX));
        assert_eq!(reached.cursor.upto, id(KEYS_NAMED_MAX as u64 + 1).previous());
    }

    #[test]
    fn so_many_are_in_flight_and_no_more() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page((0..2_000).map(|n| message(&format!("k{n}"), n)).collect());
        assert_eq!(sent(&mut key_queues).len(), IN_FLIGHT_MAX);
        assert!(key_queues.has_room());
        key_queues.confirmed("k0");
        assert_eq!(sent(&mut key_queues).len(), 1);
    }

    #[test]
    fn a_key_that_waits_holds_one_message_however_long_it_waits() {
        let mut key_queues = KeyQueues::default();
        key_queues.add_page(vec![message("a", 0)]);
        sent(&mut key_queues);
        key_queues.failed("a", START);
        key_queues.add_page((1..10_000).map(|n| message("a", n)).collect());
        assert_eq!(key_queues.held, 1);
        key_queues.wake(BACKOFF_MAX);
        sent(&mut key_queues);
        key_queues.confirmed("a");
        assert_eq!(key_queues.wants_refill().unwrap().0, "a");
        key_queues.refill("a", (1..=REFILL_ROWS as u64).map(|n| message("a", n)).collect());
        // There may be more of them in the database, so later messages are skipped until then.
        key_queues.add_page(vec![message("a", 10_000)]);
        assert_eq!(key_queues.held, REFILL_ROWS);
    }
}
