//! Notification channels: where a person is notified of which events, and how far the event log has been delivered to each channel.

use serde::Serialize;

use crate::cluster::SecretBytes;
use crate::event::SegmentRecord;
use crate::id::{EventId, ProjectName, UserName};
use crate::reply::{Code, Rejected};
use crate::state::State;
use crate::time::{DAY_MS, Millis};

/// The leader offers every event to each of them.
pub const CHANNELS_MAX: usize = 1000;
pub const CHANNELS_PER_PERSON_MAX: usize = 16;
/// How long undelivered events are spared by trims. Without a bound one forgotten channel would fill the disks.
const KEPT_MS: u64 = 3 * DAY_MS;

/// An enum whose variants are typed and stored as words.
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
    /// From the lowest up, as ntfy names them.
    Priority {
        Min = "min",
        Low = "low",
        Default = "default",
        High = "high",
        Urgent = "urgent",
    }
}

words! {
    /// How much information leaves the farm.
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
    /// The form shown in lists and the audit log.
    pub shown: String,
    /// The path of a webhook or a topic is as good as a password.
    pub secret_url: SecretBytes,
    /// A signing secret, an access token or a password; may be empty.
    pub secret_token: SecretBytes,
    /// A chat or an e-mail address.
    pub to: String,
    pub from: String,
    /// At the mail server.
    pub login: String,
}

/// Minutes after midnight; `from` may be later than `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuietHours {
    pub from: u32,
    pub until: u32,
}

/// A person's settings for a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Preferences {
    /// Groups such as `questions`, and patterns of event types.
    pub events: Vec<String>,
    /// None = all.
    pub projects: Vec<ProjectName>,
    /// Also notify about runners that others have started.
    pub everybody: bool,
    pub text: Disclosure,
    pub min_priority: Priority,
    pub quiet: Option<QuietHours>,
    /// The lowest priority that is sent during quiet hours.
    pub wake_priority: Priority,
    pub time_zone: String,
    /// 0 = no reminders.
    pub remind_after_ms: u64,
    /// How long buttons and links work; 0 = messages have none.
    pub buttons_ms: u64,
}

/// A channel's delivery position. Both parts only grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct Cursor {
    pub event: EventId,
    /// Questions that were asked up to this time need no reminder any more.
    pub reminded: Millis,
}

/// Why something fails, in our own words: never a server's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Failure {
    pub why: String,
    pub since: Millis,
}

impl Failure {
    /// The failure state after `before`, given why the newest attempt failed; empty = it succeeded.
    pub(crate) fn after(before: Option<&Self>, why: &str, now: Millis) -> Option<Self> {
        let since = before.map_or(now, |failure| failure.since);
        (!why.is_empty()).then(|| Self { why: crate::limits::bounded(why), since })
    }
}

/// The leader's delivery progress for a channel.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Progress {
    pub done: Cursor,
    /// The end of the message that is being sent. It is committed first, so a new leader repeats the same message.
    pub sending: Option<Cursor>,
    pub delivered: u64,
    pub delivered_at: Option<Millis>,
    pub failure: Option<Failure>,
    /// The last message of ntfy's reply topic that was acted on.
    pub heard: String,
    pub answers_failure: Option<Failure>,
}

/// A channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChannelRecord {
    pub id: String,
    pub owner: UserName,
    pub name: String,
    pub destination: Destination,
    pub preferences: Preferences,
    /// Signs its buttons and links.
    pub secret_key: SecretBytes,
    pub set_at: Millis,
    pub progress: Progress,
}

/// Whether a trim at `age` has to leave this segment for a channel that is behind.
pub(crate) fn is_awaited(state: &State, segment: &SegmentRecord, age: Millis) -> bool {
    segment.newest >= age.minus(KEPT_MS) && state.channels().any(|row| row.progress.done.event < segment.last)
}

/// # Errors
/// That person has no channel of that name.
pub fn known<'a>(state: &'a State, owner: &UserName, name: &str) -> Result<&'a ChannelRecord, Rejected> {
    state.channel_named(owner, name).ok_or_else(|| {
        let message = format!("{owner} has no channel {:?}", crate::limits::bounded(name));
        Rejected::new(Code::ChannelNotFound, message, "`stratavore notify list` shows them")
    })
}
