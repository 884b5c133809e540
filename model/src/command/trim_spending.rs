//! Keeps the table of spending within its bounds (P26).

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::reply::Reply;
use crate::row::RowKey;
use crate::spending::{Charge, Item, REPLAY_MS, Spending, charges};
use crate::state::State;
use crate::time::DAY_MS;
use crate::tx::Tx;

const ROWS_MAX: usize = 4096;

/// Proposed by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimSpending {
    /// Number of bill lines kept by day. Older ones are merged into one sum per project.
    pub charges_kept: u32,
}

impl TrimSpending {
    /// Whether it would remove anything.
    #[must_use]
    pub fn is_due(self, state: &State) -> bool {
        self.doomed(state).next().is_some()
    }

    fn doomed(self, state: &State) -> impl Iterator<Item = &Spending> {
        // Longer than any window, so no grant of such a meter still counts.
        let old = state.clock().age.minus(REPLAY_MS + 2 * DAY_MS);
        let dated = charges(state).filter(|charge| charge.day > 0).count();
        let mut excess = self.charges_kept as usize..dated;
        state.spending_below(String::new()).filter(move |row| match row {
            Spending::Budget(budget) => {
                let session = budget.scope.strip_prefix("session:").and_then(|id| id.parse().ok());
                session.is_some_and(|id| state.session(id).is_none())
            }
            Spending::Charge(charge) => charge.day > 0 && excess.next().is_some(),
            Spending::Limit(limit) => limit.seen_at < old,
            Spending::Meter(meter) => meter.changed_at < old && !meter.is_live(state),
            Spending::Prices(_) => false,
        })
    }
}

impl Body for TrimSpending {
    const NAME: &'static str = "trim_spending";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let doomed: Vec<_> = self.doomed(tx.state()).take(ROWS_MAX).cloned().collect();
        for row in doomed {
            tx.remove(RowKey::Spending(row.key()));
            if let Spending::Charge(Charge { project, item, usage, .. }) = row {
                let item = Item { account: String::new(), ..item };
                let sum = Charge { project, item, usage, ..Charge::default() }.on_top(tx.state());
                tx.put(Spending::Charge(sum).into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
