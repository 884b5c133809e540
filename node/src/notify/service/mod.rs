//! Sends a notification through the message service of its destination. Each service has a submodule.

pub(super) mod email;
pub(super) mod ntfy;
mod slack;
pub(super) mod telegram;
pub(super) mod webhook;

use stratavore_model::channel::{Destination, Service};
use url::Url;

use super::Notifier;
use super::http::ServiceError;
use super::message::Message;

impl Notifier {
    /// Makes one attempt to send the message, and counts the result in the metrics.
    pub(crate) async fn send(&self, to: &Destination, message: &Message) -> Result<(), ServiceError> {
        let attempt = async {
            match to.service {
                Service::Webhook => webhook::send(self.client()?, to, message).await,
                Service::Ntfy => ntfy::send(self.client()?, to, message).await,
                Service::Telegram => telegram::send(self.client()?, to, message).await,
                Service::Slack => slack::send(self.client()?, to, message).await,
                Service::Email => email::send(to, message).await,
            }
        };
        let outcome = Box::pin(attempt).await;
        self.counters.count_attempt(to.service, outcome.is_ok());
        outcome
    }
}

/// The most events that one message holds. Each event takes one line, and thirty lines stay within the 4,096 bytes that ntfy and
/// Telegram allow.
pub(super) const fn joined_max(service: Service) -> usize {
    match service {
        Service::Webhook | Service::Email => 500,
        Service::Ntfy | Service::Telegram | Service::Slack => 30,
    }
}

fn url(to: &Destination) -> Result<Url, ServiceError> {
    String::from_utf8_lossy(to.secret_url.reveal())
        .parse()
        .map_err(|_| ServiceError::new("its URL cannot be read"))
}

/// The destination's credential, such as a bot token or a signing secret. It is empty if there is none.
fn token(to: &Destination) -> &str {
    std::str::from_utf8(to.secret_token.reveal()).unwrap_or_default()
}
