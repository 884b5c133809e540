//! The part of an HTTP/1.1 server that the stub needs to serve coding agents: one request per connection.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::SystemTime;

use serde_json::{Value, json};

use crate::Request;

pub(crate) const JSON: &str = "content-type: application/json";
const REQUEST_MAX: u64 = 256 << 20;

pub(crate) fn read(stream: &TcpStream) -> io::Result<Request> {
    let mut input = BufReader::new(stream.take(REQUEST_MAX));
    let path = line(&mut input)?.split(' ').nth(1).ok_or(io::ErrorKind::InvalidData)?.to_owned();
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = line(&mut input)?.split_once(':') {
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let mut body = Vec::new();
    if headers.contains_key("transfer-encoding") {
        while let length @ 1.. = u64::from_str_radix(&line(&mut input)?, 16).map_err(io::Error::other)? {
            input.by_ref().take(length).read_to_end(&mut body)?;
            line(&mut input)?;
        }
        line(&mut input)?;
    } else if let Some(length) = headers.get("content-length") {
        body.resize(length.parse().map_err(io::Error::other)?, 0);
        input.read_exact(&mut body)?;
    }
    let body = String::from_utf8_lossy(&body).into_owned();
    Ok(Request { at: SystemTime::now(), path, headers, body, input_tokens: 0, output_tokens: 0 })
}

fn line(input: &mut impl BufRead) -> io::Result<String> {
    input.lines().next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}

pub(crate) fn write(
    mut stream: &TcpStream,
    status: u16,
    headers: &str,
    body: impl AsRef<[u8]>,
) -> io::Result<()> {
    let body = body.as_ref();
    let head =
        format!("HTTP/1.1 {status} Stub\r\n{headers}\r\nconnection: close\r\ncontent-length: {}", body.len());
    stream.write_all(&[head.as_bytes(), b"\r\n\r\n", body].concat())
}

/// An error response.
pub(crate) struct Refusal {
    status: u16,
    pub(crate) headers: Vec<String>,
    body: Value,
}

impl Refusal {
    pub(crate) fn new(status: u16, body: Value) -> Self {
        Self { status, headers: vec![JSON.into()], body }
    }

    pub(crate) fn send(&self, stream: &TcpStream) -> io::Result<()> {
        write(stream, self.status, &self.headers.join("\r\n"), self.body.to_string())
    }
}

pub(crate) fn refuse(stream: &TcpStream, status: u16, retry_after: Option<u64>) -> io::Result<()> {
    let kind = match status {
        401 => "authentication_error",
        429 => "rate_limit_error",
        529 => "overloaded_error",
        500.. => "api_error",
        _ => "invalid_request_error",
    };
    let body =
        json!({"type": "error", "error": {"type": kind, "message": format!("The stub answers {status}.")}});
    let limits = "anthropic-ratelimit-requests-limit: 50\r\nanthropic-ratelimit-requests-remaining: 0";
    let headers =
        retry_after.map(|seconds| format!("\r\n{limits}\r\nretry-after: {seconds}")).unwrap_or_default();
    write(stream, status, &format!("{JSON}{headers}"), body.to_string())
}
