//! How a message is sent to each service.

pub(super) mod email;
pub(super) mod ntfy;
mod slack;
pub(super) mod telegram;
pub(super) mod webhook;

use stratavore_model::channel::{Destination, Service};
use url::Url;

use super::Notifier;
use super::http::Failed;
use super::message::Message;

impl Notifier {
    /// One attempt.
    pub(crate) async fn send(&self, to: &Destination, message: &Message) -> Result<(), Failed> {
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
        self.counters.attempt(to.service, outcome.is_ok());
        outcome
    }
}

/// Events that one message holds: 30 lines stay within the 4,096 bytes of ntfy and Telegram.
pub(super) const fn joined_max(service: Service) -> usize {
    match service {
        Service::Webhook | Service::Email => 500,
        Service::Ntfy | Service::Telegram | Service::Slack => 30,
    }
}

fn url(to: &Destination) -> Result<Url, Failed> {
    String::from_utf8_lossy(to.secret_url.reveal()).parse().map_err(|_| Failed::new("its URL cannot be read"))
}

fn token(to: &Destination) -> &str {
    std::str::from_utf8(to.secret_token.reveal()).unwrap_or_default()
}
