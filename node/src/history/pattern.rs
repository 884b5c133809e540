//! Matches events against the patterns that a user passes to the CLI's `--type` option. A pattern is an event type, a prefix such
//! as `runner.*`, the word `alerts` (which selects alert events), or an AMQP topic pattern for routing keys, such as
//! `runner.*.web` or `#.web`. An event's routing key is its type followed by its project or host, as in `runner.started.web`.

use stratavore_model::{EventKind, RecordedEvent};

use crate::history::envelope::routing_key;
use crate::history::query::type_matches;

/// The limit on the dot-separated words in a topic pattern. It exists because long patterns are slow to match. It is generous,
/// since a routing key has at most four words.
const WORDS_MAX: usize = 8;

/// Whether an event matches one of the patterns. An empty list matches every event.
pub(crate) fn matches_any(event: &RecordedEvent, patterns: &[String]) -> bool {
    // This handles the empty list, and every kind of pattern except topic patterns.
    if type_matches(event.kind.as_str(), patterns) {
        return true;
    }
    let mut topics = patterns.iter().filter(|pattern| is_within_word_limit(pattern)).peekable();
    if topics.peek().is_none() {
        return false;
    }
    let key = routing_key(event);
    let words: Vec<&str> = key.split('.').collect();
    topics.any(|pattern| topic_matches(&pattern.split('.').collect::<Vec<_>>(), &words))
}

/// Whether any event could match the pattern. If none could, the pattern is a typo.
pub(crate) fn can_match(pattern: &String) -> bool {
    let words: Vec<&str> = pattern.split('.').collect();
    // Whether the pattern could match the routing key of an event of this type. The key is the type, optionally followed by an
    // arbitrary project or host name. Trying each of the pattern's own words as that name covers all names that could match.
    let can_match_routing_key = |kind: &str| {
        let kind: Vec<&str> = kind.split('.').collect();
        topic_matches(&words, &kind)
            || words.iter().any(|name| topic_matches(&words, &[&kind[..], &[*name]].concat()))
    };
    is_within_word_limit(pattern)
        && EventKind::ALL.iter().any(|kind| {
            type_matches(kind.as_str(), std::slice::from_ref(pattern)) || can_match_routing_key(kind.as_str())
        })
}

/// Whether the pattern has at most [`WORDS_MAX`] words.
fn is_within_word_limit(pattern: &str) -> bool {
    pattern.split('.').nth(WORDS_MAX).is_none()
}

/// Matches the words of a routing key against a pattern. As in AMQP, `*` matches exactly one word, and `#` matches zero or more
/// words.
fn topic_matches(pattern: &[&str], words: &[&str]) -> bool {
    match (pattern.split_first(), words.split_first()) {
        (None, None) => true,
        (Some((&"#", rest)), _) => {
            topic_matches(rest, words)
                || words.split_first().is_some_and(|(_, later)| topic_matches(pattern, later))
        }
        (Some((head, pattern)), Some((word, words))) => {
            (*head == "*" || head == word) && topic_matches(pattern, words)
        }
        (None, Some(_)) | (Some(_), None) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::event;

    #[test]
    fn patterns_match_types_alerts_and_routing_keys() {
        let mut started = event(1, EventKind::RunnerStarted);
        started.project = Some("web".parse().unwrap());
        let matches_started = |pattern: &str| matches_any(&started, &[pattern.to_owned()]);
        for pattern in [
            "runner.started",
            "runner.*",
            "runner.*.web",
            "runner.started.*",
            "#.web",
            "#",
            "runner.started.web",
        ] {
            assert!(matches_started(pattern) && can_match(&pattern.to_owned()), "{pattern}");
        }
        for pattern in ["runner.stopped", "runner.*.api", "*.web", "alerts", "runner", "#.api"] {
            assert!(!matches_started(pattern), "{pattern}");
        }
        assert!(matches_any(&event(1, EventKind::SystemAlert), &["alerts".to_owned()]));
        assert!(matches_any(&started, &[]));
        for typo in ["runer.*", "runner.startd", "runner", "runner.startd.*"] {
            assert!(!can_match(&typo.to_owned()), "{typo}");
        }
    }
}
