//! HTTP calls to message services such as Slack, and the error type of all delivery attempts. Errors use fixed texts, because users see
//! them. The errors of `reqwest` would quote the URL, which is a secret. A response body could expose any internal server that the node
//! can reach.

use std::error::Error;
use std::io;
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::RETRY_AFTER;
use reqwest::{Client, ClientBuilder, RequestBuilder, Response, StatusCode};
use rustls::CertificateError;

use super::address::{self, AddressError};

/// The time limit for sending one message, from connecting to the response.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit between two reads of a long response. The push service ntfy sends a keepalive every 45 s, and Telegram replies at the
/// end of each long poll.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// The reason why a call to a message service failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceError {
    pub(crate) why: String,
    /// How long the service asks us to wait before retrying.
    pub(super) retry_after: Duration,
}

impl ServiceError {
    pub(super) fn new(why: impl ToString) -> Self {
        Self { why: why.to_string(), retry_after: Duration::ZERO }
    }

    pub(super) fn timed_out() -> Self {
        Self::new("the server does not answer in time")
    }

    /// Explains why the server's certificate was refused, if that is the cause of `error`.
    pub(super) fn of_certificate(error: &(dyn Error + 'static)) -> Option<Self> {
        let rustls::Error::InvalidCertificate(problem) = find_cause::<rustls::Error>(error)? else {
            return None;
        };
        let why = match problem {
            CertificateError::UnknownIssuer => {
                "its CA is unknown; install that CA on every node, and restart them"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "it is for another host name than the URL's"
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired",
            _ => "it is not a valid server certificate",
        };
        Some(Self::new(format!("the node does not trust the server's certificate: {why}")))
    }
}

/// Finds the first error of type `T` among `error` and its causes.
fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let mut causes = std::iter::successors(Some(error), |cause| match cause.downcast_ref::<io::Error>() {
        // An I/O error's `source` skips the error that it wraps.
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
        if let Some(certificate_error) = Self::of_certificate(&error) {
            return certificate_error;
        }
        Self::new(if error.is_connect() { "the server cannot be reached" } else { "the connection broke" })
    }
}

/// A DNS resolver that leaves out forbidden addresses, such as those of a cloud's metadata service.
struct CheckedResolver;

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            // The port is 0 because `reqwest` fills in that of the URL.
            let addresses: Addrs = Box::new(address::resolve(name.as_str(), 0).await?.into_iter());
            Ok(addresses)
        })
    }
}

/// Builds the HTTP client. It follows no redirect and uses no proxy, since either would bypass [`CheckedResolver`].
pub(super) fn client() -> Result<Client, ServiceError> {
    let builder = || -> ClientBuilder {
        Client::builder()
            .user_agent(concat!("stratavore/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .dns_resolver(CheckedResolver)
            .connect_timeout(TIMEOUT)
            .read_timeout(READ_TIMEOUT)
    };
    // A machine without CA certificates can still speak plain HTTP.
    Ok(builder().build().or_else(|_| builder().tls_certs_only([]).build())?)
}

/// Sends a request and returns the response. A status other than 2xx is an error.
pub(super) async fn call(request: RequestBuilder) -> Result<Response, ServiceError> {
    let response = request.send().await?;
    if response.status().is_success() {
        return Ok(response);
    }
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Err(ServiceError {
        why: describe_status(response.status()),
        retry_after: Duration::from_secs(seconds.unwrap_or(0)),
    })
}

/// Sends a request within [`TIMEOUT`], and ignores the response body.
pub(super) async fn send(request: RequestBuilder) -> Result<(), ServiceError> {
    call(request.timeout(TIMEOUT)).await.map(drop)
}

fn describe_status(status: StatusCode) -> String {
    let what = match status.as_u16() {
        300..=399 => "redirects, which is not followed",
        401 | 403 => "refuses the key",
        404 | 410 => "does not know this address or key",
        409 => "says that something else takes these updates",
        429 => "asks for fewer messages",
        400..=499 => "refuses the request",
        _ => "fails",
    };
    format!("the server {what} (HTTP {})", status.as_u16())
}
