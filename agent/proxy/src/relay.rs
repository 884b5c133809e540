//! One request: it waits for its turn, goes out, and its answer comes back as it is. When the program hangs up all of this is
//! dropped, wherever it stands.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::header::{CONTENT_TYPE, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde_json::json;
use stratavore_proto::v1::{RateLimit, UsageItem};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::admit::{Entry, Ticket, Verdict};
use crate::serve::Proxy;
use crate::usage::{self, Counter, Question};
use crate::{Provider, boot_ms, limits, random, unix_ms, upstream};

/// Twice what providers take.
const BODY_BYTES_MAX: usize = 64 << 20;
/// Programs give up a stream that is silent for minutes.
const PING: Duration = Duration::from_secs(10);
const LOOK_MIN: Duration = Duration::from_millis(20);
const LOOK_MAX: Duration = Duration::from_millis(500);
/// Last parts of the paths that cost tokens.
const METERED: [&str; 5] = ["messages", "responses", "compact", "completions", "embeddings"];
const EVENTS: &str = "text/event-stream";

pub(crate) type Answer = Response<BoxStream<'static, io::Result<Bytes>>>;

enum Failure {
    /// Ends the turn, with a sentence for the person.
    Final(String),
    /// The program tries again.
    Passing(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Passing(format!(
            "the request cannot be recorded, so it was not sent: {error}; check the host's disk"
        ))
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let kind = if error.is_builder() { Self::Final } else { Self::Passing };
        let cause = stratavore_settings::chain(&error.without_url());
        kind(format!("the provider cannot be reached: {cause}; check its URL and the host's network"))
    }
}

struct Exchange {
    proxy: Arc<Proxy>,
    ticket: Arc<Ticket>,
    client: reqwest::Client,
    method: Method,
    url: String,
    headers: HeaderMap,
    body: Bytes,
    has_key: bool,
    is_metered: bool,
    /// It waits here, and not for the provider's answer.
    is_held: Arc<AtomicBool>,
}

pub(crate) async fn answer(proxy: Arc<Proxy>, request: Request<Incoming>) -> Answer {
    let (head, body) = request.into_parts();
    let Some((runner, provider, path)) = proxy.find(head.uri.path()) else {
        return refusal(StatusCode::NOT_FOUND, "this address belongs to no session of this host");
    };
    // Codex then does without a WebSocket, which could not be counted.
    if head.headers.contains_key(UPGRADE) {
        return refusal(StatusCode::UPGRADE_REQUIRED, "the model proxy speaks plain HTTP only");
    }
    let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await.map(|body| body.to_bytes()) else {
        return refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is incomplete, or has more than 64 MiB");
    };
    // No one status makes all programs give up at once.
    let status = if provider == Provider::ANTHROPIC.name {
        StatusCode::PAYMENT_REQUIRED
    } else {
        StatusCode::BAD_REQUEST
    };
    let failed = move |failure| match failure {
        Failure::Final(why) => refusal(status, &why),
        Failure::Passing(why) => refusal(StatusCode::BAD_GATEWAY, &why),
    };
    let (endpoint, mut headers) = (&runner.route.endpoints[provider], upstream::end_to_end(head.headers));
    let Some(has_key) = upstream::authorize(&mut headers, &runner.route, endpoint) else {
        return refusal(
            status,
            "the key is of another session or provider, or is not one line; restart the session",
        );
    };
    let client = match proxy.client(&endpoint.network) {
        Ok(client) => client,
        Err(error) => return failed(error.into()),
    };
    let question: Question = serde_json::from_slice(&body).unwrap_or_default();
    let item = UsageItem {
        model: crate::name(&question.model),
        account: endpoint.account.clone(),
        subscription: upstream::is_subscription(&headers),
        ..UsageItem::default()
    };
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let url = format!("{}/{path}{query}", endpoint.url.trim_end_matches('/'));
    let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let number = random().map_or_else(|_| boot_ms(), u64::from_le_bytes);
    let ticket = Arc::new(Ticket {
        runner,
        number,
        item,
        estimate: usage::estimate(&body),
        output_max: question.output_max(),
    });
    let (is_metered, is_held) = (head.method == Method::POST && METERED.contains(&last), Arc::default());
    let exchange = Exchange {
        proxy,
        ticket,
        client,
        method: head.method,
        url,
        headers,
        body,
        has_key,
        is_metered,
        is_held,
    };
    let is_held = Arc::clone(&exchange.is_held);
    let mut answer = exchange.run().map(move |answer| answer.unwrap_or_else(failed)).boxed();
    loop {
        match timeout(PING, &mut answer).await {
            Ok(answer) => return answer,
            Err(_) if question.stream == Some(true) && is_held.load(Ordering::Relaxed) => {
                return pinging(answer, last);
            }
            Err(_) => {}
        }
    }
}

impl Exchange {
    async fn run(self) -> Result<Answer, Failure> {
        let mut not_before = 0;
        loop {
            let mut entry = if self.is_metered { Some(self.admitted(not_before).await?) } else { None };
            self.check_fence()?;
            self.is_held.store(false, Ordering::Relaxed);
            let mut count = |is_stream: Option<bool>| {
                if let Some(entry) = &mut entry {
                    entry.counter = is_stream.map(|is_stream| Counter::new(self.ticket.estimate, is_stream));
                }
            };
            count(Some(false));
            let request = self.client.request(self.method.clone(), &self.url).headers(self.headers.clone());
            let response = request.body(self.body.clone()).send().await.inspect_err(|error| {
                if error.is_connect() || error.is_builder() {
                    count(None);
                }
            })?;
            let (status, is_page) = (response.status(), has_type(response.headers(), "text/html"));
            count((status.is_success() && !is_page).then(|| has_type(response.headers(), EVENTS)));
            if let Some(until) = self.is_metered.then(|| self.note_limits(&response)).flatten() {
                not_before = until;
            } else if self.is_metered && (status.is_redirection() || (status.is_success() && is_page)) {
                let what = if status.is_success() { "a web page" } else { "a redirect" };
                return Err(Failure::Final(format!(
                    "the provider has answered with {what}; check its URL and the host's network"
                )));
            } else if status == StatusCode::UNAUTHORIZED && self.has_key {
                // The program would try the same key for minutes.
                return Err(Failure::Final(format!(
                    "the provider refuses the key {}; replace it with `stratavore secrets set`, then restart or resume the session",
                    self.ticket.item.account
                )));
            } else {
                return Ok(relayed(response, entry));
            }
        }
    }

    /// S8.
    fn check_fence(&self) -> Result<(), Failure> {
        match (self.proxy.is_over)(&self.proxy.dir, &self.ticket.runner.name) {
            true => Err(Failure::Final("the session has ended on this host".into())),
            false => Ok(()),
        }
    }

    async fn admitted(&self, not_before: u64) -> Result<Box<Entry>, Failure> {
        let (gate, began) = (self.proxy.gate(&self.ticket.item), Instant::now());
        loop {
            let (ticket, until) = (Arc::clone(&self.ticket), gate.until().max(not_before));
            let until =
                match spawn_blocking(move || ticket.admit(until)).await.map_err(io::Error::other)?? {
                    // Another request was told to wait while this one was written down.
                    Verdict::Go(_) if gate.until() > boot_ms() => gate.until(),
                    Verdict::Go(entry) => return Ok(entry),
                    Verdict::Refused(why) => return Err(Failure::Final(why)),
                    Verdict::Throttled(until) => until,
                    Verdict::Parked => 0,
                };
            self.is_held.store(true, Ordering::Relaxed);
            self.check_fence()?;
            let left = Duration::from_millis(until.saturating_sub(boot_ms()));
            if until == 0 {
                sleep((began.elapsed() / 8).clamp(LOOK_MIN, LOOK_MAX)).await;
            } else if left > 2 * LOOK_MAX {
                sleep(LOOK_MAX).await;
            } else {
                sleep(left).await;
                gate.turn().await;
            }
        }
    }

    /// Until when the answer says to wait.
    fn note_limits(&self, response: &reqwest::Response) -> Option<u64> {
        let (headers, now, item) = (response.headers(), boot_ms() + 1, &self.ticket.item);
        let until = limits::wait_ms(response.status().as_u16(), headers, unix_ms()).map(|wait| now + wait);
        let windows = limits::windows(headers, unix_ms(), now);
        if until.is_some() || !windows.is_empty() {
            let limit = RateLimit {
                account: item.account.clone(),
                model: item.model.clone(),
                until_ms: until.unwrap_or(0),
                windows,
                seen_ms: now,
            };
            self.proxy.gate(item).close(limit.until_ms);
            let runner = Arc::clone(&self.ticket.runner);
            spawn_blocking(move || runner.note(limit));
        }
        until
    }
}

fn relayed(mut response: reqwest::Response, entry: Option<Box<Entry>>) -> Answer {
    let (status, headers) = (response.status(), upstream::end_to_end(std::mem::take(response.headers_mut())));
    let chunks = stream::unfold((response, entry), |(mut response, mut entry)| async move {
        let chunk = response.chunk().await.map_err(io::Error::other).transpose();
        let bytes = chunk.as_ref().and_then(|chunk| chunk.as_deref().ok());
        // S9: before the last byte goes back.
        if let Some(position) = entry.take_if(|entry| entry.follow(bytes)).map(|entry| entry.position.clone())
        {
            spawn_blocking(move || position.sync()).await.ok();
        }
        Some((chunk?, (response, entry)))
    });
    let mut answer = Response::new(chunks.boxed());
    (*answer.status_mut(), *answer.headers_mut()) = (status, headers);
    answer
}

/// Begins the stream before the provider has. A refusal then breaks it, and the program hears that at its next try.
fn pinging(answer: BoxFuture<'static, Answer>, api: &str) -> Answer {
    let ping =
        if api == "completions" { ": ping\n\n" } else { "event: ping\ndata: {\"type\": \"ping\"}\n\n" };
    let parts = stream::unfold(Some(answer), move |answer| async move {
        let mut answer = answer?;
        Some(match timeout(PING, &mut answer).await {
            Ok(done) if done.status().is_success() && has_type(done.headers(), EVENTS) => {
                (done.into_body(), None)
            }
            Ok(_) => (stream::iter([Err(io::ErrorKind::ConnectionAborted.into())]).boxed(), None),
            Err(_) => (once(ping), Some(answer)),
        })
    });
    typed(StatusCode::OK, EVENTS, once(ping).chain(parts.flatten()).boxed())
}

fn refusal(status: StatusCode, why: &str) -> Answer {
    let kind = if status.is_server_error() { "api_error" } else { "invalid_request_error" };
    let body = json!({"type": "error", "error": {"type": kind, "message": format!("Stratavore: {why}")}});
    typed(status, "application/json", once(body.to_string()))
}

fn once(bytes: impl Into<Bytes>) -> BoxStream<'static, io::Result<Bytes>> {
    stream::iter([Ok(bytes.into())]).boxed()
}

fn typed(status: StatusCode, kind: &'static str, body: BoxStream<'static, io::Result<Bytes>>) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

fn has_type(headers: &HeaderMap, kind: &str) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(kind.as_bytes()))
}
