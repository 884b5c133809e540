//! The leader's delivery loop: it reads the event log once for all channels, and has at most one message per channel in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use stratavore_model::channel::{ChannelRecord, Cursor, Priority};
use stratavore_model::command::NoteDelivery;
use stratavore_model::{Actor, Command, EventId, Millis, ProjectName, RecordedEvent, State};
use stratavore_raft::{EVENTS_READ_MAX, EventError};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::happening::{self, Person};
use super::http::Failed;
use super::message::{Composer, Message};
use super::outbox::{Batch, Circumstances, Outbox, Waiting};
use super::{Notifier, service};
use crate::leader::Term;

/// Events within this interval go into one message.
const LOOK: Duration = Duration::from_millis(250);
/// While there is no channel.
const IDLE_LOOK: Duration = Duration::from_secs(1);
/// Maximum pages that a channel catches up on per check.
const PAGES_MAX: usize = 16;

struct Channel {
    /// For its settings; its progress is the outbox's.
    row: ChannelRecord,
    person: Person,
    outbox: Outbox,
    /// The time and id of each open question that this channel reports, oldest first.
    open_questions: Vec<(Millis, String)>,
    attempt: Option<AbortHandle>,
    /// The attempt has ended, and the outbox is told at the next check.
    outcome: Option<Result<(), Failed>>,
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.attempt.iter().for_each(AbortHandle::abort);
    }
}

/// The parts of an open question that determine whom it concerns.
struct Open {
    asked_at: Millis,
    id: String,
    project: ProjectName,
    started_by: Actor,
}

struct Delivery {
    term: Term,
    notifier: Notifier,
    began: Instant,
    channels: BTreeMap<String, Channel>,
    attempts: JoinSet<Result<(), Failed>>,
    /// The Raft index at which the channels were last copied from the state. Nothing is copied again while the state stays there.
    channels_index: Option<u64>,
    /// The same for the channels' open questions.
    questions_index: Option<u64>,
}

/// The loop of one term.
pub(crate) async fn run(term: Term, notifier: Notifier, stop: CancellationToken) {
    let (began, channels, attempts) = (Instant::now(), BTreeMap::new(), JoinSet::new());
    let mut delivery =
        Delivery { term, notifier, began, channels, attempts, channels_index: None, questions_index: None };
    stop.run_until_cancelled(Box::pin(delivery.run())).await;
    delivery.notifier.counters.set_waiting(0);
}

impl Delivery {
    async fn run(&mut self) {
        // The last leader's notes have to be applied here: they say which message it was sending.
        while self.term.raft.linearize().await.is_err() {
            tokio::time::sleep(LOOK).await;
        }
        loop {
            self.follow_state();
            if self.channels.is_empty() {
                self.notifier.counters.set_waiting(0);
                tokio::time::sleep(IDLE_LOOK).await;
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
            self.release_events().await;
            self.notifier
                .counters
                .set_waiting(self.channels.values().map(|channel| channel.outbox.waiting()).sum());
            self.wait().await;
        }
    }

    /// Waits until the next check, or until an attempt has ended.
    async fn wait(&mut self) {
        let mut ended = tokio::select! {
            () = tokio::time::sleep(LOOK) => None,
            Some(ended) = self.attempts.join_next_with_id() => Some(ended),
        };
        while let Some(result) = ended {
            let (task, outcome) =
                result.unwrap_or_else(|error| (error.id(), Err(Failed::new("a defect in the node"))));
            let is_its =
                |channel: &&mut Channel| channel.attempt.as_ref().is_some_and(|attempt| attempt.id() == task);
            if let Some(channel) = self.channels.values_mut().find(is_its) {
                (channel.attempt, channel.outcome) = (None, Some(outcome));
            }
            ended = self.attempts.try_join_next_with_id();
        }
    }

    /// A channel that was replaced has a new key, and begins again at its replicated cursor.
    fn follow_state(&mut self) {
        let index = Some(self.applied_index());
        if index == self.channels_index {
            return;
        }
        // The questions that a channel reports depend on its owner's roles, and a new channel has none yet.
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
            let (wants, person) = (&channel.row.preferences, &channel.person);
            let own = questions.iter().filter(|open| person.is_asked(wants, &open.project, &open.started_by));
            channel.open_questions = own.map(|open| (open.asked_at, open.id.clone())).collect();
        }
    }

    /// Reads one page for each distinct channel position, of which there is nearly always one. Returns whether there is more.
    fn read_events(&mut self) -> bool {
        let places: BTreeSet<_> =
            self.channels.values().filter_map(|channel| channel.outbox.reads_after()).collect();
        let (raft, mut has_more) = (&self.term.raft, false);
        // From the newest position back, so that no channel reads twice in a round.
        for place in places.into_iter().rev() {
            let there =
                self.channels.values_mut().filter(|channel| channel.outbox.reads_after() == Some(place));
            match raft.events_after(Some(place), EVENTS_READ_MAX) {
                Ok(events) => {
                    let (is_full, now) = (events.len() == EVENTS_READ_MAX, self.term.now());
                    let happenings = raft.read(|state| happening::judge(state, events, is_full, now));
                    let Some(last) = happenings.last() else { continue };
                    for channel in there {
                        let wanted = channel.person.select(&channel.row.preferences, &happenings);
                        channel.outbox.extend(last.event.id, wanted);
                    }
                    has_more |= is_full;
                }
                Err(EventError::Trimmed { .. }) => {
                    let Ok(Some(cut)) = raft.events_cut_upto() else { continue };
                    // An event that cannot be read any more makes the message say that some are missing.
                    let gap = Waiting { event: cut, priority: Priority::High, question: None };
                    there.for_each(|channel| channel.outbox.extend(cut, [gap.clone()]));
                    has_more = true;
                }
                Err(error) => tracing::warn!(%error, "events cannot be read for notifications"),
            }
        }
        has_more
    }

    fn send(&mut self) {
        let (term, notifier) = (&self.term, &self.notifier);
        let (elapsed, now) = (self.began.elapsed(), term.now());
        for channel in self.channels.values_mut().filter(|channel| channel.attempt.is_none()) {
            let wants = &channel.row.preferences;
            let at = Circumstances {
                elapsed,
                now,
                floor: if super::is_quiet(wants, now) { wants.wake_priority } else { Priority::Min },
                joined_max: service::joined_max(channel.row.destination.service),
                remind_after_ms: if happening::wants_questions(wants) { wants.remind_after_ms } else { 0 },
                open: &channel.open_questions,
            };
            match channel.outcome.take() {
                Some(Ok(())) => channel.outbox.delivered(&at),
                Some(Err(failed)) => channel.outbox.failed(elapsed, failed.retry_after),
                None => {}
            }
            if let Some(batch) = channel.outbox.next(&at) {
                let (term, notifier, row) = (term.clone(), notifier.clone(), channel.row.clone());
                let attempt = Attempt { term, notifier, row, done: channel.outbox.done(), batch };
                channel.attempt = Some(self.attempts.spawn(Box::pin(attempt.run())));
            }
        }
    }

    /// Moves the cursors of channels that have nothing to send past full segments, which trims may then take.
    async fn release_events(&mut self) {
        let Some(newest) =
            self.term.raft.read(|state| state.segments().next_back().map(|segment| segment.first))
        else {
            return;
        };
        let behind = self.channels.values_mut().filter(|channel| channel.outbox.done().event < newest);
        let moves: Vec<_> = behind
            .filter_map(|channel| Some((channel.outbox.passed().filter(|to| to.event >= newest)?, channel)))
            .collect();
        let notes: Vec<_> =
            moves.iter().map(|(to, channel)| note(&channel.row, *to, None, false, "")).collect();
        if !notes.is_empty() && self.term.propose_all(notes).await.is_ok() {
            moves.into_iter().for_each(|(to, channel)| channel.outbox.pass(to));
        }
    }
}

/// Oldest first.
fn open_questions(state: &State) -> Vec<Open> {
    let open = state.pending_questions().filter(|question| question.is_open()).map(|question| Open {
        asked_at: question.asked_at,
        id: question.id.clone(),
        project: question.project.clone(),
        started_by: question.started_by.clone(),
    });
    let mut open: Vec<_> = open.collect();
    open.sort_by_key(|open| open.asked_at);
    open
}

fn note(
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
    done: Cursor,
    batch: Batch,
}

impl Attempt {
    async fn run(self) -> Result<(), Failed> {
        let (row, end) = (&self.row, self.batch.end);
        let progress = self.term.raft.read(|state| state.channel(&row.id).map(|row| row.progress.clone()));
        let progress = progress.unwrap_or_default();
        let failure = progress.failure.map(|failure| failure.why).unwrap_or_default();
        if progress.sending != Some(end) {
            self.commit(note(row, self.done, Some(end), false, &failure)).await;
        }
        let message = self.message().map_err(Failed::new)?;
        if let Some(message) = &message
            && let Err(failed) = self.notifier.send(&row.destination, message).await
        {
            // The same reason is not recorded again: a service that is down for a day costs one entry.
            if failed.why != failure {
                tracing::warn!(owner = %row.owner, channel = row.name, why = failed.why, "a notification is not delivered");
                self.commit(note(row, self.done, Some(end), false, &failed.why)).await;
            }
            return Err(failed);
        }
        self.commit(note(row, end, None, message.is_some(), "")).await;
        Ok(())
    }

    /// Retries until the note is committed, or the term ends and the task with it.
    async fn commit(&self, note: Command) {
        while !self.term.propose(note.clone()).await.is_ok_and(|applied| applied.reply.into_result().is_ok())
        {
            tokio::time::sleep(IDLE_LOOK).await;
        }
    }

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
