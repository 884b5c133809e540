//! The replicated command `TrimSpending` limits the size of the table that records what coding agents spend on language models
//! (rule P26 in docs/internals/protocol.md). The command treats the rows as follows:
//!
//! - A `Charge` is one line of the bill, for one day. The oldest lines are merged.
//! - A session's `Budget` is removed once that session and all its descendants no longer exist.
//! - A `Limit` holds the rate limits that a model provider last reported. It is removed when it is old.
//! - A `Meter` holds what a session used during one run of its coding agent, and its grants. It is removed when it is old and the
//!   coding agent has ended.
//! - `Prices` holds the prices of models. It is never removed.

use std::collections::BTreeSet;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::spending::{Charge, Item, METER_RETENTION_MS, Spending, bound_descendants, charges};
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::DAY_MS;

/// The maximum number of rows that one command removes.
const ROWS_MAX: usize = 4096;

/// Removes or merges old rows of the spending table. The Raft leader proposes this command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimSpending {
    /// How many daily lines of the bill to keep. Older lines are merged into per-project totals.
    pub charges_kept: u32,
}

impl TrimSpending {
    /// Whether applying this command would remove any row.
    #[must_use]
    pub fn is_due(self, state: &State) -> bool {
        self.removable_rows(state).next().is_some()
    }

    fn removable_rows(self, state: &State) -> impl Iterator<Item = &Spending> {
        // The cluster has a separate clock that decides when data is old enough to delete (rule P4).
        let now = state.clock().retention_now;
        // A meter or limit is old if it was last updated before `cutoff`. `METER_RETENTION_MS` is 30 days, so `cutoff` is 32
        // days ago, which is more than any month. So an old meter's grants have expired, and it is safe to remove them:
        // a grant is valid only until its budget's period ends, and even a monthly period has ended since `cutoff`.
        let cutoff = now.minus(METER_RETENTION_MS + 2 * DAY_MS);
        // Merged lines have the day 0 and come first. The other lines are many, so only those that must go are visited.
        let merged_lines = charges(state).take_while(|charge| charge.day == 0).count();
        let excess = (state.charge_count() - merged_lines).saturating_sub(self.charges_kept as usize);
        let of_kind = |kind: &str| state.spending_with_prefix(format!("{kind}\0"));
        let oldest_lines = of_kind("charge").skip(merged_lines).take(excess);
        let rows = of_kind("budget").chain(oldest_lines).chain(of_kind("limit")).chain(of_kind("meter"));
        let ancestors: BTreeSet<_> =
            bound_descendants(state).flat_map(|session| session.spec.ancestors().iter().copied()).collect();
        rows.filter(move |row| match row {
            Spending::Budget(budget) => {
                let session = budget.scope.strip_prefix("session:").and_then(|id| id.parse().ok());
                session.is_some_and(|id| state.session(id).is_none() && !ancestors.contains(&id))
            }
            Spending::Charge(_) => true,
            Spending::Limit(limit) => limit.seen_at < cutoff,
            Spending::Meter(meter) => meter.changed_at < cutoff && !meter.is_live(state),
            Spending::Prices(_) => false,
        })
    }
}

impl CommandHandler for TrimSpending {
    const NAME: &'static str = "trim_spending";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let removable: Vec<_> = self.removable_rows(tx.state()).take(ROWS_MAX).cloned().collect();
        for row in removable {
            tx.remove(RowKey::Spending(row.key()));
            if let Spending::Charge(Charge { project, item, usage, .. }) = row {
                // Add the line to its project's merged line, which has no day, person, host or provider account. `added_to_bill`
                // returns the sum of the new line and the existing merged line.
                let item = Item { account: String::new(), ..item };
                let sum = Charge { project, item, usage, ..Charge::default() }.added_to_bill(tx.state());
                tx.put(Spending::Charge(sum).into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
