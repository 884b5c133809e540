//! Parsers for option values on the command line: durations, sizes, CPU amounts, key-value pairs, times and event ids.

use std::env::VarError;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use stratavore_adapter::{AgentChoice, Kind};
pub(crate) use stratavore_settings::amount::{parse_cpu_milli, parse_size};

use jiff::Timestamp;

/// Parses a duration: `30s`, `1h 5m`, or a bare number of seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Duration::from_secs(seconds));
    }
    humantime::parse_duration(text).map_err(|error| format!("{error}; write it like 30s, 5m or 1h30m"))
}

/// Parses `key=value`. The value may contain further equal signs.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write it as KEY=VALUE".to_owned()),
    }
}

/// Parses an environment variable: `KEY=VALUE`, or `KEY` alone, which takes the value that `KEY` has in this process.
pub(crate) fn parse_env_var(text: &str) -> Result<(String, String), String> {
    if text.contains('=') {
        return parse_key_value(text);
    }
    match std::env::var(text) {
        Ok(value) => Ok((text.to_owned(), value)),
        Err(VarError::NotUnicode(_)) => {
            Err(format!("the value of {text} is not UTF-8, and only text can be passed on"))
        }
        Err(VarError::NotPresent) => {
            Err(format!("{text} is not set in your environment; write {text}=VALUE"))
        }
    }
}

/// A change to a label: `key=value` sets the label, and `key-` removes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LabelChange {
    Set(String, String),
    Remove(String),
}

/// Parses a [`LabelChange`].
pub(crate) fn parse_label_change(text: &str) -> Result<LabelChange, String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok(LabelChange::Set(key.to_owned(), value.to_owned())),
        None if text.len() > 1 && text.ends_with('-') => {
            Ok(LabelChange::Remove(text.trim_end_matches('-').to_owned()))
        }
        _ => Err("write KEY=VALUE to set a label and KEY- to remove it".to_owned()),
    }
}

/// Parses an RFC 3339 time, or a duration such as `10m`, which stands for ten minutes ago. Returns milliseconds since the Unix
/// epoch.
pub(crate) fn parse_point_in_time(text: &str) -> Result<i64, String> {
    parse_point_in_time_at(text, Timestamp::now())
}

fn parse_point_in_time_at(text: &str, now: Timestamp) -> Result<i64, String> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time.as_millisecond());
    }
    match parse_duration(text) {
        Ok(ago) => {
            Ok(now.as_millisecond().saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)))
        }
        Err(_) => Err("write it like 10m (ago) or 2026-01-31T12:00:00Z".to_owned()),
    }
}

/// Converts an optional result of [`parse_point_in_time`] to the value of a time field in an API request. In such a field, 0
/// means that no time was given.
pub(crate) fn to_request_time(unix_ms: Option<i64>) -> u64 {
    unix_ms.and_then(|ms| u64::try_from(ms).ok()).unwrap_or(0)
}

/// A position in the event log, as given to `--since` and similar options. An event id has three parts: the cluster's
/// incarnation, the Raft log index, and the event's ordinal within that log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventPosition {
    /// After exactly this event.
    Event { incarnation: u64, index: u64, ordinal: u32 },
    /// After all events with this Raft log index, in the cluster's current incarnation.
    Index(u64),
}

/// Parses `INDEX` or a full event id `INCARNATION.INDEX.ORDINAL`. An id with only two parts is rejected, because that form
/// identifies one start of a runner, not an event.
pub(crate) fn parse_event_position(text: &str) -> Result<EventPosition, String> {
    const HELP: &str = "write an event id like 1.42.0, or a bare index like 42";
    let parse_number = |part: &str| part.parse::<u64>().map_err(|_| HELP.to_owned());
    match text.split('.').collect::<Vec<_>>().as_slice() {
        [index] => Ok(EventPosition::Index(parse_number(index)?)),
        [incarnation, index, ordinal] => Ok(EventPosition::Event {
            incarnation: parse_number(incarnation)?,
            index: parse_number(index)?,
            ordinal: ordinal.parse().map_err(|_| HELP.to_owned())?,
        }),
        _ => Err(HELP.to_owned()),
    }
}

/// Returns the parser for the kind of a coding agent, such as `claude` or `codex`.
pub(crate) fn coding_agent_parser() -> impl TypedValueParser<Value = AgentChoice> {
    PossibleValuesParser::new(AgentChoice::all().map(AgentChoice::name))
        // Only known names get this far, so the fallback is never used.
        .map(|name| AgentChoice::parse(&name).unwrap_or(AgentChoice::Adapter(Kind::Command)))
}

/// Returns `name`, the name of an environment variable, for clap's `env` attribute. Returns `None` if the variable is set but
/// empty. Docker Compose files and systemd units pass unset variables as empty strings, and clap would treat those as values.
pub(crate) fn env_name_unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        assert_eq!(parse_duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert!(parse_duration("soon").is_err());
    }

    #[test]
    fn sizes_are_parsed() {
        assert_eq!(parse_size("512M"), Ok(512 << 20));
        assert_eq!(parse_size("1.5GiB"), Ok(3 << 29));
        assert_eq!(parse_size("100"), Ok(100));
        for bad in ["", "x", "1X", "0", "-1", "9999999T"] {
            assert!(parse_size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn cpu_amounts_are_parsed() {
        assert_eq!(
            (parse_cpu_milli("2"), parse_cpu_milli("0.5"), parse_cpu_milli("250m")),
            (Ok(2000), Ok(500), Ok(250))
        );
        for bad in ["", "0", "m", "-1", "1e30"] {
            assert!(parse_cpu_milli(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn pairs_and_label_changes_are_parsed() {
        assert_eq!(parse_key_value("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(parse_key_value("=b").is_err() && parse_key_value("a").is_err());
        assert_eq!(parse_label_change("zone=a"), Ok(LabelChange::Set("zone".to_owned(), "a".to_owned())));
        assert_eq!(parse_label_change("zone-"), Ok(LabelChange::Remove("zone".to_owned())));
        assert!(parse_label_change("zone").is_err() && parse_label_change("-").is_err());
    }

    #[test]
    fn absolute_and_relative_times_are_parsed() {
        let now = Timestamp::from_second(1_000).unwrap();
        assert_eq!(parse_point_in_time_at("10s", now), Ok(990_000));
        assert_eq!(parse_point_in_time_at("1970-01-01T00:00:05Z", now), Ok(5_000));
        assert!(parse_point_in_time_at("yesterday", now).is_err());
    }

    #[test]
    fn event_ids_and_bare_indexes_are_parsed() {
        let full_id = EventPosition::Event { incarnation: 1, index: 42, ordinal: 3 };
        assert_eq!(parse_event_position("1.42.3"), Ok(full_id));
        assert_eq!(parse_event_position("42"), Ok(EventPosition::Index(42)));
        for bad in ["", "x", "1.2", "1.2.3.4", "-1", "1.2.x"] {
            assert!(parse_event_position(bad).is_err(), "{bad}");
        }
    }
}
