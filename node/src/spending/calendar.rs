//! Computes when the periods of spending budgets begin and end. A period is an hour, day, week or month in a
//! time zone. The replicated state machine has no calendar, so the node puts the result into its commands.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use stratavore_model::command::RenewBudgets;
use stratavore_model::spending::{self, Period, Window};
use stratavore_model::{Millis, Rejected, State};

use crate::convert::id;
use crate::time_zone;

/// The start and end of the period that contains `now`. Weeks begin on Monday.
pub fn window(period: Period, zone: &str, now: Millis) -> Result<Window, Rejected> {
    window_in(period, &time_zone::find(zone)?, now).map_err(|error| {
        Rejected::bad_argument(
            "period",
            format!("the period has no end: {error}"),
            "check the clocks of the nodes",
        )
    })
}

fn window_in(period: Period, zone: &TimeZone, now: Millis) -> Result<Window, jiff::Error> {
    // `id::millis` only converts the time to an `i64`.
    let local = Timestamp::from_millisecond(id::millis(now))?.to_zoned_datetime(zone.clone());
    let today = local.date();
    let (first_day, length) = match period {
        // Count back by the minutes and seconds, so that an hour that daylight saving time repeats is a
        // period of its own.
        Period::Hourly => {
            let seconds =
                u64::from(local.minute().unsigned_abs()) * 60 + u64::from(local.second().unsigned_abs());
            let since = now.minus(seconds * 1000 + now.0 % 1000);
            return Ok(Window { since, until: since.plus(3_600_000) });
        }
        Period::Daily => (today, 1.day()),
        Period::Weekly => (today.checked_sub(today.weekday().to_monday_zero_offset().days())?, 1.week()),
        Period::Monthly => (today.first_of_month(), 1.month()),
        Period::Total => return Ok(Window::TOTAL),
    };
    let start_of = |day: jiff::civil::Date| {
        day.to_zoned_datetime(zone.clone())
            .map(|time| Millis(time.timestamp().as_millisecond().try_into().unwrap_or(0)))
    };
    Ok(Window { since: start_of(first_day)?, until: start_of(first_day.checked_add(length)?)? })
}

/// The commands that start a new period for the budgets whose period does not contain `now`: one for each
/// combination of period and time zone.
pub fn renewals(state: &State, now: Millis) -> Vec<RenewBudgets> {
    let mut due: Vec<RenewBudgets> = Vec::new();
    for budget in spending::budgets(state, None).filter(|budget| !budget.window.contains(now)) {
        let (period, time_zone) = (budget.period, budget.time_zone.clone());
        if due.iter().any(|other| other.period == period && other.time_zone == time_zone) {
            continue;
        }
        // If this node lacks the time zone, reuse the length of the last period. Not renewing would block
        // spending for good, and using UTC could grant a second budget within hours.
        let window = window(period, &time_zone, now).unwrap_or_else(|_| {
            tracing::warn!(
                time_zone,
                "unknown time zone, so a budget's next period is as long as its last; install tzdata"
            );
            Window { since: now, until: now.plus(budget.window.until.since(budget.window.since)) }
        });
        due.push(RenewBudgets { period, time_zone, window });
    }
    due
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Walks through the periods of the 365 days from `first`. Returns each length that occurs, in hours, with its number of periods.
    fn lengths(period: Period, zone: &str, first: &str) -> Vec<(u64, u32)> {
        let first = Millis(first.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs());
        let (mut now, mut lengths) = (first, BTreeMap::new());
        while now.since(first) < 365 * stratavore_model::DAY_MS {
            let found = window(period, zone, now).unwrap();
            assert_eq!((found.since, window(period, zone, found.until.minus(1)).unwrap()), (now, found));
            *lengths.entry(found.until.since(now) / 3_600_000).or_default() += 1;
            now = found.until;
        }
        lengths.into_iter().collect()
    }

    #[test]
    fn periods_follow_each_other_without_a_gap_over_both_clock_changes() {
        let berlin = |period| lengths(period, "Europe/Berlin", "2018-01-01T00:00+01");
        assert_eq!(berlin(Period::Hourly), [(1, 8760)]);
        assert_eq!(berlin(Period::Daily), [(23, 1), (24, 363), (25, 1)]);
        assert_eq!(berlin(Period::Weekly), [(167, 1), (168, 51), (169, 1)]);
        assert_eq!(berlin(Period::Monthly), [(672, 1), (720, 4), (743, 1), (744, 5), (745, 1)]);
        // In this zone, daylight saving time began at midnight, so one day had no 00:00.
        assert_eq!(lengths(Period::Daily, "America/Sao_Paulo", "2018-01-01T00:00-02"), berlin(Period::Daily));
        assert_eq!(lengths(Period::Hourly, "Asia/Kathmandu", "2018-01-01T00:00+05:45"), [(1, 8760)]);
    }
}
