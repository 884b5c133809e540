//! Relays one model request from a runner's program to the provider, and returns the response unchanged. The request first waits
//! until rate limits and budgets admit it, and is recorded in the ledger, the file of what each request has cost. When the
//! program disconnects, the work is dropped at whatever stage it is in.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{self, BoxFuture};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use serde_json::json;
use stratavore_proto::v1::{RateLimit, UsageItem};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::admit::{AdmitDecision, Entry, Ticket};
use crate::serve::Proxy;
use crate::usage::{self, Counter, RequestFields};
use crate::{ENDED, Provider, boot_ms, limits, random, unix_ms, upstream};

/// Twice the size that providers accept.
const BODY_BYTES_MAX: usize = 64 << 20;
/// How much of a request's announced size is reserved before the body arrives.
const RESERVED_BYTES_MAX: u64 = 4 << 20;
/// The interval of keep-alive events for a waiting request, since programs abandon a stream that is silent for minutes.
const PING: Duration = Duration::from_secs(10);
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);
/// The last path segments of the API calls that cost tokens.
const METERED: [&str; 5] = ["messages", "responses", "compact", "completions", "embeddings"];
const EVENTS: &str = "text/event-stream";

pub(crate) type HttpResponse = Response<BoxStream<'static, io::Result<Bytes>>>;

enum Failure {
    /// The program must not retry. The text is shown to the user.
    Final(String),
    /// The program should retry.
    Retryable(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Retryable(format!(
            "the request cannot be recorded, so it was not sent: {error}; check the host's disk"
        ))
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let kind = if error.is_builder() { Self::Final } else { Self::Retryable };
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
    /// Whether the request is waiting in the proxy, rather than for the provider's response.
    is_held: Arc<AtomicBool>,
}

pub(crate) async fn answer(proxy: Arc<Proxy>, request: Request<Incoming>) -> HttpResponse {
    let (head, body) = request.into_parts();
    let Some((runner, provider, path)) = proxy.find(head.uri.path()) else {
        return refusal(StatusCode::NOT_FOUND, "this address belongs to no session of this host");
    };
    // A WebSocket's tokens could not be counted. Codex falls back to plain HTTP after this refusal.
    if head.headers.contains_key(UPGRADE) {
        return refusal(StatusCode::UPGRADE_REQUIRED, "the model proxy speaks plain HTTP only");
    }
    let Some(body) = read_body(body).await else {
        return refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is incomplete, or larger than 64 MiB");
    };
    // No single status makes all programs give up immediately.
    let status = if provider == Provider::ANTHROPIC.name {
        StatusCode::PAYMENT_REQUIRED
    } else {
        StatusCode::BAD_REQUEST
    };
    let failed = move |failure| match failure {
        Failure::Final(why) => refusal(status, &why),
        Failure::Retryable(why) => refusal(StatusCode::BAD_GATEWAY, &why),
    };
    let (endpoint, mut headers) = (&runner.route.endpoints[provider], upstream::end_to_end(head.headers));
    let Some(has_key) = upstream::authorize(&mut headers, &runner.route, endpoint) else {
        return refusal(
            status,
            "the key belongs to another session or provider, or is not one line; restart the session",
        );
    };
    let client = match proxy.client(&endpoint.network) {
        Ok(client) => client,
        Err(error) => return failed(error.into()),
    };
    let fields: RequestFields = serde_json::from_slice(&body).unwrap_or_default();
    let item = UsageItem {
        model: crate::name(&fields.model),
        account: endpoint.account.clone(),
        subscription: upstream::is_subscription(&headers),
        ..UsageItem::default()
    };
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    // Some clients expect the API version to be part of the base URL, and so leave it out.
    let version = if !endpoint.given && path == "messages" { "v1/" } else { "" };
    let url = format!("{}/{version}{path}{query}", endpoint.url.trim_end_matches('/'));
    let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let number = random().map_or_else(|_| boot_ms(), u64::from_le_bytes);
    let ticket = Arc::new(Ticket {
        runner,
        number,
        item,
        estimate: usage::estimate(&body),
        output_max: fields.output_max(),
    });
    let is_metered =
        head.method == Method::POST && METERED.contains(&last) && ticket.runner.route.is_metered();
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
        is_held: Arc::default(),
    };
    let is_held = Arc::clone(&exchange.is_held);
    let mut answer = exchange.run().map(move |answer| answer.unwrap_or_else(failed)).boxed();
    loop {
        match timeout(PING, &mut answer).await {
            Ok(answer) => return answer,
            Err(_) if fields.stream == Some(true) && is_held.load(Ordering::Relaxed) => {
                return respond_with_pings(answer, last);
            }
            Err(_) => {}
        }
    }
}

/// Reads the whole body into one buffer, so that the connection's own buffer can stay small. `None` if it is incomplete or too
/// large.
async fn read_body(mut body: Incoming) -> Option<Bytes> {
    let mut all = Vec::with_capacity(body.size_hint().lower().min(RESERVED_BYTES_MAX) as usize);
    while let Some(frame) = body.frame().await {
        all.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
        if all.len() > BODY_BYTES_MAX {
            return None;
        }
    }
    Some(all.into())
}

/// A body whose last byte waits for `release`, and never comes if that is dropped.
fn held_back(mut body: Bytes, release: oneshot::Receiver<()>) -> reqwest::Body {
    let last = body.split_off(body.len().saturating_sub(1));
    let last = release.map(move |released| released.map(|()| Frame::data(last)));
    reqwest::Body::wrap(StreamBody::new(stream::iter([Ok(Frame::data(body))]).chain(last.into_stream())))
}

/// A request's ledger entry, and the task that is syncing it to disk.
type Admitted = (Box<Entry>, JoinHandle<io::Result<()>>);

impl Exchange {
    fn request(&self) -> reqwest::RequestBuilder {
        self.client.request(self.method.clone(), &self.url).headers(self.headers.clone())
    }

    /// Sends the request, but holds back its last byte until the ledger entry is on disk (rule S9 in docs/protocol.md). No
    /// provider acts on an incomplete request, so connecting and sending can overlap with the sync. Returns `None` if the
    /// provider has rate-limited another request meanwhile.
    async fn send(
        &self,
        (mut entry, synced): Admitted,
    ) -> Result<Option<(reqwest::Response, Box<Entry>)>, Failure> {
        let (release, released) = oneshot::channel();
        let request = self.request().header(CONTENT_LENGTH, self.body.len());
        let mut sending =
            pin!(future::maybe_done(request.body(held_back(self.body.clone(), released)).send()));
        let meanwhile = async {
            // Without a body there is no byte to hold back, so nothing is sent before the sync.
            if !self.body.is_empty() {
                sending.as_mut().await;
            }
            future::pending().await
        };
        let synced = tokio::select! {
            synced = synced => synced,
            never = meanwhile => never,
        };
        synced.map_err(io::Error::other)??;
        if self.proxy.gate(&self.ticket.item).until() > boot_ms() {
            return Ok(None);
        }
        self.check_not_ended()?;
        entry.counter = Some(Counter::new(self.ticket.estimate, false));
        release.send(()).ok();
        sending.as_mut().await;
        let response = sending.take_output().transpose().inspect_err(|error| {
            if error.is_connect() || error.is_builder() {
                entry.counter = None;
            }
        })?;
        Ok(response.map(|response| (response, entry)))
    }

    async fn run(self) -> Result<HttpResponse, Failure> {
        let mut not_before = 0;
        loop {
            let admitted = if self.is_metered { Some(self.admitted(not_before).await?) } else { None };
            self.is_held.store(false, Ordering::Relaxed);
            let (response, mut entry) = match admitted {
                None => {
                    self.check_not_ended()?;
                    (self.request().body(self.body.clone()).send().await?, None)
                }
                Some(admitted) => match self.send(admitted).await? {
                    Some((response, entry)) => (response, Some(entry)),
                    None => continue,
                },
            };
            let (status, is_page) = (response.status(), has_type(response.headers(), "text/html"));
            if let Some(entry) = &mut entry {
                let counter = || Counter::new(self.ticket.estimate, has_type(response.headers(), EVENTS));
                entry.counter = (status.is_success() && !is_page).then(counter);
            }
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

    /// Fails if the runner has ended or passed its deadline (rule S8). This is checked again just before sending, since writing
    /// the ledger may have taken long, and requests that cost no tokens skip admission.
    fn check_not_ended(&self) -> Result<(), Failure> {
        match (self.proxy.is_over)(&self.proxy.dir, &self.ticket.runner.name) {
            true => Err(Failure::Final(ENDED.into())),
            false => Ok(()),
        }
    }

    /// Waits until rate limits and budgets admit the request.
    async fn admitted(&self, not_before: u64) -> Result<Admitted, Failure> {
        let (gate, began) = (self.proxy.gate(&self.ticket.item), Instant::now());
        loop {
            let (ticket, until) = (Arc::clone(&self.ticket), gate.until().max(not_before));
            let (decision_sender, verdict) = oneshot::channel();
            let synced = spawn_blocking(move || {
                let verdict = ticket.admit(until);
                let position = if let Ok(AdmitDecision::Go(entry)) = &verdict {
                    // Sending the decision wakes the main thread, which often takes this thread's processor until it has sent the
                    // request. The disk can work during that time only if it was started before.
                    entry.position.start_writeback();
                    Some(entry.position.clone())
                } else {
                    None
                };
                drop(decision_sender.send(verdict));
                position.map_or(Ok(()), |position| position.sync())
            });
            let until = match verdict.await.map_err(io::Error::other)?? {
                // The provider rate-limited another request while this one was being recorded.
                AdmitDecision::Go(_) if gate.until() > boot_ms() => gate.until(),
                AdmitDecision::Go(entry) => return Ok((entry, synced)),
                AdmitDecision::Refused(why) => return Err(Failure::Final(why)),
                AdmitDecision::Throttled(until) => until,
                AdmitDecision::Parked => 0,
            };
            self.is_held.store(true, Ordering::Relaxed);
            let left = Duration::from_millis(until.saturating_sub(boot_ms()));
            if until == 0 {
                sleep((began.elapsed() / 8).clamp(POLL_MIN, POLL_MAX)).await;
            } else if left > 2 * POLL_MAX {
                sleep(POLL_MAX).await;
            } else {
                sleep(left).await;
                gate.turn().await;
            }
        }
    }

    /// Records the rate limits in the response's headers. Returns until when to wait, if the request was rate-limited.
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
            spawn_blocking(move || runner.save_limit(limit));
        }
        until
    }
}

fn relayed(mut response: reqwest::Response, entry: Option<Box<Entry>>) -> HttpResponse {
    let (status, headers) = (response.status(), upstream::end_to_end(std::mem::take(response.headers_mut())));
    let chunks = stream::unfold((response, entry), |(mut response, mut entry)| async move {
        let chunk = response.chunk().await.map_err(io::Error::other).transpose();
        let bytes = chunk.as_ref().and_then(|chunk| chunk.as_deref().ok());
        // The final count must be on disk before the last byte reaches the program (rule S9).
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

/// Starts an event stream with keep-alive pings while the request still waits. The status is then already sent, so an error
/// breaks the stream, and the program receives the error on its next attempt.
fn respond_with_pings(answer: BoxFuture<'static, HttpResponse>, api: &str) -> HttpResponse {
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
    response_with_type(StatusCode::OK, EVENTS, once(ping).chain(parts.flatten()).boxed())
}

fn refusal(status: StatusCode, why: &str) -> HttpResponse {
    let kind = if status.is_server_error() { "api_error" } else { "invalid_request_error" };
    let body = json!({"type": "error", "error": {"type": kind, "message": format!("Stratavore: {why}")}});
    response_with_type(status, "application/json", once(body.to_string()))
}

fn once(bytes: impl Into<Bytes>) -> BoxStream<'static, io::Result<Bytes>> {
    stream::iter([Ok(bytes.into())]).boxed()
}

fn response_with_type(
    status: StatusCode,
    kind: &'static str,
    body: BoxStream<'static, io::Result<Bytes>>,
) -> HttpResponse {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

fn has_type(headers: &HeaderMap, kind: &str) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(kind.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn s9_a_request_is_whole_only_once_its_entry_is_synced() {
        for is_synced in [true, false] {
            let (release, released) = oneshot::channel();
            let mut body = held_back("{}".into(), released);
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "{");
            assert!(body.frame().now_or_never().is_none());
            is_synced.then(move || release.send(()));
            assert_eq!(body.collect().await.ok().map(|rest| rest.to_bytes()), is_synced.then(|| "}".into()));
        }
    }
}
