//! The replicated command `RenewBudgets` begins a new period for budgets (rule S10 in docs/internals/protocol.md). A *window* is the start
//! and end time of one period. The command carries the new window, because nodes with different time zone data might compute
//! different windows.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::spending::{Budget, Period, Spending, Window, budgets};

/// Resets every budget that has the given `period` and `time_zone` and whose window has ended. Applying the command a second time
/// changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewBudgets {
    /// The length of the period, such as a day.
    pub period: Period,
    pub time_zone: String,
    /// The new window. The command has no effect unless this window contains the current time.
    pub window: Window,
}

impl CommandHandler for RenewBudgets {
    const NAME: &'static str = "renew_budgets";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let now = tx.now();
        let needs_renewal = |budget: &&Budget| {
            budget.period == self.period
                && budget.time_zone == self.time_zone
                && !budget.window.contains(now)
                && self.window.contains(now)
        };
        let any_scope = None;
        let expired: Vec<_> = budgets(tx.state(), any_scope).filter(needs_renewal).cloned().collect();
        for budget in expired {
            if budget.spent > 0 {
                Budget::emit_event(&budget.scope, tx, EventKind::BudgetRenewed, &budget.to_string());
            }
            // `reset_at` invalidates all existing grants by storing a new Raft log position in the budget. `tx.epoch()` is this
            // command's log position.
            let log_position = tx.epoch();
            let renewed = Budget { window: self.window, ..budget.reset_at(log_position) };
            tx.put(Spending::Budget(renewed).into());
        }
        Ok(Success::done(Reply::Done))
    }
}
