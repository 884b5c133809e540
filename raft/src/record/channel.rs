//! Maps notification channels to and from protobuf. `stratavore_model::inbox::channel` documents the fields, and `fields.rs` defines the
//! macros.
//!
//! `message!(A as B { x, y: z })` maps the model's type `A` to the protobuf message `B`. The field `x` has the same name in both,
//! and the field `y` of `A` is called `z` in `B`.

use model::inbox::channel::{
    ChannelRecord, Cursor, Destination, Disclosure, Failure, Preferences, Priority, Progress, QuietHours,
    RefusedMessage, Service,
};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message, scalar};

/// Implements the conversions for enums that are stored as the name of their variant. `$description` is what the error for an
/// unknown variant calls the enum.
macro_rules! stored_by_name {
    ($($type:ident $description:literal),*) => {
        $(scalar!($type as String: |value: &Self| value.as_str().to_owned(), |word: String| {
            Self::from_word(&word).ok_or(RecordError::Unknown($description))
        });)*
    };
}

stored_by_name!(Service "message service", Priority "priority", Disclosure "amount of text");

message!(ChannelRecord as ChannelRow {
    id, owner, name, destination, preferences, secret_key, set_at: set_at_ms, progress
});
message!(Destination as ChannelDestination { service, shown, secret_url, secret_token, to, from, login });
message!(Preferences as ChannelPreferences {
    events, projects, everybody, text, min_priority, quiet, wake_priority, time_zone, remind_after_ms, buttons_ms,
    personal
});
message!(QuietHours as QuietHours { from, until });
// `Progress` says how far the Raft leader has got in delivering the channel's messages. A person can answer a coding agent's
// question by pressing a button in a message. `last_answer_id` identifies the last such answer that the leader has handled.
message!(Progress as ChannelProgress {
    done, sending, delivered, delivered_at: delivered_at_ms, failure, last_answer_id: heard, answers_failure,
    set_aside_count, set_aside
});
message!(RefusedMessage as RefusedMessage { title, event, answer, at: at_ms });
message!(Cursor as ChannelCursor { event, reminded: reminded_ms });
message!(Failure as ChannelFailure { why, since: since_ms });
