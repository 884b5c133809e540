//! Converts usage reports, budgets and the rate limits of model providers between protobuf messages and the types of `stratavore_model`.
//! Functions whose names end in `_of` convert from protobuf, and the others to it.

use stratavore_model::spending::{
    self, Allowance, Budget, Cost, GrantRequest, Item, Limit, LimitWindow, Meter, Reading, SHARED_WAIT_MS,
    Total, Unit, Usage, UsageReport,
};
use stratavore_model::{Millis, State};
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn usage(
    Usage { requests, input, output, cache_read, cache_write, micro_usd }: Usage,
) -> v1::Usage {
    v1::Usage { requests, input, output, cache_read, cache_write, micro_usd }
}

pub(crate) fn budget(budget: &Budget) -> v1::Budget {
    v1::Budget {
        scope: budget.scope.clone(),
        period: budget.period.as_str().into(),
        unit: budget.unit.as_str().into(),
        amount: budget.amount,
        action: budget.action.as_str().into(),
        time_zone: budget.time_zone.clone(),
        since_unix_ms: id::millis(budget.window.since),
        until_unix_ms: id::millis(budget.window.until),
        spent: budget.spent,
        granted: budget.granted,
        exhausted: budget.is_exhausted(),
    }
}

/// Converts a provider's rate limit, leaving out the parts that have expired at `now`.
pub(crate) fn limit(limit: &Limit, now: Millis) -> v1::RateLimit {
    // Each window is one of the provider's usage limits. A reset time of 0 means that the time is not known.
    let windows = limit.windows.iter().filter(|window| window.resets_at.0 == 0 || window.resets_at > now);
    let to_proto = |window: &LimitWindow| v1::RateWindow {
        name: window.name.clone(),
        percent_left: window.percent_left,
        resets_ms: window.resets_at.0,
    };
    v1::RateLimit {
        account: limit.account.clone(),
        model: limit.model.clone(),
        until_ms: if limit.until > now { limit.until.0 } else { 0 },
        windows: windows.map(to_proto).collect(),
        seen_ms: limit.seen_at.0,
    }
}

/// Builds the message that tells a host how much a session may still spend, and how long it must wait for its provider's rate limits.
/// `meter` is the record of that session's spending. Times in the message are relative to `now`.
pub(crate) fn terms(state: &State, now: Millis, meter: &Meter) -> v1::SpendingTerms {
    let to_proto = |allowance: Allowance| v1::Allowance {
        usd: allowance.unit == Unit::MicroUsd,
        amount: allowance.left,
        until_ms: allowance.until.since(now),
        // Whether the host should give this amount back, because another session needs it.
        recalled: allowance.recalled,
    };
    // A rate limit that one session has hit holds back the others of the same account, but for at most `SHARED_WAIT_MS`.
    let wait = |limit: &Limit| v1::RateLimit {
        account: limit.account.clone(),
        model: limit.model.clone(),
        until_ms: limit.until.min(limit.seen_at.plus(SHARED_WAIT_MS)).since(now),
        ..Default::default()
    };
    let waits = spending::limits(state, Some(&meter.account)).map(wait);
    v1::SpendingTerms {
        // The cluster has a meter for this session.
        known: true,
        revision: meter.revision,
        allowances: meter.allowances(state).into_iter().map(to_proto).collect(),
        refusal: meter.refusal.clone(),
        // Whether the refused model request must fail instead of waiting.
        stop: meter.stop,
        waits: waits.filter(|wait| (1..=SHARED_WAIT_MS).contains(&wait.until_ms)).collect(),
    }
}

pub(crate) fn report_of(report: v1::UsageReport) -> UsageReport {
    let cost = |cost: Option<v1::Cost>| {
        cost.map(|v1::Cost { tokens, micro_usd }| Cost { tokens, micro_usd }).unwrap_or_default()
    };
    UsageReport {
        session: report.session.parse().unwrap_or_default(),
        epoch: id::epoch_of(report.epoch.unwrap_or_default()),
        project: report.project,
        account: report.account,
        totals: report.totals.into_iter().map(total_of).collect(),
        // Whether the agent program's model requests bypass the host's proxy, so that they cannot be held back.
        unproxied: report.unproxied,
        // The host asks for a further part of the budget.
        ask: report.ask.map(|ask| GrantRequest {
            revision: ask.revision,
            running: cost(ask.running),
            next: cost(ask.next),
        }),
        limits: report.limits.into_iter().map(limit_of).collect(),
        closed: report.closed,
    }
}

fn total_of(total: v1::UsageTotal) -> Total {
    let v1::UsageItem { model, account, subscription, estimated, unpriced } = total.item.unwrap_or_default();
    let v1::Usage { requests, input, output, cache_read, cache_write, micro_usd } =
        total.usage.unwrap_or_default();
    let item = Item { model, account, subscription, estimated, unpriced };
    let usage = Usage { requests, input, output, cache_read, cache_write, micro_usd };
    Total { reading: Reading { ledger: total.ledger, item, usage }, age_ms: total.age_ms }
}

fn limit_of(v1::RateLimit { account, model, until_ms, windows, .. }: v1::RateLimit) -> Limit {
    let window_of = |window: v1::RateWindow| LimitWindow {
        name: window.name,
        percent_left: window.percent_left,
        resets_at: Millis(window.resets_ms),
    };
    Limit {
        account,
        model,
        until: Millis(until_ms),
        windows: windows.into_iter().map(window_of).collect(),
        seen_at: Millis(0),
    }
}
