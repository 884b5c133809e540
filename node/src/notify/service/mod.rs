//! Sends a notification to its destination through a message service, such as Slack or email. Each service has a submodule.

pub(super) mod email;
pub(super) mod ntfy;
mod slack;
pub(super) mod telegram;
pub(super) mod webhook;

use stratavore_model::inbox::channel::{Destination, Service};
use stratavore_outbound::Reach;
use url::Url;

use super::Notifier;
use super::http::ServiceError;
use super::message::Message;

impl Notifier {
    /// Makes one attempt to send the message, and counts the result in the metrics.
    pub(crate) async fn send(
        &self,
        destination: &Destination,
        reach: Reach,
        message: &Message,
    ) -> Result<(), ServiceError> {
        let attempt = async {
            match destination.service {
                Service::Webhook => {
                    webhook::send(self.client(destination, reach).await?, destination, message).await
                }
                Service::Ntfy => {
                    ntfy::send(self.client(destination, reach).await?, destination, message).await
                }
                Service::Telegram => {
                    telegram::send(self.client(destination, reach).await?, destination, message).await
                }
                Service::Slack => {
                    slack::send(self.client(destination, reach).await?, destination, message).await
                }
                Service::Email => email::send(self.permit()?, destination, reach, message).await,
            }
        };
        let outcome = Box::pin(attempt).await;
        self.counters.count_attempt(destination.service, outcome.is_ok());
        outcome
    }
}

/// Returns the service's answer, such as `HTTP 400`, if it is one with which the service refuses a message for its content or its
/// size. Every service also gives these answers for some broken channels, so they do not prove that the message is at fault.
pub(super) fn refusal(service: Service, error: &ServiceError) -> Option<String> {
    let (protocol, statuses): (&str, &[u16]) = match service {
        // A firewall in front of a receiver answers 403 or 406 to a text that looks like an attack, as a shell command can.
        Service::Webhook => ("HTTP", &[400, 403, 406, 413, 422]),
        Service::Ntfy | Service::Telegram | Service::Slack => ("HTTP", &[400, 413]),
        Service::Email => ("SMTP", &[550, 552, 554]),
    };
    // A service that names a time for the next attempt is only busy.
    let status = error.status.filter(|status| statuses.contains(status) && error.retry_after.is_zero())?;
    Some(format!("{protocol} {status}"))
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_answers_about_content_or_size_count_as_the_refusal_of_a_message() {
        let answer = |status| ServiceError { status: Some(status), ..ServiceError::new("") };
        for (service, refusing, broken_or_busy) in [
            (
                Service::Webhook,
                &[400, 403, 406, 413, 422][..],
                &[307, 401, 404, 405, 407, 408, 409, 410, 415, 429, 500, 503][..],
            ),
            (Service::Ntfy, &[400, 413], &[401, 403, 404, 429, 500, 507]),
            (Service::Telegram, &[400, 413], &[401, 403, 404, 409, 429, 502]),
            (Service::Slack, &[400, 413], &[403, 404, 410, 429, 500]),
            (Service::Email, &[550, 552, 554], &[421, 450, 451, 452, 530, 535, 551, 553]),
        ] {
            for &status in refusing {
                assert!(refusal(service, &answer(status)).unwrap().ends_with(&status.to_string()));
                let busy = ServiceError { retry_after: Duration::from_secs(1), ..answer(status) };
                assert_eq!(refusal(service, &busy), None, "{service:?} {status}");
            }
            for &status in broken_or_busy {
                assert_eq!(refusal(service, &answer(status)), None, "{service:?} {status}");
            }
            assert_eq!(refusal(service, &ServiceError::timed_out()), None);
        }
    }
}
