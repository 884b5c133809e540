//! Checks that the commands for model token usage and budgets are unchanged after encoding and decoding. [`sample_rows`] provides
//! sample rows, which the parent module checks in the same way. All values are arbitrary.

use stratavore_model::command::{
    ChargeUsage, RenewBudgets, ResetBudget, RestoreBudgets, SetBudget, SetPrices, TrimSpending,
};
use stratavore_model::spending::*;
use stratavore_model::{Command, Millis, Row};
use uuid::Uuid;

use super::{EPOCH, decode_entry, encode_entry, entry_for_command, host_id, runner_id};

const USAGE: Usage = Usage { requests: 1, input: 2, output: 3, cache_read: 4, cache_write: 5, micro_usd: 6 };
const WINDOW: Window = Window { since: Millis(1), until: Millis(2) };

fn sample_reading() -> Reading {
    let item = Item { model: "m".into(), account: "a".into(), estimated: true, ..Item::default() };
    Reading { ledger: "l".into(), item, usage: USAGE }
}

fn sample_limit() -> Limit {
    let windows = vec![LimitWindow { name: "5h".into(), percent_left: 7, resets_at: Millis(8) }];
    Limit { account: "a".into(), model: "m".into(), until: Millis(9), windows, seen_at: Millis(3) }
}

/// One row for each variant of [`Spending`].
pub(super) fn sample_rows() -> [Row; 5] {
    let budget = Budget {
        scope: GLOBAL.into(),
        period: Period::Weekly,
        unit: Unit::MicroUsd,
        amount: 9,
        action: Action::Stop,
        time_zone: "UTC".into(),
        window: WINDOW,
        // `opened` identifies the Raft log entry that began `window`, the budget's current period. `EPOCH` is a sample position in
        // that log, not a time.
        opened: EPOCH,
        spent: 1,
        granted: 2,
        wanted: 3,
        increment: Some(7),
        warned: 75,
    };
    let meter = Meter {
        session: Uuid::max(),
        epoch: EPOCH,
        host: host_id(),
        runner: Some(runner_id()),
        project: "p".into(),
        person: "u".into(),
        account: "a".into(),
        readings: vec![sample_reading()],
        grants: vec![Grant { budget: budget.key(), opened: EPOCH, left: 2 }],
        revision: 4,
        refusal: "r".into(),
        stop: true,
        closed: false,
        changed_at: Millis(5),
        refused: Some(Cost { tokens: 6, micro_usd: 7 }),
    };
    let charge = Charge {
        day: 1,
        project: "p".into(),
        item: sample_reading().item,
        usage: USAGE,
        ..Charge::default()
    };
    [
        Spending::Budget(budget),
        Spending::Charge(charge),
        Spending::Limit(sample_limit()),
        Spending::Meter(meter),
        Spending::Prices(Prices { text: "t".into() }),
    ]
    .map(Row::from)
}

#[test]
fn every_spending_command_round_trips() {
    let report = UsageReport {
        payer: None,
        session: Uuid::max(),
        epoch: EPOCH,
        project: "p".into(),
        account: "a".into(),
        totals: vec![Total { reading: sample_reading(), age_ms: 1 }],
        unproxied: true,
        ask: Some(GrantRequest {
            revision: 1,
            running: Cost::default(),
            next: Cost { tokens: 2, micro_usd: 3 },
        }),
        limits: vec![sample_limit()],
        closed: false,
    };
    let (period, unit) = (Period::Hourly, Unit::Tokens);
    for command in [
        Command::ChargeUsage(ChargeUsage { host: host_id(), reports: vec![report] }),
        Command::SetBudget(SetBudget {
            scope: "s".into(),
            period,
            unit,
            amount: 1,
            action: Some(Action::Warn),
            time_zone: "z".into(),
            window: WINDOW,
        }),
        Command::ResetBudget(ResetBudget { scope: "s".into(), period: None, unit: Some(unit), remove: true }),
        Command::RenewBudgets(RenewBudgets { period, time_zone: "z".into(), window: WINDOW }),
        Command::RestoreBudgets(RestoreBudgets { session: Uuid::max(), epoch: EPOCH, budgets: Vec::new() }),
        Command::SetPrices(SetPrices { date: "d".into(), text: "t".into() }),
        Command::TrimSpending(TrimSpending { charges_kept: 1 }),
    ] {
        let entry = entry_for_command(command);
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry);
    }
}
