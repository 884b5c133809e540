//! What a channel sends next, and when: order, joining, quiet hours, reminders and retries. No I/O and no clock.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use stratavore_model::channel::{Cursor, Priority, Progress, QuietHours};
use stratavore_model::{EventId, Millis};

/// Beyond it the rest waits in the event log.
const WAITING_MAX: usize = 10_000;
/// Up to this many open questions each get their own message, with buttons; more are joined.
const QUESTIONS_APART_MAX: usize = 10;
/// After [`BURST`] messages in a row, one is sent per period, and events that arrive meanwhile are joined.
const PERIOD: Duration = Duration::from_secs(5);
const BURST: u32 = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(300);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
pub(super) const REMINDER: Priority = Priority::High;

/// An event that the channel has to be told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Waiting {
    pub(super) event: EventId,
    pub(super) priority: Priority,
    pub(super) question: Option<String>,
}

/// The content of one message: either events or reminders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Batch {
    /// The channel's cursor once this message is delivered; the message id is derived from it.
    pub(super) end: Cursor,
    pub(super) events: Vec<EventId>,
    /// Questions.
    pub(super) reminders: Vec<String>,
}

/// What a decision depends on.
pub(super) struct Circumstances<'a> {
    /// Since the loop began.
    pub(super) elapsed: Duration,
    pub(super) now: Millis,
    /// The lowest priority that may be sent now.
    pub(super) floor: Priority,
    /// Events that fit into a message.
    pub(super) joined_max: usize,
    pub(super) remind_after_ms: u64,
    /// The open questions that concern the channel, and when each was asked; oldest first.
    pub(super) open: &'a [(Millis, String)],
}

impl Circumstances<'_> {
    fn is_open(&self, question: &str) -> bool {
        self.open.iter().any(|(_, id)| id == question)
    }
}

#[derive(Debug)]
pub(super) struct Outbox {
    done: Cursor,
    sending: Option<Cursor>,
    /// Every event up to here is in `waiting`, is done, or does not concern the channel.
    scanned: EventId,
    waiting: VecDeque<Waiting>,
    failures: u32,
    retry_at: Duration,
    /// When the whole burst is available again.
    rested_at: Duration,
    /// When open questions were delivered: one that was held until morning gets no reminder in the same minute.
    told: BTreeMap<String, Millis>,
}

impl Outbox {
    pub(super) fn new(progress: &Progress) -> Self {
        Self {
            done: progress.done,
            sending: progress.sending,
            scanned: progress.done.event,
            waiting: VecDeque::new(),
            failures: 0,
            retry_at: Duration::ZERO,
            rested_at: Duration::ZERO,
            told: BTreeMap::new(),
        }
    }

    pub(super) const fn done(&self) -> Cursor {
        self.done
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The event after which the outbox wants more; none while it is full.
    pub(super) fn reads_after(&self) -> Option<EventId> {
        (self.waiting.len() < WAITING_MAX).then_some(self.scanned)
    }

    pub(super) fn extend(&mut self, scanned: EventId, wanted: impl IntoIterator<Item = Waiting>) {
        self.waiting.extend(wanted);
        self.scanned = scanned;
    }

    /// Where the cursor could be, when nothing between there and here concerns the channel.
    pub(super) fn passed(&self) -> Option<Cursor> {
        let is_idle = self.waiting.is_empty() && self.sending.is_none();
        is_idle.then_some(Cursor { event: self.scanned, ..self.done })
    }

    pub(super) fn pass(&mut self, cursor: Cursor) {
        self.done = cursor;
    }

    /// The message to send now. It stays the same until it is [`Self::delivered`].
    pub(super) fn next(&mut self, at: &Circumstances<'_>) -> Option<Batch> {
        if at.elapsed < self.retry_at {
            return None;
        }
        let end = self.sending.or_else(|| self.next_end(at)).filter(|end| end.event <= self.scanned)?;
        let events = self.waiting.iter().map(|waiting| waiting.event).take_while(|event| *event <= end.event);
        let reminded =
            at.open.iter().filter(|(asked, _)| (self.done.reminded.plus(1)..=end.reminded).contains(asked));
        let batch =
            Batch { end, events: events.collect(), reminders: reminded.map(|(_, id)| id.clone()).collect() };
        // The order is kept, so an event that may wake the person is sent with everything that waits before it.
        let wakes = self.waiting.iter().any(|waiting| waiting.priority >= at.floor)
            || (batch.events.is_empty() && REMINDER >= at.floor);
        wakes.then(|| {
            self.sending = Some(end);
            batch
        })
    }

    fn next_end(&self, at: &Circumstances<'_>) -> Option<Cursor> {
        let is_paced = self.rested_at.saturating_sub(at.elapsed) > PERIOD * (BURST - 1);
        if self.waiting.is_empty() {
            return self
                .next_reminder(at)
                .filter(|_| !is_paced)
                .map(|reminded| Cursor { reminded, ..self.done });
        }
        let asks = |waiting: &Waiting| waiting.question.as_ref().is_some_and(|id| at.is_open(id));
        let questions =
            self.waiting.iter().filter(|waiting| asks(waiting)).take(QUESTIONS_APART_MAX + 1).count();
        let apart = (1..=QUESTIONS_APART_MAX).contains(&questions);
        if is_paced && !apart {
            return None;
        }
        let joined = self.waiting.iter().take(at.joined_max).take_while(|waiting| !(apart && asks(waiting)));
        let last = joined.last().or_else(|| self.waiting.front())?;
        Some(Cursor { event: last.event, ..self.done })
    }

    fn next_reminder(&self, at: &Circumstances<'_>) -> Option<Millis> {
        let is_due = |(asked, id): &&(Millis, String)| {
            let told = self.told.get(id).unwrap_or(asked);
            at.remind_after_ms != 0 && at.now.since(*told) >= at.remind_after_ms
        };
        let fresh = at.open.iter().filter(|(asked, _)| *asked > self.done.reminded);
        let due: Vec<_> = fresh.take_while(is_due).take(at.joined_max).collect();
        let last = if due.len() > QUESTIONS_APART_MAX { due.last() } else { due.first() };
        last.map(|(asked, _)| *asked)
    }

    pub(super) fn delivered(&mut self, at: &Circumstances<'_>) {
        let Some(end) = self.sending.take() else { return };
        let count = self.waiting.partition_point(|waiting| waiting.event <= end.event);
        self.told.extend(self.waiting.drain(..count).filter_map(|waiting| Some((waiting.question?, at.now))));
        self.told.retain(|id, _| at.is_open(id));
        (self.done, self.failures) = (end, 0);
        self.rested_at = (self.rested_at.max(at.elapsed) + PERIOD).min(at.elapsed + PERIOD * BURST);
    }

    pub(super) fn failed(&mut self, elapsed: Duration, retry_after: Duration) {
        self.retry_at = elapsed + backoff(self.failures, retry_after);
        self.failures = self.failures.saturating_add(1);
    }
}

/// The wait after an attempt that had this many failures before it.
pub(super) fn backoff(failures: u32, retry_after: Duration) -> Duration {
    Duration::from_secs(1 << failures.min(16)).min(BACKOFF_MAX).max(retry_after.min(RETRY_AFTER_MAX))
}

pub(super) const fn is_quiet(hours: QuietHours, minute: u32) -> bool {
    if hours.from < hours.until {
        hours.from <= minute && minute < hours.until
    } else {
        hours.from <= minute || minute < hours.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    /// Events of these indexes; each could be the question of its number.
    fn offer(outbox: &mut Outbox, indexes: std::ops::RangeInclusive<u64>, priority: Priority) {
        let waiting = |index| Waiting { event: id(index), priority, question: Some(index.to_string()) };
        outbox.extend(id(*indexes.end()), indexes.map(waiting));
    }

    fn open(indexes: impl IntoIterator<Item = u64>) -> Vec<(Millis, String)> {
        indexes.into_iter().map(|index| (Millis(index), index.to_string())).collect()
    }

    fn at(seconds: u64, open: &[(Millis, String)]) -> Circumstances<'_> {
        Circumstances {
            elapsed: Duration::from_secs(seconds),
            now: Millis(seconds * 1000),
            floor: Priority::Min,
            joined_max: 30,
            remind_after_ms: 900_000,
            open,
        }
    }

    /// Delivers all that is due; returns how many events or reminders each message has.
    fn drain(outbox: &mut Outbox, at: &Circumstances<'_>) -> Vec<usize> {
        std::iter::from_fn(|| {
            let batch = outbox.next(at)?;
            outbox.delivered(at);
            Some(batch.events.len() + batch.reminders.len())
        })
        .collect()
    }

    fn empty() -> Outbox {
        Outbox::new(&Progress::default())
    }

    #[test]
    fn events_are_joined_around_open_questions_unless_those_are_many() {
        for (open, sizes) in [(open([3, 4]), vec![2, 1, 1, 30, 6]), (open(1..=11), vec![30, 10])] {
            let mut outbox = empty();
            offer(&mut outbox, 1..=40, Priority::Default);
            assert_eq!(drain(&mut outbox, &at(0, &open)), sizes);
        }
    }

    #[test]
    fn a_stream_of_events_is_paced_but_a_question_does_not_wait() {
        let mut outbox = empty();
        let sent: Vec<_> = (1..=8)
            .flat_map(|index| {
                offer(&mut outbox, index..=index, Priority::Default);
                drain(&mut outbox, &at(0, &[]))
            })
            .collect();
        assert_eq!(sent, [1; 5]);
        assert_eq!(drain(&mut outbox, &at(5, &[])), [3]);
        offer(&mut outbox, 9..=10, Priority::Default);
        assert_eq!(drain(&mut outbox, &at(5, &open([10]))), [1, 1]);
    }

    #[test]
    fn a_message_stays_the_same_through_a_day_of_failures_and_a_new_leader() {
        let mut outbox = empty();
        offer(&mut outbox, 1..=2, Priority::Default);
        let first = outbox.next(&at(0, &[])).unwrap();
        offer(&mut outbox, 3..=9, Priority::Default);
        let mut attempts = 0;
        for second in 0..86_400 {
            if let Some(batch) = outbox.next(&at(second, &[])) {
                assert_eq!(batch, first);
                outbox.failed(Duration::from_secs(second), Duration::ZERO);
                attempts += 1;
            }
        }
        assert!((288..300).contains(&attempts), "{attempts}");
        let mut successor = Outbox::new(&Progress { sending: Some(first.end), ..Progress::default() });
        offer(&mut successor, 1..=1, Priority::Default);
        assert_eq!(successor.next(&at(0, &[])), None, "it has not read all of it yet");
        offer(&mut successor, 2..=9, Priority::Default);
        assert_eq!(successor.next(&at(0, &[])), Some(first));
        assert_eq!(drain(&mut successor, &at(0, &[])), [2, 7]);
    }

    #[test]
    fn quiet_hours_hold_all_until_something_urgent_comes() {
        let (mut outbox, night) = (empty(), Circumstances { floor: Priority::Urgent, ..at(0, &[]) });
        offer(&mut outbox, 1..=3, Priority::High);
        assert_eq!(outbox.next(&night), None);
        offer(&mut outbox, 4..=4, Priority::Urgent);
        assert_eq!(drain(&mut outbox, &night), [4]);
        let hours = QuietHours { from: 22 * 60, until: 7 * 60 };
        assert_eq!(
            [1319, 1320, 0, 419, 420].map(|minute| is_quiet(hours, minute)),
            [false, true, true, true, false]
        );
        assert_eq!(
            [0, 1, 2].map(|minute| is_quiet(QuietHours { from: 1, until: 2 }, minute)),
            [false, true, false]
        );
    }

    #[test]
    fn a_question_is_reminded_of_once_counted_from_its_delivery() {
        let (mut outbox, open) = (empty(), open([1, 2]));
        offer(&mut outbox, 1..=2, Priority::High);
        assert_eq!(drain(&mut outbox, &at(5000, &open)), [1, 1]);
        assert_eq!(outbox.next(&at(5899, &open)), None);
        assert_eq!(outbox.next(&Circumstances { floor: Priority::Urgent, ..at(5900, &open) }), None);
        assert_eq!(outbox.next(&at(5900, &open[1..])).unwrap().reminders, ["2"]);
        outbox.delivered(&at(5900, &open[1..]));
        assert_eq!(outbox.next(&at(99_999, &open[1..])), None);
    }

    #[test]
    fn a_wish_for_a_pause_is_granted_for_an_hour_at_most() {
        assert_eq!(backoff(0, Duration::from_secs(30)), Duration::from_secs(30));
        assert_eq!(backoff(0, Duration::MAX), RETRY_AFTER_MAX);
    }
}
