//! Checks the cluster's bill, budgets and schedules as a user would, against the model provider's own count
//! and a calendar.

use std::collections::BTreeMap;

use stratavore_model::spending::{self, Action, Period, Unit, Usage};
use stratavore_model::{Epoch, EventKind, Outcome, ProjectName, State};
use uuid::Uuid;

use super::{Step, berlin, broken};

/// The price of an input and an output token in millionths of a dollar, and the same as a price list.
const PRICE: [u64; 2] = [2, 10];
pub(super) const PRICES: &str = "{date: 2027-01-01, models: {m: {input: 2, output: 10}}}";

/// How late a schedule may fire while nothing is wrong.
const LATE_MS: u64 = 3000;

/// One start of a session.
#[derive(Debug, Clone)]
pub(super) struct Spender {
    pub(super) name: String,
    pub(super) session: Uuid,
    pub(super) epoch: Epoch,
    pub(super) project: String,
    pub(super) scopes: [String; 4],
    pub(super) subscription: bool,
}

impl Spender {
    fn cost(&self, unit: Unit, [input, output]: [u64; 2]) -> u64 {
        match unit {
            Unit::Tokens => input + output,
            Unit::MicroUsd if self.subscription => 0,
            Unit::MicroUsd => input * PRICE[0] + output * PRICE[1],
        }
    }
}

/// A budget as a user has set it.
#[derive(Debug, Clone)]
pub(super) struct BudgetSpec {
    pub(super) scope: String,
    pub(super) period: Period,
    pub(super) unit: Unit,
    pub(super) action: Action,
    pub(super) amount: u64,
}

impl BudgetSpec {
    fn binds(&self, spender: &Spender) -> bool {
        self.action != Action::Warn
            && spender.scopes.contains(&self.scope)
            && spender.cost(self.unit, [1, 0]) > 0
    }

    fn row<'a>(&self, state: &'a State) -> Option<&'a spending::Budget> {
        spending::budgets(state, Some(&self.scope))
            .find(|row| (row.period, row.unit) == (self.period, self.unit))
    }
}

/// One period of one budget.
#[derive(Debug, Default)]
struct Account {
    /// The highest amount in this period; a disconnected host does not learn that it was lowered.
    highest: u64,
    resets: u64,
    spent: u64,
    /// The cost of each spender's longest answer. Each spender may overrun the budget by one answer.
    answers: BTreeMap<String, u64>,
}

/// When a schedule is to fire.
#[derive(Debug, Clone, Copy)]
pub(super) enum Times {
    Once(u64),
    EverySeconds(u64),
    HalfPastTwo,
}

impl Times {
    fn last(self, at: u64) -> u64 {
        match self {
            Self::Once(time) => {
                if time <= at {
                    time
                } else {
                    0
                }
            }
            Self::EverySeconds(seconds) => at - at % (seconds * 1000),
            Self::HalfPastTwo => (0..=berlin::day_of(at))
                .rev()
                .map(berlin::half_past_two)
                .find(|time| *time <= at)
                .unwrap_or(0),
        }
    }
}

/// A schedule, which has a project to itself.
#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) project: ProjectName,
    pub(super) times: Times,
    pub(super) count: usize,
    /// Every firing that was due up to this time has been handled.
    pub(super) done_until: u64,
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    pub(super) budget_specs: Vec<BudgetSpec>,
    /// By the index of the budget and the number of the period.
    accounts: BTreeMap<(usize, u64), Account>,
    /// Requests, tokens and millionths of a dollar, by project and whether a subscription covers them.
    invoice: BTreeMap<(String, bool), [u64; 3]>,
    /// Input and output tokens, by spender.
    totals: BTreeMap<String, [u64; 2]>,
    pub(super) schedules: Vec<Schedule>,
}

impl Judge {
    fn account(&mut self, budget: usize, at: u64) -> &mut Account {
        let BudgetSpec { period, amount, .. } = self.budget_specs[budget];
        let fresh = || Account { highest: amount, ..Account::default() };
        self.accounts.entry((budget, berlin::number(period, at))).or_insert_with(fresh)
    }

    pub(super) fn changed(&mut self, budget: usize, amount: u64, now: u64) {
        let account = self.account(budget, now);
        account.highest = account.highest.max(amount);
        self.budget_specs[budget].amount = amount;
    }

    pub(super) fn was_reset(&mut self, budget: usize, now: u64) {
        self.account(budget, now).resets += 1;
    }

    /// What the provider has counted in the present period.
    pub(super) fn spent(&mut self, budget: usize, now: u64) -> u64 {
        self.account(budget, now).spent
    }

    /// The provider accepts a request from a host that last heard from the cluster at `heard_at`.
    pub(super) fn request(&mut self, spender: &Spender, input: u64, now: u64, heard_at: u64) -> Step {
        let period_changed = |budget: &&BudgetSpec| {
            berlin::number(budget.period, heard_at) != berlin::number(budget.period, now)
        };
        if let Some(budget) =
            self.budget_specs.iter().filter(|budget| budget.binds(spender)).find(period_changed)
        {
            let (name, period) = (&spender.name, budget.period.as_str());
            return broken("period", format!("{name} sends on a grant of the {period} budget's last period"));
        }
        self.count(spender, [input, 0], now)
    }

    /// The provider has answered a request that was sent at `sent_at`.
    pub(super) fn answer(&mut self, spender: &Spender, output: u64, sent_at: u64) -> Step {
        self.count(spender, [0, output], sent_at)
    }

    fn count(&mut self, spender: &Spender, [input, output]: [u64; 2], sent_at: u64) -> Step {
        let line = self.invoice.entry((spender.project.clone(), spender.subscription)).or_default();
        let more = [u64::from(input > 0), input + output, input * PRICE[0] + output * PRICE[1]];
        line.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        let total = self.totals.entry(spender.name.clone()).or_default();
        *total = [total[0] + input, total[1] + output];
        for at in 0..self.budget_specs.len() {
            let budget = self.budget_specs[at].clone();
            if !budget.binds(spender) {
                continue;
            }
            let account = self.account(at, sent_at);
            account.spent += spender.cost(budget.unit, [input, output]);
            let longest = account.answers.entry(spender.name.clone()).or_default();
            *longest = spender.cost(budget.unit, [0, output]).max(*longest);
            let limit = (account.highest + account.answers.values().sum::<u64>()) * (1 + account.resets);
            if account.spent > limit {
                let what = format!(
                    "{} is spent, and with one answer each it allows {limit}: {budget:?}",
                    account.spent
                );
                return broken("overrun", what);
            }
        }
        Ok(())
    }

    /// Checks that the spender's usage is on the bill or still granted to it, except for one answer;
    /// otherwise others could spend it again.
    pub(super) fn is_set_aside(&mut self, state: &State, now: u64, spender: &Spender) -> Step {
        let Some(meter) = spending::find_meter(state, spender.session, spender.epoch) else { return Ok(()) };
        let usage = meter.readings.iter().fold(Usage::default(), |sum, reading| sum.plus(reading.usage));
        let total = self.totals.get(&spender.name).copied().unwrap_or_default();
        for (at, budget) in self.budget_specs.clone().iter().enumerate() {
            let account = self.account(at, now);
            let answer = account.answers.get(&spender.name).filter(|_| account.resets == 0);
            let (Some(row), Some(answer)) = (budget.row(state), answer) else { continue };
            let grant =
                meter.grants.iter().find(|grant| grant.budget == row.key() && grant.opened == row.opened);
            let accounted =
                spender.cost(budget.unit, [usage.input, usage.output]) + grant.map_or(0, |grant| grant.left);
            let (name, spent) = (&spender.name, spender.cost(budget.unit, total));
            if spent > accounted + answer {
                return broken(
                    "grant",
                    format!("{name} has spent {spent}, and {accounted} is billed or granted of {row}"),
                );
            }
        }
        Ok(())
    }

    /// Checks that a session waits only because a budget has too little left for one of its requests. `inputs`
    /// has the input tokens of each waiting request. Only valid long after the last fault.
    pub(super) fn waits(&self, state: &State, now: u64, spender: &Spender, inputs: &[u64]) -> Step {
        let explains_wait = |budget: &BudgetSpec| {
            budget.row(state).is_some_and(|row| {
                let exceeds = |input: &u64| row.spent + spender.cost(budget.unit, [*input, 0]) > row.amount;
                berlin::number(budget.period, row.window.until.0 - 1) == berlin::number(budget.period, now)
                    && inputs.iter().any(exceeds)
            })
        };
        let parks = |budget: &&BudgetSpec| budget.binds(spender) && budget.action == Action::Park;
        if inputs.is_empty() || self.budget_specs.iter().filter(parks).any(explains_wait) {
            return Ok(());
        }
        broken("waits", format!("{} waits with {inputs:?} tokens, which every budget has", spender.name))
    }

    /// Once all usage is reported, compares the cluster's bill and budgets with the provider's invoice.
    pub(super) fn compare(&mut self, state: &State, now: u64) -> Step {
        let mut bill = BTreeMap::<_, [u64; 3]>::new();
        for charge in spending::charges(state) {
            let line = bill.entry((charge.project.clone(), charge.item.subscription)).or_default();
            let more = [charge.usage.requests, charge.usage.tokens(), charge.usage.micro_usd];
            line.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        }
        if bill != self.invoice {
            return broken("bill", format!("the bill has {bill:?}, the provider {:?}", self.invoice));
        }
        for (at, budget) in self.budget_specs.clone().iter().enumerate() {
            let (Some(row), account) = (budget.row(state), self.account(at, now)) else { continue };
            if row.spent < account.spent && account.resets == 0 {
                return broken(
                    "bill",
                    format!("{row} shows {} as spent, and {} is", row.spent, account.spent),
                );
            }
        }
        Ok(())
    }

    /// Checks that no grant remains once every session has ended and reported.
    pub(super) fn nothing_is_granted(state: &State) -> Step {
        match spending::budgets(state, None).find(|row| row.granted > 0) {
            Some(row) => broken("waits", format!("{} of {row} stays granted to nobody", row.granted)),
            None => Ok(()),
        }
    }

    /// Checks the schedules that were fired by an entry which the leader made at `decided_at`.
    pub(super) fn applied(&mut self, state: &State, outcome: &Outcome, decided_at: u64) -> Step {
        for schedule in &mut self.schedules {
            let Schedule { project, times, count, done_until } = schedule;
            let project_events =
                || outcome.events.iter().filter(|event| event.project.as_ref() == Some(project));
            let count_of = |kind| project_events().filter(|event| event.kind == kind).count();
            if count_of(EventKind::ScheduleFired) + count_of(EventKind::ScheduleSkipped) == 0 {
                continue;
            }
            if times.last(decided_at) <= *done_until {
                return broken(
                    "schedule",
                    format!("{project} fires, and no time of it has come since the last"),
                );
            }
            *done_until = decided_at;
            let (launched, live) = (count_of(EventKind::RunnerLaunched), state.live_runner_count_of(project));
            let is_right = (launched == *count && live == launched) || (launched == 0 && live > 0);
            if !is_right {
                return broken(
                    "schedule",
                    format!("{project} launches {launched} of {count}, and {live} live"),
                );
            }
        }
        Ok(())
    }

    /// Checks that no schedule is overdue, given that the leader has worked undisturbed since `calm_since`.
    pub(super) fn none_is_late(&self, now: u64, calm_since: u64) -> Step {
        let is_late =
            |it: &&Schedule| now > calm_since + LATE_MS && it.times.last(now - LATE_MS) > it.done_until;
        match self.schedules.iter().find(is_late) {
            Some(it) => {
                broken("schedule", format!("a time of {} has come, and it does not fire", it.project))
            }
            None => Ok(()),
        }
    }
}
