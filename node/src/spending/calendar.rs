//! Computes when the periods of spending budgets begin and end. A [`Period`] is a unit such as a day or a month, and a [`Window`]
//! holds the start and end of one particular period in a time zone. The replicated state machine does no calendar arithmetic, so
//! the node computes each window and includes it in the command that it proposes.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use stratavore_model::command::RenewBudgets;
use stratavore_model::spending::{self, Period, Window};
use stratavore_model::{Millis, Rejected, State};

use crate::convert::id;
use crate::time_zone;

/// Returns the start and end of the period that contains `now`. Weeks begin on Monday.
pub fn period_containing(period: Period, zone: &str, now: Millis) -> Result<Window, Rejected> {
    period_in_zone(period, &time_zone::find(zone)?, now).map_err(|error| {
        Rejected::bad_argument(
            "period",
            format!("cannot compute the start and end of the period: {error}"),
            "check the clocks of the nodes",
        )
    })
}

fn period_in_zone(period: Period, zone: &TimeZone, now: Millis) -> Result<Window, jiff::Error> {
    // jiff takes the time as an `i64`, as protobuf does, so the conversion for protobuf serves here too.
    let local = Timestamp::from_millisecond(id::millis_to_proto(now))?.to_zoned_datetime(zone.clone());
    let today = local.date();
    let (first_day, length) = match period {
        // Find the start of the hour by subtracting the minutes and seconds from `now`. This way, when the clocks go back at the
        // end of daylight saving time, the repeated hour is a separate period.
        Period::Hourly => {
            let seconds_into_hour =
                u64::from(local.minute().unsigned_abs()) * 60 + u64::from(local.second().unsigned_abs());
            let since = now.minus(seconds_into_hour * 1000 + now.0 % 1000);
            return Ok(Window { since, until: since.plus(3_600_000) });
        }
        Period::Daily => (today, 1.day()),
        Period::Weekly => (today.checked_sub(today.weekday().to_monday_zero_offset().days())?, 1.week()),
        Period::Monthly => (today.first_of_month(), 1.month()),
        // A total budget has a single period that never ends.
        Period::Total => return Ok(Window::TOTAL),
    };
    let start_of = |day: jiff::civil::Date| {
        day.to_zoned_datetime(zone.clone())
            .map(|time| Millis(time.timestamp().as_millisecond().try_into().unwrap_or(0)))
    };
    Ok(Window { since: start_of(first_day)?, until: start_of(first_day.checked_add(length)?)? })
}

/// Returns the commands that start a new period for the budgets whose period does not contain `now`. There is one command for
/// each combination of period and time zone.
pub fn due_renewals(state: &State, now: Millis) -> Vec<RenewBudgets> {
    let mut commands: Vec<RenewBudgets> = Vec::new();
    for budget in spending::budgets(state, None).filter(|budget| !budget.window.contains(now)) {
        let (period, time_zone) = (budget.period, budget.time_zone.clone());
        if commands.iter().any(|other| other.period == period && other.time_zone == time_zone) {
            continue;
        }
        // If this node does not know the time zone, the new period starts now and is as long as the last one. The alternatives
        // are worse: without a renewal, a used-up budget would block spending forever, and a period in UTC could end within hours
        // and so reset the budget twice.
        let window = period_containing(period, &time_zone, now).unwrap_or_else(|_| {
            tracing::warn!(
                time_zone,
                "unknown time zone, so a budget's next period is as long as its last; install tzdata"
            );
            Window { since: now, until: now.plus(budget.window.until.since(budget.window.since)) }
        });
        commands.push(RenewBudgets { period, time_zone, window });
    }
    commands
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Walks through the periods in the 365 days from `start`, and checks that there are no gaps between them. Returns pairs of a
    /// length in hours and the number of periods with that length.
    fn count_period_lengths(period: Period, zone: &str, start: &str) -> Vec<(u64, u32)> {
        let start = Millis(start.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs());
        let (mut now, mut lengths) = (start, BTreeMap::new());
        while now.since(start) < 365 * stratavore_model::DAY_MS {
            let current = period_containing(period, zone, now).unwrap();
            assert_eq!(
                (current.since, period_containing(period, zone, current.until.minus(1)).unwrap()),
                (now, current)
            );
            *lengths.entry(current.until.since(now) / 3_600_000).or_default() += 1;
            now = current.until;
        }
        lengths.into_iter().collect()
    }

    #[test]
    fn periods_follow_each_other_without_a_gap_across_daylight_saving_changes() {
        let berlin = |period| count_period_lengths(period, "Europe/Berlin", "2018-01-01T00:00+01");
        assert_eq!(berlin(Period::Hourly), [(1, 8760)]);
        assert_eq!(berlin(Period::Daily), [(23, 1), (24, 363), (25, 1)]);
        assert_eq!(berlin(Period::Weekly), [(167, 1), (168, 51), (169, 1)]);
        assert_eq!(berlin(Period::Monthly), [(672, 1), (720, 4), (743, 1), (744, 5), (745, 1)]);
        // In Sao Paulo, daylight saving time began at midnight, so one day had no 00:00. The days still have the same lengths as
        // in Berlin.
        assert_eq!(
            count_period_lengths(Period::Daily, "America/Sao_Paulo", "2018-01-01T00:00-02"),
            berlin(Period::Daily)
        );
        // This zone's offset from UTC is not a whole number of hours.
        assert_eq!(
            count_period_lengths(Period::Hourly, "Asia/Kathmandu", "2018-01-01T00:00+05:45"),
            [(1, 8760)]
        );
    }
}
