//! Decides which machines pools order and remove, as a pure function of the replicated state. Nothing is remembered between two
//! decisions, so a new leader goes on where the last one stopped.

mod demand;

use std::collections::BTreeMap;

use stratavore_model::command::{AdvanceOrder, OrderStep};
use stratavore_model::pool::{HostUse, OrderRecord, OrderState, PoolRecord, host_uses};
use stratavore_model::session::PROGRAM_FEATURE_PREFIX;
use stratavore_model::{
    HostId, HostName, HostRecord, HostState, Millis, Need, RunnerRecord, RunnerState, State, TokenId,
    TokenState,
};

use self::demand::{Demand, Source, Supplier};
use crate::view::View;

/// One thing for the leader to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Record an order, and then ask for its machine.
    Order(HostName),
    Advance(AdvanceOrder),
    /// Ask for the removal of the order's machine.
    Remove(TokenId),
}

/// Everything that is due at `now`.
#[must_use]
pub fn decide(view: &View<'_>, now: Millis) -> Vec<Action> {
    let state = view.state;
    let suppliers = Supplier::all(view, now);
    let demand = Demand::of(view, &suppliers, now);
    let mut actions: Vec<_> = demand.new_orders().cloned().map(Action::Order).collect();
    actions.extend(state.orders().filter_map(|order| next_step(view, order, now)));
    let serving = || state.orders().filter(|order| order.state == OrderState::Serving);
    let uses = host_uses(state, serving().filter_map(|order| order.arrived_host(state)), now);
    for supplier @ Supplier { pool, open_hosts, .. } in &suppliers {
        if let Some(action) = second_chance(state, supplier, &demand, &uses, now) {
            actions.push(action);
            continue;
        }
        let (min, idle_ms) =
            if pool.is_closing { (0, 0) } else { (pool.settings.min, pool.settings.idle_ms) };
        let mut spare = open_hosts.saturating_sub(min);
        for order in serving().filter(|order| order.pool == pool.name) {
            let Some(host) = order.arrived_host(state).filter(|host| !demand.needs(host.id)) else {
                continue;
            };
            let is_silent = host.state != HostState::Ready;
            let idle_ms = if is_silent { idle_ms.min(pool.grace_ms()) } else { idle_ms };
            let is_idle =
                matches!(uses.get(&host.id), Some(HostUse::IdleSince(at)) if now.since(*at) >= idle_ms);
            let counts_for_minimum = !host.cordoned && !is_silent;
            if is_idle && (!counts_for_minimum || spare > 0) {
                spare -= u32::from(counts_for_minimum);
                actions.push(Action::Advance(AdvanceOrder::new(order.id, OrderStep::Retire)));
            }
        }
    }
    actions
}

/// One bad installation must not make a pool refuse a kind of work for good. So it replaces that machine, one at a time.
fn second_chance(
    state: &State,
    supplier: &Supplier<'_>,
    demand: &Demand<'_>,
    uses: &BTreeMap<HostId, HostUse>,
    now: Millis,
) -> Option<Action> {
    let pool = supplier.pool;
    if pool.is_closing || pool.unfit_wait_ms(now) > 0 {
        return None;
    }
    let runner = demand.unserved.iter().find(|runner| supplier.lacks_only_software(&Need::of(runner)))?;
    if let Some((order, host)) = pool.newest_host(state)
        && let HostUse::IdleSince(at) = uses.get(&host.id)?
    {
        let problem = format!("host {} lacks {}", host.name, describe_lack(host, &Need::of(runner)));
        let step = AdvanceOrder { problem, ..AdvanceOrder::new(order.id, OrderStep::Unfit) };
        return (now.since(*at) >= pool.grace_ms() && !demand.needs(host.id))
            .then_some(Action::Advance(step));
    }
    (supplier.may_try_one() && demand.new_orders().all(|name| *name != pool.name))
        .then(|| Action::Order(pool.name.clone()))
}

fn describe_lack(host: &HostRecord, need: &Need<'_>) -> String {
    let program = need
        .feature
        .filter(|feature| !host.features.contains(feature))
        .and_then(|feature| feature.strip_prefix(PROGRAM_FEATURE_PREFIX));
    match program {
        Some(program) => format!("the program {program}"),
        None if !need.isolation.is_offered_by(host) => format!("the isolation {}", need.isolation.as_str()),
        None => "a program or feature that waiting work requires".into(),
    }
}

/// What follows for an order whatever the demand is.
fn next_step(view: &View<'_>, order: &OrderRecord, now: Millis) -> Option<Action> {
    let state = view.state;
    let advance =
        |step, problem| Some(Action::Advance(AdvanceOrder { problem, ..AdvanceOrder::new(order.id, step) }));
    let is_revoked =
        state.token(order.id).is_some_and(|token| matches!(token.state, TokenState::Revoked { .. }));
    // The machine might have joined after the restored backup was made, and have runners.
    let might_be_forgotten = view.expects_hosts || state.hosts_without_runner_list().len() > 0;
    match (order.state, order.arrived_host(state)) {
        (OrderState::Ordered, Some(_)) => advance(OrderStep::Arrived, String::new()),
        (OrderState::Ordered, None) if might_be_forgotten => None,
        // An order from the future is from before a reset of the clock.
        (OrderState::Ordered, None) if now >= order.deadline || now < order.ordered_at => {
            let what = if order.host.is_some() {
                "its host has joined, but not connected"
            } else {
                "no machine has joined"
            };
            advance(
                OrderStep::NotCreated,
                format!("{what} within {} s", order.deadline.since(order.ordered_at) / 1000),
            )
        }
        (OrderState::Ordered, None) if is_revoked => {
            advance(OrderStep::NotCreated, "its token was revoked".into())
        }
        (OrderState::Serving, None) => advance(OrderStep::Retire, String::new()),
        (OrderState::Removing, _) if order.trouble.wait_ms(now) == 0 => Some(Action::Remove(order.id)),
        _ => None,
    }
}

/// Adds to the summary and the advice of `stratavore explain` what the pools do for a runner that lacks a host.
pub(crate) fn extend_explanation(
    view: &View<'_>,
    runner: &RunnerRecord,
    (summary, advice): (String, String),
    now: Millis,
) -> (String, String) {
    let code = ["no_host", "no_capacity"].into_iter().find(|code| summary.starts_with(code));
    let Some(code) = code.filter(|_| runner.state == RunnerState::Pending && view.state.pools().len() > 0)
    else {
        return (summary, advice);
    };
    let suppliers = Supplier::all(view, now);
    let coming = match Demand::of(view, &suppliers, now).source_of(runner.id) {
        Some(Source::Ordered(order)) => {
            format!(
                "a host is on order from pool {} (order {}, {} s ago)",
                order.pool,
                order.id,
                now.since(order.ordered_at) / 1000
            )
        }
        Some(Source::New(pool)) => format!("pool {pool} is about to order a host for it"),
        Some(Source::Host(_)) => return (summary, advice),
        None => {
            let fitting = suppliers.iter().filter(|supplier| supplier.would_fit(&Need::of(runner)));
            let unfit = suppliers.iter().filter(|supplier| supplier.lacks_only_software(&Need::of(runner)));
            let notes: Vec<_> = fitting
                .map(|supplier| why_no_order(view.state, supplier.pool, now))
                .chain(unfit.filter_map(|supplier| describe_unfit(supplier.pool, now)))
                .collect();
            let none = "the hosts of no pool would do (after a change of its machines, run `stratavore pools set POOL`)";
            return (
                format!("{summary}; {}", if notes.is_empty() { none.into() } else { notes.join("; ") }),
                advice,
            );
        }
    };
    (format!("{code}: {coming}"), String::new())
}

/// Says that the pool's last machine lacked software, and what the pool does about it.
#[must_use]
pub fn describe_unfit(pool: &PoolRecord, now: Millis) -> Option<String> {
    let problem = &pool.recent_unfit(now)?.problem;
    let name = &pool.name;
    let when = match pool.unfit_wait_ms(now) {
        0 => String::new(),
        ms => format!(" in {} min", ms.div_ceil(60_000)),
    };
    Some(format!(
        "pool {name}: {problem}, and was removed; another machine is tried{when} if such work waits. After you have mended the \
         installation, run `stratavore pools set {name}`"
    ))
}

/// For a pool whose hosts would do.
fn why_no_order(state: &State, pool: &PoolRecord, now: Millis) -> String {
    let PoolRecord { name, settings, trouble, .. } = pool;
    if pool.is_closing {
        format!("pool {name} is being removed")
    } else if trouble.count > 0 {
        let when = match trouble.wait_ms(now) {
            0 => "one machine at a time".into(),
            ms => format!("again in {} s", ms.div_ceil(1000)),
        };
        format!("the last order of pool {name} has failed ({}), and it tries {when}", trouble.problem)
    } else if pool.room(state, now) == 0 {
        format!("pool {name} has its maximum of {} (`stratavore pools set {name} --max N`)", settings.max)
    } else {
        format!(
            "pool {name} orders nothing for it, since other runners come first, or its launch needs more than the pool's maximum"
        )
    }
}
