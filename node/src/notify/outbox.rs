//! The queue of one notification channel. It decides what the next message contains and when that message is sent. It keeps
//! events in order, *joins* several events into one message, limits the rate, respects quiet hours, and backs off after failures.
//! It also adds reminders of open questions. It does no I/O and reads no clock.
//!
//! A [`Cursor`] says how far delivery has come, and has two fields. `event` is the newest event that needs no further sending.
//! `reminded` is a time: questions that were asked up to then need no further reminder.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use stratavore_model::inbox::channel::{Cursor, Priority, Progress, QuietHours};
use stratavore_model::{EventId, Millis};
use stratavore_settings::backoff::doubled;

/// When this many events are queued, no more are read from the cluster's event log until the queue shrinks.
const QUEUED_MAX: usize = 10_000;
/// If at most this many open questions are queued, each gets its own message, with buttons for answering. If there are more, they
/// are joined like other events.
const SEPARATE_QUESTIONS_MAX: usize = 10;
/// After [`BURST_MAX`] messages in a row, only one message is sent per period. Events that arrive meanwhile are joined.
const RATE_LIMIT_PERIOD: Duration = Duration::from_secs(5);
/// The most messages that can be sent in a row before the rate limit applies.
const BURST_MAX: u32 = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The longest delay that is accepted when a server asks for one.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How often a message must be refused before it is set aside. A receiver that is being deployed can refuse anything once.
const REFUSALS_MIN: u32 = 3;
pub(super) const REMINDER_PRIORITY: Priority = Priority::High;

/// An event that waits to be sent. `question` is set if the event reports a new question, and holds that question's id.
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
    /// The ids of the questions for which this message is a reminder.
    pub(super) reminders: Vec<String>,
}

/// The time, settings and open questions that the outbox needs for a decision.
pub(super) struct SendContext<'a> {
    /// Monotonic time since the delivery loop started.
    pub(super) elapsed: Duration,
    pub(super) now: Millis,
    /// The lowest priority that is allowed now. It is higher during quiet hours.
    pub(super) min_priority: Priority,
    /// The most events that fit into one message.
    pub(super) events_per_message_max: usize,
    /// How long a delivered question stays open before its reminder is sent. 0 turns reminders off.
    pub(super) remind_after_ms: u64,
    /// The open questions that this channel reports, oldest first. Each pair holds the time when the question was asked, and its
    /// id.
    pub(super) open_questions: &'a [(Millis, String)],
}

impl SendContext<'_> {
    fn is_open(&self, question: &str) -> bool {
        self.open_questions.iter().any(|(_, id)| id == question)
    }
}

#[derive(Debug)]
pub(super) struct Outbox {
    /// Everything up to here is delivered.
    delivered_until: Cursor,
    /// The [`Batch::end`] of the message that is being sent.
    sending_until: Option<Cursor>,
    /// The event log has been read up to here. Each event that was read is in `queue`, is delivered, or is not for this channel.
    read_until: EventId,
    queue: VecDeque<QueuedEvent>,
    /// The number of failed attempts in a row.
    failures: u32,
    /// How often the service has refused the message that is being sent.
    refusals: u32,
    /// The earliest time for the next attempt, on the scale of [`SendContext::elapsed`].
    retry_at: Duration,
    /// The time from which [`BURST_MAX`] messages in a row may be sent again.
    burst_restored_at: Duration,
    /// When each open question was delivered. The delay before its reminder counts from this time. Otherwise a question that was
    /// held back during quiet hours would be followed by its reminder at once.
    delivered_at: BTreeMap<String, Millis>,
}

impl Outbox {
    /// Continues from `progress`, the channel's cursors as the cluster has stored them.
    pub(super) fn new(progress: &Progress) -> Self {
        Self {
            delivered_until: progress.done,
            sending_until: progress.sending,
            read_until: progress.done.event,
            queue: VecDeque::new(),
            failures: 0,
            refusals: 0,
            retry_at: Duration::ZERO,
            burst_restored_at: Duration::ZERO,
            delivered_at: BTreeMap::new(),
        }
    }

    pub(super) const fn delivered_until(&self) -> Cursor {
        self.delivered_until
    }

    pub(super) fn queued_count(&self) -> usize {
        self.queue.len()
    }

    /// Returns the event after which the event log is to be read next, or `None` while the queue is full.
    pub(super) fn read_position(&self) -> Option<EventId> {
        (self.queue.len() < QUEUED_MAX).then_some(self.read_until)
    }

    /// Queues `events`, which are for this channel, and records that the event log has been read up to `read_until`.
    pub(super) fn extend(&mut self, read_until: EventId, events: impl IntoIterator<Item = QueuedEvent>) {
        self.queue.extend(events);
        self.read_until = read_until;
    }

    /// Returns a cursor past all events that were read, if none of them remains to be sent. Otherwise returns `None`.
    ///
    /// The event log keeps all events that a channel's cursor has not passed. The caller therefore moves the cursor of an idle
    /// channel forward with [`Self::skip_to`], so that old events can be deleted.
    pub(super) fn skip_target(&self) -> Option<Cursor> {
        let is_idle = self.queue.is_empty() && self.sending_until.is_none();
        is_idle.then_some(Cursor { event: self.read_until, ..self.delivered_until })
    }

    pub(super) fn skip_to(&mut self, cursor: Cursor) {
        self.delivered_until = cursor;
    }

    /// Returns the batch to send now, if any. The same batch is returned until it is delivered or split.
    pub(super) fn next_batch(&mut self, context: &SendContext<'_>) -> Option<Batch> {
        if context.elapsed < self.retry_at {
            return None;
        }
        // A new Raft leader can inherit `sending_until` from the stored progress, but starts with an empty queue. The filter
        // delays that unfinished message until all of its events have been read from the event log again.
        let end = self
            .sending_until
            .or_else(|| self.next_batch_end(context))
            .filter(|end| end.event <= self.read_until)?;
        let events = self.queue.iter().map(|queued| queued.event).take_while(|event| *event <= end.event);
        let questions_to_remind = context.open_questions.iter().filter(|(asked_at, _)| {
            (self.delivered_until.reminded.plus(1)..=end.reminded).contains(asked_at)
        });
        let batch = Batch {
            end,
            events: events.collect(),
            reminders: questions_to_remind.map(|(_, id)| id.clone()).collect(),
        };
        // During quiet hours nothing is sent until an event with a high enough priority is queued. The events before that one are
        // then sent too, to keep the order.
        let is_allowed_now = self.queue.iter().any(|queued| queued.priority >= context.min_priority)
            || (batch.events.is_empty() && REMINDER_PRIORITY >= context.min_priority);
        is_allowed_now.then(|| {
            self.sending_until = Some(end);
            batch
        })
    }

    /// Chooses the [`Batch::end`] of the next message, or returns `None` if no message is due.
    fn next_batch_end(&self, context: &SendContext<'_>) -> Option<Cursor> {
        // Each delivery moves `burst_restored_at` one period later. Once it is more than `BURST_MAX - 1` periods away, the burst
        // is used up.
        let is_rate_limited =
            self.burst_restored_at.saturating_sub(context.elapsed) > RATE_LIMIT_PERIOD * (BURST_MAX - 1);
        if self.queue.is_empty() {
            return self
                .next_reminded_time(context)
                .filter(|_| !is_rate_limited)
                .map(|reminded| Cursor { reminded, ..self.delivered_until });
        }
        let has_open_question =
            |queued: &QueuedEvent| queued.question.as_ref().is_some_and(|id| context.is_open(id));
        let question_count = self
            .queue
            .iter()
            .filter(|queued| has_open_question(queued))
            .take(SEPARATE_QUESTIONS_MAX + 1)
            .count();
        let sends_questions_separately = (1..=SEPARATE_QUESTIONS_MAX).contains(&question_count);
        // While open questions are sent separately, the rate limit does not apply.
        if is_rate_limited && !sends_questions_separately {
            return None;
        }
        let joined = self
            .queue
            .iter()
            .take(context.events_per_message_max)
            .take_while(|queued| !(sends_questions_separately && has_open_question(queued)));
        // `joined` is empty if the queue begins with an open question, which is then sent alone.
        let last = joined.last().or_else(|| self.queue.front())?;
        Some(Cursor { event: last.event, ..self.delivered_until })
    }

    /// Returns the value that the cursor's `reminded` will have after the next reminder, or `None` if no reminder is due. Each
    /// question gets its own reminder message, unless more than [`SEPARATE_QUESTIONS_MAX`] reminders are due. Then they are
    /// joined.
    fn next_reminded_time(&self, context: &SendContext<'_>) -> Option<Millis> {
        let is_due = |(asked_at, id): &&(Millis, String)| {
            let delivered_at = self.delivered_at.get(id).unwrap_or(asked_at);
            context.remind_after_ms != 0 && context.now.since(*delivered_at) >= context.remind_after_ms
        };
        let not_reminded =
            context.open_questions.iter().filter(|(asked_at, _)| *asked_at > self.delivered_until.reminded);
        let due: Vec<_> = not_reminded.take_while(is_due).take(context.events_per_message_max).collect();
        let last = if due.len() > SEPARATE_QUESTIONS_MAX { due.last() } else { due.first() };
        last.map(|(asked_at, _)| *asked_at)
    }

    /// Records that the batch from [`Self::next_batch`] was delivered or set aside.
    pub(super) fn record_delivery(&mut self, context: &SendContext<'_>) {
        let Some(end) = self.sending_until.take() else { return };
        let count = self.queue.partition_point(|queued| queued.event <= end.event);
        self.delivered_at
            .extend(self.queue.drain(..count).filter_map(|queued| Some((queued.question?, context.now))));
        self.delivered_at.retain(|id, _| context.is_open(id));
        (self.delivered_until, self.failures, self.refusals) = (end, 0, 0);
        self.burst_restored_at = (self.burst_restored_at.max(context.elapsed) + RATE_LIMIT_PERIOD)
            .min(context.elapsed + RATE_LIMIT_PERIOD * BURST_MAX);
    }

    pub(super) fn record_failure(&mut self, elapsed: Duration, retry_after: Duration) {
        self.retry_at = elapsed + backoff(self.failures, retry_after);
        self.failures = self.failures.saturating_add(1);
    }

    /// Records that the service has refused the batch, possibly for its content or its size. A batch of several events is
    /// halved, so that only the event at fault is set aside in the end.
    pub(super) fn record_refusal(&mut self, elapsed: Duration) {
        let Some(end) = self.sending_until else { return };
        let count = self.queue.partition_point(|queued| queued.event <= end.event);
        if count > 1 {
            self.sending_until = Some(Cursor { event: self.queue[count / 2 - 1].event, ..end });
        } else {
            self.refusals = self.refusals.saturating_add(1);
            self.record_failure(elapsed, Duration::ZERO);
        }
    }

    /// Whether the batch can be set aside if the next attempt is refused too.
    pub(super) const fn is_last_attempt(&self) -> bool {
        self.refusals >= REFUSALS_MIN - 1
    }
}

/// Returns the wait after a failed attempt, given the number of earlier failures in a row and the delay that the server asked
/// for.
pub(super) fn backoff(failures: u32, retry_after: Duration) -> Duration {
    doubled(Duration::from_secs(1), failures, BACKOFF_MAX).max(retry_after.min(RETRY_AFTER_MAX))
}

/// Whether `minute`, counted from midnight, is within the quiet hours. They can span midnight.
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

    fn event_id(index: u64) -> EventId {
        EventId { incarnation: 1, index, ordinal: 0 }
    }

    /// Queues an event for each index. Each has a question whose id is that index.
    fn enqueue(outbox: &mut Outbox, indexes: std::ops::RangeInclusive<u64>, priority: Priority) {
        let to_event =
            |index| QueuedEvent { event: event_id(index), priority, question: Some(index.to_string()) };
        outbox.extend(event_id(*indexes.end()), indexes.map(to_event));
    }

    fn open_questions(indexes: impl IntoIterator<Item = u64>) -> Vec<(Millis, String)> {
        indexes.into_iter().map(|index| (Millis(index), index.to_string())).collect()
    }

    fn context_at(seconds: u64, open: &[(Millis, String)]) -> SendContext<'_> {
        SendContext {
            elapsed: Duration::from_secs(seconds),
            now: Millis(seconds * 1000),
            min_priority: Priority::Min,
            events_per_message_max: 30,
            remind_after_ms: 900_000,
            open_questions: open,
        }
    }

    /// Delivers every message that is due, and returns the number of events or reminders in each.
    fn deliver_all(outbox: &mut Outbox, context: &SendContext<'_>) -> Vec<usize> {
        std::iter::from_fn(|| {
            let batch = outbox.next_batch(context)?;
            outbox.record_delivery(context);
            Some(batch.events.len() + batch.reminders.len())
        })
        .collect()
    }

    fn empty_outbox() -> Outbox {
        Outbox::new(&Progress::default())
    }

    #[test]
    fn events_are_joined_but_open_questions_are_sent_separately_unless_there_are_many() {
        for (open, sizes) in
            [(open_questions([3, 4]), vec![2, 1, 1, 30, 6]), (open_questions(1..=11), vec![30, 10])]
        {
            let mut outbox = empty_outbox();
            enqueue(&mut outbox, 1..=40, Priority::Default);
            assert_eq!(deliver_all(&mut outbox, &context_at(0, &open)), sizes);
        }
    }

    #[test]
    fn events_are_rate_limited_but_questions_are_not() {
        let mut outbox = empty_outbox();
        let sent: Vec<_> = (1..=8)
            .flat_map(|index| {
                enqueue(&mut outbox, index..=index, Priority::Default);
                deliver_all(&mut outbox, &context_at(0, &[]))
            })
            .collect();
        assert_eq!(sent, [1; 5]);
        assert_eq!(deliver_all(&mut outbox, &context_at(5, &[])), [3]);
        enqueue(&mut outbox, 9..=10, Priority::Default);
        assert_eq!(deliver_all(&mut outbox, &context_at(5, &open_questions([10]))), [1, 1]);
    }

    #[test]
    fn a_message_stays_the_same_through_a_day_of_failures_and_a_change_of_leader() {
        let mut outbox = empty_outbox();
        enqueue(&mut outbox, 1..=2, Priority::Default);
        let first = outbox.next_batch(&context_at(0, &[])).unwrap();
        enqueue(&mut outbox, 3..=9, Priority::Default);
        let mut attempts = 0;
        for second in 0..86_400 {
            if let Some(batch) = outbox.next_batch(&context_at(second, &[])) {
                assert_eq!(batch, first);
                outbox.record_failure(Duration::from_secs(second), Duration::ZERO);
                assert!(!outbox.is_last_attempt());
                attempts += 1;
            }
        }
        assert!((288..300).contains(&attempts), "{attempts}");
        // Only the Raft leader sends notifications. A new leader builds its outbox from the stored progress.
        let mut successor = Outbox::new(&Progress { sending: Some(first.end), ..Progress::default() });
        enqueue(&mut successor, 1..=1, Priority::Default);
        assert_eq!(
            successor.next_batch(&context_at(0, &[])),
            None,
            "event 2 of the batch has not been read yet"
        );
        enqueue(&mut successor, 2..=9, Priority::Default);
        assert_eq!(successor.next_batch(&context_at(0, &[])), Some(first));
        assert_eq!(deliver_all(&mut successor, &context_at(0, &[])), [2, 7]);
    }

    #[test]
    fn only_the_refused_events_of_a_joined_message_are_set_aside_and_the_others_keep_their_order() {
        for refused in [vec![1], vec![17], vec![30], vec![31], vec![4, 5, 40], Vec::from_iter(1..=40)] {
            let mut outbox = empty_outbox();
            enqueue(&mut outbox, 1..=40, Priority::Default);
            let (mut delivered, mut set_aside, mut attempts_alone) = (Vec::new(), Vec::new(), 0);
            for second in 0..600 {
                let context = context_at(second, &[]);
                let Some(batch) = outbox.next_batch(&context) else { continue };
                let indexes = Vec::from_iter(batch.events.iter().map(|event| event.index));
                if !indexes.iter().any(|index| refused.contains(index)) {
                    delivered.extend(indexes);
                    outbox.record_delivery(&context);
                    continue;
                }
                attempts_alone += usize::from(indexes.len() == 1);
                if outbox.is_last_attempt() {
                    set_aside.extend(indexes);
                    outbox.record_delivery(&context);
                } else {
                    outbox.record_refusal(context.elapsed);
                }
            }
            assert_eq!(delivered, Vec::from_iter((1..=40).filter(|index| !refused.contains(index))));
            assert_eq!((attempts_alone, &set_aside), (3 * refused.len(), &refused));
        }
    }

    #[test]
    fn quiet_hours_delay_all_events_until_an_urgent_one_arrives() {
        let (mut outbox, night) =
            (empty_outbox(), SendContext { min_priority: Priority::Urgent, ..context_at(0, &[]) });
        enqueue(&mut outbox, 1..=3, Priority::High);
        assert_eq!(outbox.next_batch(&night), None);
        enqueue(&mut outbox, 4..=4, Priority::Urgent);
        assert_eq!(deliver_all(&mut outbox, &night), [4]);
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
        let (mut outbox, open) = (empty_outbox(), open_questions([1, 2]));
        enqueue(&mut outbox, 1..=2, Priority::High);
        assert_eq!(deliver_all(&mut outbox, &context_at(5000, &open)), [1, 1]);
        assert_eq!(outbox.next_batch(&context_at(5899, &open)), None);
        assert_eq!(
            outbox.next_batch(&SendContext { min_priority: Priority::Urgent, ..context_at(5900, &open) }),
            None
        );
        assert_eq!(outbox.next_batch(&context_at(5900, &open[1..])).unwrap().reminders, ["2"]);
        outbox.record_delivery(&context_at(5900, &open[1..]));
        assert_eq!(outbox.next_batch(&context_at(99_999, &open[1..])), None);
    }

    #[test]
    fn retry_after_is_respected_up_to_an_hour() {
        assert_eq!(backoff(0, Duration::from_secs(30)), Duration::from_secs(30));
        assert_eq!(backoff(0, Duration::MAX), RETRY_AFTER_MAX);
    }
}
