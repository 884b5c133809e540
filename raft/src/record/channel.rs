//! Maps notification channels (a person's settings for getting messages by mail or chat) to and from protobuf. `fields.rs` explains the
//! macros, and `stratavore_model::channel` explains the fields.
//!
//! `message!(A as B { x, y: z })` maps the model's type `A` to the protobuf message `B`, in which the field `y` is called `z`.

use model::channel::{
    ChannelRecord, Cursor, Destination, Disclosure, Failure, Preferences, Priority, Progress, QuietHours,
    Service,
};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message, scalar};

/// Implements the conversions for enums that are stored as their name. The literal names the type in the error for an unknown value.
macro_rules! stored_by_name {
    ($($type:ident $what:literal),*) => {
        $(scalar!($type as String: |value: &Self| value.as_str().to_owned(), |word: String| {
            Self::from_word(&word).ok_or(RecordError::Unknown($what))
        });)*
    };
}

stored_by_name!(Service "message service", Priority "priority", Disclosure "amount of text");

message!(ChannelRecord as ChannelRow {
    id, owner, name, destination, preferences, secret_key, set_at: set_at_ms, progress
});
message!(Destination as ChannelDestination { service, shown, secret_url, secret_token, to, from, login });
message!(Preferences as ChannelPreferences {
    events, projects, everybody, text, min_priority, quiet, wake_priority, time_zone, remind_after_ms, buttons_ms
});
message!(QuietHours as QuietHours { from, until });
message!(Progress as ChannelProgress {
    done, sending, delivered, delivered_at: delivered_at_ms, failure, last_answer_id: heard, answers_failure
});
message!(Cursor as ChannelCursor { event, reminded: reminded_ms });
message!(Failure as ChannelFailure { why, since: since_ms });
