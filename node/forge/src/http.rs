//! Single requests with bounded answers, and what their failures mean.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{Client, RequestBuilder, Response};
use serde_json::Value;
use stratavore_outbound::{AddressError, AddressRule, Proxied, Reach, client_for};
use url::Url;

use crate::{Error, Result, Time, text, wire};

/// A page of a hundred texts of GitHub's greatest length fits, so that nobody can stop a poll with long issues.
const ANSWER_BYTES: usize = 48 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const LOG_TIMEOUT: Duration = Duration::from_secs(180);
const MESSAGE_CHARS: usize = 300;
pub(crate) const REDIRECTS: usize = 5;

pub(crate) fn url(text: &str) -> Result<Url> {
    Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| Error::Refused("the URL of a forge's API must begin with https:// or http://".into()))
}

/// A client for the origin of `url`. It follows no redirect, which would turn a write into a read.
/// Call [`check`] before each of its requests.
pub(crate) fn client(url: &Url, reach: Reach) -> Result<Client> {
    let host = url.host_str().unwrap_or_default().to_owned();
    reach.restrict(builder(url), move |name| name != host).build().map_err(unavailable)
}

/// A refusal does not count as the forge's, so that work waits until an operator has acted.
pub(crate) async fn check(url: &Url, reach: Reach) -> Result<()> {
    Box::pin(reach.check(url)).await.map_err(|error| {
        let next = match error {
            AddressError::Private => {
                "; an operator confirms it with `stratavore projects set PROJECT --repo URL`"
            }
            AddressError::Forbidden | AddressError::Unresolved => "",
        };
        Error::Unavailable(format!(
            "the nodes do not call {}: {error}{next}",
            url.host_str().unwrap_or_default()
        ))
    })
}

/// A client for requests to the origin of `url` that are made at once.
pub(crate) async fn checked_client(url: &Url, rule: &AddressRule) -> Result<Client> {
    let reach = rule.reach(url);
    check(url, reach).await?;
    client(url, reach)
}

pub(crate) fn builder(url: &Url) -> reqwest::ClientBuilder {
    client_for(url, Proxied::All).connect_timeout(CONNECT_TIMEOUT).timeout(ANSWER_TIMEOUT)
}

/// Leaves out the URL: that of a log is a secret.
pub(crate) fn unavailable(error: reqwest::Error) -> Error {
    let host = error.url().and_then(Url::host_str).unwrap_or("the forge").to_owned();
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    Error::Unavailable(format!("{host} does not answer: {cause}"))
}

pub(crate) struct Answer {
    pub(crate) url: Url,
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    pub(crate) async fn fetch(request: RequestBuilder) -> Result<Self> {
        Self::fetch_at_most(request, ANSWER_BYTES).await.map_err(|error| match error {
            Error::Refused(why) => {
                Error::Unavailable(format!("the forge's answer is not read, because {why}"))
            }
            other => other,
        })
    }

    /// Refuses a larger body as soon as that shows.
    pub(crate) async fn fetch_at_most(request: RequestBuilder, bytes: usize) -> Result<Self> {
        let mut response = request.send().await.map_err(unavailable)?;
        let announced = response.content_length().unwrap_or(0);
        let mut body = Vec::new();
        while announced.max(body.len() as u64) <= bytes as u64 {
            match response.chunk().await.map_err(unavailable)? {
                Some(chunk) => body.extend_from_slice(&chunk),
                None => return Ok(Self::new(&response, body)),
            }
        }
        Err(Error::Refused(format!("it is larger than {} MiB", bytes >> 20)))
    }

    /// Keeps only the last `bytes` of the body.
    pub(crate) async fn fetch_end(request: RequestBuilder, bytes: usize) -> Result<Self> {
        let mut response = request.timeout(LOG_TIMEOUT).send().await.map_err(unavailable)?;
        let mut end = VecDeque::<u8>::new();
        while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
            end.extend(&chunk[..]);
            end.drain(..end.len().saturating_sub(bytes));
        }
        Ok(Self::new(&response, end.into()))
    }

    fn new(response: &Response, body: Vec<u8>) -> Self {
        let (url, headers) = (response.url().clone(), response.headers().clone());
        Self { url, status: response.status().as_u16(), headers, body: body.into_boxed_slice().into() }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn number(&self, header: &str) -> Option<i64> {
        self.header(header)?.parse().ok()
    }

    pub(crate) fn date(&self, header: &str) -> Option<Time> {
        let parsed = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(self.header(header)?);
        Some(parsed.ok()?.as_second())
    }

    pub(crate) fn now(&self) -> Time {
        self.date("date").unwrap_or_else(|| jiff::Timestamp::now().as_second())
    }

    pub(crate) fn redirect(&self) -> Option<Url> {
        self.url.join(self.header("location")?).ok().filter(|_| matches!(self.status, 301..=303 | 307 | 308))
    }

    /// Only the query of the next page: behind a proxy, a forge can be wrong about its own address.
    pub(crate) fn next_query(&self) -> Option<&str> {
        let link = self.header("link")?.split('<').find(|link| link.contains("rel=\"next\""))?;
        Some(link.split_once('>')?.0.split_once('?')?.1)
    }

    pub(crate) fn json(&self) -> Result<Value> {
        if self.status == 204 {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body)
            .map_err(|_| Error::Unavailable("the forge's answer is not JSON".into()))
    }

    pub(crate) fn parse<T: serde::de::DeserializeOwned>(&self) -> Result<T> {
        wire::parse(self.json()?)
    }

    pub(crate) fn ok(self) -> Result<Self> {
        if (200..300).contains(&self.status) { Ok(self) } else { Err(self.error()) }
    }

    pub(crate) fn message(&self) -> String {
        let body = self.json().unwrap_or_default();
        let words = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let details = body["errors"].as_array().into_iter().flatten().map(|error| {
            match (error.as_str(), error["message"].as_str()) {
                (Some(message), _) | (_, Some(message)) => message.to_owned(),
                _ => format!("{} {}", words(&error["field"]), words(&error["code"])),
            }
        });
        // GitLab also sends a list, the faults of each field, or an error of OAuth.
        let message = match &body["message"] {
            Value::Array(all) => Vec::from_iter(all.iter().map(words)).join(", "),
            fields @ Value::Object(_) => fields.to_string(),
            message => words(message),
        };
        let parts =
            [message, words(&body["error"]), words(&body["error_description"]), words(&body["scope"])];
        let parts = Vec::from_iter(parts.into_iter().chain(details).filter(|part| !part.is_empty()));
        if parts.is_empty() {
            return format!("status {}", self.status);
        }
        text::plain(&parts.join(": ")).replace('\n', " ").chars().take(MESSAGE_CHARS).collect()
    }

    pub(crate) fn error(&self) -> Error {
        let message = self.message();
        match self.status {
            401 => Error::Login(format!(
                "the forge does not accept the login, which may have expired: {message}"
            )),
            // A proxy answers so while the forge behind it is down, but not in JSON.
            403 | 404 if self.json().is_err() => {
                Error::Unavailable(format!("the forge's API does not answer: {message}"))
            }
            404 | 410 => {
                Error::Gone(format!("the forge has no {}, or hides it from the login", self.url.path()))
            }
            400..=407 | 409..=498 => Error::Refused(format!("the forge refuses: {message}")),
            500 if self.json().is_ok() => Error::Failed(format!("the forge has failed: {message}")),
            _ => Error::Unavailable(format!("the forge has failed: {message}")),
        }
    }
}

/// Escapes a name for one segment of a path, or for a query.
pub(crate) fn escaped(name: &str) -> String {
    url::form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>().replace('+', "%20")
}

/// Escapes a branch or commit for a path, in which `..` would lead elsewhere.
pub(crate) fn escaped_ref(name: &str) -> Result<String> {
    if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(Error::Gone(format!("no branch can have the name {name:?}")));
    }
    Ok(escaped(name).replace("%2F", "/"))
}
