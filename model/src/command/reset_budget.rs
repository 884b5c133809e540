//! The replicated command `ResetBudget`, which implements `stratavore budget reset` and `stratavore budget remove`. A reset
//! sets the amount counted against the budget to zero, but keeps the history of what was spent.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::limits::truncate_text;
use crate::spending::{Budget, Period, Spending, Unit, budgets};
use crate::state::canonical::Format;
use crate::state::row::RowKey;

/// Resets the spending of a scope's budgets, or removes the budgets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ResetBudget {
    /// Selects the budgets of this scope. A scope, such as `global` or `project:NAME`, says whose spending a budget counts.
    pub scope: String,
    /// Selects the budgets of this period. `None` selects all periods.
    pub period: Option<Period>,
    /// Selects the budgets that are measured in this unit. `None` selects all units.
    pub unit: Option<Unit>,
    /// Whether the budgets are removed instead of reset.
    pub remove: bool,
}

impl CommandHandler for ResetBudget {
    const NAME: &'static str = "reset_budget";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    /// The cluster compares this hash to recognise a retry of the request.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("scope", [&self.scope]);
        audit.add_quoted("period", self.period.map(Period::as_str));
        audit.add_quoted("unit", self.unit.map(Unit::as_str));
        audit.add("removed", self.remove);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let is_selected = |budget: &&Budget| {
            self.period.is_none_or(|period| period == budget.period)
                && self.unit.is_none_or(|unit| unit == budget.unit)
        };
        let selected: Vec<_> = budgets(tx.state(), Some(&self.scope)).filter(is_selected).cloned().collect();
        if selected.is_empty() {
            let message = format!("scope {:?} has no such budget", truncate_text(&self.scope));
            return Err(Rejected::new(Code::BudgetNotFound, message, "stratavore budget status"));
        }
        for budget in selected {
            let kind = if self.remove { EventKind::BudgetRemoved } else { EventKind::BudgetRenewed };
            Budget::emit_event(&self.scope, tx, kind, &budget.to_string());
            if self.remove {
                tx.remove(RowKey::Spending(budget.key()));
            } else {
                // `Tx::epoch` returns this command's position in the Raft log. The budget records it as the point of the reset.
                let log_position = tx.epoch();
                let reset_budget = budget.reset_at(log_position);
                tx.put(Spending::Budget(reset_budget).into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
