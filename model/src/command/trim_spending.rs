//! The replicated command `TrimSpending` keeps the spending table bounded (rule P26 in docs/protocol.md). It merges old lines of the bill,
//! and removes old meters, old rate limits and the budgets of sessions that are gone. A meter is the row with the usage and grants of one
//! epoch (one start) of a session. A grant is a part of a budget that a host may spend without asking again. A line of the bill
//! is a `Charge`.

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::reply::Reply;
use crate::row::RowKey;
use crate::spending::{Charge, Item, REPLAY_MS, Spending, charges};
use crate::state::State;
use crate::time::DAY_MS;
use crate::tx::Tx;

/// The most rows that one command removes.
const ROWS_MAX: usize = 4096;

/// The leader proposes this command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimSpending {
    /// How many daily lines of the bill to keep. Older ones are merged into sums for each project.
    pub charges_kept: u32,
}

impl TrimSpending {
    /// Whether it would remove anything.
    #[must_use]
    pub fn is_due(self, state: &State) -> bool {
        self.removable(state).next().is_some()
    }

    fn removable(self, state: &State) -> impl Iterator<Item = &Spending> {
        // `age` is the clock by which old data is deleted, and `REPLAY_MS` is the least time for which a meter must be kept. That is longer
        // than any budget period once two days are added, so no grant of such an old meter is still valid.
        let cutoff = state.clock().age.minus(REPLAY_MS + 2 * DAY_MS);
        // Day 0 marks a merged line.
        let daily_lines = charges(state).filter(|charge| charge.day > 0).count();
        // This range yields one item for each daily line too many.
        let mut excess = self.charges_kept as usize..daily_lines;
        state.spending_with_prefix(String::new()).filter(move |row| match row {
            Spending::Budget(budget) => {
                let session = budget.scope.strip_prefix("session:").and_then(|id| id.parse().ok());
                session.is_some_and(|id| state.session(id).is_none())
            }
            Spending::Charge(charge) => charge.day > 0 && excess.next().is_some(),
            Spending::Limit(limit) => limit.seen_at < cutoff,
            Spending::Meter(meter) => meter.changed_at < cutoff && !meter.is_live(state),
            Spending::Prices(_) => false,
        })
    }
}

impl CommandHandler for TrimSpending {
    const NAME: &'static str = "trim_spending";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let removable: Vec<_> = self.removable(tx.state()).take(ROWS_MAX).cloned().collect();
        for row in removable {
            tx.remove(RowKey::Spending(row.key()));
            if let Spending::Charge(Charge { project, item, usage, .. }) = row {
                // Add the line to its project's merged line, which has no day, person, host or account.
                let item = Item { account: String::new(), ..item };
                let sum = Charge { project, item, usage, ..Charge::default() }.added_to_bill(tx.state());
                tx.put(Spending::Charge(sum).into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
