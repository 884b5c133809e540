//! The queue of one notification channel (one person's destination, such as a Telegram chat). It decides what the next message contains
//! and when it is sent: it keeps the order, joins events, limits the rate, respects quiet hours, adds reminders of open questions, and
//! backs off after failures. It does no I/O and reads no clock.
//!
//! A [`Cursor`] marks progress with two values. `event` is the last event that is covered. `reminded` is a time: questions that were
//! asked up to then need no further reminder. Several events are *joined* when they are sent in one message.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use stratavore_model::channel::{Cursor, Priority, Progress, QuietHours};
use stratavore_model::{EventId, Millis};

/// When this many events are queued, no more are read; the rest stay in the event log.
const WAITING_MAX: usize = 10_000;
/// Up to this many open questions each get their own message, with buttons; more are joined.
const SEPARATE_QUESTIONS_MAX: usize = 10;
/// After [`BURST`] messages in a row, one is sent per period, and events that arrive meanwhile are joined.
const PERIOD: Duration = Duration::from_secs(5);
const BURST: u32 = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The longest delay that is accepted when a server asks for one.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// The priority of a reminder.
pub(super) const REMINDER: Priority = Priority::High;

/// An event that waits to be sent. `question` is the id of the question that the event opened, if any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueuedEvent {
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
    /// The ids of the questions that the message reminds of.
    pub(super) reminders: Vec<String>,
}

/// The time, settings and open questions that the outbox needs for a decision.
pub(super) struct SendContext<'a> {
    /// Monotonic time since the delivery loop started.
    pub(super) elapsed: Duration,
    pub(super) now: Millis,
    /// The lowest priority that may be sent now.
    pub(super) min_priority: Priority,
    /// The most events that fit into one message.
    pub(super) joined_max: usize,
    /// How long a delivered question may stay open before its reminder is sent. 0 turns reminders off.
    pub(super) remind_after_ms: u64,
    /// The open questions that concern the channel, and when each was asked; oldest first.
    pub(super) open: &'a [(Millis, String)],
}

impl SendContext<'_> {
    fn is_open(&self, question: &str) -> bool {
        self.open.iter().any(|(_, id)| id == question)
    }
}

#[derive(Debug)]
pub(super) struct Outbox {
    /// Everything up to here is delivered.
    done: Cursor,
    /// Where the message that is being sent ends.
    sending: Option<Cursor>,
    /// Every event up to here is in `waiting`, is done, or does not concern the channel.
    scanned: EventId,
    waiting: VecDeque<QueuedEvent>,
    /// The number of failed attempts in a row.
    failures: u32,
    /// The earliest time for the next attempt, on the scale of [`SendContext::elapsed`].
    retry_at: Duration,
    /// The time from which [`BURST`] messages in a row may be sent again.
    burst_restored_at: Duration,
    /// When each open question was delivered. Its reminder counts from then, so a question that quiet hours delayed is not followed by
    /// its reminder at once.
    delivered_at: BTreeMap<String, Millis>,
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
            burst_restored_at: Duration::ZERO,
            delivered_at: BTreeMap::new(),
        }
    }

    pub(super) const fn done(&self) -> Cursor {
        self.done
    }

    pub(super) fn queued_count(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the event after which the log is to be read next, or `None` while the queue is full.
    pub(super) fn read_position(&self) -> Option<EventId> {
        (self.waiting.len() < WAITING_MAX).then_some(self.scanned)
    }

    /// Queues the events that concern the channel, after the log has been read up to `scanned`.
    pub(super) fn extend(&mut self, scanned: EventId, wanted: impl IntoIterator<Item = QueuedEvent>) {
        self.waiting.extend(wanted);
        self.scanned = scanned;
    }

    /// Returns the cursor to which the channel can skip without sending anything, or `None` if it has something to send.
    pub(super) fn skip_target(&self) -> Option<Cursor> {
        let is_idle = self.waiting.is_empty() && self.sending.is_none();
        is_idle.then_some(Cursor { event: self.scanned, ..self.done })
    }

    pub(super) fn skip_to(&mut self, cursor: Cursor) {
        self.done = cursor;
    }

    /// Returns the batch to send now, if any. The same batch is returned until [`Self::delivered`] is called.
    pub(super) fn next(&mut self, context: &SendContext<'_>) -> Option<Batch> {
        if context.elapsed < self.retry_at {
            return None;
        }
        let end = self.sending.or_else(|| self.next_end(context)).filter(|end| end.event <= self.scanned)?;
        let events = self.waiting.iter().map(|waiting| waiting.event).take_while(|event| *event <= end.event);
        let reminded = context
            .open
            .iter()
            .filter(|(asked, _)| (self.done.reminded.plus(1)..=end.reminded).contains(asked));
        let batch =
            Batch { end, events: events.collect(), reminders: reminded.map(|(_, id)| id.clone()).collect() };
        // During quiet hours only a high enough priority is sent. The order is kept, so such an event also releases all events before it.
        let may_send = self.waiting.iter().any(|waiting| waiting.priority >= context.min_priority)
            || (batch.events.is_empty() && REMINDER >= context.min_priority);
        may_send.then(|| {
            self.sending = Some(end);
            batch
        })
    }

    /// Decides where the next message ends, or returns `None` if no message is due.
    fn next_end(&self, context: &SendContext<'_>) -> Option<Cursor> {
        let is_rate_limited = self.burst_restored_at.saturating_sub(context.elapsed) > PERIOD * (BURST - 1);
        if self.waiting.is_empty() {
            return self
                .next_reminder(context)
                .filter(|_| !is_rate_limited)
                .map(|reminded| Cursor { reminded, ..self.done });
        }
        let has_open_question =
            |waiting: &QueuedEvent| waiting.question.as_ref().is_some_and(|id| context.is_open(id));
        let questions = self
            .waiting
            .iter()
            .filter(|waiting| has_open_question(waiting))
            .take(SEPARATE_QUESTIONS_MAX + 1)
            .count();
        let sends_separately = (1..=SEPARATE_QUESTIONS_MAX).contains(&questions);
        if is_rate_limited && !sends_separately {
            return None;
        }
        let joined = self
            .waiting
            .iter()
            .take(context.joined_max)
            .take_while(|waiting| !(sends_separately && has_open_question(waiting)));
        let last = joined.last().or_else(|| self.waiting.front())?;
        Some(Cursor { event: last.event, ..self.done })
    }

    /// Returns when the last question of the next reminder was asked. If many reminders are due, they are joined.
    fn next_reminder(&self, context: &SendContext<'_>) -> Option<Millis> {
        let is_due = |(asked, id): &&(Millis, String)| {
            let delivered_at = self.delivered_at.get(id).unwrap_or(asked);
            context.remind_after_ms != 0 && context.now.since(*delivered_at) >= context.remind_after_ms
        };
        let not_reminded = context.open.iter().filter(|(asked, _)| *asked > self.done.reminded);
        let due: Vec<_> = not_reminded.take_while(is_due).take(context.joined_max).collect();
        let last = if due.len() > SEPARATE_QUESTIONS_MAX { due.last() } else { due.first() };
        last.map(|(asked, _)| *asked)
    }

    /// Records that the batch from [`Self::next`] was delivered.
    pub(super) fn delivered(&mut self, context: &SendContext<'_>) {
        let Some(end) = self.sending.take() else { return };
        let count = self.waiting.partition_point(|waiting| waiting.event <= end.event);
        self.delivered_at
            .extend(self.waiting.drain(..count).filter_map(|waiting| Some((waiting.question?, context.now))));
        self.delivered_at.retain(|id, _| context.is_open(id));
        (self.done, self.failures) = (end, 0);
        self.burst_restored_at =
            (self.burst_restored_at.max(context.elapsed) + PERIOD).min(context.elapsed + PERIOD * BURST);
    }

    pub(super) fn failed(&mut self, elapsed: Duration, retry_after: Duration) {
        self.retry_at = elapsed + backoff(self.failures, retry_after);
        self.failures = self.failures.saturating_add(1);
    }
}

/// Returns the wait after a failed attempt, given the number of earlier failures in a row and the delay that the server asked for.
pub(super) fn backoff(failures: u32, retry_after: Duration) -> Duration {
    Duration::from_secs(1 << failures.min(16)).min(BACKOFF_MAX).max(retry_after.min(RETRY_AFTER_MAX))
}

/// Whether `minute`, counted from midnight, is within the quiet hours. They may span midnight.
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

    /// Queues an event for each index. Each has a question whose id is that index.
    fn enqueue(outbox: &mut Outbox, indexes: std::ops::RangeInclusive<u64>, priority: Priority) {
        let waiting = |index| QueuedEvent { event: id(index), priority, question: Some(index.to_string()) };
        outbox.extend(id(*indexes.end()), indexes.map(waiting));
    }

    fn open(indexes: impl IntoIterator<Item = u64>) -> Vec<(Millis, String)> {
        indexes.into_iter().map(|index| (Millis(index), index.to_string())).collect()
    }

    fn context_at(seconds: u64, open: &[(Millis, String)]) -> SendContext<'_> {
        SendContext {
            elapsed: Duration::from_secs(seconds),
            now: Millis(seconds * 1000),
            min_priority: Priority::Min,
            joined_max: 30,
            remind_after_ms: 900_000,
            open,
        }
    }

    /// Delivers every message that is due, and returns the number of events or reminders in each.
    fn drain(outbox: &mut Outbox, context: &SendContext<'_>) -> Vec<usize> {
        std::iter::from_fn(|| {
            let batch = outbox.next(context)?;
            outbox.delivered(context);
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
            enqueue(&mut outbox, 1..=40, Priority::Default);
            assert_eq!(drain(&mut outbox, &context_at(0, &open)), sizes);
        }
    }

    #[test]
    fn a_stream_of_events_is_paced_but_a_question_does_not_wait() {
        let mut outbox = empty();
        let sent: Vec<_> = (1..=8)
            .flat_map(|index| {
                enqueue(&mut outbox, index..=index, Priority::Default);
                drain(&mut outbox, &context_at(0, &[]))
            })
            .collect();
        assert_eq!(sent, [1; 5]);
        assert_eq!(drain(&mut outbox, &context_at(5, &[])), [3]);
        enqueue(&mut outbox, 9..=10, Priority::Default);
        assert_eq!(drain(&mut outbox, &context_at(5, &open([10]))), [1, 1]);
    }

    #[test]
    fn a_message_stays_the_same_through_a_day_of_failures_and_a_new_leader() {
        let mut outbox = empty();
        enqueue(&mut outbox, 1..=2, Priority::Default);
        let first = outbox.next(&context_at(0, &[])).unwrap();
        enqueue(&mut outbox, 3..=9, Priority::Default);
        let mut attempts = 0;
        for second in 0..86_400 {
            if let Some(batch) = outbox.next(&context_at(second, &[])) {
                assert_eq!(batch, first);
                outbox.failed(Duration::from_secs(second), Duration::ZERO);
                attempts += 1;
            }
        }
        assert!((288..300).contains(&attempts), "{attempts}");
        let mut successor = Outbox::new(&Progress { sending: Some(first.end), ..Progress::default() });
        enqueue(&mut successor, 1..=1, Priority::Default);
        assert_eq!(successor.next(&context_at(0, &[])), None, "it has not read all of it yet");
        enqueue(&mut successor, 2..=9, Priority::Default);
        assert_eq!(successor.next(&context_at(0, &[])), Some(first));
        assert_eq!(drain(&mut successor, &context_at(0, &[])), [2, 7]);
    }

    #[test]
    fn quiet_hours_hold_all_until_something_urgent_comes() {
        let (mut outbox, night) =
            (empty(), SendContext { min_priority: Priority::Urgent, ..context_at(0, &[]) });
        enqueue(&mut outbox, 1..=3, Priority::High);
        assert_eq!(outbox.next(&night), None);
        enqueue(&mut outbox, 4..=4, Priority::Urgent);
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
    fn a_question_gets_one_reminder_timed_from_its_delivery() {
        let (mut outbox, open) = (empty(), open([1, 2]));
        enqueue(&mut outbox, 1..=2, Priority::High);
        assert_eq!(drain(&mut outbox, &context_at(5000, &open)), [1, 1]);
        assert_eq!(outbox.next(&context_at(5899, &open)), None);
        assert_eq!(
            outbox.next(&SendContext { min_priority: Priority::Urgent, ..context_at(5900, &open) }),
            None
        );
        assert_eq!(outbox.next(&context_at(5900, &open[1..])).unwrap().reminders, ["2"]);
        outbox.delivered(&context_at(5900, &open[1..]));
        assert_eq!(outbox.next(&context_at(99_999, &open[1..])), None);
    }

    #[test]
    fn retry_after_is_respected_up_to_an_hour() {
        assert_eq!(backoff(0, Duration::from_secs(30)), Duration::from_secs(30));
        assert_eq!(backoff(0, Duration::MAX), RETRY_AFTER_MAX);
    }
}
