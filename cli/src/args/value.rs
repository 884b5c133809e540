//! Parsers for option values on the command line: durations, sizes, CPU amounts, key-value pairs, times and event ids.

use std::env::VarError;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use stratavore_adapter::Kind;
pub(crate) use stratavore_settings::amount::{bytes, cpu_milli};

use jiff::Timestamp;

/// Parses a duration: `30s`, `1h 5m`, or a bare number of seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Duration::from_secs(seconds));
    }
    humantime::parse_duration(text).map_err(|error| format!("{error}; write it like 30s, 5m or 1h30m"))
}

/// Parses `key=value`. The value may contain further equal signs.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write it as KEY=VALUE".to_owned()),
    }
}

/// Parses an environment variable: `KEY=VALUE`, or `KEY` alone to pass on its value in this process.
pub(crate) fn env_var(text: &str) -> Result<(String, String), String> {
    if text.contains('=') {
        return pair(text);
    }
    match std::env::var(text) {
        Ok(value) => Ok((text.to_owned(), value)),
        Err(VarError::NotUnicode(_)) => {
            Err(format!("the value of {text} is not UTF-8, and only text can be passed on"))
        }
        Err(VarError::NotPresent) => Err(format!("{text} is not set here; write {text}=VALUE")),
    }
}

/// A change of labels: `key=value` sets, `key-` removes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LabelChange {
    Set(String, String),
    Remove(String),
}

/// Parses a [`LabelChange`].
pub(crate) fn label_change(text: &str) -> Result<LabelChange, String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok(LabelChange::Set(key.to_owned(), value.to_owned())),
        None if text.len() > 1 && text.ends_with('-') => {
            Ok(LabelChange::Remove(text.trim_end_matches('-').to_owned()))
        }
        _ => Err("write KEY=VALUE to set a label and KEY- to remove it".to_owned()),
    }
}

/// Parses an RFC 3339 time, or a duration such as `10m`, which means that long ago. Returns milliseconds since the Unix epoch.
pub(crate) fn point_in_time(text: &str) -> Result<i64, String> {
    point_in_time_at(text, Timestamp::now())
}

fn point_in_time_at(text: &str, now: Timestamp) -> Result<i64, String> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time.as_millisecond());
    }
    match duration(text) {
        Ok(ago) => {
            Ok(now.as_millisecond().saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)))
        }
        Err(_) => Err("write it like 10m (ago) or 2026-01-31T12:00:00Z".to_owned()),
    }
}

/// Converts an optional result of [`point_in_time`] for a request. There, 0 means that no time was given.
pub(crate) fn unix_ms(at: Option<i64>) -> u64 {
    at.and_then(|at| u64::try_from(at).ok()).unwrap_or(0)
}

/// A position in the event log, as given to `--since` and similar options. An event id has three parts: the cluster's incarnation,
/// the Raft log index, and the event's ordinal within that log entry. The incarnation is a number that each restore from a backup raises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventPosition {
    /// After exactly this event.
    Event { incarnation: u64, index: u64, ordinal: u32 },
    /// After all events of this index, in the cluster's current incarnation.
    Index(u64),
}

/// Parses `INDEX` or a full event id `INCARNATION.INDEX.ORDINAL`. Two numbers are rejected: that form identifies one start of a
/// runner, not an event.
pub(crate) fn event_position(text: &str) -> Result<EventPosition, String> {
    const HELP: &str = "write an event id like 1.42.0, or a bare index like 42";
    let number = |part: &str| part.parse::<u64>().map_err(|_| HELP.to_owned());
    match text.split('.').collect::<Vec<_>>().as_slice() {
        [index] => Ok(EventPosition::Index(number(index)?)),
        [incarnation, index, ordinal] => Ok(EventPosition::Event {
            incarnation: number(incarnation)?,
            index: number(index)?,
            ordinal: ordinal.parse().map_err(|_| HELP.to_owned())?,
        }),
        _ => Err(HELP.to_owned()),
    }
}

/// Parses the kind of a coding agent, such as `claude` or `codex`.
pub(crate) fn agent() -> impl TypedValueParser<Value = Kind> {
    PossibleValuesParser::new(Kind::ALL.map(Kind::name))
        // Only known names get this far, so the fallback is never used.
        .map(|name| Kind::parse(&name).unwrap_or(Kind::Command))
}

/// Returns `name` for clap's `env` attribute, or `None` if that variable is set but empty. Compose files and systemd units pass
/// unset variables as empty strings, and clap would treat those as values.
pub(crate) fn env_unless_empty(name: &'static str) -> Option<&'static str> {
    std::env::var_os(name).is_none_or(|value| !value.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        assert_eq!(duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert!(duration("soon").is_err());
    }

    #[test]
    fn sizes_are_parsed() {
        assert_eq!(bytes("512M"), Ok(512 << 20));
        assert_eq!(bytes("1.5GiB"), Ok(3 << 29));
        assert_eq!(bytes("100"), Ok(100));
        for bad in ["", "x", "1X", "0", "-1", "9999999T"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn cpu_amounts_are_parsed() {
        assert_eq!((cpu_milli("2"), cpu_milli("0.5"), cpu_milli("250m")), (Ok(2000), Ok(500), Ok(250)));
        for bad in ["", "0", "m", "-1", "1e30"] {
            assert!(cpu_milli(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn pairs_and_label_changes_are_parsed() {
        assert_eq!(pair("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(pair("=b").is_err() && pair("a").is_err());
        assert_eq!(label_change("zone=a"), Ok(LabelChange::Set("zone".to_owned(), "a".to_owned())));
        assert_eq!(label_change("zone-"), Ok(LabelChange::Remove("zone".to_owned())));
        assert!(label_change("zone").is_err() && label_change("-").is_err());
    }

    #[test]
    fn absolute_and_relative_times_are_parsed() {
        let now = Timestamp::from_second(1_000).unwrap();
        assert_eq!(point_in_time_at("10s", now), Ok(990_000));
        assert_eq!(point_in_time_at("1970-01-01T00:00:05Z", now), Ok(5_000));
        assert!(point_in_time_at("yesterday", now).is_err());
    }

    #[test]
    fn event_ids_and_bare_indexes_are_parsed() {
        let whole = EventPosition::Event { incarnation: 1, index: 42, ordinal: 3 };
        assert_eq!(event_position("1.42.3"), Ok(whole));
        assert_eq!(event_position("42"), Ok(EventPosition::Index(42)));
        for bad in ["", "x", "1.2", "1.2.3.4", "-1", "1.2.x"] {
            assert!(event_position(bad).is_err(), "{bad}");
        }
    }
}
