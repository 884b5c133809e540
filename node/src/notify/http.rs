//! HTTP calls to the services that deliver notifications, such as Slack, and the error type for all delivery attempts.
//!
//! Users see the errors, so the errors use fixed texts. They do not include the error text of `reqwest`, because that quotes the
//! URL, which is a secret. The response body is left out too. Users choose the URL, so showing the body would let them read from
//! any internal server that this node can reach.

use std::error::Error;
use std::io;
use std::time::Duration;

use reqwest::header::RETRY_AFTER;
use reqwest::{Client, ClientBuilder, RequestBuilder, Response, StatusCode};
use rustls::CertificateError;
use serde_json::Value;
use stratavore_outbound::{AddressError, Reach};

use crate::config::Notifications;
use crate::gate::Permit;

/// The time limit for sending one message, from connecting to the response.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
/// How long a response can stay silent. To receive messages from a service, the node keeps a response open. Such a response has
/// long pauses: the push service ntfy sends a keepalive only every 45 s, and Telegram sends nothing until the end of a long poll.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a call to a notification service failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceError {
    pub(crate) reason: String,
    /// How long the service asks us to wait before retrying.
    pub(super) retry_after: Duration,
    /// The HTTP or SMTP status, unless the rest of the answer shows that something is wrong with the channel itself.
    pub(super) status: Option<u16>,
}

impl ServiceError {
    pub(super) fn new(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), retry_after: Duration::ZERO, status: None }
    }

    pub(super) fn timed_out() -> Self {
        Self::new("the server does not answer in time")
    }

    /// Explains why the server's certificate was refused, if that is the cause of `error`.
    pub(super) fn from_certificate_error(error: &(dyn Error + 'static)) -> Option<Self> {
        let rustls::Error::InvalidCertificate(problem) = find_cause::<rustls::Error>(error)? else {
            return None;
        };
        let explanation = match problem {
            CertificateError::UnknownIssuer => {
                "its CA is unknown; install that CA on every node, and restart the nodes"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "it is for another host name than the URL's"
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired",
            _ => "it is not a valid server certificate",
        };
        Some(Self::new(format!("the node does not trust the server's certificate: {explanation}")))
    }
}

/// Finds the first error of type `T` among `error` and its causes.
fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let mut causes = std::iter::successors(Some(error), |cause| match cause.downcast_ref::<io::Error>() {
        // `io::Error::source` skips the wrapped error, so `get_ref` is used to reach it.
        Some(io) => io.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => (*cause).source(),
    });
    causes.find_map(|cause| cause.downcast_ref::<T>())
}

impl From<reqwest::Error> for ServiceError {
    fn from(error: reqwest::Error) -> Self {
        if error.is_timeout() {
            return Self::timed_out();
        }
        if let Some(address_error) = find_cause::<AddressError>(&error) {
            return Self::new(address_error);
        }
        if let Some(certificate_error) = Self::from_certificate_error(&error) {
            return certificate_error;
        }
        Self::new(if error.is_connect() { "the server cannot be reached" } else { "the connection broke" })
    }
}

/// Follows no redirect and ignores the environment's proxy, since either would bypass the check of addresses.
fn configure(builder: ClientBuilder, config: &Notifications, reach: Reach) -> ClientBuilder {
    let proxy_url = config.proxy_url();
    let direct = reach
        .restrict(builder, move |name| proxy_url.as_ref().is_some_and(|url| url.host_str() == Some(name)))
        .user_agent(concat!("stratavore/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .connect_timeout(TIMEOUT)
        .read_timeout(READ_TIMEOUT);
    config.proxy().into_iter().fold(direct, ClientBuilder::proxy)
}

pub(super) fn build_client(_: Permit, config: &Notifications, reach: Reach) -> Result<Client, ServiceError> {
    let builder = || configure(Client::builder(), config, reach);
    // Building fails on a machine without CA certificates. In that case, build a client that trusts no CA, so that plain HTTP
    // still works.
    Ok(builder().build().or_else(|_| builder().tls_certs_only([]).build())?)
}

/// Sends a request and returns the response. A status other than 2xx is an error.
///
/// `explain` gets that status and the JSON body, and returns what is wrong with the channel if they show it. It must not quote the body.
pub(super) async fn fetch_explained(
    request: RequestBuilder,
    explain: impl FnOnce(u16, &Value) -> Option<String>,
) -> Result<Response, ServiceError> {
    let mut response = request.send().await?;
    if response.status().is_success() {
        return Ok(response);
    }
    let retry_after_secs =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    // An error's body is short, and so arrives in one piece.
    let body =
        tokio::time::timeout(ERROR_BODY_TIMEOUT, response.chunk()).await.ok().and_then(Result::ok).flatten();
    let body = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
    let explanation = explain(response.status().as_u16(), &body);
    Err(ServiceError {
        status: explanation.is_none().then(|| response.status().as_u16()),
        reason: explanation.unwrap_or_else(|| describe_status(response.status())),
        retry_after: Duration::from_secs(retry_after_secs.unwrap_or(0)),
    })
}

/// Sends a request within [`TIMEOUT`], and ignores the response body.
pub(super) async fn send(request: RequestBuilder) -> Result<(), ServiceError> {
    fetch_explained(request.timeout(TIMEOUT), |_, _| None).await.map(drop)
}

/// Describes an HTTP error status for the user. The "key" in these texts is the secret with which the node authenticates to the
/// service.
fn describe_status(status: StatusCode) -> String {
    let problem = match status.as_u16() {
        300..=399 => "sends a redirect, and redirects are not followed",
        401 | 403 => "refuses the key",
        404 | 410 => "does not know this URL or key",
        407 => "is behind a proxy that refuses the login of notifications.http_proxy",
        409 => "says that another client is already receiving the messages",
        429 => "asks for fewer messages",
        400..=499 => "refuses the request",
        _ => "reports an error",
    };
    format!("the server {problem} (HTTP {})", status.as_u16())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use reqwest::Proxy;

    use super::*;

    async fn serve(name: &'static str) -> SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = axum::Router::new().fallback(move || async move { name });
        tokio::spawn(async move { axum::serve(listener, router).await });
        address
    }

    #[tokio::test]
    async fn only_the_setting_sends_notifications_through_a_proxy() {
        let server = serve("server").await;
        let proxy = serve("proxy").await;
        let url = format!("http://{proxy}");
        for (setting, host, expected) in [
            (None, "hooks.invalid", "server"),
            (Some(url.as_str()), "hooks.invalid", "proxy"),
            (Some(url.as_str()), "hooks.corp.invalid", "server"),
            (Some(url.as_str()), "127.0.0.1", "server"),
        ] {
            let config =
                Notifications { http_proxy: setting.map(Into::into), no_proxy: vec!["corp.invalid".into()] };
            let inherited = Client::builder().proxy(Proxy::all(url.as_str()).unwrap());
            let builder =
                configure(inherited, &config, Reach::Private).tls_certs_only([]).resolve(host, server);
            let request = builder.build().unwrap().get(format!("http://{host}:{}/", server.port()));
            assert_eq!(request.send().await.unwrap().text().await.unwrap(), expected, "{setting:?} {host}");
        }
    }
}
