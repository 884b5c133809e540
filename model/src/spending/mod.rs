//! The rows of the replicated state that record budgets and the sessions' spending at model providers (rules S9, S10 in
//! docs/internals/protocol.md).
//!
//! Amounts are whole model tokens and millionths of a dollar. This crate does no price or calendar calculations: each host
//! computes the cost of its model requests, and the cluster's nodes compute when a budget's period ends.
//!
//! - A *ledger* is a host's local count of one runner's usage. The host reports the ledger's running totals.
//! - A *meter* is the row with the usage and grants of one epoch.

mod bill;
mod budget;
pub mod cost_limit;
mod settle;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

pub use self::bill::{Bill, BillCopy, oldest_daily_charge};
pub(crate) use self::budget::{
    AMOUNT_MAX, blocking_budget, bound_descendants, check_launch, spent_budgets, update_budget_time_zones,
};
pub use self::budget::{
    Action, Allowance, Budget, GLOBAL, Period, Unit, Window, bound_descendant, format_dollars, is_spent,
    project_of_scope, session_scopes, time_zone_of,
};
pub(crate) use self::settle::compute_report_effects;
pub use self::settle::{GrantRequest, Payer, Total, UsageReport};
use crate::id::{Epoch, HostId, RunnerId, StatePosition};
use crate::state::State;
use crate::state::row::Row;
use crate::time::{DAY_MS, Millis};

/// A meter is kept for at least 30 days after its last report. The meter records which usage was already charged, so that no
/// usage is charged twice.
///
/// A host can report usage for an epoch that has no meter. Usage that is less than 30 days old is then charged: if it had been
/// charged before, the meter would still exist. Older usage is skipped, because a deleted meter might have counted it.
pub const METER_RETENTION_MS: u64 = 30 * DAY_MS;
/// When one session hits a provider's rate limit, the other sessions of the account wait too, but for at most this long. Then
/// they try again, because a limit of several days can end early if someone buys more capacity.
pub const SHARED_RATE_LIMIT_MS: u64 = 3_600_000;

/// Sums over model requests. The four fields after `requests` count tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Usage {
    pub requests: u64,
    pub input: u64,
    pub output: u64,
    pub cache_read: u64,
    pub cache_write: u64,
    /// The cost at list prices, even if a subscription covers it.
    pub micro_usd: u64,
}

impl Usage {
    /// The sum of input, output and cache tokens.
    #[must_use]
    pub fn tokens(&self) -> u64 {
        [self.output, self.cache_read, self.cache_write].into_iter().fold(self.input, u64::saturating_add)
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: operation(self.requests, other.requests),
            input: operation(self.input, other.input),
            output: operation(self.output, other.output),
            cache_read: operation(self.cache_read, other.cache_read),
            cache_write: operation(self.cache_write, other.cache_write),
            micro_usd: operation(self.micro_usd, other.micro_usd),
        }
    }
}

/// An amount of spending, in both units that a budget can limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Cost {
    pub tokens: u64,
    pub micro_usd: u64,
}

/// The model and account that usage is billed to, and how exact the figures are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Item {
    pub model: String,
    pub account: String,
    /// Whether a subscription covers the usage.
    pub subscription: bool,
    /// The provider gave no token count, so the usage is an estimate.
    pub estimated: bool,
    /// The price list did not have the model.
    pub unpriced: bool,
    /// It is unpriced, and was charged at the prices of an earlier version, plus a margin.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub extrapolated: bool,
}

/// The highest running total that one ledger has reported for one [`Item`] (rule S9).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reading {
    pub ledger: String,
    pub item: Item,
    pub usage: Usage,
}

/// A part of a budget that is set aside for one meter (rule S10).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Grant {
    /// The [`Budget::key`] of the budget that it comes from.
    pub budget: String,
    /// A copy of [`Budget::opened`], the Raft log position at which the budget's period began. The grant is valid only
    /// while this copy equals the budget's `opened`, which changes when a new period begins.
    pub opened: StatePosition,
    /// How much of the grant is not spent yet, in the budget's unit.
    pub left: u64,
}

/// Usage and grants of one epoch of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Meter {
    pub session: Uuid,
    pub epoch: Epoch,
    pub host: HostId,
    pub runner: Option<RunnerId>,
    pub project: String,
    pub person: String,
    pub account: String,
    pub readings: Vec<Reading>,
    pub grants: Vec<Grant>,
    /// Grows whenever the grants are replaced. With a [`GrantRequest`], a host gives back its unused grants and asks for new
    /// ones. The request is ignored unless it names the current revision. Otherwise a delayed request could give back newer
    /// grants that the host is still using.
    pub revision: u64,
    /// Why the last [`GrantRequest`] was refused, as a message for the user.
    pub refusal: String,
    /// After a refusal, whether the model request that needed the grant fails (`true`) or waits (`false`).
    pub stop: bool,
    /// Whether the coding agent and all its model requests have ended.
    pub closed: bool,
    pub changed_at: Millis,
    /// The cost of the model request that needed the refused grant. It is set only if the last [`GrantRequest`] was refused
    /// because a budget has too little left.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<Cost>,
}

impl Meter {
    /// Whether the coding agent of this epoch might still be running.
    #[must_use]
    pub fn is_live(&self, state: &State) -> bool {
        let runner = self.runner.and_then(|id| state.runner(id));
        !self.closed && runner.is_some_and(|runner| runner.is_live() && runner.epoch == Some(self.epoch))
    }
}

/// A line of the bill.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Charge {
    /// The number of days since 1970-01-01. Days are in UTC, as on providers' bills. The value 0 marks a line into which a
    /// project's old lines were merged to save space.
    pub day: u64,
    pub project: String,
    pub person: String,
    pub host: String,
    pub item: Item,
    pub usage: Usage,
}

impl Charge {
    pub(crate) fn key(&self) -> String {
        let Self { day, project, person, host, item, .. } = self;
        let flags = [item.subscription, item.estimated, item.unpriced, item.extrapolated].map(u8::from);
        let flags = flags[3] * 8 + flags[0] * 4 + flags[1] * 2 + flags[2];
        format!("charge\0{day:012}\0{project}\0{person}\0{host}\0{}\0{}\0{flags}", item.model, item.account)
    }

    /// Returns the sum of this charge and the bill's existing line with the same key, if there is one.
    pub(crate) fn added_to_bill(self, state: &State) -> Self {
        match state.spending(&self.key()) {
            Some(Spending::Charge(before)) => Self { usage: self.usage.plus(before.usage), ..self },
            _ => self,
        }
    }
}

/// The rate limits that a provider last reported for an account and model. In a stored row, the times are absolute. In a
/// [`UsageReport`], they are milliseconds from the moment of the report.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Limit {
    pub account: String,
    pub model: String,
    /// No request should be sent before this time.
    pub until: Millis,
    pub windows: Vec<LimitWindow>,
    pub seen_at: Millis,
}

/// One of a provider's rate limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LimitWindow {
    pub name: String,
    pub percent_left: u32,
    /// When the limit resets, or 0 if that is not known.
    pub resets_at: Millis,
}

/// The text of the price list that a user has set. This crate stores the text without parsing it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Prices {
    pub text: String,
}

/// A row of the spending table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Spending {
    Budget(Budget),
    Charge(Charge),
    Limit(Limit),
    Meter(Meter),
    Prices(Prices),
}

impl Spending {
    /// The row's key. It begins with the kind of row, so that each kind is one range of the table.
    #[must_use]
    pub fn key(&self) -> String {
        match self {
            Self::Budget(budget) => budget.key(),
            Self::Charge(charge) => charge.key(),
            Self::Limit(limit) => format!("limit\0{}\0{}", limit.account, limit.model),
            Self::Meter(meter) => meter_key(meter.session, meter.epoch),
            Self::Prices(_) => "prices\0".into(),
        }
    }
}

impl From<Spending> for Row {
    fn from(row: Spending) -> Self {
        Self::Spending(Arc::new(row))
    }
}

fn meter_key(session: Uuid, epoch: Epoch) -> String {
    format!("meter\0{session}\0{epoch}")
}

/// Defines functions that each iterate over the rows of one kind. If `first_key_part` is given, a function returns only the rows
/// whose key has that value directly after the kind.
macro_rules! row_iterators {
    ($($(#[$doc:meta])* $name:ident $kind:ident $prefix:literal,)*) => {
        $($(#[$doc])*
        pub fn $name<'a>(state: &'a State, first_key_part: Option<&str>) -> impl Iterator<Item = &'a $kind> + use<'a> {
            let prefix = first_key_part.map_or_else(|| $prefix.into(), |part| [$prefix, part, "\0"].concat());
            state.spending_with_prefix(prefix).filter_map(|row| match row {
                Spending::$kind(row) => Some(row),
                _ => None,
            })
        })*
    };
}

row_iterators! {
    /// All budgets, or those of one scope. A scope says whose spending a budget counts, such as `project:web`.
    budgets Budget "budget\0",
    /// All rate limits, or those of an account.
    stored_limits Limit "limit\0",
    /// All meters, or those of a session.
    meters Meter "meter\0",
}

/// How well a cost is known, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Pricing {
    #[default]
    Listed,
    /// See [`Item::extrapolated`].
    Extrapolated,
    Unknown,
}

/// The worst among the models that the session has used. A subscription's usage needs no price.
#[must_use]
pub fn pricing(state: &State, session: Uuid) -> Pricing {
    meters(state, Some(&session.to_string()))
        .flat_map(|meter| &meter.readings)
        .filter(|reading| reading.item.unpriced && !reading.item.subscription && reading.usage.tokens() > 0)
        .map(|reading| if reading.item.extrapolated { Pricing::Extrapolated } else { Pricing::Unknown })
        .max()
        .unwrap_or_default()
}

/// All lines of the bill, oldest day first.
pub fn charges(state: &State) -> impl Iterator<Item = &Charge> {
    state.spending_with_prefix("charge\0".into()).filter_map(|row| match row {
        Spending::Charge(charge) => Some(charge),
        _ => None,
    })
}

/// The meter of an epoch.
#[must_use]
pub fn find_meter(state: &State, session: Uuid, epoch: Epoch) -> Option<&Meter> {
    match state.spending(&meter_key(session, epoch)) {
        Some(Spending::Meter(meter)) => Some(meter),
        _ => None,
    }
}

/// The price list, if a person has set one.
#[must_use]
pub fn prices(state: &State) -> Option<&str> {
    match state.spending("prices\0") {
        Some(Spending::Prices(prices)) => Some(&prices.text),
        _ => None,
    }
}
