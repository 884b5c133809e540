//! A task's cost limit is a total budget of its session, which a person raises by answering a question.

use uuid::Uuid;

use super::{
    AMOUNT_MAX, Action, Budget, Cost, Period, Spending, Unit, Window, blocking_budget, budgets, find_meter,
    format_dollars, meters,
};
use crate::apply::tx::Tx;
use crate::migration::OldRule;
use crate::{Epoch, EventKind, Rejected, RunnerRecord, State};

/// Without a limit, the owner is notified at this cost, and whenever the cost has doubled.
const FIRST_THRESHOLD: u64 = 10_000_000;

/// What the session has spent, in millionths of a dollar. A subscription's usage costs nothing.
#[must_use]
pub fn spent(state: &State, session: Uuid) -> u64 {
    let readings = meters(state, Some(&session.to_string())).flat_map(|meter| &meter.readings);
    readings
        .filter(|reading| !reading.item.subscription)
        .map(|reading| reading.usage.micro_usd)
        .fold(0, u64::saturating_add)
}

/// The session's total budget in dollars, whoever has set it.
#[must_use]
pub fn budget(state: &State, session: Uuid) -> Option<&Budget> {
    budgets(state, Some(&format!("session:{session}")))
        .find(|budget| budget.period == Period::Total && budget.unit == Unit::MicroUsd)
}

/// Does nothing if the session has such a budget already.
pub(crate) fn create(tx: &mut Tx<'_>, session: Uuid, amount: u64) {
    if budget(tx.state(), session).is_some() {
        return;
    }
    let amount = amount.clamp(1, AMOUNT_MAX);
    let budget = Budget {
        scope: format!("session:{session}"),
        period: Period::Total,
        unit: Unit::MicroUsd,
        amount,
        action: Action::Park,
        time_zone: "UTC".into(),
        window: Window::TOTAL,
        opened: tx.epoch(),
        spent: spent(tx.state(), session),
        granted: 0,
        wanted: 0,
        warned: 0,
        increment: Some(amount),
    };
    store(tx, budget);
}

/// Leaves a budget that an operator or the forge has set.
pub(crate) fn replace(tx: &mut Tx<'_>, session: Uuid, amount: u64) {
    match budget(tx.state(), session).cloned() {
        None => create(tx, session, amount),
        Some(old) if old.increment.is_some() => {
            let amount = amount.clamp(1, AMOUNT_MAX);
            store(tx, Budget { amount, increment: Some(amount), warned: 0, wanted: 0, ..old });
        }
        Some(_) => {}
    }
}

/// Gives a session back one of its budgets, as it was when the run `epoch` began, and charges it with what has been reported since.
pub(crate) fn restore(tx: &mut Tx<'_>, session: Uuid, epoch: Epoch, earlier: &Budget) {
    let state = tx.state();
    let later_meters = meters(state, Some(&session.to_string())).filter(|meter| meter.epoch >= epoch);
    let mut spent = earlier.spent;
    for reading in later_meters.flat_map(|meter| &meter.readings) {
        let micro_usd = if reading.item.subscription { 0 } else { reading.usage.micro_usd };
        spent =
            spent.saturating_add(earlier.unit.measure(Cost { tokens: reading.usage.tokens(), micro_usd }));
    }
    let budget = match budgets(state, Some(&earlier.scope)).find(|known| known.key() == earlier.key()) {
        Some(known) => Budget {
            amount: earlier.amount,
            action: earlier.action,
            increment: earlier.increment,
            spent: known.spent.max(spent),
            ..known.clone()
        },
        None => Budget { opened: tx.epoch(), spent, granted: 0, wanted: 0, ..earlier.clone() },
    };
    store(tx, budget);
}

fn store(tx: &mut Tx<'_>, budget: Budget) {
    Budget::emit_event(&budget.scope, tx, EventKind::BudgetSet, &budget.to_string());
    tx.put(Spending::Budget(budget).into());
}

/// A cost limit that holds back a runner's next request.
#[derive(Debug, Clone, Copy)]
pub struct Reached<'a> {
    pub budget: &'a Budget,
    /// The amount after an answer. It always covers that request.
    pub raised: u64,
}

#[must_use]
pub fn reached<'a>(state: &'a State, runner: &RunnerRecord) -> Option<Reached<'a>> {
    let refused = || find_meter(state, runner.spec.session.as_ref()?.id, runner.epoch?)?.refused;
    let request = runner.run_details.parked.map(|parked| parked.request).or_else(refused)?;
    let budget = blocking_budget(state, runner, request)?;
    let increment = budget.increment?;
    let needed = budget.spent.saturating_add(request.micro_usd);
    Some(Reached { budget, raised: needed.div_ceil(increment).saturating_mul(increment).min(AMOUNT_MAX) })
}

/// Refuses an answer that would lower the limit, or that the task has already spent.
pub(crate) fn check_raise(state: &State, runner: &RunnerRecord, amount: u64) -> Result<(), Rejected> {
    let Some(Reached { budget, raised }) = reached(state, runner) else { return Ok(()) };
    if amount > budget.spent.max(budget.amount) || state.has_old_rule(OldRule::LimitsBelowSpending) {
        return Ok(());
    }
    let [amount, spent, limit, raised] = [amount, budget.spent, budget.amount, raised].map(format_dollars);
    let message = format!("a limit of {amount} does not let the task go on: it has spent {spent} of {limit}");
    let next = format!("give the new total in dollars, such as {raised}, or answer stop");
    Err(Rejected::bad_argument("text", message, next))
}

/// Raises the limit to `amount`, or else by its increment.
pub(crate) fn raise(tx: &mut Tx<'_>, runner: &RunnerRecord, amount: Option<u64>) {
    if let Some(Reached { budget, raised }) = reached(tx.state(), runner) {
        let budget = Budget {
            amount: amount.unwrap_or(raised).min(AMOUNT_MAX),
            warned: 0,
            wanted: 0,
            ..budget.clone()
        };
        store(tx, budget);
    }
}

/// Emits an event if a task without a limit has passed a threshold since it had spent `before`.
pub(crate) fn announce_threshold(tx: &mut Tx<'_>, session: Uuid, before: u64) {
    let state = tx.state();
    let is_unlimited = budget(state, session).is_none_or(|budget| budget.action == Action::Warn);
    let passed = threshold_below(spent(state, session)).filter(|passed| *passed > before);
    if let Some(passed) = passed.filter(|_| is_unlimited && !state.has_old_rule(OldRule::NoCostThresholds))
        && let Some(task) = state.session(session).filter(|session| session.is_task()).cloned()
    {
        let reason = format!("it has spent {} or more, and has no cost limit", format_dollars(passed));
        tx.emit_work_event(EventKind::SessionCostPassed, &task.project, task.runner, &reason);
    }
}

fn threshold_below(spent: u64) -> Option<u64> {
    (spent / FIRST_THRESHOLD).checked_ilog2().map(|doublings| FIRST_THRESHOLD << doublings)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_thresholds_double_from_ten_dollars() {
        for (dollars, threshold) in [(0, None), (9, None), (10, Some(10)), (19, Some(10)), (74, Some(40))] {
            assert_eq!(super::threshold_below(dollars * 1_000_000).map(|micro| micro / 1_000_000), threshold);
        }
    }
}
