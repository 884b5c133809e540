//! The replicated command `SetBudget`, behind `stratavore budget set`.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::limits::truncate_text;
use crate::session;
use crate::spending::{
    AMOUNT_MAX, Action, Bill, Budget, Charge, GLOBAL, Period, Spending, Unit, Window, bound_descendant,
    budgets,
};
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::time::DAY_MS;

const BUDGETS_MAX: usize = 10_000;

/// Creates a budget, or changes the budget that has the same scope, period and unit. A changed budget keeps the amount spent so
/// far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetBudget {
    pub scope: String,
    pub period: Period,
    pub unit: Unit,
    pub amount: u64,
    /// What happens to a model request that the budget does not cover. With `None`, an existing budget keeps its action, and a
    /// new budget gets `Action::Park`, which makes the session wait.
    pub action: Option<Action>,
    /// The time zone in which the periods begin and end.
    pub time_zone: String,
    /// The start and end of the current period in `time_zone`.
    pub window: Window,
}

impl CommandHandler for SetBudget {
    const NAME: &'static str = "set_budget";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &(&self.scope, self.period, self.unit, self.amount, self.action))
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("scope", [&self.scope]);
        audit.add("period", self.period.as_str());
        audit.add(self.unit.as_str(), self.amount);
        audit.add_quoted("action", self.action.map(Action::as_str));
        audit.add_quoted("time_zone", [&self.time_zone]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        self.check(state)?;
        let existing =
            budgets(state, Some(&self.scope)).find(|old| (old.period, old.unit) == (self.period, self.unit));
        if existing.is_none() && budgets(state, None).count() >= BUDGETS_MAX {
            let message = format!("there are {BUDGETS_MAX} budgets already");
            return Err(Rejected::new(
                Code::TooMany,
                message,
                "run `stratavore budget remove` to remove one",
            ));
        }
        // The existing budget's spending carries over only if its window has not ended.
        let ongoing = existing.filter(|existing| existing.window.contains(tx.now()));
        let mut budget = Budget {
            scope: self.scope.clone(),
            period: self.period,
            unit: self.unit,
            amount: self.amount,
            action: self.action.or_else(|| existing.map(|existing| existing.action)).unwrap_or(Action::Park),
            time_zone: self.time_zone.clone(),
            // An ongoing window is kept, because hosts have grants that last until the window ends. A new time zone therefore
            // applies only from the next window on.
            window: ongoing.map_or(self.window, |ongoing| ongoing.window),
            // The Raft log position at which the window began; `tx.epoch()` is the position of this command. Grants that were
            // issued before that position are invalid.
            opened: ongoing.map_or_else(|| tx.epoch(), |ongoing| ongoing.opened),
            spent: ongoing.map_or_else(|| self.billed_in_window(state), |ongoing| ongoing.spent),
            granted: ongoing.map_or(0, |ongoing| ongoing.granted),
            // `wanted` is the cost of the largest model request that has had to wait because the rest of the budget was granted
            // to other sessions. Setting the budget resets it.
            wanted: 0,
            // An answer must not raise what an operator has set.
            increment: None,
            // `warned` is the highest percentage of `amount` for which a warning was emitted. Raising `amount` resets `warned`.
            warned: ongoing
                .filter(|ongoing| ongoing.amount >= self.amount)
                .map_or(0, |ongoing| ongoing.warned),
        };
        Budget::emit_event(&self.scope, tx, EventKind::BudgetSet, &budget.to_string());
        // Emit the warnings that the spending so far calls for. A refused model request would cause a warning too, but this
        // command refuses none.
        let request_refused = false;
        for (kind, reason) in budget.take_due_warnings(request_refused) {
            Budget::emit_event(&self.scope, tx, kind, &reason);
        }
        tx.put(Spending::Budget(budget).into());
        Ok(Success::done(Reply::Done))
    }
}

impl SetBudget {
    fn check(&self, state: &State) -> Result<(), Rejected> {
        if self.amount > AMOUNT_MAX {
            let message = format!("a budget has at most {AMOUNT_MAX} tokens, or a billion dollars");
            return Err(Rejected::bad_argument(
                "amount",
                message,
                "to have no limit, run `stratavore budget remove`",
            ));
        }
        if self.period == Period::Total && !self.scope.starts_with("session:") {
            let next = "add --scope session:NAME, or choose a period";
            return Err(Rejected::bad_argument("period", "only a session has a total budget", next));
        }
        let bad_name = |error| Rejected::bad_name("scope", &error);
        match self.scope.split_once(':') {
            None if self.scope == GLOBAL => Ok(()),
            // `file:PROJECT` is the scope of the budget that a project's `.stratavore.yaml` sets.
            Some(("project" | "file", name)) => {
                require_project(state, &name.parse().map_err(bad_name)?).map(drop)
            }
            Some(("session", id)) => {
                let id = id.parse().map_err(|_| session::not_found(id))?;
                session::require_session(state, id)
                    .or_else(|refusal| bound_descendant(state, id).ok_or(refusal))
                    .map(drop)
            }
            Some(("user", name)) => state.user(&name.parse().map_err(bad_name)?).map(drop).ok_or_else(|| {
                let next = "run `stratavore tokens --by person` to list the users who have spent something";
                Rejected::new(Code::BudgetNotFound, format!("there is no user {name}"), next)
            }),
            _ => {
                let message = format!("{:?} is not a scope", truncate_text(&self.scope));
                Err(Rejected::bad_argument(
                    "scope",
                    message,
                    "use global, project:NAME, user:NAME or session:NAME",
                ))
            }
        }
    }

    /// Returns this scope's spending according to the bill, summed over the days whose start lies in the window. It is 0 for the
    /// scopes `session:` and `file:`, which the bill does not track.
    fn billed_in_window(&self, state: &State) -> u64 {
        let is_in_scope = |charge: &&Charge| match self.scope.split_once(':') {
            Some(("project", name)) => charge.project == name,
            Some(("user", name)) => charge.person == name,
            // Only the global scope has no colon, and it includes every charge.
            other => other.is_none(),
        };
        let amount = |charge: &Charge| match self.unit {
            Unit::Tokens => charge.usage.tokens(),
            // Usage that a subscription covers does not count as dollars spent.
            Unit::MicroUsd if charge.item.subscription => 0,
            Unit::MicroUsd => charge.usage.micro_usd,
        };
        let days = self.window.since.0.div_ceil(DAY_MS)..self.window.until.0.div_ceil(DAY_MS);
        Bill::for_days(state, days).charges().filter(is_in_scope).map(amount).fold(0, u64::saturating_add)
    }
}
