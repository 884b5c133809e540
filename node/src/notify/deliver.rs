//! The leader's loop that sends notifications. A channel is one person's destination for notifications, such as a Telegram chat. The loop
//! reads the event log once for all channels, queues the relevant events in each channel's [`Outbox`], and has at most one message per
//! channel in flight. Each channel's cursor, its position in the event log, is committed through Raft, so a new leader continues where
//! the old one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use stratavore_model::channel::{ChannelRecord, Cursor, Priority};
use stratavore_model::command::NoteDelivery;
use stratavore_model::{Actor, Command, EventId, Millis, ProjectName, RecordedEvent, State};
use stratavore_raft::{EVENTS_READ_MAX, EventError};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::classify::{self, Person};
use super::http::ServiceError;
use super::message::{Composer, Message};
use super::outbox::{Batch, Outbox, QueuedEvent, SendContext};
use super::{Notifier, service};
use crate::leader::Term;

/// The pause between two rounds of the loop. Events that occur within it go into one message.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause while there is no channel, and between two attempts to commit a cursor.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The most pages of the event log that are read for a channel in one round.
const PAGES_MAX: usize = 16;

struct Channel {
    /// The channel's settings. The progress in this copy is outdated; `outbox` has the current one.
    row: ChannelRecord,
    /// The channel's owner with their roles, which decide what the channel may report.
    person: Person,
    outbox: Outbox,
    /// The time and id of each open question that this channel reports, oldest first.
    open_questions: Vec<(Millis, String)>,
    /// The task that is sending a message, if any.
    attempt: Option<AbortHandle>,
    /// The result of the last attempt, until [`Delivery::send`] passes it to the outbox.
    outcome: Option<Result<(), ServiceError>>,
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.attempt.iter().for_each(AbortHandle::abort);
    }
}

/// A question that an agent program has asked and nobody has answered, with the fields that determine which channels report it.
struct OpenQuestion {
    asked_at: Millis,
    id: String,
    project: ProjectName,
    started_by: Actor,
}

/// The state of the loop.
struct Delivery {
    /// The Raft term in which this node leads, with the means to read the state and to propose commands.
    term: Term,
    notifier: Notifier,
    started_at: Instant,
    channels: BTreeMap<String, Channel>,
    attempts: JoinSet<Result<(), ServiceError>>,
    /// The Raft index at which the channels were last copied from the state. Nothing is copied again while the state stays there.
    channels_index: Option<u64>,
    /// The Raft index at which the channels' open questions were last copied.
    questions_index: Option<u64>,
}

/// Sends notifications until `stop` is cancelled at the end of this node's leadership.
pub(crate) async fn run(term: Term, notifier: Notifier, stop: CancellationToken) {
    let (started_at, channels, attempts) = (Instant::now(), BTreeMap::new(), JoinSet::new());
    let mut delivery = Delivery {
        term,
        notifier,
        started_at,
        channels,
        attempts,
        channels_index: None,
        questions_index: None,
    };
    stop.run_until_cancelled(Box::pin(delivery.run())).await;
    delivery.notifier.counters.set_waiting(0);
}

impl Delivery {
    async fn run(&mut self) {
        // Wait until everything that the previous leader committed is applied here, since that says which messages it was sending.
        while self.term.raft.linearize().await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        loop {
            self.refresh_channels();
            if self.channels.is_empty() {
                self.notifier.counters.set_waiting(0);
                tokio::time::sleep(IDLE_INTERVAL).await;
                continue;
            }
            for _ in 0..PAGES_MAX {
                if !self.read_events() {
                    break;
                }
                tokio::task::yield_now().await;
            }
            self.refresh_questions();
            self.send();
            self.advance_idle_cursors().await;
            self.notifier
                .counters
                .set_waiting(self.channels.values().map(|channel| channel.outbox.queued_count()).sum());
            self.wait().await;
        }
    }

    /// Waits until the next round is due, or until an attempt has ended.
    async fn wait(&mut self) {
        let mut ended = tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => None,
            Some(ended) = self.attempts.join_next_with_id() => Some(ended),
        };
        while let Some(result) = ended {
            let (task, outcome) =
                result.unwrap_or_else(|error| (error.id(), Err(ServiceError::new("a defect in the node"))));
            let ran_task =
                |channel: &&mut Channel| channel.attempt.as_ref().is_some_and(|attempt| attempt.id() == task);
            if let Some(channel) = self.channels.values_mut().find(ran_task) {
                (channel.attempt, channel.outcome) = (None, Some(outcome));
            }
            ended = self.attempts.try_join_next_with_id();
        }
    }

    /// Copies new and removed channels and their owners' roles from the state. A channel that was replaced has a new `secret_key`, which
    /// signs the links in its messages. Such a channel starts again at its committed cursor.
    fn refresh_channels(&mut self) {
        let index = Some(self.applied_index());
        if index == self.channels_index {
            return;
        }
        // The questions that a channel reports depend on its owner's roles, and a new channel has no questions yet.
        (self.channels_index, self.questions_index) = (index, None);
        let channels = &mut self.channels;
        self.term.raft.read(|state| {
            channels.retain(|id, known| {
                state.channel(id).is_some_and(|row| row.secret_key == known.row.secret_key)
            });
            for row in state.channels() {
                let person = Person::of(state, row);
                if let Some(known) = channels.get_mut(&row.id) {
                    known.person = person;
                } else {
                    let outbox = Outbox::new(&row.progress);
                    let channel = Channel {
                        row: row.clone(),
                        person,
                        outbox,
                        open_questions: Vec::new(),
                        attempt: None,
                        outcome: None,
                    };
                    channels.insert(row.id.clone(), channel);
                }
            }
        });
    }

    fn applied_index(&self) -> u64 {
        self.term.raft.read_at(|_| ()).0
    }

    /// Must run after [`Self::read_events`], so that it knows the question of every event that was read.
    fn refresh_questions(&mut self) {
        if self.questions_index == Some(self.applied_index()) {
            return;
        }
        let (index, questions) = self.term.raft.read_at(open_questions);
        self.questions_index = Some(index);
        for channel in self.channels.values_mut() {
            let (preferences, person) = (&channel.row.preferences, &channel.person);
            let reported = questions
                .iter()
                .filter(|open| person.reports_question(preferences, &open.project, &open.started_by));
            channel.open_questions = reported.map(|open| (open.asked_at, open.id.clone())).collect();
        }
    }

    /// Reads one page of events for each distinct read position; nearly always all channels have the same one. Returns whether more
    /// events remain.
    fn read_events(&mut self) -> bool {
        let positions: BTreeSet<_> =
            self.channels.values().filter_map(|channel| channel.outbox.read_position()).collect();
        let (raft, mut has_more) = (&self.term.raft, false);
        // Start with the newest position, so that a channel that advances does not match a later position and read twice.
        for position in positions.into_iter().rev() {
            let channels_there =
                self.channels.values_mut().filter(|channel| channel.outbox.read_position() == Some(position));
            match raft.events_after(Some(position), EVENTS_READ_MAX) {
                Ok(events) => {
                    let (is_full, now) = (events.len() == EVENTS_READ_MAX, self.term.now());
                    let classified = raft.read(|state| classify::classify_page(state, events, is_full, now));
                    let Some(last) = classified.last() else { continue };
                    for channel in channels_there {
                        let wanted = channel.person.select(&channel.row.preferences, &classified);
                        channel.outbox.extend(last.event.id, wanted);
                    }
                    has_more |= is_full;
                }
                Err(EventError::Trimmed { .. }) => {
                    let Ok(Some(trimmed)) = raft.events_trimmed_upto() else { continue };
                    // The log has deleted events that these channels had not read. Queue the id of the last of them. Reading it fails
                    // when the message is composed, and the message then says that events are missing.
                    let gap = QueuedEvent { event: trimmed, priority: Priority::High, question: None };
                    channels_there.for_each(|channel| channel.outbox.extend(trimmed, [gap.clone()]));
                    has_more = true;
                }
                Err(error) => tracing::warn!(%error, "events cannot be read for notifications"),
            }
        }
        has_more
    }

    /// Passes the outcomes of finished attempts to the outboxes, and starts an attempt for each channel that has a message due.
    fn send(&mut self) {
        let (term, notifier) = (&self.term, &self.notifier);
        let (elapsed, now) = (self.started_at.elapsed(), term.now());
        for channel in self.channels.values_mut().filter(|channel| channel.attempt.is_none()) {
            let preferences = &channel.row.preferences;
            let context = SendContext {
                elapsed,
                now,
                min_priority: if super::is_quiet(preferences, now) {
                    preferences.wake_priority
                } else {
                    Priority::Min
                },
                // The most events that one message may hold.
                joined_max: service::joined_max(channel.row.destination.service),
                remind_after_ms: if classify::wants_questions(preferences) {
                    preferences.remind_after_ms
                } else {
                    0
                },
                open: &channel.open_questions,
            };
            match channel.outcome.take() {
                Some(Ok(())) => channel.outbox.delivered(&context),
                Some(Err(failed)) => channel.outbox.failed(elapsed, failed.retry_after),
                None => {}
            }
            if let Some(batch) = channel.outbox.next(&context) {
                let (term, notifier, row) = (term.clone(), notifier.clone(), channel.row.clone());
                let attempt = Attempt { term, notifier, row, done: channel.outbox.done(), batch };
                channel.attempt = Some(self.attempts.spawn(Box::pin(attempt.run())));
            }
        }
    }

    /// Advances the cursors of idle channels into the newest segment of the event log. The log keeps every segment that a cursor has not
    /// passed, so an idle channel would otherwise prevent trimming.
    async fn advance_idle_cursors(&mut self) {
        let Some(newest) =
            self.term.raft.read(|state| state.segments().next_back().map(|segment| segment.first))
        else {
            return;
        };
        let behind = self.channels.values_mut().filter(|channel| channel.outbox.done().event < newest);
        let moves: Vec<_> = behind
            .filter_map(|channel| {
                Some((channel.outbox.skip_target().filter(|to| to.event >= newest)?, channel))
            })
            .collect();
        let commands: Vec<_> =
            moves.iter().map(|(to, channel)| progress_command(&channel.row, *to, None, false, "")).collect();
        if !commands.is_empty() && self.term.propose_all(commands).await.is_ok() {
            moves.into_iter().for_each(|(to, channel)| channel.outbox.skip_to(to));
        }
    }
}

/// Returns the open questions, oldest first.
fn open_questions(state: &State) -> Vec<OpenQuestion> {
    let open = state.pending_questions().filter(|question| question.is_open()).map(|question| OpenQuestion {
        asked_at: question.asked_at,
        id: question.id.clone(),
        project: question.project.clone(),
        started_by: question.started_by.clone(),
    });
    let mut open: Vec<_> = open.collect();
    open.sort_by_key(|open| open.asked_at);
    open
}

/// Builds the command that records a channel's progress. `done` is the cursor up to which everything is delivered, and `sending` is where
/// the message in flight ends. `delivered` says whether a message has just been delivered. `failure` is why the last attempt failed, or
/// empty.
fn progress_command(
    row: &ChannelRecord,
    done: Cursor,
    sending: Option<Cursor>,
    delivered: bool,
    failure: &str,
) -> Command {
    Command::NoteDelivery(NoteDelivery {
        channel: row.id.clone(),
        done,
        sending,
        delivered,
        failure: failure.into(),
    })
}

/// One attempt to send one message.
struct Attempt {
    term: Term,
    notifier: Notifier,
    row: ChannelRecord,
    /// The cursor up to which everything was delivered before this attempt.
    done: Cursor,
    /// The events that the message reports.
    batch: Batch,
}

impl Attempt {
    async fn run(self) -> Result<(), ServiceError> {
        let (row, end) = (&self.row, self.batch.end);
        let progress = self.term.raft.read(|state| state.channel(&row.id).map(|row| row.progress.clone()));
        let progress = progress.unwrap_or_default();
        let failure = progress.failure.map(|failure| failure.why).unwrap_or_default();
        // Record where the message ends before sending it, so that a new leader knows which message was in flight.
        if progress.sending != Some(end) {
            self.commit(progress_command(row, self.done, Some(end), false, &failure)).await;
        }
        let message = self.message().map_err(ServiceError::new)?;
        if let Some(message) = &message
            && let Err(failed) = self.notifier.send(&row.destination, message).await
        {
            // An unchanged reason is not committed again, so a service that is down for a day adds only one entry to the Raft log.
            if failed.why != failure {
                tracing::warn!(owner = %row.owner, channel = row.name, why = failed.why, "a notification is not delivered");
                self.commit(progress_command(row, self.done, Some(end), false, &failed.why)).await;
            }
            return Err(failed);
        }
        self.commit(progress_command(row, end, None, message.is_some(), "")).await;
        Ok(())
    }

    /// Retries until the command is committed. If this node loses the leadership, the whole task is aborted.
    async fn commit(&self, progress_command: Command) {
        while !self
            .term
            .propose(progress_command.clone())
            .await
            .is_ok_and(|applied| applied.reply.into_result().is_ok())
        {
            tokio::time::sleep(IDLE_INTERVAL).await;
        }
    }

    /// Reads the batch's events from the event log, and composes the message.
    fn message(&self) -> Result<Option<Message>, EventError> {
        let read = |id: &EventId| -> Result<Option<RecordedEvent>, EventError> {
            Ok(self.term.raft.events_upto(*id, 1)?.pop().filter(|event| event.id == *id))
        };
        let events = self.batch.events.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        let (channel, web_url, now) = (&self.row, self.notifier.web_url.as_deref(), self.term.now());
        Ok(self.term.raft.read(|state| {
            let person = &Person::of(state, channel);
            Composer { state, channel, person, web_url, now }.compose(&self.batch, &events)
        }))
    }
}
