//! Sends notifications about events to people, and receives their answers to the questions of sessions. Each person configures channels;
//! a channel is a destination at a message service, such as a Telegram chat or an e-mail address.
//!
//! To send, the leader's loop in `deliver` reads the event log. `classify` selects each channel's events, `outbox` decides when to send
//! them, `message` composes the text, and `service` calls the message service.
//!
//! Answers arrive in `listen` (buttons in Telegram and ntfy) or in `links` (a web page). Both verify a signed `ticket`, and `answer` then
//! answers the question in the name of the channel's owner.

mod address;
mod answer;
mod classify;
pub(crate) mod deliver;
mod http;
pub(crate) mod links;
pub(crate) mod listen;
pub(crate) mod message;
mod metrics;
mod outbox;
mod service;
pub(crate) mod settings;
mod text;
pub(crate) mod ticket;

use std::sync::{Arc, OnceLock};

use reqwest::Client;
use stratavore_model::Millis;
use stratavore_model::channel::Preferences;

use self::http::ServiceError;
use self::metrics::Counters;
use crate::time_zone;

/// What a node needs to send messages. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Notifier {
    /// The base URL for links in messages, if `web.url` is configured.
    pub(crate) web_url: Option<String>,
    /// The HTTP client. It is created on first use, since creating it reads all CA certificates of the machine.
    client: Arc<OnceLock<Result<Client, ServiceError>>>,
    counters: Counters,
}

impl Notifier {
    pub(crate) fn new(web_url: Option<String>) -> Self {
        Self { web_url, client: Arc::default(), counters: Counters::default() }
    }

    fn client(&self) -> Result<&Client, ServiceError> {
        self.client.get_or_init(http::client).as_ref().map_err(Clone::clone)
    }
}

/// Whether `now` is within the channel's quiet hours. If this node does not know the time zone, the answer is no, so that messages are
/// sent.
pub(crate) fn is_quiet(preferences: &Preferences, now: Millis) -> bool {
    preferences.quiet.is_some_and(|hours| {
        let zone = time_zone::find(&preferences.time_zone).ok();
        let at = jiff::Timestamp::from_millisecond(crate::convert::id::millis(now)).ok();
        zone.zip(at).is_some_and(|(zone, at)| {
            let local = zone.to_datetime(at);
            let minute_of_day =
                u32::from(local.hour().unsigned_abs()) * 60 + u32::from(local.minute().unsigned_abs());
            outbox::is_quiet(hours, minute_of_day)
        })
    })
}
