//! Sends a notification to its destination through a message service, such as Slack or email. Each service has a submodule.

pub(super) mod email;
pub(super) mod ntfy;
mod slack;
pub(super) mod telegram;
pub(super) mod webhook;

use stratavore_model::inbox::channel::{Destination, Service};
use url::Url;

use super::Notifier;
use super::http::ServiceError;
use super::message::Message;

impl Notifier {
    /// Makes one attempt to send the message, and counts the result in the metrics.
    pub(crate) async fn send(
        &self,
        destination: &Destination,
        message: &Message,
    ) -> Result<(), ServiceError> {
        let attempt = async {
            match destination.service {
                Service::Webhook => {
                    webhook::send(self.client(destination).await?, destination, message).await
                }
                Service::Ntfy => ntfy::send(self.client(destination).await?, destination, message).await,
                Service::Telegram => {
                    telegram::send(self.client(destination).await?, destination, message).await
                }
                Service::Slack => slack::send(self.client(destination).await?, destination, message).await,
                Service::Email => email::send(self.permit()?, destination, message).await,
            }
        };
        let outcome = Box::pin(attempt).await;
        self.counters.count_attempt(destination.service, outcome.is_ok());
        outcome
    }
}

/// The maximum number of cluster events that one message reports. Each event takes one line. The services ntfy and Telegram
/// allow only 4,096 bytes per message, which is enough for thirty lines.
pub(super) const fn events_per_message_max(service: Service) -> usize {
    match service {
        Service::Webhook | Service::Email => 500,
        Service::Ntfy | Service::Telegram | Service::Slack => 30,
    }
}

pub(super) fn parse_url(destination: &Destination) -> Result<Url, ServiceError> {
    String::from_utf8_lossy(destination.secret_url.reveal())
        .parse()
        .map_err(|_| ServiceError::new("the destination's URL is not valid"))
}

/// The destination's credential, such as a bot token or a signing secret. It is empty if there is none.
fn credential(destination: &Destination) -> &str {
    std::str::from_utf8(destination.secret_token.reveal()).unwrap_or_default()
}
