//! The filter of a query about past events, and the merging of its results from Postgres and from the
//! cluster's event log into one page. There is no I/O here.
//!
//! After a restore from a backup, two different events can have the same id: one that the restore has undone
//! (*abandoned*), and one that happened since. Their hashes tell them apart.

use stratavore_model::{EventId, EventKind, Link, RecordedEvent};
use stratavore_proto::v1;

use crate::convert::event;

/// A query. An empty string or list matches every event.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query {
    pub(crate) after: Option<EventId>,
    pub(crate) before: Option<EventId>,
    /// Whether to search from the newest event backwards.
    pub(crate) backwards: bool,
    pub(crate) limit: usize,
    pub(crate) project: String,
    pub(crate) runner: String,
    pub(crate) actor: String,
    pub(crate) types: Vec<String>,
    /// Whether to return only audit events, which record people's requests.
    pub(crate) audited: bool,
    /// The kinds of request to return. A verb is the name of the request that an audit event records.
    pub(crate) verbs: Vec<String>,
    pub(crate) since_ms: u64,
    /// The exclusive end of the time range, in Unix milliseconds like `since_ms`; 0 means no end.
    pub(crate) until_ms: u64,
}

/// An event that matches a query.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) id: EventId,
    /// The event's hash in the audit chain, in which each hash covers the one before.
    pub(crate) link: Option<Link>,
    /// The event as the API returns it.
    pub(crate) shown: v1::Event,
    /// For an audit event, the request's verb, arguments and outcome; otherwise empty strings.
    pub(crate) request: [String; 3],
    /// `None` for a row that stands for lost events, and for one that this version cannot parse.
    pub(crate) recorded: Option<RecordedEvent>,
}

impl From<RecordedEvent> for Found {
    fn from(event: RecordedEvent) -> Self {
        let request = event
            .audit
            .as_ref()
            .map(|audit| [audit.verb.to_string(), audit.arguments.clone(), audit.outcome.to_string()]);
        Self {
            id: event.id,
            link: event.link,
            shown: event::to_proto(&event),
            request: request.unwrap_or_default(),
            recorded: Some(event),
        }
    }
}

/// Events, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) found: Vec<Found>,
    /// Where the search stopped, if there may be more beyond.
    pub(crate) stopped: Option<EventId>,
}

/// The type of the rows that stand for lost events; no event has it.
const GAP: &str = "history.gap";

/// A pattern that users may write instead of `system.alert`.
const ALERTS: &str = "alerts";

/// Whether an event type matches one of the patterns: exact names, prefixes ending in `.*`, or `alerts`. An
/// empty list matches every type.
pub(crate) fn type_matches(kind: &str, patterns: &[String]) -> bool {
    let fits = |pattern: &String| match pattern.strip_suffix(".*") {
        Some(prefix) => kind.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('.')),
        None if pattern == ALERTS => kind == EventKind::SystemAlert.as_str(),
        None => kind == pattern,
    };
    patterns.is_empty() || patterns.iter().any(fits)
}

/// Expands the patterns to exact type names, which Postgres can look up in an index. No patterns give an
/// empty list.
pub(crate) fn matching_types(patterns: &[String]) -> Vec<&'static str> {
    let names = EventKind::ALL.iter().map(|kind| kind.as_str()).chain([GAP]);
    names.filter(|name| !patterns.is_empty() && type_matches(name, patterns)).collect()
}

impl Query {
    /// Whether `event` matches the query, ignoring the range of ids.
    pub(crate) fn matches(&self, event: &RecordedEvent) -> bool {
        let same = |wanted: &str, actual: Option<&str>| wanted.is_empty() || actual == Some(wanted);
        let verb = event.audit.as_ref().map(|audit| &*audit.verb);
        same(&self.project, event.project.as_ref().map(|project| project.as_str()))
            && same(&self.runner, event.runner.as_ref().map(|runner| runner.as_str()))
            && type_matches(event.kind.as_str(), &self.types)
            && (!self.audited || verb.is_some())
            && (self.verbs.is_empty() || self.verbs.iter().any(|wanted| verb == Some(wanted)))
            && event.at.0 >= self.since_ms
            && (self.until_ms == 0 || event.at.0 < self.until_ms)
            && (self.actor.is_empty() || self.actor == event.actor.to_string())
    }

    /// Merges the pages of several sources. The result ends at the limit, or at the nearest point where a source
    /// stopped searching. It never ends between two rows with the same id, since the next page starts beyond that id.
    pub(crate) fn merge(&self, sources: Vec<Page>) -> Page {
        let stops: Vec<_> = sources.iter().filter_map(|page| page.stopped).collect();
        let mut found: Vec<_> = sources.into_iter().flat_map(|page| page.found).collect();
        found.sort_by_key(|one| (one.id, one.shown.r#type != GAP, one.link, one.shown.abandoned));
        found.dedup_by_key(|one| (one.id, one.shown.r#type != GAP, one.link));
        let excess = found.len().checked_sub(self.limit).filter(|excess| *excess > 0);
        let last_within_limit = excess
            .and_then(|excess| found.get(if self.backwards { excess } else { self.limit.saturating_sub(1) }));
        let stops = stops.into_iter().chain(last_within_limit.map(|one| one.id));
        let stopped = if self.backwards { stops.max() } else { stops.min() };
        found.retain(|one| {
            stopped.is_none_or(|end| if self.backwards { one.id >= end } else { one.id <= end })
        });
        Page { found, stopped }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample;

    /// A page with an event at each of `indexes`. Events with a different `branch` have different hashes.
    fn page(branch: u8, indexes: &[u64], stopped: Option<u64>) -> Page {
        let event =
            |index| RecordedEvent { link: Some([branch; 32]), ..sample::event(index, EventKind::QuotaSet) };
        Page {
            found: indexes.iter().map(|index| event(*index).into()).collect(),
            stopped: stopped.map(|index| event(index).id),
        }
    }

    fn merged(limit: usize, backwards: bool, sources: [Page; 2]) -> (Vec<u64>, Option<u64>) {
        let page = Query { limit, backwards, ..Query::default() }.merge(sources.into());
        (page.found.iter().map(|one| one.id.index).collect(), page.stopped.map(|id| id.index))
    }

    #[test]
    fn a_page_of_two_sources_skips_and_doubles_nothing() {
        let both = |branch| [page(0, &[1, 2], None), page(branch, &[2, 3], None)];
        assert_eq!(merged(3, false, both(0)), (vec![1, 2, 3], None));
        assert_eq!(merged(2, true, both(0)), (vec![2, 3], Some(2)));
        assert_eq!(merged(2, false, both(1)), (vec![1, 2, 2], Some(2)));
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
