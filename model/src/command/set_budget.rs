//! The replicated command `SetBudget`, behind `stratavore budget set`. A budget's scope names whose spending it counts, such as `global` or
//! `project:NAME`. Its window is the time span of its current period. A grant is a part of a budget that a host may spend without asking
//! again. The bill is the record of all spending by day.

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::limits::truncate_text;
use crate::query::known_project;
use crate::reply::{Code, Rejected, Reply};
use crate::session;
use crate::spending::{
    AMOUNT_MAX, Action, Bill, Budget, Charge, GLOBAL, Period, Spending, Unit, Window, budgets,
};
use crate::state::State;
use crate::time::DAY_MS;
use crate::tx::Tx;

const BUDGETS_MAX: usize = 10_000;

/// Creates a budget, or changes one and keeps its spending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetBudget {
    pub scope: String,
    pub period: Period,
    pub unit: Unit,
    pub amount: u64,
    /// What happens to a request that the budget does not cover. `None` keeps the present action; a new budget then gets `park`, which
    /// makes the session wait.
    pub action: Option<Action>,
    /// The time zone in which the periods begin and end.
    pub time_zone: String,
    /// The current period in that zone.
    pub window: Window,
}

impl CommandHandler for SetBudget {
    const NAME: &'static str = "set_budget";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&(&self.scope, self.period, self.unit, self.amount, self.action))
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
        let before =
            budgets(state, Some(&self.scope)).find(|old| (old.period, old.unit) == (self.period, self.unit));
        if before.is_none() && budgets(state, None).count() >= BUDGETS_MAX {
            let message = format!("there are {BUDGETS_MAX} budgets already");
            return Err(Rejected::new(Code::TooMany, message, "stratavore budget remove"));
        }
        // The existing budget's spending carries over only if its window has not ended.
        let current = before.filter(|before| before.window.contains(tx.now()));
        let mut budget = Budget {
            scope: self.scope.clone(),
            period: self.period,
            unit: self.unit,
            amount: self.amount,
            action: self.action.or_else(|| before.map(|before| before.action)).unwrap_or(Action::Park),
            time_zone: self.time_zone.clone(),
            // Hosts hold grants until the end time that they were given, so a new zone applies from the next window on.
            window: current.map_or(self.window, |current| current.window),
            // The log position at which the window began. Grants from before it are invalid.
            opened: current.map_or_else(|| tx.epoch(), |current| current.opened),
            spent: current.map_or_else(|| self.billed(state), |current| current.spent),
            granted: current.map_or(0, |current| current.granted),
            // The cost of the largest request that has had to wait for grants to be returned.
            wanted: 0,
            // The highest percentage that an event has warned of. Raising the amount lets the warnings start again.
            warned: current
                .filter(|current| current.amount >= self.amount)
                .map_or(0, |current| current.warned),
        };
        Budget::event(&self.scope, tx, EventKind::BudgetSet, &budget.to_string());
        let request_refused = false;
        for (kind, reason) in budget.warnings(request_refused) {
            Budget::event(&self.scope, tx, kind, &reason);
        }
        tx.put(Spending::Budget(budget).into());
        Ok(Success::done(Reply::Done))
    }
}

impl SetBudget {
    fn check(&self, state: &State) -> Result<(), Rejected> {
        if self.amount > AMOUNT_MAX {
            let message = format!("a budget has at most {AMOUNT_MAX} tokens, or a billion dollars");
            return Err(Rejected::bad_argument("amount", message, "for no limit: stratavore budget remove"));
        }
        if self.period == Period::Total && !self.scope.starts_with("session:") {
            let next = "add --scope session:NAME, or choose a period";
            return Err(Rejected::bad_argument("period", "only a session has a total budget", next));
        }
        let bad_name = |error| Rejected::bad_name("scope", &error);
        match self.scope.split_once(':') {
            None if self.scope == GLOBAL => Ok(()),
            Some(("project" | "file", name)) => {
                known_project(state, &name.parse().map_err(bad_name)?).map(drop)
            }
            Some(("session", id)) => {
                session::known_session(state, id.parse().map_err(|_| session::not_found(id))?).map(drop)
            }
            Some(("user", name)) => state.user(&name.parse().map_err(bad_name)?).map(drop).ok_or_else(|| {
                let next = "`stratavore tokens --by person` names those who have spent something";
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

    /// What the bill shows for the days that began within the window. It is 0 for a session's budget, because the bill does not track
    /// sessions.
    fn billed(&self, state: &State) -> u64 {
        let is_in_scope = |charge: &&Charge| match self.scope.split_once(':') {
            Some(("project", name)) => charge.project == name,
            Some(("user", name)) => charge.person == name,
            other => other.is_none(),
        };
        let amount = |charge: &Charge| match self.unit {
            Unit::Tokens => charge.usage.tokens(),
            Unit::MicroUsd if charge.item.subscription => 0,
            Unit::MicroUsd => charge.usage.micro_usd,
        };
        let days = self.window.since.0.div_ceil(DAY_MS)..self.window.until.0.div_ceil(DAY_MS);
        Bill::of(state, days).charges().filter(is_in_scope).map(amount).fold(0, u64::saturating_add)
    }
}
