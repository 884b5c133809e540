//! Failures of a model provider that a test can make the stub simulate, whatever the conversation says.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crate::api::Api;
use crate::{Request, Shared};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The next streamed response ends after its first event. Its input tokens are counted.
    Break,
    /// Streamed responses pause after their first event while this is set. Their output tokens are counted only if the
    /// client waits for the rest.
    Stall,
    /// Every connection is closed without an answer.
    HangUp,
    /// Requests are refused with 429 and `retry-after` until this time.
    LimitUntil(SystemTime),
    /// Like `LimitUntil`, with a duration that starts at the next request.
    LimitFor(Duration),
    /// Requests with this API key are refused with 401.
    Revoked(String),
    /// Every request gets this response, as an HTTP proxy might send it. No tokens are counted.
    Instead { status: u16, header: &'static str, body: &'static str },
    /// In every response, the first text is replaced by the second.
    Replace(&'static str, &'static str),
    /// A streamed response of Bedrock has this exception in place of its last two events.
    Exception(&'static str),
    /// Only the requests that contain this text get the fault.
    When(&'static str, Box<Self>),
}

impl Fault {
    /// Every request is refused with this status, and without `retry-after`.
    pub const fn status(status: u16) -> Self {
        let body = r#"{"type": "error", "error": {"type": "api_error", "message": "The stub is failing."}}"#;
        Self::Instead { status, header: "content-type: application/json", body }
    }

    /// The status and `retry-after` seconds with which this fault refuses the request, if it does.
    pub(crate) fn refusal(&self, request: &Request) -> Option<(u16, Option<u64>)> {
        match self {
            Self::LimitUntil(then) => Some((429, Some(then.duration_since(request.at).ok()?.as_secs() + 1))),
            Self::Revoked(key) => {
                request.headers.values().any(|value| value.ends_with(key)).then_some((401, None))
            }
            Self::Instead { status, .. } => Some((*status, None)),
            Self::HangUp => Some((503, None)),
            _ => None,
        }
    }
}

impl Shared {
    pub(crate) fn fault(&self) -> MutexGuard<'_, Option<Fault>> {
        self.fault.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn next_fault(&self, request: &Request) -> Option<Fault> {
        let mut fault = self.fault();
        if let Some(Fault::LimitFor(length)) = *fault {
            *fault = Some(Fault::LimitUntil(SystemTime::now() + length));
        }
        match fault.take_if(|fault| *fault == Fault::Break).or_else(|| fault.clone())? {
            Fault::When(text, fault) => request.body.contains(text).then_some(*fault),
            fault => Some(fault),
        }
    }

    /// The rate limit of a `limit:` step in the user's message. It starts at the first attempt of the request.
    pub(crate) fn limit(&self, request: &Request, length: Duration) -> Fault {
        let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let first = requests.iter().find(|other| other.body == request.body).unwrap_or(request);
        Fault::LimitUntil(first.at + length)
    }

    /// Sends only the first of the `events`. If `stalls`, it sends the rest when the fault is cleared, and then records `output`
    /// tokens for the request with this `number`.
    pub(crate) fn cut(
        &self,
        mut stream: &TcpStream,
        api: Api,
        events: &str,
        stalls: bool,
        (number, output): (usize, u64),
    ) -> io::Result<()> {
        let (first, rest) = events.split_once("\n\n").unwrap_or_default();
        let first = first.replace("\"output_tokens\":1}", "\"output_tokens\":0}");
        let first = api.frame(&format!("{first}\n\n"));
        let rest = api.frame(rest);
        let head = format!(
            "HTTP/1.1 200 Stub\r\n{}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            api.stream_header(),
            first.len() + rest.len()
        );
        stream.write_all(&[head.as_bytes(), &first].concat())?;
        stream.set_read_timeout(Some(Duration::from_millis(100)))?;
        let timeout_errors = [io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted];
        while stalls && stream.peek(&mut [0]).is_err_and(|error| timeout_errors.contains(&error.kind())) {
            if *self.fault() != Some(Fault::Stall) {
                self.requests.lock().unwrap_or_else(PoisonError::into_inner)[number - 1].output_tokens =
                    output;
                return stream.write_all(&rest);
            }
        }
        Ok(())
    }
}
