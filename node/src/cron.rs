//! The next occurrence of a cron pattern.

use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use stratavore_model::{Millis, Rejected};

use crate::convert::id;
use crate::time_zone;

const PATTERN_BYTES_MAX: usize = 256;

/// The first time after `now`; none if there is no more.
pub fn next(pattern: &str, zone: &str, now: Millis) -> Result<Option<Millis>, Rejected> {
    let wrong = |why: String| {
        Rejected::bad_argument(
            "cron",
            format!("that is no cron pattern: {why}"),
            "write minute, hour, day, month and weekday, like '0 3 * * mon-fri'",
        )
    };
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(wrong(format!("it has more than {PATTERN_BYTES_MAX} bytes")));
    }
    // As Vixie cron at a change of the clocks.
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
    let cron = parser.parse(pattern).map_err(|error| wrong(error.to_string()))?;
    let zone = time_zone::find(zone)?;
    let now = Timestamp::from_second(id::millis(now) / 1000).ok().map(|now| now.to_zoned_datetime(zone));
    let next = now.and_then(|now| cron.find_next_occurrence(&now, false).ok());
    Ok(next.and_then(|next| u64::try_from(next.timestamp().as_millisecond()).ok()).map(Millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often it fires in Berlin from the first instant up to the second.
    fn times(pattern: &str, span: [&str; 2]) -> usize {
        let [from, to] =
            span.map(|text| Millis(text.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs()));
        let all = std::iter::successors(Some(from), |now| next(pattern, "Europe/Berlin", *now).unwrap());
        all.skip(1).take_while(|at| *at <= to).take(1000).count()
    }

    #[test]
    fn a_time_of_day_comes_once_a_day_and_an_interval_goes_on_through_both_changes_of_the_clocks() {
        for (day, hours) in [
            (["2027-03-28T00:00+01", "2027-03-29T00:00+02"], 23),
            (["2027-10-31T00:00+02", "2027-11-01T00:00+01"], 25),
        ] {
            assert_eq!((times("30 2 * * *", day), times("*/30 * * * *", day)), (1, 2 * hours));
        }
        assert_eq!(next("0 0 30 2 *", "", Millis(1)), Ok(None));
    }
}
