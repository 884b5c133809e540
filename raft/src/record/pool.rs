//! How pools and orders are stored.

use model::pool;
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message, scalar};

message!(pool::PoolRecord as PoolRow { name, settings, revision, is_closing, sample, trouble, unfit });
message!(pool::PoolSettings as PoolSettings { command, webhook, labels, min, max, slots, idle_ms, join_timeout_ms });
message!(pool::PoolWebhook as PoolWebhook { secret_url, secret_token });
message!(pool::Trouble as Trouble { count, at: at_ms, problem, output });
message!(pool::OrderRecord as OrderRow {
    id, pool, revision, state, host, ordered_at: ordered_at_ms, deadline: deadline_ms, has_twin, trouble, unsaved_session
});
scalar!(pool::OrderState as String: |state: &Self| state.as_str().to_owned(), |word: String| {
    Self::ALL.into_iter().find(|state| state.as_str() == word).ok_or(RecordError::Unknown("state of an order"))
});
scalar!(model::command::OrderStep as String: |step: &Self| step.as_str().to_owned(), |word: String| {
    Self::ALL.into_iter().find(|step| step.as_str() == word).ok_or(RecordError::Unknown("step of an order"))
});
