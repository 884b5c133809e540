//! A budget period is over (S10). The entry carries the next one, since nodes may differ in their time zone data.

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::reply::Reply;
use crate::spending::{Budget, Period, Spending, Window, budgets};
use crate::tx::Tx;

/// Sets this window on every budget of this period and zone whose window has passed. May be applied twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewBudgets {
    pub period: Period,
    pub time_zone: String,
    pub window: Window,
}

impl Body for RenewBudgets {
    const NAME: &'static str = "renew_budgets";
    const WHO: Who = Who::Nodes;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let now = tx.now();
        let is_due = |it: &&Budget| {
            it.period == self.period
                && it.time_zone == self.time_zone
                && !it.window.contains(now)
                && self.window.contains(now)
        };
        let due: Vec<_> = budgets(tx.state(), None).filter(is_due).cloned().collect();
        for budget in due {
            if budget.spent > 0 {
                Budget::event(&budget.scope, tx, EventKind::BudgetRenewed, &budget.to_string());
            }
            let fresh = Budget { window: self.window, ..budget.zeroed(tx.epoch()) };
            tx.put(Spending::Budget(fresh).into());
        }
        Ok(Success::done(Reply::Done))
    }
}
