//! The rows of notification channels. A channel is one person's way of being notified, such as a webhook or an e-mail address. Its row
//! holds the person's settings, and how far the leader has delivered the event log to it.

use serde::Serialize;

use crate::cluster::SecretBytes;
use crate::event::SegmentRecord;
use crate::id::{EventId, ProjectName, UserName};
use crate::reply::{Code, Rejected};
use crate::state::State;
use crate::time::{DAY_MS, Millis};

/// The most channels in a cluster. It is limited because the leader checks every event against every channel.
pub const CHANNELS_MAX: usize = 1000;
pub const CHANNELS_PER_PERSON_MAX: usize = 16;
/// How long trimming, the deletion of old events, spares those that a channel has not received. Without this limit, one broken channel
/// would fill the disks.
const UNDELIVERED_KEPT_MS: u64 = 3 * DAY_MS;

/// Defines an enum whose variants users type, and the log stores, as fixed words.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        pub enum $name {
            $($(#[$about])* $variant,)*
        }

        impl $name {
            pub const WORDS: &'static [&'static str] = &[$($word,)*];

            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }

            #[must_use]
            pub fn from_word(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

words! {
    /// The service that delivers the messages.
    Service {
        Webhook = "webhook",
        Ntfy = "ntfy",
        Telegram = "telegram",
        Slack = "slack",
        Email = "email",
    }
}

words! {
    /// The urgency of a message, lowest first, with the names of the ntfy service.
    Priority {
        Min = "min",
        Low = "low",
        Default = "default",
        High = "high",
        Urgent = "urgent",
    }
}

words! {
    /// How much information a message may reveal to the outside service.
    Disclosure {
        /// Only what kind of thing has happened.
        Nothing = "none",
        /// Also the names of projects, sessions, hosts and tools.
        Names = "names",
        /// Also what the agent asks or has said, and reasons.
        Full = "full",
    }
}

/// Where messages go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Destination {
    pub service: Service,
    /// The destination without its secrets, as lists and the audit log show it.
    pub shown: String,
    /// The URL is secret, because whoever knows the path of a webhook or topic can use it.
    pub secret_url: SecretBytes,
    /// A signing secret, an access token or a password; may be empty.
    pub secret_token: SecretBytes,
    /// The recipient: a chat or an e-mail address.
    pub to: String,
    /// The sender's e-mail address.
    pub from: String,
    /// The user name at the mail server.
    pub login: String,
}

/// The daily quiet period, in minutes after midnight. It spans midnight if `from` is later than `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuietHours {
    pub from: u32,
    pub until: u32,
}

/// A person's settings for a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Preferences {
    /// The events to notify about: names of groups, such as `questions`, and patterns of event types.
    pub events: Vec<String>,
    /// The projects to notify about; empty means all.
    pub projects: Vec<ProjectName>,
    /// Also notify about runners that others have started.
    pub everybody: bool,
    /// How much the text of a message may reveal.
    pub text: Disclosure,
    pub min_priority: Priority,
    pub quiet: Option<QuietHours>,
    /// The lowest priority that is sent during quiet hours.
    pub wake_priority: Priority,
    pub time_zone: String,
    /// How long a question may stay unanswered before a reminder is sent; 0 means never.
    pub remind_after_ms: u64,
    /// How long the buttons and links that answer a question work; 0 means that messages have none.
    pub buttons_ms: u64,
}

/// A channel's delivery position. Both parts only grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct Cursor {
    /// The newest event that the position includes.
    pub event: EventId,
    /// Questions that were asked up to this time need no reminder any more.
    pub reminded: Millis,
}

/// A failure that still lasts. `why` is text written by the node, never a server's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Failure {
    pub why: String,
    pub since: Millis,
}

impl Failure {
    /// The failure state after another attempt. `before` is the previous state; `why` is the attempt's error, and empty if it succeeded.
    pub(crate) fn after(before: Option<&Self>, why: &str, now: Millis) -> Option<Self> {
        let since = before.map_or(now, |failure| failure.since);
        (!why.is_empty()).then(|| Self { why: crate::limits::truncate_text(why), since })
    }
}

/// The leader's delivery progress for a channel.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Progress {
    /// How far delivery is complete.
    pub done: Cursor,
    /// Where the cursor will be once the message in flight is delivered. The leader commits this before sending, so that a new leader
    /// repeats the same message.
    pub sending: Option<Cursor>,
    /// How many messages have been delivered.
    pub delivered: u64,
    /// When the latest message was delivered.
    pub delivered_at: Option<Millis>,
    /// Set while the leader fails to deliver messages.
    pub failure: Option<Failure>,
    /// The id of the last answer that the leader fetched from ntfy's reply topic and acted on.
    #[serde(rename = "heard")]
    pub last_answer_id: String,
    /// Set while the leader fails to fetch answers from the service.
    pub answers_failure: Option<Failure>,
}

/// The row of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChannelRecord {
    pub id: String,
    pub owner: UserName,
    pub name: String,
    pub destination: Destination,
    pub preferences: Preferences,
    /// The key that signs the buttons and links in its messages.
    pub secret_key: SecretBytes,
    /// When the owner last set the channel up or changed it.
    pub set_at: Millis,
    pub progress: Progress,
}

/// Whether trimming must keep this segment (a run of events) because a channel has not received all of it. `age` is the clock that trimming
/// uses as the current time.
pub(crate) fn is_undelivered(state: &State, segment: &SegmentRecord, age: Millis) -> bool {
    segment.newest >= age.minus(UNDELIVERED_KEPT_MS)
        && state.channels().any(|row| row.progress.done.event < segment.last)
}

/// Finds a person's channel by name.
///
/// # Errors
/// That person has no channel of that name.
pub fn known<'a>(state: &'a State, owner: &UserName, name: &str) -> Result<&'a ChannelRecord, Rejected> {
    state.channel_named(owner, name).ok_or_else(|| {
        let message = format!("{owner} has no channel {:?}", crate::limits::truncate_text(name));
        Rejected::new(Code::ChannelNotFound, message, "`stratavore notify list` shows them")
    })
}
