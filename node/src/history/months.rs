//! The monthly partitions of the `events` table in Postgres. Months are in UTC.

use std::collections::BTreeSet;

use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use stratavore_model::{Millis, RecordedEvent};

/// A calendar month. Each month has its own partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Month {
    year: i16,
    month: i8,
}

impl Month {
    /// The month that contains `at`. A time after the year 9999 gives the last month of that year.
    pub(crate) fn of(at: Millis) -> Self {
        let time = i64::try_from(at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let day = time.map_or(Date::MAX, |time| time.to_zoned_datetime(TimeZone::UTC).date());
        Self { year: day.year(), month: day.month() }
    }

    /// The months in which these events happened.
    pub(crate) fn distinct_for_events(events: &[RecordedEvent]) -> BTreeSet<Self> {
        events.iter().map(|event| Self::of(event.at)).collect()
    }

    /// The following month. The last month of the year 9999 is its own successor.
    pub(crate) fn next(self) -> Self {
        match self.month {
            12 if self.year < Date::MAX.year() => Self { year: self.year + 1, month: 1 },
            12 => self,
            month => Self { month: month + 1, ..self },
        }
    }

    /// The name of this month's partition. [`Self::create_partition_sql`] adds a suffix if the name is in use.
    pub(crate) fn partition_name(self) -> String {
        format!("events_{:04}_{:02}", self.year, self.month)
    }

    /// The SQL that creates this month's partition. `used_names` lists the table names that are in use, for example by a detached
    /// partition.
    ///
    /// The table is created first and attached afterwards. Unlike `CREATE TABLE … PARTITION OF`, these two steps neither wait for
    /// readers nor block them.
    pub(crate) fn create_partition_sql(self, used_names: &[String]) -> String {
        let Self { year, month } = self;
        let first_day = date(year, month, 1);
        let upper_bound = first_day
            .last_of_month()
            .tomorrow()
            .map_or_else(|_| "MAXVALUE".to_owned(), |next| format!("'{next} 00:00:00+00'"));
        let mut name = self.partition_name();
        while used_names.contains(&name) {
            name.push_str("_again");
        }
        format!(
            "CREATE TABLE {name} (LIKE events INCLUDING ALL); ALTER TABLE events ATTACH PARTITION {name} \
             FOR VALUES FROM ('{first_day} 00:00:00+00') TO ({upper_bound})"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_begins_at_midnight_utc_and_ends_where_the_next_begins() {
        let at = |text: &str| Millis(text.parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64);
        assert_eq!(Month::of(at("2026-11-30T23:59:59.999Z")), Month { year: 2026, month: 11 });
        assert_eq!(Month::of(at("2026-12-01T00:00:00Z")), Month { year: 2026, month: 12 });
        assert_eq!(
            Month { year: 2026, month: 12 }.create_partition_sql(&[]),
            "CREATE TABLE events_2026_12 (LIKE events INCLUDING ALL); ALTER TABLE events ATTACH PARTITION events_2026_12 \
             FOR VALUES FROM ('2026-12-01 00:00:00+00') TO ('2027-01-01 00:00:00+00')"
        );
        assert_eq!(Month { year: 2026, month: 12 }.next(), Month { year: 2027, month: 1 });
        assert!(Month::of(Millis(u64::MAX)).create_partition_sql(&[]).ends_with("TO (MAXVALUE)"));
    }
}
