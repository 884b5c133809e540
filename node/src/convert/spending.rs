//! Converts usage reports, budgets and the rate limits of model providers between protobuf messages and the types of
//! `stratavore_model`.

use stratavore_model::spending::{
    self, Allowance, Budget, Cost, GrantRequest, Item, Limit, LimitWindow, Meter, Payer, Reading,
    SHARED_RATE_LIMIT_MS, Total, Unit, Usage, UsageReport,
};
use stratavore_model::{Millis, State};
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn usage_to_proto(
    Usage { requests, input, output, cache_read, cache_write, micro_usd }: Usage,
) -> v1::Usage {
    v1::Usage { requests, input, output, cache_read, cache_write, micro_usd }
}

pub(crate) fn budget_to_proto(budget: &Budget) -> v1::Budget {
    v1::Budget {
        scope: budget.scope.clone(),
        period: budget.period.as_str().into(),
        unit: budget.unit.as_str().into(),
        amount: budget.amount,
        action: budget.action.as_str().into(),
        time_zone: budget.time_zone.clone(),
        since_unix_ms: id::millis_to_proto(budget.window.since),
        until_unix_ms: id::millis_to_proto(budget.window.until),
        spent: budget.spent,
        granted: budget.granted,
        exhausted: budget.is_exhausted(),
    }
}

/// Converts a provider's rate limit, leaving out the parts that have expired at `now`.
pub(crate) fn limit_to_proto(limit: &Limit, now: Millis) -> v1::RateLimit {
    // A window is a period in which the provider allows a certain usage. A `resets_at` of 0 means that its end is not known.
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

/// Builds the message that tells a host how much a session is still allowed to spend, and how long the session must wait because
/// of its provider's rate limits. `meter` is the record of that session's spending. The `until_ms` fields in the message are
/// durations from `now`.
pub(crate) fn build_spending_terms(state: &State, now: Millis, meter: &Meter) -> v1::SpendingTerms {
    // An allowance is the part of one budget that the host can spend without asking again.
    let to_proto = |allowance: Allowance| v1::Allowance {
        usd: allowance.unit == Unit::MicroUsd,
        amount: allowance.left,
        until_ms: allowance.until.since(now),
        // Whether the host should give this amount back, because another session needs it.
        recalled: allowance.recalled,
    };
    // A rate limit that one session has hit also delays the other sessions of the same account, but for at most
    // `SHARED_RATE_LIMIT_MS`.
    let to_wait = |limit: &Limit| v1::RateLimit {
        account: limit.account.clone(),
        model: limit.model.clone(),
        until_ms: limit.until.min(limit.seen_at.plus(SHARED_RATE_LIMIT_MS)).since(now),
        ..Default::default()
    };
    let waits = spending::stored_limits(state, Some(&meter.account)).map(to_wait);
    v1::SpendingTerms {
        // The cluster has a meter for this session.
        known: true,
        // Rises whenever the allowances are replaced. A host's request for new allowances must name the current revision.
        revision: meter.revision,
        allowances: meter.allowances(state).into_iter().map(to_proto).collect(),
        // Why the host's last request for an allowance was refused, if it was.
        refusal: meter.refusal.clone(),
        // After such a refusal, the coding agent's call to the model fails if this is true, and waits otherwise.
        stop: meter.stop,
        signed_budgets: bytes::Bytes::new(),
        waits: waits.filter(|wait| (1..=SHARED_RATE_LIMIT_MS).contains(&wait.until_ms)).collect(),
    }
}

pub(crate) fn report_from_proto(report: v1::UsageReport) -> UsageReport {
    let cost_from_proto = |cost: Option<v1::Cost>| {
        cost.map(|v1::Cost { tokens, micro_usd }| Cost { tokens, micro_usd }).unwrap_or_default()
    };
    UsageReport {
        session: report.session.parse().unwrap_or_default(),
        // Identifies which start of the session the report is about.
        epoch: id::epoch_from_proto(report.epoch.unwrap_or_default()),
        project: report.project,
        account: report.account,
        totals: report.totals.into_iter().map(total_from_proto).collect(),
        // Whether the coding agent's model requests bypass the host's proxy, which means that the host cannot delay or refuse
        // them.
        unproxied: report.unproxied,
        // The host's request for new allowances, if any. `running` is the cost of the model requests in flight, and `next` is the
        // cost of the model request that is waiting. The new allowances must cover both.
        ask: report.ask.map(|ask| GrantRequest {
            revision: ask.revision,
            running: cost_from_proto(ask.running),
            next: cost_from_proto(ask.next),
        }),
        limits: report.limits.into_iter().map(limit_from_proto).collect(),
        // Whether this is the last report, because the coding agent has ended.
        closed: report.closed,
        payer: report.payer.map(|payer| Payer { person: payer.person, runner: payer.runner.parse().ok() }),
    }
}

/// Converts a running total of usage. `item` names the model and account that are billed, and `ledger` names the file in which
/// the host counts the usage.
fn total_from_proto(total: v1::UsageTotal) -> Total {
    let v1::UsageItem { model, account, subscription, estimated, unpriced, extrapolated } =
        total.item.unwrap_or_default();
    let v1::Usage { requests, input, output, cache_read, cache_write, micro_usd } =
        total.usage.unwrap_or_default();
    let item = Item { model, account, subscription, estimated, unpriced, extrapolated };
    let usage = Usage { requests, input, output, cache_read, cache_write, micro_usd };
    Total { reading: Reading { ledger: total.ledger, item, usage }, age_ms: total.age_ms }
}

fn limit_from_proto(v1::RateLimit { account, model, until_ms, windows, .. }: v1::RateLimit) -> Limit {
    let window_from_proto = |window: v1::RateWindow| LimitWindow {
        name: window.name,
        percent_left: window.percent_left,
        resets_at: Millis(window.resets_ms),
    };
    Limit {
        account,
        model,
        until: Millis(until_ms),
        windows: windows.into_iter().map(window_from_proto).collect(),
        // This is set when the limit is stored in the replicated state.
        seen_at: Millis(0),
    }
}
