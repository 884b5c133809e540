//! Notification channels, as the replicated state stores them. A channel is one person's way of being notified, such as a webhook
//! or an e-mail address. Its record holds the person's settings, and says how far the leader has got in sending messages about
//! the cluster's events.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::cluster::SecretBytes;
use crate::event::SegmentRecord;
use crate::id::{EventId, ProjectName, UserName};
use crate::migration::OldRule;
use crate::state::State;
use crate::state::canonical::is_zero;
use crate::time::{DAY_MS, Millis};

/// The maximum number of channels in a cluster. The number is limited because the leader checks every event against every
/// channel.
pub const CHANNELS_MAX: usize = 1000;
pub const CHANNELS_PER_PERSON_MAX: usize = 16;
/// *Trimming*, the deletion of old events, spares an event that a channel has not received yet, but only up to this age.
/// Without this limit, one broken channel would fill the disks.
const UNDELIVERED_KEPT_MS: u64 = 3 * DAY_MS;
/// How many of the messages that it has set aside a channel lists. Older ones are only counted.
pub(crate) const SET_ASIDE_LISTED_MAX: usize = 20;
/// How long a message that was set aside is an alarm. It outlasts a weekend.
const SET_ASIDE_ALARM_MS: u64 = 3 * DAY_MS;

/// Defines an enum with a fixed word for each variant. Users type these words, and the Raft log stores them.
macro_rules! word_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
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

word_enum! {
    /// The service that delivers the messages.
    Service {
        Webhook = "webhook",
        Ntfy = "ntfy",
        Telegram = "telegram",
        Slack = "slack",
        Email = "email",
    }
}

word_enum! {
    /// The urgency of a message, lowest first. The names are those that the push service ntfy uses.
    Priority {
        Min = "min",
        Low = "low",
        Default = "default",
        High = "high",
        Urgent = "urgent",
    }
}

word_enum! {
    /// How much information a message may reveal to the outside service.
    Disclosure {
        /// Only what kind of thing has happened.
        Nothing = "none",
        /// Also the names of projects, sessions, hosts and tools.
        Names = "names",
        /// Also what the coding agent asks or has said, and the reasons that events give.
        Full = "full",
    }
}

/// Where messages go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Destination {
    pub service: Service,
    /// A description of the destination that leaves out its secrets. Channel listings and the audit log show it.
    pub shown: String,
    /// The URL is secret, because whoever knows the URL of a webhook or of an ntfy topic can post to it.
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

impl Destination {
    /// Telegram gives positive numbers to the chats with one person, and negative ones to groups and channels.
    fn is_private_chat(&self) -> bool {
        self.service == Service::Telegram && self.to.parse().is_ok_and(|chat: i64| chat > 0)
    }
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
    /// Whether to notify about everybody's runners, and not only about those that this person started.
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
    /// A message can have buttons and links that answer its question. This says how long they stay valid; 0 means that messages
    /// have no buttons or links.
    pub buttons_ms: u64,
    /// The owner has said that nobody else reads the channel. Nodes set it only from cluster version 11 on.
    #[serde(skip_serializing_if = "is_zero")]
    pub personal: bool,
}

impl Preferences {
    /// Whether only the owner is known to read the messages that go to `destination`.
    #[must_use]
    pub fn is_personal(&self, destination: &Destination) -> bool {
        self.personal || destination.is_private_chat()
    }
}

/// A position in the delivery of a channel's messages. Neither field ever decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct Cursor {
    /// The newest event that the position includes.
    pub event: EventId,
    /// An unanswered question can cause a reminder. Questions that were asked up to this time need no further reminder.
    pub reminded: Millis,
}

/// An ongoing failure to use a channel's service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Failure {
    /// The reason, in the node's own words. It never contains a server's response.
    pub why: String,
    pub since: Millis,
}

impl Failure {
    /// Returns the ongoing failure, if any, after a new attempt. `previous` is the failure before that attempt. `error` is the
    /// attempt's error, and is empty if the attempt succeeded.
    pub(crate) fn after_attempt(previous: Option<&Self>, error: &str, now: Millis) -> Option<Self> {
        let since = previous.map_or(now, |failure| failure.since);
        (!error.is_empty()).then(|| Self { why: crate::limits::truncate_text(error), since })
    }
}

/// A message that was *set aside*: its service refused it while accepting others, so the channel went on without it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RefusedMessage {
    pub title: String,
    /// `None` for a reminder.
    pub event: Option<EventId>,
    /// The service's status, such as `HTTP 400`.
    pub answer: String,
    pub at: Millis,
}

/// Whether the cluster version can record a [`RefusedMessage`]. If it cannot, no message may be skipped.
#[must_use]
pub fn can_set_aside(state: &State) -> bool {
    !state.has_old_rule(OldRule::RefusalsBlockChannels)
}

/// The leader's delivery progress for a channel.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Progress {
    /// The position up to which everything has been delivered.
    pub done: Cursor,
    /// The value that `done` will have after the current message is delivered. The leader commits this value before it sends the
    /// message, so that a new leader repeats the same message.
    pub sending: Option<Cursor>,
    /// How many messages have been delivered.
    pub delivered: u64,
    /// When the latest message was delivered.
    pub delivered_at: Option<Millis>,
    /// Set while the leader fails to deliver messages.
    pub failure: Option<Failure>,
    /// Used only for ntfy. Messages go to one topic, and pressing a button posts the answer to another topic, which the leader
    /// reads. This is the id of the last such answer that the leader has handled.
    #[serde(rename = "heard")]
    pub last_answer_id: String,
    /// Set while the leader fails to fetch answers from the service.
    pub answers_failure: Option<Failure>,
    /// How many messages have been set aside.
    #[serde(skip_serializing_if = "is_zero")]
    pub set_aside_count: u64,
    /// The newest of them, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<RefusedMessage>,
}

/// The stored record of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChannelRecord {
    pub id: String,
    pub owner: UserName,
    pub name: String,
    pub destination: Destination,
    pub preferences: Preferences,
    /// The key that signs the buttons and links in the channel's messages.
    pub secret_key: SecretBytes,
    /// When the owner last set the channel up or changed it.
    pub set_at: Millis,
    pub progress: Progress,
}

impl ChannelRecord {
    /// Whether its messages have buttons and links that answer as the owner, and whether those already sent count. Anybody who reads
    /// a message can use them, and they show the whole question.
    #[must_use]
    pub fn takes_answers(&self) -> bool {
        let Self { preferences, destination, .. } = self;
        preferences.is_personal(destination)
            && preferences.text == Disclosure::Full
            && preferences.buttons_ms != 0
    }

    /// The newest message that was set aside, while it is an alarm. Setting the channel up again ends the alarm.
    #[must_use]
    pub fn alarming_refusal(&self, now: Millis) -> Option<&RefusedMessage> {
        let newest = self.progress.set_aside.last()?;
        (newest.at > self.set_at && now.since(newest.at) < SET_ASIDE_ALARM_MS).then_some(newest)
    }
}

/// Whether trimming must keep this segment (a group of consecutive events). It must if a channel has not received all of the
/// segment, and the segment is not older than `UNDELIVERED_KEPT_MS`. `trim_clock` is the current time on a clock that cannot
/// jump far ahead, so that a wrong system clock cannot make all events look old.
pub(crate) fn must_keep_for_delivery(state: &State, segment: &SegmentRecord, trim_clock: Millis) -> bool {
    let SegmentRecord { newest: last_event_time, last: last_event_id, .. } = *segment;
    last_event_time >= trim_clock.minus(UNDELIVERED_KEPT_MS)
        && state.channels().any(|channel| channel.progress.done.event < last_event_id)
}

/// Finds a person's channel by name.
///
/// # Errors
/// That person has no channel of that name.
pub fn require_by_name<'a>(
    state: &'a State,
    owner: &UserName,
    name: &str,
) -> Result<&'a ChannelRecord, Rejected> {
    state.channel_named(owner, name).ok_or_else(|| {
        let message = format!("{owner} has no channel {:?}", crate::limits::truncate_text(name));
        Rejected::new(Code::ChannelNotFound, message, "`stratavore notify list` shows them")
    })
}
