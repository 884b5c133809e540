//! `EventService`: streams the cluster's event log from a given position, and optionally waits for new events. A subscription
//! keeps a cursor, and continues reading from the cursor whenever the node has applied more Raft entries. This way it cannot skip
//! or repeat an event.

use stratavore_model::{EventId, EventKind, RecordedEvent, Rejected};
use stratavore_proto::v1::{EventGap, SubscribeEventsRequest, SubscribeEventsResponse};
use stratavore_raft::{EventError, Handle};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, Read};
use crate::api::{Api, ResponseStream, STREAM_QUEUE_CAPACITY};
use crate::convert::{event, id};
use crate::error::ApiError;
use crate::history::pattern;
use crate::tasks::TaskKind;

/// The most events in one streamed message.
const PAGE_EVENTS_MAX: usize = 500;

/// The most type patterns in one request. This is plenty, because one pattern with a wildcard covers many types.
const TYPES_MAX: usize = 64;

type Sender = mpsc::Sender<Result<SubscribeEventsResponse, ApiError>>;

impl Api {
    pub(crate) async fn subscribe_events(
        &self,
        caller: Authorized<Read>,
        request: SubscribeEventsRequest,
    ) -> Result<ResponseStream<SubscribeEventsResponse>, ApiError> {
        self.confirm_state_is_current().await?;
        self.check_project_permission(&caller, &request.project)?;
        let filter = Filter::new(&request)?;
        let cursor = match (request.after, request.follow) {
            (Some(after), _) => Some(id::event_id_from_proto(after)),
            (None, true) => self.raft.newest_event()?,
            (None, false) => None,
        };
        let (out, stream) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let (raft, follow) = (self.raft.clone(), request.follow);
        let subscription = Subscription { caller, raft, filter, cursor, follow, out: out.clone() };
        self.spawn_stream_task(TaskKind::Subscription, out, subscription.run());
        Ok(ReceiverStream::new(stream))
    }
}

/// Refuses an event type pattern that no event can match. Such a pattern is a typo, which an empty result would hide. `can_match`
/// tells whether any event can match a pattern.
pub(super) fn check_types(patterns: &[String], can_match: fn(&String) -> bool) -> Result<(), Rejected> {
    if patterns.len() > TYPES_MAX {
        let message = format!("{} event types exceed the limit of {TYPES_MAX}", patterns.len());
        return Err(Rejected::bad_argument("types", message, "use a prefix such as 'runner.*'"));
    }
    let Some(unknown) = patterns.iter().find(|pattern| !can_match(pattern)) else { return Ok(()) };
    // A family is the part of a type before the dot, such as `runner`. If the bad pattern begins with a family, list all types of
    // that family. Abbreviate the remaining families, as in `host.*`.
    let suggestion = |kind: &EventKind| match kind.as_str().split_once('.') {
        Some((family, _)) if !unknown.starts_with(family) => format!("{family}.*"),
        _ => kind.to_string(),
    };
    let known =
        Vec::from_iter(EventKind::ALL.iter().map(suggestion).collect::<std::collections::BTreeSet<_>>());
    // `alerts` is a special pattern, which selects the alert events.
    Err(Rejected::bad_argument(
        "types",
        format!("there is no event type \"{unknown:.80}\""),
        format!("the types are: alerts, {}", known.join(", ")),
    ))
}

/// The project and event types that a subscriber has asked for. An empty field matches every event.
struct Filter {
    project: String,
    types: Vec<String>,
}

impl Filter {
    fn new(request: &SubscribeEventsRequest) -> Result<Self, Rejected> {
        check_types(&request.types, pattern::can_match)?;
        Ok(Self { project: request.project.clone(), types: request.types.clone() })
    }

    fn matches(&self, event: &RecordedEvent) -> bool {
        let project = event.project.as_ref().map_or("", |project| project.as_str());
        (self.project.is_empty() || self.project == project) && pattern::matches_any(event, &self.types)
    }
}

/// The task that serves one subscriber.
struct Subscription {
    caller: Authorized<Read>,
    raft: Handle,
    filter: Filter,
    /// Reading continues after this event; if it is `None`, reading begins at the start of the event log.
    cursor: Option<EventId>,
    /// Whether to wait for new events at the end of the event log.
    follow: bool,
    out: Sender,
}

impl Subscription {
    async fn run(mut self) {
        let mut applied = self.raft.subscribe_to_applied_index();
        loop {
            applied.mark_unchanged();
            match self.send_page().await {
                Ok(true) => continue,
                Ok(false) if !self.follow => return,
                Ok(false) => {}
                Err(error) => {
                    self.out.send(Err(error)).await.ok();
                    return;
                }
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends the next page of events. Returns false if there are no more events at the moment.
    async fn send_page(&mut self) -> Result<bool, ApiError> {
        let events = match self.raft.events_after(self.cursor, PAGE_EVENTS_MAX) {
            Ok(events) => events,
            Err(EventError::Trimmed { oldest: gap_end }) => {
                self.report_gap(gap_end).await;
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        };
        let Some(last) = events.last() else { return Ok(false) };
        self.cursor = Some(last.id);
        let mut visible: Vec<_> =
            events.iter().filter(|event| self.filter.matches(event)).map(event::to_proto).collect();
        // Keep only the events of projects that the caller is allowed to read.
        self.raft.read(|state| {
            visible.retain(|event| self.caller.is_allowed_in_project_named(state, &event.project))
        });
        if !visible.is_empty() {
            self.raft.read(|state| event::fill_in_runner_names(&mut visible, state));
            self.out.send(Ok(SubscribeEventsResponse { events: visible, gap: None })).await.ok();
        }
        Ok(true)
    }

    /// Tells the subscriber that old events were deleted before it read them. Moves the cursor so that reading continues with the
    /// oldest remaining event (rule P16 in docs/internals/protocol.md).
    async fn report_gap(&mut self, gap_end: EventId) {
        let gap = EventGap {
            from: self.cursor.map(id::event_id_to_proto),
            to: Some(id::event_id_to_proto(gap_end)),
        };
        self.out.send(Ok(SubscribeEventsResponse { events: Vec::new(), gap: Some(gap) })).await.ok();
        // Normally `gap_end` is the oldest stored event, and reading must begin with that event. If no event is stored, `gap_end`
        // is the last deleted event, and reading continues after it.
        self.cursor = match self.raft.oldest_event() {
            Ok(Some(oldest)) => previous_id(oldest),
            Ok(None) | Err(_) => Some(gap_end),
        };
    }
}

/// Returns the greatest possible id below `id`. With the result as the cursor, reading begins with `id` itself.
fn previous_id(id: EventId) -> Option<EventId> {
    // `index` is the Raft log index of the entry that emitted the event, and `ordinal` numbers the events of that entry.
    // `incarnation` changes only when the cluster is restored or forcibly recovered.
    let EventId { incarnation, index, ordinal } = id;
    match (ordinal.checked_sub(1), index.checked_sub(1)) {
        (Some(ordinal), _) => Some(EventId { incarnation, index, ordinal }),
        (None, Some(index)) => Some(EventId { incarnation, index, ordinal: u32::MAX }),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_model::{Actor, EventKind, Millis};

    fn event(kind: EventKind, project: Option<&str>) -> RecordedEvent {
        RecordedEvent {
            exit_code: None,
            signal: None,
            id: EventId { incarnation: 1, index: 1, ordinal: 0 },
            at: Millis(0),
            actor: Actor::System,
            kind,
            project: project.map(|name| name.parse().unwrap()),
            runner: None,
            epoch: None,
            host: None,
            host_name: None,
            reason: String::new(),
            audit: None,
            link: None,
        }
    }

    fn filter(project: &str, types: &[&str]) -> Filter {
        let types = types.iter().map(|text| (*text).to_owned()).collect();
        Filter::new(&SubscribeEventsRequest { project: project.into(), types, ..Default::default() }).unwrap()
    }

    #[test]
    fn types_match_exactly_or_by_prefix() {
        let started = event(EventKind::RunnerStarted, Some("p"));
        assert!(filter("", &[]).matches(&started));
        assert!(filter("p", &["runner.started"]).matches(&started));
        assert!(filter("", &["host.*", "runner.*"]).matches(&started));
        for typo in ["run.*", "runner"] {
            assert!(check_types(&[typo.to_owned()], pattern::can_match).is_err(), "{typo}");
        }
        assert!(!filter("", &["runner.stopped"]).matches(&started));
        assert!(!filter("q", &[]).matches(&started));
        assert!(!filter("q", &[]).matches(&event(EventKind::HostReady, None)));
    }

    #[test]
    fn the_previous_id_is_the_greatest_smaller_id() {
        let id = |index, ordinal| EventId { incarnation: 1, index, ordinal };
        assert_eq!(previous_id(id(5, 3)), Some(id(5, 2)));
        assert_eq!(previous_id(id(5, 0)), Some(id(4, u32::MAX)));
        assert_eq!(previous_id(id(0, 0)), None);
    }
}
