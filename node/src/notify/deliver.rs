//! The leader's loop that sends notifications. The loop reads the event log once for all channels, queues the relevant events in
//! each channel's [`Outbox`], and has at most one message per channel in flight. An *attempt* is the task that sends one message.
//! A channel's *cursor* is the position in the event log up to which its events have been delivered. Cursors are committed
//! through Raft, so a new leader continues where the old one stopped.
//!
//! A message that the service keeps refusing is set aside, but only if the service accepts a notice in its place. That proves
//! that the channel works, and tells its owner. A broken channel therefore skips nothing.
//!
//! If a question stays open for long, the channel can send a reminder.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use stratavore_model::command::RecordDelivery;
use stratavore_model::inbox::channel::{ChannelRecord, Cursor, Priority, RefusedMessage, can_set_aside};
use stratavore_model::{Command, EventId, Millis, ProjectName, RecordedEvent, State};
use stratavore_raft::{EVENTS_READ_MAX, EventError};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::classify::{self, Person};
use super::http::ServiceError;
use super::message::{Composer, Message};
use super::outbox::{Batch, Outbox, QueuedEvent, SendContext};
use super::{Notifier, service};
use crate::term::Term;

/// The pause between two rounds of the loop. Events that occur during the same pause can go into one message.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two rounds while there is no channel.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a failed commit of a channel's progress is retried.
const COMMIT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most pages of the event log that are read for a channel in one round.
const PAGES_MAX: usize = 16;

struct Channel {
    /// A copy of the channel's record in the replicated state, used for its settings. The `progress` field of this copy is not
    /// updated; `outbox` tracks the current progress.
    record: ChannelRecord,
    /// The channel's owner, whose roles decide what the channel is allowed to report.
    owner: Person,
    outbox: Outbox,
    /// For each open question that this channel reports, the time when it was asked and its id, oldest first.
    open_questions: Vec<(Millis, String)>,
    /// The running attempt, if any.
    attempt: Option<AbortHandle>,
    /// The result of the last attempt, until [`DeliveryLoop::start_due_attempts`] passes it to the outbox.
    outcome: Option<Result<(), ServiceError>>,
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.attempt.iter().for_each(AbortHandle::abort);
    }
}

/// An open question, with the fields that determine which channels report it.
struct OpenQuestion {
    asked_at: Millis,
    id: String,
    project: ProjectName,
    audience: classify::Audience,
}

/// The state of the loop.
struct DeliveryLoop {
    /// A handle for this node's term as Raft leader. It is used to read the replicated state and to propose commands.
    term: Term,
    notifier: Notifier,
    started_at: Instant,
    channels: BTreeMap<String, Channel>,
    attempts: JoinSet<Result<(), ServiceError>>,
    /// The applied Raft index at which the channels were last copied from the replicated state. They are copied again only when
    /// the applied index has changed.
    channels_copied_at_index: Option<u64>,
    /// The applied Raft index at which the open questions were last copied.
    questions_copied_at_index: Option<u64>,
}

/// Sends notifications until `stop` is cancelled at the end of this node's leadership.
pub(crate) async fn run(term: Term, notifier: Notifier, stop: CancellationToken) {
    let (started_at, channels, attempts) = (Instant::now(), BTreeMap::new(), JoinSet::new());
    let mut delivery = DeliveryLoop {
        term,
        notifier,
        started_at,
        channels,
        attempts,
        channels_copied_at_index: None,
        questions_copied_at_index: None,
    };
    stop.run_until_cancelled(Box::pin(delivery.run())).await;
    delivery.notifier.counters.set_waiting_events(0);
}

impl DeliveryLoop {
    async fn run(&mut self) {
        // Wait until everything that the previous leader committed is applied on this node, because those entries record which
        // messages were in flight.
        while self.term.raft.linearize().await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        loop {
            self.refresh_channels();
            if self.channels.is_empty() {
                self.notifier.counters.set_waiting_events(0);
                tokio::time::sleep(IDLE_INTERVAL).await;
                continue;
            }
            for _ in 0..PAGES_MAX {
                let has_more_events = self.read_events();
                if !has_more_events {
                    break;
                }
                tokio::task::yield_now().await;
            }
            self.refresh_questions();
            self.start_due_attempts();
            self.advance_idle_cursors().await;
            self.notifier.counters.set_waiting_events(
                self.channels.values().map(|channel| channel.outbox.queued_count()).sum(),
            );
            self.wait_for_next_round().await;
        }
    }

    /// Waits until the next round is due or an attempt has ended. Stores the outcome of each ended attempt in its channel.
    async fn wait_for_next_round(&mut self) {
        let mut ended = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => None,
            Some(ended) = self.attempts.join_next_with_id() => Some(ended),
        };
        while let Some(result) = ended {
            let (task_id, outcome) = result.unwrap_or_else(|error| {
                (error.id(), Err(ServiceError::new("the sending task panicked or was aborted")))
            });
            let owns_task = |channel: &&mut Channel| {
                channel.attempt.as_ref().is_some_and(|attempt| attempt.id() == task_id)
            };
            if let Some(channel) = self.channels.values_mut().find(owns_task) {
                (channel.attempt, channel.outcome) = (None, Some(outcome));
            }
            ended = self.attempts.try_join_next_with_id();
        }
    }

    /// Brings `self.channels` up to date with the replicated state: adds new channels, drops removed channels, and updates the
    /// owners' roles.
    ///
    /// When its owner sets a channel up again, the channel gets a new `secret_key` (the key that signs the links in its
    /// messages). A channel whose key has changed is therefore dropped and added again, and continues from its committed cursor.
    fn refresh_channels(&mut self) {
        let index = Some(self.applied_index());
        if index == self.channels_copied_at_index {
            return;
        }
        // Force a refresh of the open questions too: a new channel has no list of them yet, and changed roles can change which
        // questions a channel reports.
        (self.channels_copied_at_index, self.questions_copied_at_index) = (index, None);
        let channels = &mut self.channels;
        self.term.raft.read(|state| {
            channels.retain(|id, cached| {
                state.channel(id).is_some_and(|record| record.secret_key == cached.record.secret_key)
            });
            for record in state.channels() {
                let owner = Person::owner_of(state, record);
                if let Some(cached) = channels.get_mut(&record.id) {
                    cached.owner = owner;
                } else {
                    let outbox = Outbox::new(&record.progress);
                    let channel = Channel {
                        record: record.clone(),
                        owner,
                        outbox,
                        open_questions: Vec::new(),
                        attempt: None,
                        outcome: None,
                    };
                    channels.insert(record.id.clone(), channel);
                }
            }
        });
    }

    fn applied_index(&self) -> u64 {
        self.term.raft.read_with_applied_index(|_| ()).0
    }

    /// Updates each channel's list of open questions. It must run after [`Self::read_events`], so that the lists are at least as
    /// recent as the queued events that announce questions.
    fn refresh_questions(&mut self) {
        if self.questions_copied_at_index == Some(self.applied_index()) {
            return;
        }
        let (index, questions) = self.term.raft.read_with_applied_index(open_questions);
        self.questions_copied_at_index = Some(index);
        for channel in self.channels.values_mut() {
            let (preferences, owner) = (&channel.record.preferences, &channel.owner);
            let reported = questions.iter().filter(|question| {
                owner.wants_to_hear_of(preferences, Some(&question.project), &question.audience)
            });
            channel.open_questions =
                reported.map(|question| (question.asked_at, question.id.clone())).collect();
        }
    }

    /// Reads the next page of events for every channel, and queues the events that the channel reports. Returns whether more
    /// events remain.
    ///
    /// A channel's *read position* is the last event that was read for it, and can be ahead of its cursor. Channels usually have
    /// the same position, and then share one read. While a channel's queue is full, `read_position` returns `None`, so the
    /// channel is skipped.
    fn read_events(&mut self) -> bool {
        let positions: BTreeSet<_> =
            self.channels.values().filter_map(|channel| channel.outbox.read_position()).collect();
        let (raft, mut has_more) = (&self.term.raft, false);
        // Start with the newest position. Otherwise a channel could advance to a position that is still to be handled, and would
        // get a second page in this call.
        for position in positions.into_iter().rev() {
            let channels_at_position =
                self.channels.values_mut().filter(|channel| channel.outbox.read_position() == Some(position));
            match raft.events_after(Some(position), EVENTS_READ_MAX) {
                Ok(events) => {
                    let (is_page_full, now) = (events.len() == EVENTS_READ_MAX, self.term.now());
                    // Classifying assigns events to the groups that a channel can select in its preferences. It can leave out the
                    // last events of the page, which are then read again later.
                    let classified =
                        raft.read(|state| classify::classify_page(state, events, is_page_full, now));
                    let Some(last) = classified.last() else { continue };
                    for channel in channels_at_position {
                        let wanted =
                            channel.owner.select_reported_events(&channel.record.preferences, &classified);
                        channel.outbox.extend(last.event.id, wanted);
                    }
                    has_more |= is_page_full;
                }
                Err(EventError::Trimmed { .. }) => {
                    let Ok(Some(last_deleted)) = raft.events_trimmed_upto() else { continue };
                    // The event log has deleted events that these channels had not read. Queue the id of the last deleted event
                    // as a marker for the gap. When the message is composed, that event is not found, and the message then says
                    // that events are missing.
                    let gap = QueuedEvent { event: last_deleted, priority: Priority::High, question: None };
                    channels_at_position
                        .for_each(|channel| channel.outbox.extend(last_deleted, [gap.clone()]));
                    has_more = true;
                }
                Err(error) => tracing::warn!(%error, "events cannot be read for notifications"),
            }
        }
        has_more
    }

    /// Passes the outcomes of finished attempts to the outboxes, and starts an attempt for each channel that has a message due.
    fn start_due_attempts(&mut self) {
        let (term, notifier) = (&self.term, &self.notifier);
        let (elapsed, now) = (self.started_at.elapsed(), term.now());
        for channel in self.channels.values_mut().filter(|channel| channel.attempt.is_none()) {
            let preferences = &channel.record.preferences;
            let context = SendContext {
                elapsed,
                now,
                // During the owner's quiet hours, only events of at least `wake_priority` are sent.
                min_priority: if super::is_in_quiet_hours(preferences, now) {
                    preferences.wake_priority
                } else {
                    Priority::Min
                },
                events_per_message_max: service::events_per_message_max(channel.record.destination.service),
                // 0 turns reminders off.
                remind_after_ms: if classify::wants_questions(preferences) {
                    preferences.remind_after_ms
                } else {
                    0
                },
                open_questions: &channel.open_questions,
            };
            match channel.outcome.take() {
                Some(Ok(())) => channel.outbox.record_delivery(&context),
                Some(Err(error))
                    if service::refusal(channel.record.destination.service, &error).is_some() =>
                {
                    channel.outbox.record_refusal(elapsed);
                }
                Some(Err(error)) => channel.outbox.record_failure(elapsed, error.retry_after),
                None => {}
            }
            if let Some(batch) = channel.outbox.next_batch(&context) {
                let (term, notifier, record) = (term.clone(), notifier.clone(), channel.record.clone());
                let attempt = Attempt {
                    term,
                    notifier,
                    record,
                    delivered_until: channel.outbox.delivered_until(),
                    batch,
                    is_last: channel.outbox.is_last_attempt(),
                };
                channel.attempt = Some(self.attempts.spawn(Box::pin(attempt.run())));
            }
        }
    }

    /// Advances the cursors of *idle* channels, which have nothing to send. The event log deletes old events one segment at a
    /// time, but keeps every segment that some cursor has not passed. An idle channel would thus prevent the deletion, so its
    /// cursor is moved into the newest segment.
    async fn advance_idle_cursors(&mut self) {
        let Some(newest_segment_start) =
            self.term.raft.read(|state| state.segments().next_back().map(|segment| segment.first))
        else {
            return;
        };
        let behind = self
            .channels
            .values_mut()
            .filter(|channel| channel.outbox.delivered_until().event < newest_segment_start);
        // `skip_target` returns a cursor at the read position, or `None` if the channel still has something to send.
        let moves: Vec<_> = behind
            .filter_map(|channel| {
                Some((
                    channel.outbox.skip_target().filter(|target| target.event >= newest_segment_start)?,
                    channel,
                ))
            })
            .collect();
        let commands: Vec<_> = moves
            .iter()
            .map(|(target, channel)| Command::RecordDelivery(progress(&channel.record, *target)))
            .collect();
        if !commands.is_empty() && self.term.propose_all(commands).await.is_ok() {
            moves.into_iter().for_each(|(target, channel)| channel.outbox.skip_to(target));
        }
    }
}

/// Returns the open questions, oldest first.
fn open_questions(state: &State) -> Vec<OpenQuestion> {
    let open = state.pending_questions().filter(|question| question.is_open()).map(|question| OpenQuestion {
        asked_at: question.asked_at,
        id: question.id.clone(),
        project: question.project.clone(),
        audience: classify::Audience::of_launcher(state, Some(&question.project), &question.started_by),
    });
    let mut open: Vec<_> = open.collect();
    open.sort_by_key(|question| question.asked_at);
    open
}

/// The command which records that nothing up to `done` remains to be sent, and that no message is in flight.
fn progress(record: &ChannelRecord, done: Cursor) -> RecordDelivery {
    RecordDelivery {
        channel: record.id.clone(),
        done,
        sending: None,
        delivered: false,
        failure: String::new(),
        set_aside: None,
    }
}

/// One attempt to send one message.
struct Attempt {
    term: Term,
    notifier: Notifier,
    record: ChannelRecord,
    /// The cursor up to which everything was delivered before this attempt.
    delivered_until: Cursor,
    /// The events or reminders that the message reports. `batch.end` is where the cursor will be once the message is delivered.
    batch: Batch,
    /// Whether the message has been refused often enough to be set aside if it is refused again.
    is_last: bool,
}

impl Attempt {
    async fn run(self) -> Result<(), ServiceError> {
        let (record, sending) = (&self.record, Some(self.batch.end));
        let stored =
            self.term.raft.read(|state| state.channel(&record.id).map(|record| record.progress.clone()));
        let stored = stored.unwrap_or_default();
        let last_failure = stored.failure.map(|failure| failure.why).unwrap_or_default();
        let in_flight = |failure: &str| RecordDelivery {
            sending,
            failure: failure.into(),
            ..progress(record, self.delivered_until)
        };
        // Commit `sending` before sending, so that a new leader knows which events the message in flight covers.
        if stored.sending != sending {
            self.commit(in_flight(&last_failure)).await;
        }
        let outcome = match self.compose_message().map_err(ServiceError::new)? {
            Some(message) => self.send(&message).await,
            None => Ok(progress(record, self.batch.end)),
        };
        match outcome {
            Ok(done) => {
                self.commit(done).await;
                Ok(())
            }
            Err(error) => {
                // A failure is committed only if its reason differs from the last failure's. So a service that is down for a day
                // adds only one entry to the Raft log.
                if error.reason != last_failure {
                    tracing::warn!(
                        owner = %record.owner,
                        channel = record.name,
                        why = error.reason,
                        "a notification could not be delivered"
                    );
                    self.commit(in_flight(&error.reason)).await;
                }
                Err(error)
            }
        }
    }

    /// Delivers the message or sets it aside, and returns the command that records which.
    async fn send(&self, message: &Message) -> Result<RecordDelivery, ServiceError> {
        let (record, done) = (&self.record, progress(&self.record, self.batch.end));
        let reach = self.term.raft.read(|state| self.notifier.reach(state, record));
        let Err(error) = self.notifier.send(&record.destination, reach, message).await else {
            return Ok(RecordDelivery { delivered: true, ..done });
        };
        let may_set_aside = self.is_last && self.term.raft.read(can_set_aside);
        let Some(answer) = service::refusal(record.destination.service, &error).filter(|_| may_set_aside)
        else {
            return Err(error);
        };
        self.notifier.send(&record.destination, reach, &message.notice_of_refusal(record, &answer)).await?;
        tracing::warn!(owner = %record.owner, channel = record.name, answer, "a refused notification is set aside");
        let refused = RefusedMessage {
            title: message.title.clone(),
            event: self.batch.events.first().copied(),
            answer,
            at: self.term.now(),
        };
        Ok(RecordDelivery { set_aside: Some(refused), ..done })
    }

    /// Retries until the command is committed. If this node loses the leadership, the whole task is aborted.
    async fn commit(&self, progress: RecordDelivery) {
        while !self
            .term
            .propose(Command::RecordDelivery(progress.clone()))
            .await
            .is_ok_and(|applied| applied.reply.into_result().is_ok())
        {
            tokio::time::sleep(COMMIT_RETRY_INTERVAL).await;
        }
    }

    /// Reads the batch's events from the event log, and composes the message. Returns `None` if there is nothing to report.
    fn compose_message(&self) -> Result<Option<Message>, EventError> {
        let read_event = |id: &EventId| -> Result<Option<RecordedEvent>, EventError> {
            Ok(self.term.raft.events_upto(*id, 1)?.pop().filter(|event| event.id == *id))
        };
        let events = self.batch.events.iter().map(read_event).collect::<Result<Vec<_>, _>>()?;
        let (channel, web_url, now) = (&self.record, self.notifier.web_url.as_deref(), self.term.now());
        Ok(self.term.raft.read(|state| {
            let person = &Person::owner_of(state, channel);
            Composer { state, channel, person, web_url, now }.compose(&self.batch, &events)
        }))
    }
}
