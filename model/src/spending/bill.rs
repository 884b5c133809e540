//! Copies lines of the bill out of the state, so that they can be summed without the state's lock.

use std::ops::Range;
use std::sync::Arc;

use super::{Charge, Spending};
use crate::state::State;

/// The bill's lines for a range of days, which are counted from 1970.
#[derive(Debug, Default)]
pub struct Bill(Vec<Arc<Spending>>);

impl Bill {
    #[must_use]
    pub fn for_days(state: &State, days: Range<u64>) -> Self {
        Self(lines(state, first_key_of(days.start), days.end).cloned().collect())
    }

    /// The selected lines, oldest day first.
    pub fn charges(&self) -> impl Iterator<Item = &Charge> {
        self.0.iter().filter_map(|row| as_charge(row))
    }
}

/// Makes a [`Bill`] in pages, between which the state can change.
#[derive(Debug)]
pub struct BillCopy {
    days: Range<u64>,
    bill: Bill,
    /// The key of [`oldest_daily_charge`] when the copy began.
    oldest_key: Option<String>,
}

impl BillCopy {
    #[must_use]
    pub fn new(days: Range<u64>) -> Self {
        Self { days, bill: Bill::default(), oldest_key: None }
    }

    /// Copies up to `lines_max` more lines, and returns the bill once it is whole.
    pub fn copy_page(&mut self, state: &State, lines_max: usize) -> Option<Bill> {
        // A trim merges the oldest lines into earlier ones. Going on after it would miss them or count them twice.
        let oldest_key = oldest_daily_charge(state).map(Charge::key);
        if oldest_key != self.oldest_key {
            (self.bill, self.oldest_key) = (Bill::default(), oldest_key);
        }
        let next_key =
            self.bill.0.last().map_or_else(|| first_key_of(self.days.start), |last| last.key() + "\0");
        let mut rest = lines(state, next_key, self.days.end);
        self.bill.0.extend(rest.by_ref().take(lines_max).cloned());
        rest.next().is_none().then(|| std::mem::take(&mut self.bill))
    }
}

/// The oldest line that has not been merged. Merged lines have the day 0.
#[must_use]
pub fn oldest_daily_charge(state: &State) -> Option<&Charge> {
    as_charge(lines(state, first_key_of(1), u64::MAX).next()?)
}

fn first_key_of(day: u64) -> String {
    format!("charge\0{day:012}")
}

fn lines(state: &State, first_key: String, end_day: u64) -> impl Iterator<Item = &Arc<Spending>> {
    state
        .spending_from(first_key)
        .take_while(move |row| as_charge(row).is_some_and(|charge| charge.day < end_day))
}

const fn as_charge(row: &Spending) -> Option<&Charge> {
    match row {
        Spending::Charge(charge) => Some(charge),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::command::TrimSpending;
    use crate::lab::Lab;
    use crate::spending::Usage;

    #[test]
    fn a_bill_that_is_copied_in_pages_is_whole_even_if_lines_are_merged_meanwhile() {
        for trim_after_pages in 0..4 {
            let mut lab = Lab::new();
            let usage = Usage { input: 1, ..Usage::default() };
            let line = |day| {
                Spending::Charge(Charge { day, project: "web".into(), usage, ..Charge::default() }).into()
            };
            lab.state = State::from_rows(lab.state.rows().chain((0..10).map(line)));
            let mut copy = BillCopy::new(0..u64::MAX);
            for _ in 0..trim_after_pages {
                assert!(copy.copy_page(&lab.state, 3).is_none());
            }
            lab.apply_as_system(Command::TrimSpending(TrimSpending { charges_kept: 4 })).unwrap();
            let bill = (0..2).find_map(|_| copy.copy_page(&lab.state, 3)).unwrap();
            assert_eq!(Vec::from_iter(bill.charges().map(|charge| charge.usage.input)), [6, 1, 1, 1, 1]);
        }
    }
}
