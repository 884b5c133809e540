//! Notification channels.

use model::channel::{
    ChannelRecord, Cursor, Destination, Disclosure, Failure, Preferences, Priority, Progress, QuietHours,
    Service,
};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message, scalar};

macro_rules! worded {
    ($($type:ident $what:literal),*) => {
        $(scalar!($type as String: |value: &Self| value.as_str().to_owned(), |word: String| {
            Self::from_word(&word).ok_or(RecordError::Unknown($what))
        });)*
    };
}

worded!(Service "message service", Priority "priority", Disclosure "amount of text");

message!(ChannelRecord as ChannelRow {
    id, owner, name, destination, preferences, secret_key, set_at: set_at_ms, progress
});
message!(Destination as ChannelDestination { service, shown, secret_url, secret_token, to, from, login });
message!(Preferences as ChannelPreferences {
    events, projects, everybody, text, min_priority, quiet, wake_priority, time_zone, remind_after_ms, buttons_ms
});
message!(QuietHours as QuietHours { from, until });
message!(Progress as ChannelProgress {
    done, sending, delivered, delivered_at: delivered_at_ms, failure, heard, answers_failure
});
message!(Cursor as ChannelCursor { event, reminded: reminded_ms });
message!(Failure as ChannelFailure { why, since: since_ms });
