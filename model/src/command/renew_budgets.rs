//! The replicated command `RenewBudgets` begins a new period for budgets (rule S10 in docs/protocol.md). A budget limits the tokens or
//! dollars spent in a period, such as a day. The entry carries the new period's start and end (its window), because nodes may have
//! different time zone data.

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::reply::Reply;
use crate::spending::{Budget, Period, Spending, Window, budgets};
use crate::tx::Tx;

/// Resets every budget with this period and time zone whose window has passed. It is safe to apply twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewBudgets {
    pub period: Period,
    pub time_zone: String,
    pub window: Window,
}

impl CommandHandler for RenewBudgets {
    const NAME: &'static str = "renew_budgets";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let now = tx.now();
        let is_due = |budget: &&Budget| {
            budget.period == self.period
                && budget.time_zone == self.time_zone
                && !budget.window.contains(now)
                && self.window.contains(now)
        };
        let due: Vec<_> = budgets(tx.state(), None).filter(is_due).cloned().collect();
        for budget in due {
            if budget.spent > 0 {
                Budget::event(&budget.scope, tx, EventKind::BudgetRenewed, &budget.to_string());
            }
            // Hosts may spend granted parts of a budget without asking. Recording this log position invalidates the earlier grants.
            let log_position = tx.epoch();
            let fresh = Budget { window: self.window, ..budget.zeroed(log_position) };
            tx.put(Spending::Budget(fresh).into());
        }
        Ok(Success::done(Reply::Done))
    }
}
