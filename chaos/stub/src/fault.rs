//! Provider faults and refusals, independent of any script.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use crate::{Request, Shared};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The next stream ends after its first event. Its input counts.
    Break,
    /// Streams pause after their first event while this is set. Their output counts if the client has waited.
    Stall,
    /// 429 with `retry-after`.
    LimitUntil(SystemTime),
    /// The same, counted from the next request.
    LimitFor(Duration),
    /// 401 for this key.
    Revoked(String),
    /// What a gateway on the way might answer. No tokens count.
    Instead { status: u16, header: &'static str, body: &'static str },
    /// Answers have the second text in place of the first.
    Replace(&'static str, &'static str),
}

impl Fault {
    pub(crate) fn refusal(&self, request: &Request) -> Option<(u16, Option<u64>)> {
        match self {
            Self::LimitUntil(then) => Some((429, Some(then.duration_since(request.at).ok()?.as_secs() + 1))),
            Self::Revoked(key) => {
                request.headers.values().any(|value| value.ends_with(key)).then_some((401, None))
            }
            Self::Instead { status, .. } => Some((*status, None)),
            Self::Break | Self::Stall | Self::LimitFor(_) | Self::Replace(..) => None,
        }
    }
}

impl Shared {
    pub(crate) fn fault(&self) -> MutexGuard<'_, Option<Fault>> {
        self.fault.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn next_fault(&self) -> Option<Fault> {
        let mut fault = self.fault();
        if let Some(Fault::LimitFor(length)) = *fault {
            *fault = Some(Fault::LimitUntil(SystemTime::now() + length));
        }
        fault.take_if(|fault| *fault == Fault::Break).or_else(|| fault.clone())
    }

    /// A script's limit counts from the first try of its request.
    pub(crate) fn limit(&self, request: &Request, length: Duration) -> Fault {
        let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let first = requests.iter().find(|other| other.body == request.body).unwrap_or(request);
        Fault::LimitUntil(first.at + length)
    }

    pub(crate) fn cut(
        &self,
        mut stream: &TcpStream,
        events: &str,
        stalls: bool,
        (number, output): (usize, u64),
    ) -> io::Result<()> {
        let (first, rest) = events.split_once("\n\n").unwrap_or_default();
        let first = first.replace("\"output_tokens\":1}", "\"output_tokens\":0}");
        let head = "HTTP/1.1 200 Stub\r\ncontent-type: text/event-stream\r\nconnection: close";
        stream
            .write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{first}\n\n", events.len()).as_bytes())?;
        stream.set_read_timeout(Some(Duration::from_millis(100)))?;
        let waits = [io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted];
        while stalls && stream.peek(&mut [0]).is_err_and(|error| waits.contains(&error.kind())) {
            if *self.fault() != Some(Fault::Stall) {
                self.requests.lock().unwrap_or_else(PoisonError::into_inner)[number - 1].output_tokens =
                    output;
                return stream.write_all(rest.as_bytes());
            }
        }
        Ok(())
    }
}
