//! Builds the HTTP responses of the REST API, for both results and errors. Their bodies are JSON, and large results are
//! compressed.

use std::io::Write;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};
use serde_json::json;
use stratavore_model::Rejected;

use crate::error::{ApiError, Kind, Refusal};

pub(super) const JSON: &str = "application/json";

/// A response smaller than this is not compressed, since it fits into a few packets anyway.
const COMPRESSION_BYTES_MIN: usize = 4 * 1024;

/// The length limit for each text in an error. It is needed because an error might quote a large request.
const MESSAGE_CHARS_MAX: usize = 1024;

/// An API error with its HTTP status.
#[derive(Debug)]
pub(super) struct Problem {
    status: StatusCode,
    /// The API error itself: its kind and its texts.
    refusal: Box<Refusal>,
    /// For status 405, the methods that the path accepts. They are sent in the `Allow` header.
    allowed_methods: String,
}

/// For a kind of error, returns the name of its gRPC code, and its HTTP status.
const fn code_and_status(kind: Kind) -> (&'static str, StatusCode) {
    match kind {
        Kind::InvalidArgument => ("INVALID_ARGUMENT", StatusCode::BAD_REQUEST),
        Kind::OutOfRange => ("OUT_OF_RANGE", StatusCode::BAD_REQUEST),
        Kind::Unauthenticated => ("UNAUTHENTICATED", StatusCode::UNAUTHORIZED),
        Kind::PermissionDenied => ("PERMISSION_DENIED", StatusCode::FORBIDDEN),
        Kind::NotFound => ("NOT_FOUND", StatusCode::NOT_FOUND),
        Kind::AlreadyExists => ("ALREADY_EXISTS", StatusCode::CONFLICT),
        Kind::FailedPrecondition => ("FAILED_PRECONDITION", StatusCode::CONFLICT),
        Kind::Aborted => ("ABORTED", StatusCode::CONFLICT),
        Kind::ResourceExhausted => ("RESOURCE_EXHAUSTED", StatusCode::TOO_MANY_REQUESTS),
        Kind::Internal => ("INTERNAL", StatusCode::INTERNAL_SERVER_ERROR),
        Kind::Unimplemented => ("UNIMPLEMENTED", StatusCode::NOT_IMPLEMENTED),
        Kind::Unavailable => ("UNAVAILABLE", StatusCode::SERVICE_UNAVAILABLE),
        Kind::DeadlineExceeded => ("DEADLINE_EXCEEDED", StatusCode::GATEWAY_TIMEOUT),
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self {
            status: code_and_status(refusal.kind).1,
            refusal: Box::new(refusal),
            allowed_methods: String::new(),
        }
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        Refusal::from(error).into()
    }
}

impl From<Rejected> for Problem {
    fn from(rejected: Rejected) -> Self {
        ApiError::from(rejected).into()
    }
}

impl Problem {
    /// Creates an error. `reason` is a machine-readable word, and `next_step` tells the user what to do next.
    pub(super) fn new(kind: Kind, reason: &'static str, message: impl Into<String>, next_step: &str) -> Self {
        Refusal::new(kind, reason, message.into(), next_step).into()
    }

    pub(super) fn bad_argument(field: &str, message: impl Into<String>, next_step: &str) -> Self {
        Rejected::bad_argument(field, message.into(), next_step).into()
    }

    pub(super) fn too_large(limit: usize) -> Self {
        let problem = Self::bad_argument(
            "body",
            format!("the request has more than {limit} bytes"),
            "send a smaller request",
        );
        Self { status: StatusCode::PAYLOAD_TOO_LARGE, ..problem }
    }

    /// The error for a call that the node ended early, because it is stopping or the caller's roles have changed.
    pub(super) fn interrupted() -> Self {
        let message = "the call was ended: the node is stopping, or your roles have changed";
        Self::new(Kind::Unavailable, "interrupted", message, "call again")
    }

    pub(super) fn unknown_path() -> Self {
        Self::new(
            Kind::NotFound,
            "unknown_path",
            "there is no such path",
            "see /api/v1/openapi.json for the list of paths",
        )
    }

    pub(super) fn method_not_allowed(allowed_methods: String) -> Self {
        let problem = Self::new(
            Kind::InvalidArgument,
            "unknown_method",
            "this path does not accept that method",
            &format!("use {allowed_methods}"),
        );
        Self { status: StatusCode::METHOD_NOT_ALLOWED, allowed_methods, ..problem }
    }

    /// The same error, to be shown as a page to a preview's visitor.
    pub(super) fn for_preview(&self) -> stratavore_preview::Problem {
        stratavore_preview::Problem::new(self.status, &self.refusal.message, &self.refusal.next)
    }

    /// Formats the error as `{"error": {…}}`, on one line.
    pub(super) fn to_json(&self) -> String {
        let Refusal { kind, reason, message, next: next_step, field, .. } = &*self.refusal;
        let truncate = |text: &str| text.chars().take(MESSAGE_CHARS_MAX).collect::<String>();
        let error = json!({
            "code": code_and_status(*kind).0, "reason": reason, "message": truncate(message),
            "next_step": truncate(next_step), "field": truncate(field),
        });
        json!({ "error": error }).to_string()
    }

    pub(super) fn into_response(self) -> Response {
        let mut response = (self.status, [(header::CONTENT_TYPE, JSON)], self.to_json()).into_response();
        let (name, value) = match self.status {
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::METHOD_NOT_ALLOWED => (header::ALLOW, self.allowed_methods.as_str()),
            StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "1"),
            _ => return response,
        };
        response.headers_mut().extend(HeaderValue::from_str(value).map(|value| (name, value)));
        response
    }
}

pub(super) fn accepts_gzip(request: &Parts) -> bool {
    super::header_text(request, header::ACCEPT_ENCODING).split(',').any(|coding| {
        let (name, weight) = coding.split_once(";q=").unwrap_or((coding, "1"));
        name.trim() == "gzip" && weight.trim().parse().is_ok_and(|weight: f32| weight > 0.0)
    })
}

pub(super) fn gzip(bytes: &[u8], level: Compression) -> Option<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(bytes).ok()?;
    encoder.finish().ok().map(Bytes::from)
}

/// Builds a response from JSON text. It is compressed if it is large and the request's headers allow that.
pub(super) fn json_response(request: &Parts, text: Bytes) -> Response {
    let should_compress = text.len() >= COMPRESSION_BYTES_MIN && accepts_gzip(request);
    match should_compress.then(|| gzip(&text, Compression::fast())).flatten() {
        Some(compressed) => {
            ([(header::CONTENT_TYPE, JSON), (header::CONTENT_ENCODING, "gzip")], compressed).into_response()
        }
        None => ([(header::CONTENT_TYPE, JSON)], text).into_response(),
    }
}
