//! Relays one model request from a coding agent to the model provider, and returns the response unchanged.
//!
//! The request first waits until rate limits and budgets admit it. It is then recorded in the *ledger*, the file that lists what
//! each request has cost. While the provider's rate limit lasts, a closed *gate* keeps back all requests for that provider
//! account and model. If the coding agent disconnects, the request is cancelled at whatever stage it has reached.
//!
//! Points in time are in milliseconds since boot.

mod answer;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http::header::{CONTENT_LENGTH, UPGRADE};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use stratavore_adapter::failure::Cause;
use stratavore_adapter::provider_error::{ProviderError, TAKE_PATH};
use stratavore_proto::model_api::ModelApi;
use stratavore_proto::v1::{RateLimit, RateWindow, UsageItem};
use stratavore_settings::clock::unix_ms;
use stratavore_settings::timer::Timer;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use self::answer::UsageLimit;
use crate::admit::{AdmitDecision, LedgerEntry, PendingRequest, UncountedDecision};
use crate::call::{self, Billing, Call, provider_url};
use crate::respond::{
    EVENT_STREAM_TYPE, PING_INTERVAL, has_content_type, json_response, refusal, respond_with_pings,
};
use crate::route::Endpoint;
use crate::serve::{Gate, Proxy};
use crate::usage::{self, Counter, Framing, RequestFields};
use crate::{Life, RUNNER_ENDED_MESSAGE, boot_ms, limits, random_bytes, upstream};

/// The largest request body that is relayed. It is twice the size that providers accept.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The most memory that is allocated in advance for a body, whatever size the request announces.
const RESERVED_BYTES_MAX: u64 = 4 << 20;
/// The bounds on how often a waiting request checks whether it is admitted.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const PROBE_INTERVAL: Duration = Duration::from_mins(5);
const AWS_EVENT_STREAM_TYPE: &str = "application/vnd.amazon.eventstream";
const OVERLOADED: u16 = 529;
/// How often, and how long each time, a request waits for an overloaded provider. After that the program hears of it, so that it
/// can change to its fallback model.
const OVERLOAD_WAITS_MAX: u32 = 1;
const OVERLOAD_WAIT_MS_MAX: u64 = 30_000;

pub(crate) type HttpResponse = Response<BoxStream<'static, io::Result<Bytes>>>;

enum Failure {
    /// The coding agent must not retry. The text is shown to the user.
    Final(Cause, String),
    /// The coding agent should retry.
    Retryable(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Retryable(format!(
            "the request cannot be recorded, so it was not sent: {error}; check the host's disk"
        ))
    }
}

impl Failure {
    fn of_request(error: reqwest::Error) -> Self {
        let is_final = error.is_builder();
        let origin =
            error.url().map(|url| format!(" at {}", url.origin().ascii_serialization())).unwrap_or_default();
        let cause = stratavore_settings::format_error_chain(&error.without_url());
        let advice = match cause.contains("certificate") {
            true => "name a file with its certificate, or that of its CA, in NODE_EXTRA_CA_CERTS",
            false => "check its URL and the host's network",
        };
        let message = format!("the provider cannot be reached{origin}: {cause}; {advice}");
        if is_final { Self::Final(Cause::Other, message) } else { Self::Retryable(message) }
    }

    fn to_error(&self) -> ProviderError {
        match self {
            Self::Final(cause, message) => ProviderError { cause: Some(*cause), message: message.clone() },
            Self::Retryable(message) => {
                ProviderError { cause: Some(Cause::Outage), message: message.clone() }
            }
        }
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        Self::of_request(error)
    }
}

/// One request that is being relayed.
struct Exchange {
    api: ModelApi,
    proxy: Arc<Proxy>,
    pending: Arc<PendingRequest>,
    client: reqwest::Client,
    method: Method,
    url: String,
    headers: HeaderMap,
    body: Bytes,
    /// Whether the proxy has put the real API key into `headers`. A runner is given its key only in encrypted form.
    inserted_api_key: bool,
    billing: Billing,
    /// See [`call::is_of_conversation`].
    is_of_conversation: bool,
    is_waiting_for_admission: Arc<AtomicBool>,
}

pub(crate) async fn handle_request(proxy: Arc<Proxy>, request: Request<Incoming>) -> HttpResponse {
    let (head, body) = request.into_parts();
    // The URL path starts with the runner's name, its secret and the provider. `path` is the rest.
    let Some((runner, provider, path)) = proxy.authenticate(head.uri.path()) else {
        return refusal(StatusCode::NOT_FOUND, "this address belongs to no session of this host");
    };
    if path == TAKE_PATH {
        return json_response(&spawn_blocking(move || runner.take_error()).await.ok().flatten());
    }
    // The proxy cannot count model tokens in a WebSocket. Codex falls back to plain HTTP after this refusal.
    if head.headers.contains_key(UPGRADE) {
        return refusal(StatusCode::UPGRADE_REQUIRED, "the model proxy speaks plain HTTP only");
    }
    let Some(body) = read_body(body).await else {
        return refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is incomplete, or larger than 64 MiB");
    };
    let api = ModelApi::parse(provider).unwrap_or(ModelApi::Anthropic);
    let final_status = final_status(api);
    let confinement = runner.route.confinement;
    if let Some(objection) =
        confinement.and_then(|rules| rules.objection(path, head.uri.query(), &head.headers, &body))
    {
        return refusal(StatusCode::BAD_REQUEST, objection);
    }
    // The runner's `route` holds its proxy settings, with one endpoint (URL, account and network settings) per provider.
    let (endpoint, mut headers) =
        (&runner.route.endpoints[provider], upstream::without_hop_by_hop_headers(head.headers));
    let Some(inserted_api_key) = upstream::insert_real_api_keys(&mut headers, &runner.route, endpoint) else {
        return refusal(
            final_status,
            "the key belongs to another session or provider, or is not one line; restart the session",
        );
    };
    let client = match proxy.client(&endpoint.network) {
        Ok(client) => client,
        Err(cause) => {
            return refusal(final_status, &format!("check HTTPS_PROXY and NODE_EXTRA_CA_CERTS: {cause}"));
        }
    };
    let call = Call::parse(api, path);
    let fields: RequestFields = serde_json::from_slice(&body).unwrap_or_default();
    // `item` names the model and the provider account that the cost is charged to.
    let item = UsageItem {
        model: crate::sanitize_name(call.model.as_ref().unwrap_or(&fields.model)),
        ..upstream::payment(&headers, endpoint, inserted_api_key, confinement.is_some())
    };
    let url = provider_url(api, &endpoint.url, path, head.uri.query());
    // `number` identifies the request, and `estimate` is its number of input tokens, estimated from its size.
    let number = random_bytes().map_or_else(|_| boot_ms(), u64::from_le_bytes);
    let pending = Arc::new(PendingRequest {
        runner,
        number,
        item,
        estimate: usage::estimate(&body),
        output_max: fields.output_tokens_max(),
        speaks_anthropic: matches!(api, ModelApi::Anthropic | ModelApi::Bedrock),
        is_fast: fields.speed.as_deref() == Some("fast"),
    });
    let billing = call.billing(&head.method, !body.is_empty(), fields.background == Some(true));
    let billing = if pending.runner.route.is_metered() { billing } else { Billing::Free };
    let exchange = Exchange {
        api,
        proxy,
        pending,
        client,
        method: head.method,
        is_of_conversation: billing == Billing::Metered
            && call::is_of_conversation(&headers, fields.has_tools()),
        url,
        headers,
        body,
        inserted_api_key,
        billing,
        is_waiting_for_admission: Arc::default(),
    };
    respond(exchange, (fields.stream == Some(true)).then_some(call.operation.as_str())).await
}

/// `streamed_operation` is set if the coding agent accepts keep-alive events while the request waits.
async fn respond(exchange: Exchange, streamed_operation: Option<&str>) -> HttpResponse {
    let final_status = final_status(exchange.api);
    let failure_response = move |failure| match failure {
        Failure::Final(_, message) => refusal(final_status, &message),
        Failure::Retryable(message) => refusal(StatusCode::BAD_GATEWAY, &message),
    };
    let is_waiting_for_admission = Arc::clone(&exchange.is_waiting_for_admission);
    let mut response_future =
        exchange.run().map(move |result| result.unwrap_or_else(failure_response)).boxed();
    loop {
        match (timeout(PING_INTERVAL, &mut response_future).await, streamed_operation) {
            (Ok(response), _) => return response,
            (Err(_), Some(operation)) if is_waiting_for_admission.load(Ordering::Relaxed) => {
                return respond_with_pings(response_future, operation);
            }
            (Err(_), _) => {}
        }
    }
}

/// The status for a final failure depends on the provider, because no single status makes every coding agent stop retrying.
fn final_status(api: ModelApi) -> StatusCode {
    if matches!(api, ModelApi::Anthropic | ModelApi::Bedrock) {
        StatusCode::PAYMENT_REQUIRED
    } else {
        StatusCode::BAD_REQUEST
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

/// Returns a body whose last byte is sent only when `release` fires. If the sender of `release` is dropped, the byte is never
/// sent.
fn hold_back_last_byte(mut body: Bytes, release: oneshot::Receiver<()>) -> reqwest::Body {
    let last_byte = body.split_off(body.len().saturating_sub(1));
    let last_frame = release.map(move |released| released.map(|()| Frame::data(last_byte)));
    reqwest::Body::wrap(StreamBody::new(
        stream::iter([Ok(Frame::data(body))]).chain(last_frame.into_stream()),
    ))
}

/// A request's ledger entry, and the task that is syncing it to disk.
type Admitted = (Box<LedgerEntry>, JoinHandle<io::Result<()>>);

impl Exchange {
    fn build_request(&self) -> reqwest::RequestBuilder {
        self.client.request(self.method.clone(), &self.url).headers(self.headers.clone())
    }

    fn is_metered(&self) -> bool {
        self.billing == Billing::Metered
    }

    fn endpoint(&self) -> &Endpoint {
        &self.pending.runner.route.endpoints[self.api.name()]
    }

    fn counter_for(&self, headers: &HeaderMap) -> Counter {
        let mut counter = Counter::new(self.pending.estimate, has_content_type(headers, EVENT_STREAM_TYPE));
        if has_content_type(headers, AWS_EVENT_STREAM_TYPE) {
            counter.framing = Framing::AwsEvents;
        }
        if self.api == ModelApi::Bedrock && !self.pending.item.model.contains("global.") {
            // A regional endpoint has the same surcharge as Anthropic's own.
            counter.service.tiers[2] = "us".into();
        }
        counter
    }

    fn gate(&self) -> Arc<Gate> {
        if self.pending.is_fast { Arc::default() } else { self.proxy.gate(&self.pending.item) }
    }

    /// Sends the request, but holds back its last byte until the ledger entry is on disk (rule S9 in docs/internals/protocol.md). No
    /// provider acts on an incomplete request, so connecting and sending can overlap with the sync. Returns `None`, and leaves
    /// the request incomplete, if the gate has closed in the meantime.
    async fn send(
        &self,
        (mut entry, sync_task): Admitted,
    ) -> Result<Option<(reqwest::Response, Box<LedgerEntry>)>, Failure> {
        let (release, released) = oneshot::channel();
        let request = self.build_request().header(CONTENT_LENGTH, self.body.len());
        let mut sending =
            pin!(future::maybe_done(request.body(hold_back_last_byte(self.body.clone(), released)).send()));
        let send_during_sync = async {
            // Without a body there is no byte to hold back, so nothing is sent before the sync.
            if !self.body.is_empty() {
                sending.as_mut().await;
            }
            future::pending().await
        };
        let sync_result = tokio::select! {
            result = sync_task => result,
            never = send_during_sync => never,
        };
        sync_result.map_err(io::Error::other)??;
        if self.gate().closed_until_ms() > boot_ms() || self.life() != Life::Running {
            return Ok(None);
        }
        // From here on the provider might charge for the request. An entry counts as free until it has a token counter. `run`
        // replaces this counter once it knows whether the response is a stream.
        let is_stream = false;
        entry.counter = Some(Counter::new(self.pending.estimate, is_stream));
        release.send(()).ok();
        sending.as_mut().await;
        let response = sending.take_output().transpose().inspect_err(|error| {
            // A provider that stays silent might be working. One that refuses or closes the connection is not.
            if error.is_connect() || !error.is_timeout() {
                entry.counter = None;
            }
        })?;
        Ok(response.map(|response| (response, entry)))
    }

    async fn run(self) -> Result<HttpResponse, Failure> {
        let result = self.send_until_answered().await;
        if let Err(failure) = &result {
            self.error_record().set(Some(failure.to_error())).await;
        }
        result
    }

    /// Sends the request, and sends it again for as long as the provider answers with a rate limit or a usage limit.
    async fn send_until_answered(&self) -> Result<HttpResponse, Failure> {
        let mut not_before = 0;
        let mut overloads = 0;
        let mut was_at_usage_limit = false;
        loop {
            let admitted =
                if self.is_metered() { Some(self.wait_for_admission(not_before).await?) } else { None };
            self.is_waiting_for_admission.store(false, Ordering::Relaxed);
            let (response, mut entry) = match admitted {
                None => {
                    self.admit_without_ledger().await?;
                    (self.build_request().body(self.body.clone()).send().await?, None)
                }
                Some(admitted) => match self.send(admitted).await? {
                    Some((response, entry)) => (response, Some(entry)),
                    None => continue,
                },
            };
            if let Some(entry) = &mut entry {
                entry.counter = answer::is_proper(&response).then(|| self.counter_for(response.headers()));
            }
            let answer = self.read_answer(response).await;
            let status = answer.response.status();
            overloads += u32::from(status == OVERLOADED);
            let is_worth_waiting = |until: &u64| {
                status != OVERLOADED
                    || (overloads <= OVERLOAD_WAITS_MAX && *until <= boot_ms() + OVERLOAD_WAIT_MS_MAX)
            };
            // When fast mode is refused, the program goes on at standard speed.
            let is_limited = self.is_metered() && !self.pending.is_fast && !answer.is_lasting_error();
            if let Some(limit) = answer.usage_limit().filter(|_| is_limited) {
                drop(entry);
                was_at_usage_limit = true;
                self.wait_for_probe(&answer.response, limit).await?;
                continue;
            }
            if std::mem::take(&mut was_at_usage_limit) {
                self.pending.clear_waiting();
                self.save_limit(0, Vec::new()).await.ok();
            }
            match is_limited
                .then(|| self.record_rate_limits(&answer.response))
                .flatten()
                .filter(is_worth_waiting)
            {
                Some(until) => not_before = until,
                None => return self.pass_on(answer, entry).await,
            }
        }
    }

    /// Admission checks this too (rule S8). It is checked again just before sending, because writing the ledger can take a long time,
    /// and because requests that are not metered skip admission.
    fn life(&self) -> Life {
        (self.proxy.read_life)(&self.proxy.dir, &self.pending.runner.name)
    }

    /// Waits while the runner is frozen, and fails if it is over.
    async fn wait_until_running(&self) -> Result<(), Failure> {
        loop {
            match self.life() {
                Life::Running => return Ok(()),
                Life::Frozen => sleep(POLL_INTERVAL_MAX).await,
                Life::Over => return Err(Failure::Final(Cause::Other, RUNNER_ENDED_MESSAGE.into())),
            }
        }
    }

    /// Admits a free request, or one whose cost cannot be counted if no budget applies (rule S10).
    async fn admit_without_ledger(&self) -> Result<(), Failure> {
        loop {
            self.wait_until_running().await?;
            if self.billing != Billing::Uncounted {
                return Ok(());
            }
            let pending = Arc::clone(&self.pending);
            match spawn_blocking(move || pending.admit_uncounted()).await.map_err(io::Error::other)?? {
                UncountedDecision::Admitted => return Ok(()),
                UncountedDecision::AwaitsTerms => sleep(POLL_INTERVAL_MAX).await,
                UncountedDecision::Refused(message) => {
                    return Err(Failure::Final(Cause::Other, message.into()));
                }
            }
        }
    }

    /// Waits until rate limits and budgets admit the request, and at least until the time `not_before`.
    async fn wait_for_admission(&self, not_before: u64) -> Result<Admitted, Failure> {
        let (gate, began) = (self.gate(), Instant::now());
        loop {
            self.wait_until_running().await?;
            let (pending, until) = (Arc::clone(&self.pending), gate.closed_until_ms().max(not_before));
            let (decision_sender, decision_receiver) = oneshot::channel();
            let sync_task = spawn_blocking(move || {
                let decision = pending.admit(until);
                let position = if let Ok(AdmitDecision::Admitted(entry)) = &decision {
                    // `position` is the entry's place in the ledger file. Start writing it to disk before sending the decision.
                    // The decision wakes the main thread, which often displaces this thread from its CPU until the request has
                    // been sent. A write that is already started continues during that time.
                    entry.position.start_writeback();
                    Some(entry.position.clone())
                } else {
                    None
                };
                drop(decision_sender.send(decision));
                position.map_or(Ok(()), |position| position.sync())
            });
            let until = match decision_receiver.await.map_err(io::Error::other)?? {
                // The provider rate-limited another request while this one was being recorded.
                AdmitDecision::Admitted(_) if gate.closed_until_ms() > boot_ms() => gate.closed_until_ms(),
                AdmitDecision::Admitted(entry) => return Ok((entry, sync_task)),
                AdmitDecision::Refused(message) => return Err(Failure::Final(Cause::Other, message)),
                AdmitDecision::Throttled(until) => until,
                // The request waits for the cluster to grant more budget. 0 means that the end of the wait is unknown.
                AdmitDecision::AwaitsGrant => 0,
            };
            self.is_waiting_for_admission.store(true, Ordering::Relaxed);
            let remaining = Duration::from_millis(until.saturating_sub(boot_ms()));
            if until == 0 {
                sleep((began.elapsed() / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
            } else if remaining > 2 * POLL_INTERVAL_MAX {
                sleep(POLL_INTERVAL_MAX).await;
            } else {
                sleep(remaining).await;
                // The waiting requests pass the reopened gate one at a time.
                gate.wait_for_turn().await;
            }
        }
    }

    /// Records the rate limits that the response's headers report. If the request was rate-limited, returns the time at which to
    /// retry.
    fn record_rate_limits(&self, response: &reqwest::Response) -> Option<u64> {
        let (headers, now) = (response.headers(), boot_ms() + 1);
        let until =
            limits::requested_wait_ms(response.status().as_u16(), headers, unix_ms()).map(|wait| now + wait);
        // A window is one of the provider's limits, with how much of it is left and when it resets.
        let windows = limits::parse_windows(headers, unix_ms(), now);
        // An overload holds no other request, whose program might have a fallback.
        let shared_until = until.filter(|_| response.status() != OVERLOADED);
        if shared_until.is_some() || !windows.is_empty() {
            self.proxy.gate(&self.pending.item).close(shared_until.unwrap_or(0));
            self.save_limit(shared_until.unwrap_or(0), windows);
        }
        until
    }

    fn save_limit(&self, until_ms: u64, windows: Vec<RateWindow>) -> JoinHandle<io::Result<()>> {
        let UsageItem { account, model, .. } = self.pending.item.clone();
        let limit = RateLimit { account, model, until_ms, windows, seen_ms: boot_ms() + 1 };
        let runner = Arc::clone(&self.pending.runner);
        spawn_blocking(move || runner.save_limit(limit))
    }

    /// Waits until the limit resets, or until it is time to find out whether it has ended early. No other request is held back, so a
    /// restarted session and a new task ask the provider at once.
    async fn wait_for_probe(&self, response: &reqwest::Response, limit: UsageLimit) -> Result<(), Failure> {
        let resets_ms = boot_ms() + limit.wait_ms;
        let mut windows = limits::parse_windows(response.headers(), unix_ms(), boot_ms());
        if windows.iter().all(|window| window.percent_left > 0) {
            windows.insert(0, RateWindow { name: "usage".into(), percent_left: 0, resets_ms });
        }
        self.save_limit(0, windows);
        self.is_waiting_for_admission.store(true, Ordering::Relaxed);
        let probe_at = Instant::now()
            + Timer::UsageProbe.length(PROBE_INTERVAL).min(Duration::from_millis(limit.wait_ms));
        while let Some(left) = probe_at.checked_duration_since(Instant::now()) {
            self.wait_until_running().await?;
            let pending = Arc::clone(&self.pending);
            let message = limit.message.clone();
            // The wait goes on even if it cannot be shown.
            spawn_blocking(move || pending.publish_usage_limit(resets_ms, message)).await.ok();
            sleep(left.min(POLL_INTERVAL_MAX)).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn s9_a_request_is_whole_only_once_its_entry_is_synced() {
        for is_synced in [true, false] {
            let (release, released) = oneshot::channel();
            let mut body = hold_back_last_byte("{}".into(), released);
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "{");
            assert!(body.frame().now_or_never().is_none());
            is_synced.then(move || release.send(()));
            assert_eq!(body.collect().await.ok().map(|rest| rest.to_bytes()), is_synced.then(|| "}".into()));
        }
    }
}
