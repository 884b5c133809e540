//! `stratavore budget reset` and `remove`. The bill stays as it is.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::limits::bounded;
use crate::reply::{Code, Rejected, Reply};
use crate::row::RowKey;
use crate::spending::{Budget, Period, Spending, Unit, budgets};
use crate::tx::Tx;

/// Resets the spending of a scope's budgets, or removes the budgets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ResetBudget {
    pub scope: String,
    /// None: any.
    pub period: Option<Period>,
    pub unit: Option<Unit>,
    pub remove: bool,
}

impl Body for ResetBudget {
    const NAME: &'static str = "reset_budget";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.words("scope", [&self.scope]);
        audit.words("period", self.period.map(Period::as_str));
        audit.words("unit", self.unit.map(Unit::as_str));
        audit.add("removed", self.remove);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let is_meant = |it: &&Budget| {
            self.period.is_none_or(|period| period == it.period)
                && self.unit.is_none_or(|unit| unit == it.unit)
        };
        let meant: Vec<_> = budgets(tx.state(), Some(&self.scope)).filter(is_meant).cloned().collect();
        if meant.is_empty() {
            let message = format!("scope {:?} has no such budget", bounded(&self.scope));
            return Err(Rejected::new(Code::BudgetNotFound, message, "stratavore budget status"));
        }
        for budget in meant {
            let kind = if self.remove { EventKind::BudgetRemoved } else { EventKind::BudgetRenewed };
            Budget::event(&self.scope, tx, kind, &budget.to_string());
            if self.remove {
                tx.remove(RowKey::Spending(budget.key()));
            } else {
                let fresh = budget.zeroed(tx.epoch());
                tx.put(Spending::Budget(fresh).into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
