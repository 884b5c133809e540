//! The responses that the proxy writes itself: refusals, and keep-alive events for a waiting request.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde_json::json;
use tokio::time::timeout;

use crate::relay::HttpResponse;

/// The interval of keep-alive events for a waiting request. Coding agents abandon a stream that is silent for minutes.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const EVENT_STREAM_TYPE: &str = "text/event-stream";

/// Starts an event stream with keep-alive pings while the request still waits. This sends the status 200, so a later error can
/// only be signalled by aborting the stream. The coding agent receives the actual error when it retries.
pub(crate) fn respond_with_pings(
    response_future: BoxFuture<'static, HttpResponse>,
    last_segment: &str,
) -> HttpResponse {
    // The Chat Completions API has no ping event, so it gets a comment line instead.
    let ping = if last_segment == "completions" {
        ": ping\n\n"
    } else {
        "event: ping\ndata: {\"type\": \"ping\"}\n\n"
    };
    let parts = stream::unfold(Some(response_future), move |response_future| async move {
        let mut response_future = response_future?;
        Some(match timeout(PING_INTERVAL, &mut response_future).await {
            Ok(response)
                if response.status().is_success()
                    && has_content_type(response.headers(), EVENT_STREAM_TYPE) =>
            {
                (response.into_body(), None)
            }
            Ok(_) => (stream::iter([Err(io::ErrorKind::ConnectionAborted.into())]).boxed(), None),
            Err(_) => (single_chunk(ping), Some(response_future)),
        })
    });
    response_with_type(StatusCode::OK, EVENT_STREAM_TYPE, single_chunk(ping).chain(parts.flatten()).boxed())
}

pub(crate) fn refusal(status: StatusCode, message: &str) -> HttpResponse {
    let kind = if status.is_server_error() { "api_error" } else { "invalid_request_error" };
    let body = json!({"type": "error", "error": {"type": kind, "message": format!("Stratavore: {message}")}});
    response_with_type(status, "application/json", single_chunk(body.to_string()))
}

pub(crate) fn json_response(body: &impl serde::Serialize) -> HttpResponse {
    response_with_type(StatusCode::OK, "application/json", single_chunk(json!(body).to_string()))
}

fn single_chunk(bytes: impl Into<Bytes>) -> BoxStream<'static, io::Result<Bytes>> {
    stream::iter([Ok(bytes.into())]).boxed()
}

fn response_with_type(
    status: StatusCode,
    content_type: &'static str,
    body: BoxStream<'static, io::Result<Bytes>>,
) -> HttpResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn has_content_type(headers: &HeaderMap, content_type: &str) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(content_type.as_bytes()))
}
