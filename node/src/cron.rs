//! Computes the next occurrence of a cron pattern, for commands that the cluster launches on a schedule.

use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use stratavore_model::{Millis, Rejected};

use crate::convert::id;
use crate::time_zone;

const PATTERN_BYTES_MAX: usize = 256;

/// Classic cron wants both day fields to match if one of them begins with `*`, and otherwise either. The parser takes either
/// unless the weekday begins with `+`. The mark is added to a new schedule's pattern, so that stored ones keep their days.
pub(crate) fn with_classic_days(pattern: &str) -> String {
    let mut fields: Vec<_> = pattern.split_whitespace().map(str::to_owned).collect();
    // A longer pattern begins with seconds.
    let day_field = if fields.len() > 5 { 3 } else { 2 };
    let Some([day, _, weekday, ..]) = fields.get_mut(day_field..) else { return pattern.into() };
    let (is_any, has_star) =
        (|field: &str| matches!(field, "*" | "?"), day.starts_with('*') || weekday.starts_with('*'));
    if !has_star || is_any(day) || is_any(weekday) || weekday.starts_with('+') {
        return pattern.into();
    }
    weekday.insert(0, '+');
    fields.join(" ")
}

/// The first time after `now` that matches `pattern` in the time zone `zone`, or `None` if there is none.
pub fn next_occurrence(pattern: &str, zone: &str, now: Millis) -> Result<Option<Millis>, Rejected> {
    let bad_pattern = |reason: String| {
        Rejected::bad_argument(
            "cron",
            format!("that is not a cron pattern: {reason}"),
            "write minute, hour, day, month and weekday, like '0 3 * * mon-fri'",
        )
    };
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(bad_pattern(format!("it has more than {PATTERN_BYTES_MAX} bytes")));
    }
    // When the clocks change for daylight saving time, behave like the classic Unix cron (Vixie cron). A pattern with a fixed
    // time of day fires exactly once on the day of the change. A pattern with a wildcard, such as `*/30 * * * *`, keeps firing at
    // its usual interval.
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
    let cron = parser.parse(pattern).map_err(|error| bad_pattern(error.to_string()))?;
    let zone = time_zone::find(zone)?;
    // `millis_to_proto` only converts the milliseconds to an `i64`.
    let now_unix_seconds = id::millis_to_proto(now) / 1000;
    let now = Timestamp::from_second(now_unix_seconds).ok().map(|now| now.to_zoned_datetime(zone));
    let includes_now = false;
    let next = now.and_then(|now| cron.find_next_occurrence(&now, includes_now).ok());
    Ok(next.and_then(|next| u64::try_from(next.timestamp().as_millisecond()).ok()).map(Millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often `pattern` fires in Berlin's time zone during `span`.
    fn count_occurrences(pattern: &str, span: [&str; 2]) -> usize {
        let [from, to] =
            span.map(|text| Millis(text.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs()));
        let from_and_occurrences =
            std::iter::successors(Some(from), |now| next_occurrence(pattern, "Europe/Berlin", *now).unwrap());
        from_and_occurrences.skip(1).take_while(|at| *at <= to).take(1000).count()
    }

    #[test]
    fn a_new_pattern_has_the_days_of_classic_cron_and_a_stored_one_keeps_its_own() {
        let february = ["2027-02-01T00:00+01", "2027-03-01T00:00+01"];
        for (pattern, classic, stored) in
            [("0 9 */1 * 3", 4, 28), ("0 9 */2 * 1", 2, 16), ("0 9 2 * 1", 5, 5), ("0 9 * * 1", 4, 4)]
        {
            let counts =
                [&with_classic_days(pattern), pattern].map(|pattern| count_occurrences(pattern, february));
            assert_eq!(counts, [classic, stored], "{pattern}");
        }
    }

    #[test]
    fn daylight_saving_changes_neither_skip_nor_repeat_occurrences() {
        for (day, hours_in_day) in [
            (["2027-03-28T00:00+01", "2027-03-29T00:00+02"], 23),
            (["2027-10-31T00:00+02", "2027-11-01T00:00+01"], 25),
        ] {
            assert_eq!(
                (count_occurrences("30 2 * * *", day), count_occurrences("*/30 * * * *", day)),
                (1, 2 * hours_in_day)
            );
        }
        // 30 February never occurs.
        assert_eq!(next_occurrence("0 0 30 2 *", "", Millis(1)), Ok(None));
    }
}
