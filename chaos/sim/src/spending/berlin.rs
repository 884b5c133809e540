//! The checker's calendar: Berlin in 2027, written by hand so that it shares no bug with the nodes' calendar.

use stratavore_model::DAY_MS;
use stratavore_model::spending::Period;

pub(super) const ZONE: &str = "Europe/Berlin";
pub(super) const HOUR: u64 = 3_600_000;

/// 1 January 2027, in days since 1970.
const FIRST_DAY: u64 = 20_819;
/// Days of the year, from 0, on which the months after January begin.
pub(super) const MONTHS: [u64; 12] = [31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334, 365];
/// 28 March and 31 October.
pub(super) const CHANGE_DAYS: [u64; 2] = [86, 303];

/// The time of the daylight saving change on `day`: 01:00 UTC.
pub(super) const fn change(day: u64) -> u64 {
    (FIRST_DAY + day) * DAY_MS + HOUR
}

fn offset(at: u64) -> u64 {
    if (change(CHANGE_DAYS[0])..change(CHANGE_DAYS[1])).contains(&at) { 2 * HOUR } else { HOUR }
}

pub(super) fn day_of(at: u64) -> u64 {
    (at + offset(at)) / DAY_MS - FIRST_DAY
}

pub(super) fn midnight(day: u64) -> u64 {
    let in_utc = (FIRST_DAY + day) * DAY_MS;
    in_utc - offset(in_utc)
}

/// When a day's clocks first show 02:30, or skip it.
pub(super) fn half_past_two(day: u64) -> u64 {
    if day == CHANGE_DAYS[0] { change(day) } else { midnight(day) + 5 * HOUR / 2 }
}

/// Numbers the budget periods: two instants get the same number if they lie in the same period.
pub(super) fn number(period: Period, at: u64) -> u64 {
    match period {
        Period::Total => 0,
        Period::Hourly => at / HOUR,
        Period::Daily => day_of(at),
        // The year begins on a Friday.
        Period::Weekly => (day_of(at) + 4) / 7,
        Period::Monthly => MONTHS.iter().filter(|first| **first <= day_of(at)).count() as u64,
    }
}

pub(super) fn format_time(at: u64) -> String {
    let ms = (at + offset(at)) % DAY_MS;
    format!(
        "day {} {:02}:{:02}:{:02}.{:03}",
        day_of(at),
        ms / HOUR,
        ms / 60_000 % 60,
        ms / 1000 % 60,
        ms % 1000
    )
}
