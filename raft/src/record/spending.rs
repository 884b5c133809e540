//! Maps token usage, budgets, charges and the rate limits of model providers to and from protobuf. The types are documented in
//! `model/src/spending/`. `message!(Struct as Message { fields })` implements both conversions, and `a: b` in it means that the struct's
//! field `a` is called `b` in the message. `scalar!` does the same for a plain value, and `choice!` for an enum stored as a `oneof`.

use stratavore_model::spending::{self, Spending};
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, choice, message, scalar};

/// Implements the conversions for enums that are stored as their name.
macro_rules! stored_by_name {
    ($($type:ident),*) => {
        $(scalar!(spending::$type as String: |word: &Self| word.as_str().to_owned(), |word: String| {
            Self::parse(&word).ok_or(RecordError::Unknown("kind of budget"))
        });)*
    };
}

stored_by_name!(Period, Unit, Action);
choice!(Spending as pb::spending_row::Row, "row of spending", [Budget, Charge, Limit, Meter, Prices]);

impl Stored for Spending {
    type Pb = pb::SpendingRow;

    fn store(&self) -> pb::SpendingRow {
        // `Field::put` converts to the `oneof`, and `Field::take` converts back. `choice!` above implements both.
        pb::SpendingRow { row: self.put() }
    }

    fn load(stored: pb::SpendingRow) -> Result<Self, RecordError> {
        Field::take(stored.row, "row")
    }
}

message!(spending::Usage as Usage { requests, input, output, cache_read, cache_write, micro_usd });
message!(spending::Cost as Cost { tokens, micro_usd });
message!(spending::Item as UsageItem { model, account, subscription, estimated, unpriced });
message!(spending::Reading as Reading { ledger, item, usage });
message!(spending::Grant as BudgetGrant { budget, opened, left });
message!(spending::Window as BudgetWindow { since: since_ms, until: until_ms });
message!(spending::LimitWindow as LimitWindow { name, percent_left, resets_at: resets_at_ms });
message!(spending::Total as UsageTotal { reading, age_ms });
message!(spending::GrantRequest as GrantAsk { revision, running, next });
message!(spending::UsageReport as UsageReport {
    session, epoch, project, account, totals, unproxied, ask, limits, closed
});
message!(spending::Budget as BudgetRow {
    scope, period, unit, amount, action, time_zone, window, opened, spent, granted, wanted, warned
});
message!(spending::Charge as ChargeRow { day, project, person, host, item, usage });
message!(spending::Limit as LimitRow { account, model, until: until_ms, windows, seen_at: seen_at_ms });
message!(spending::Meter as MeterRow {
    session, epoch, host, runner, project, person, account, readings, grants, revision, refusal, stop, closed, changed_at: changed_at_ms,
    refused
});
message!(spending::Prices as PricesRow { text });
