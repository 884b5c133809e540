//! Notifications, and answers that come back from them.
//!
//! ```text
//! event log -> happening (whom it concerns) -> outbox (when, with what) -> message -> service
//!                                 deliver: the leader's loop around these; its cursors are replicated
//! listen (Telegram, ntfy), links (Slack, e-mail) -> ticket -> answer -> the inbox's command, as the channel's person
//! ```

mod address;
mod answer;
pub(crate) mod deliver;
mod happening;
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

use self::http::Failed;
use self::metrics::Counters;
use crate::time_zone;

/// What a node needs to send messages. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Notifier {
    /// Where browsers reach the cluster, if they do.
    pub(crate) web_url: Option<String>,
    /// Created on first use, since that reads all CA certificates of the machine.
    client: Arc<OnceLock<Result<Client, Failed>>>,
    counters: Counters,
}

impl Notifier {
    pub(crate) fn new(web_url: Option<String>) -> Self {
        Self { web_url, client: Arc::default(), counters: Counters::default() }
    }

    fn client(&self) -> Result<&Client, Failed> {
        self.client.get_or_init(http::client).as_ref().map_err(Clone::clone)
    }
}

/// Whether it is within the quiet hours. A node that does not know the time zone notifies rather than holds back.
pub(crate) fn is_quiet(preferences: &Preferences, now: Millis) -> bool {
    preferences.quiet.is_some_and(|hours| {
        let zone = time_zone::find(&preferences.time_zone).ok();
        let at = jiff::Timestamp::from_millisecond(crate::convert::id::millis(now)).ok();
        zone.zip(at).is_some_and(|(zone, at)| {
            let local = zone.to_datetime(at);
            outbox::is_quiet(
                hours,
                u32::from(local.hour().unsigned_abs()) * 60 + u32::from(local.minute().unsigned_abs()),
            )
        })
    })
}
