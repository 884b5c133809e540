//! Converts the records about spending at language-model providers to and from protobuf: usage, budgets, lines of the bill,
//! rate limits and prices. The types and their fields are documented in `model/src/spending/`.
//!
//! Three macros each implement the conversions in both directions:
//! - `message!(Struct as Message { fields })` is for a struct. An entry `a: b` means that the struct's field `a` is called `b`
//!   in the message.
//! - `scalar!` is for a type that is stored as a single value, such as a string.
//! - `choice!` is for an enum that is stored as a `oneof`. Its string argument describes the enum in error messages.

use stratavore_model::spending::{self, Spending};
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, choice, message, scalar};

/// Implements the conversions for enums that are stored as the name of their variant.
macro_rules! stored_by_name {
    ($($type:ident),*) => {
        $(scalar!(spending::$type as String: |value: &Self| value.as_str().to_owned(), |name: String| {
            Self::parse(&name).ok_or(RecordError::Unknown("period, unit or action of a budget"))
        });)*
    };
}

stored_by_name!(Period, Unit, Action);
choice!(Spending as pb::spending_row::Row, "row of spending", [Budget, Charge, Limit, Meter, Prices]);

/// `store` converts to protobuf, and `load` converts back. Neither does any I/O.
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
message!(stratavore_model::command::RunDefinition as RunDefinition { budgets, end, may_continue, is_unpublished });
message!(spending::Cost as Cost { tokens, micro_usd });
message!(spending::Item as UsageItem { model, account, subscription, estimated, unpriced, extrapolated });
message!(spending::Reading as Reading { ledger, item, usage });
// `opened` is the Raft log position at which the budget's current period began.
message!(spending::Grant as BudgetGrant { budget, opened, left });
message!(spending::Window as BudgetWindow { since: since_ms, until: until_ms });
message!(spending::LimitWindow as LimitWindow { name, percent_left, resets_at: resets_at_ms });
message!(spending::Total as UsageTotal { reading, age_ms });
// `running` is the maximum cost of the model requests in flight. `next` is the estimated cost of the model request that is
// waiting for a grant.
message!(spending::GrantRequest as GrantAsk { revision, running, next });
message!(spending::Payer as Payer { person, runner });
message!(spending::UsageReport as UsageReport {
    session, epoch, project, account, totals, unproxied, ask, limits, closed, payer
});
message!(spending::Budget as BudgetRow {
    scope, period, unit, amount, action, time_zone, window, opened, spent, granted, wanted, warned, increment
});
message!(spending::Charge as ChargeRow { day, project, person, host, item, usage });
message!(spending::Limit as LimitRow { account, model, until: until_ms, windows, seen_at: seen_at_ms });
// If a grant was refused, `refusal` is the message for the user, and `refused` is the cost of the model request that needed the
// grant. That request fails if `stop` is set, and waits otherwise.
message!(spending::Meter as MeterRow {
    session, epoch, host, runner, project, person, account, readings, grants, revision, refusal, stop, closed,
    changed_at: changed_at_ms, refused
});
message!(spending::Prices as PricesRow { text });
