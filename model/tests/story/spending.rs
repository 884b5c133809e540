//! The part of the fixed history (see `mod.rs`) in which a session spends a budget, with every command about
//! spending.

use stratavore_model::command::{
    ChargeUsage, RenewBudgets, ResetBudget, RestoreBudgets, SetBudget, SetPrices, TrimSpending,
};
use stratavore_model::spending::*;
use stratavore_model::{Command, Epoch, HostId, Millis};

use super::Lab;

pub(super) fn life(lab: &mut Lab, host: HostId, session: uuid::Uuid, epoch: Epoch) {
    let (since, period) = (lab.state.now(), Period::Hourly);
    lab.apply_as_admin(Command::SetPrices(SetPrices {
        date: "2026-01-01".into(),
        text: "models: {}".into(),
    }))
    .unwrap();
    for (scope, unit, ms) in [(GLOBAL, Unit::Tokens, 1000), ("project:talks", Unit::MicroUsd, 3_600_000)] {
        let (scope, time_zone, window) =
            (scope.into(), "UTC".into(), Window { since, until: since.plus(ms) });
        lab.apply_as_admin(Command::SetBudget(SetBudget {
            scope,
            period,
            unit,
            amount: 1000,
            action: None,
            time_zone,
            window,
        }))
        .unwrap();
    }
    for (revision, input) in [(0, 100), (1, 950)] {
        let usage = Usage { requests: revision + 1, input, micro_usd: input / 2, ..Usage::default() };
        let report = UsageReport {
            payer: None,
            session,
            epoch,
            project: String::new(),
            account: "key".into(),
            totals: vec![Total {
                reading: Reading { ledger: "one".into(), item: Item::default(), usage },
                age_ms: 0,
            }],
            unproxied: false,
            ask: Some(GrantRequest {
                revision,
                running: Cost { tokens: 5, micro_usd: 5 },
                next: Cost { tokens: 100, micro_usd: 900 },
            }),
            limits: vec![Limit { account: "key".into(), until: Millis(500), ..Limit::default() }],
            closed: false,
        };
        lab.as_host(host, Command::ChargeUsage(ChargeUsage { host, reports: vec![report] })).unwrap();
    }
    lab.apply_as_admin(Command::ResetBudget(ResetBudget {
        scope: GLOBAL.into(),
        period: None,
        unit: None,
        remove: false,
    }))
    .unwrap();
    lab.advance_clock(1000);
    let window = Window { since: since.plus(1000), until: since.plus(3_600_000) };
    lab.apply_as_system(Command::RenewBudgets(RenewBudgets { period, time_zone: "UTC".into(), window }))
        .unwrap();
    lab.apply_as_system(Command::TrimSpending(TrimSpending { charges_kept: 0 })).unwrap();
}

pub(super) fn restored_limit(lab: &mut Lab) {
    let runs = lab.state.sessions().filter(|session| !session.deleted);
    let runs = runs.filter_map(|session| Some((session.id, session.resume_point?.epoch)));
    let (session, epoch) = runs.max().unwrap();
    let budget = Budget {
        scope: format!("session:{session}"),
        period: Period::Total,
        unit: Unit::MicroUsd,
        amount: 7_000_000,
        action: Action::Park,
        time_zone: "UTC".into(),
        window: Window::TOTAL,
        opened: epoch,
        spent: 0,
        granted: 0,
        wanted: 0,
        warned: 0,
        increment: Some(5_000_000),
    };
    lab.apply_as_system(Command::RestoreBudgets(RestoreBudgets { session, epoch, budgets: vec![budget] }))
        .unwrap();
}
