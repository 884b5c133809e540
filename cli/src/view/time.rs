//! Formats times, ages and durations for the output.

use jiff::Timestamp;

/// Formats a time as RFC 3339 in UTC with milliseconds. Returns `None` for 0, which means that the time is not known.
pub(crate) fn format_rfc3339(unix_ms: i64) -> Option<String> {
    if unix_ms == 0 {
        return None;
    }
    let time = Timestamp::from_millisecond(unix_ms).ok()?;
    Some(format!("{time:.3}"))
}

/// Formats the time that has passed since `unix_ms`, like [`format_duration`]. Returns `-` for 0, which means that the time is
/// not known.
pub(crate) fn format_age(unix_ms: i64) -> String {
    if unix_ms == 0 {
        return "-".to_owned();
    }
    format_duration(Timestamp::now().as_millisecond().saturating_sub(unix_ms))
}

/// Formats the time that remains until `unix_ms`, like [`format_duration`], but first rounds up to whole seconds. Returns `0s`
/// for a past time.
pub(crate) fn format_time_until(unix_ms: i64) -> String {
    format_duration(unix_ms.saturating_sub(Timestamp::now().as_millisecond()).saturating_add(999))
}

/// Formats a duration in the largest unit that fits, rounded down: `5s`, `3m`, `2h` or `4d`. A negative duration gives `0s`.
pub(crate) fn format_duration(ms: i64) -> String {
    let seconds = ms.max(0) / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rfc3339_or_unknown() {
        assert_eq!(format_rfc3339(1_700_000_000_123).unwrap(), "2023-11-14T22:13:20.123Z");
        assert_eq!(format_rfc3339(1_700_000_000_000).unwrap(), "2023-11-14T22:13:20.000Z");
        assert_eq!(format_rfc3339(0), None);
        assert_eq!(format_rfc3339(i64::MAX), None);
    }

    #[test]
    fn a_duration_is_shown_in_a_single_unit() {
        let texts = [0, 59_999, 60_000, 7_200_000, 200_000_000, -5].map(format_duration);
        assert_eq!(texts, ["0s", "59s", "1m", "2h", "2d", "0s"]);
    }
}
