//! Defines queries about past events, and merges their results into one page. The results come from two sources: Postgres and
//! the cluster's event log. There is no I/O here.
//!
//! After a restore from a backup, two different events can have the same id: an abandoned event and an event that has happened
//! since. Their chain hashes tell them apart. An event's *chain hash* covers the event and the previous event's chain hash;
//! `RecordedEvent` calls it `link`.
//!
//! Where events were lost before they reached Postgres, a *gap row* stands in for them. In this file, a *row* is an event or a gap row.

use stratavore_model::{EventId, EventKind, Link, RecordedEvent};
use stratavore_proto::v1;

use crate::convert::event;

/// A query about past events. A filter that is an empty string or list matches every event.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query {
    /// The exclusive lower bound of the event ids.
    pub(crate) after: Option<EventId>,
    /// The exclusive upper bound of the event ids.
    pub(crate) before: Option<EventId>,
    /// Whether to search from the newest event backwards.
    pub(crate) backwards: bool,
    pub(crate) limit: usize,
    pub(crate) project: String,
    /// The id of a runner.
    pub(crate) runner: String,
    /// The person, host or node that caused the event.
    pub(crate) actor: String,
    /// Patterns for the event type; see [`type_matches`].
    pub(crate) types: Vec<String>,
    /// Whether to return only audit events, which record people's requests.
    pub(crate) audit_only: bool,
    /// Return only audit events with one of these verbs. A verb is the name of the recorded request, such as `launch`.
    pub(crate) verbs: Vec<String>,
    /// The inclusive start of the time range, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// The exclusive end of the time range, in Unix milliseconds; 0 means no end.
    pub(crate) until_ms: u64,
}

/// An event or gap row that matches a query.
#[derive(Debug)]
pub(crate) struct FoundEvent {
    pub(crate) id: EventId,
    pub(crate) chain_hash: Option<Link>,
    /// The event as the API returns it.
    pub(crate) api_event: v1::Event,
    /// For an audit event, the request's verb, arguments and outcome; otherwise empty strings.
    pub(crate) request: [String; 3],
    /// `None` for a gap row, and for an event that this version of the program cannot parse.
    pub(crate) log_event: Option<RecordedEvent>,
}

impl From<RecordedEvent> for FoundEvent {
    fn from(event: RecordedEvent) -> Self {
        let request = event
            .audit
            .as_ref()
            .map(|audit| [audit.verb.to_string(), audit.arguments.clone(), audit.outcome.to_string()]);
        Self {
            id: event.id,
            chain_hash: event.link,
            api_event: event::to_proto(&event),
            request: request.unwrap_or_default(),
            log_event: Some(event),
        }
    }
}

/// One page of results, oldest event first.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) events: Vec<FoundEvent>,
    /// The id at which the search stopped; the next page starts beyond it. `None` if the search reached the end of the range.
    pub(crate) stopped_at: Option<EventId>,
}

/// The event type of gap rows. No real event has this type.
const GAP_TYPE: &str = "history.gap";

/// A pattern that users may write instead of `system.alert`.
const ALERTS_PATTERN: &str = "alerts";

/// Whether an event type matches one of the patterns: exact names, prefixes ending in `.*`, or `alerts`. An
/// empty list matches every type.
pub(crate) fn type_matches(event_type: &str, patterns: &[String]) -> bool {
    let matches_pattern = |pattern: &String| match pattern.strip_suffix(".*") {
        Some(prefix) => event_type.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('.')),
        None if pattern == ALERTS_PATTERN => event_type == EventKind::SystemAlert.as_str(),
        None => event_type == pattern,
    };
    patterns.is_empty() || patterns.iter().any(matches_pattern)
}

/// Expands the patterns to exact type names, which Postgres can look up in an index. If `patterns` is empty, so is the result.
pub(crate) fn matching_types(patterns: &[String]) -> Vec<&'static str> {
    let names = EventKind::ALL.iter().map(|kind| kind.as_str()).chain([GAP_TYPE]);
    names.filter(|name| !patterns.is_empty() && type_matches(name, patterns)).collect()
}

impl Query {
    /// Whether `event` matches the query, ignoring the range of ids.
    pub(crate) fn matches(&self, event: &RecordedEvent) -> bool {
        let matches_filter = |wanted: &str, actual: Option<&str>| wanted.is_empty() || actual == Some(wanted);
        let verb = event.audit.as_ref().map(|audit| &*audit.verb);
        matches_filter(&self.project, event.project.as_ref().map(|project| project.as_str()))
            && matches_filter(&self.runner, event.runner.as_ref().map(|runner| runner.as_str()))
            && type_matches(event.kind.as_str(), &self.types)
            && (!self.audit_only || verb.is_some())
            && (self.verbs.is_empty() || self.verbs.iter().any(|wanted| verb == Some(wanted)))
            && event.at.0 >= self.since_ms
            && (self.until_ms == 0 || event.at.0 < self.until_ms)
            && (self.actor.is_empty() || self.actor == event.actor.to_string())
    }

    /// Merges the pages of several sources. The merged page ends after `limit` rows, or where a source stopped searching,
    /// whichever comes first in the direction of the search. Rows with the same id stay together even if that exceeds `limit`,
    /// because the next page starts beyond that id.
    pub(crate) fn merge(&self, sources: Vec<Page>) -> Page {
        let source_stops: Vec<_> = sources.iter().filter_map(|page| page.stopped_at).collect();
        let mut rows: Vec<_> = sources.into_iter().flat_map(|page| page.events).collect();
        // A gap row sorts before the event with the same id. If both sources return the same event, only one copy is kept,
        // preferably one that is not marked as abandoned.
        rows.sort_by_key(|row| {
            (row.id, row.api_event.r#type != GAP_TYPE, row.chain_hash, row.api_event.abandoned)
        });
        rows.dedup_by_key(|row| (row.id, row.api_event.r#type != GAP_TYPE, row.chain_hash));
        let excess = rows.len().checked_sub(self.limit).filter(|excess| *excess > 0);
        let last_within_limit = excess
            .and_then(|excess| rows.get(if self.backwards { excess } else { self.limit.saturating_sub(1) }));
        let stops = source_stops.into_iter().chain(last_within_limit.map(|row| row.id));
        let stopped_at = if self.backwards { stops.max() } else { stops.min() };
        rows.retain(|row| {
            stopped_at.is_none_or(|end| if self.backwards { row.id >= end } else { row.id <= end })
        });
        Page { events: rows, stopped_at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample;

    /// A page with one event for each Raft log index in `indexes`. Each event's chain hash is `hash_byte`, repeated.
    fn page(hash_byte: u8, indexes: &[u64], stopped: Option<u64>) -> Page {
        let event = |index| RecordedEvent {
            link: Some([hash_byte; 32]),
            ..sample::event(index, EventKind::QuotaSet)
        };
        Page {
            events: indexes.iter().map(|index| event(*index).into()).collect(),
            stopped_at: stopped.map(|index| event(index).id),
        }
    }

    /// Returns the Raft log indexes of the merged events, and the index at which the merged page stops.
    fn merged(limit: usize, backwards: bool, sources: [Page; 2]) -> (Vec<u64>, Option<u64>) {
        let page = Query { limit, backwards, ..Query::default() }.merge(sources.into());
        (page.events.iter().map(|row| row.id.index).collect(), page.stopped_at.map(|id| id.index))
    }

    #[test]
    fn merging_two_sources_neither_skips_nor_duplicates_events() {
        let overlapping = |hash_byte| [page(0, &[1, 2], None), page(hash_byte, &[2, 3], None)];
        assert_eq!(merged(3, false, overlapping(0)), (vec![1, 2, 3], None));
        assert_eq!(merged(2, true, overlapping(0)), (vec![2, 3], Some(2)));
        assert_eq!(merged(2, false, overlapping(1)), (vec![1, 2, 2], Some(2)));
        assert_eq!(merged(5, true, [page(0, &[1], None), page(0, &[9], Some(7))]), (vec![9], Some(7)));
    }

    #[test]
    fn a_pattern_matches_the_same_types_in_the_log_and_in_postgres() {
        let patterns = ["host.*".to_owned(), "quota.set".to_owned()];
        assert!(type_matches("host.ready", &patterns) && type_matches("quota.set", &patterns));
        assert!(!type_matches("runner.started", &patterns) && !type_matches("hosts.x", &patterns));
        assert!(type_matches("anything", &[]));
        assert!(type_matches("system.alert", &["alerts".to_owned()]));
        let types = |pattern: &str| matching_types(&[pattern.to_owned()]).join(" ");
        assert_eq!(types("alerts"), "system.alert");
        assert_eq!(types("history.*"), "history.dropped history.gap");
        assert_eq!((types("nothing"), matching_types(&[])), (String::new(), vec![]));
    }
}
