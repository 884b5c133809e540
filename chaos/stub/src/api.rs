//! Tells which API a request is for, and how that API frames its streams and errors.

use std::io;
use std::net::TcpStream;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::{Request, bedrock, gemini, http};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    Messages,
    Responses,
    Completions,
    Gemini,
    Bedrock,
}

impl Api {
    pub(crate) fn stream_header(self) -> &'static str {
        match self {
            Api::Bedrock => "content-type: application/vnd.amazon.eventstream",
            _ => "content-type: text/event-stream",
        }
    }

    /// Turns server-sent events into the bytes that this API streams.
    pub(crate) fn frame(self, events: &str) -> Vec<u8> {
        match self {
            Api::Gemini => events.replace('\n', "\r\n").into(),
            Api::Bedrock => bedrock::frame(events),
            _ => events.into(),
        }
    }

    pub(crate) fn refuse(self, stream: &TcpStream, status: u16, retry_after: Option<u64>) -> io::Result<()> {
        let message = format!("The stub answers {status}.");
        match self {
            Api::Gemini => gemini::error(status, &message, retry_after.map(gemini::retry_info)).send(stream),
            Api::Bedrock => bedrock::error(status, &message, retry_after).send(stream),
            _ => http::refuse(stream, status, retry_after),
        }
    }
}

impl Request {
    /// The API key or bearer token, whichever header carries it.
    pub fn key(&self) -> Option<&str> {
        let plain = ["x-api-key", "x-goog-api-key"].iter().find_map(|name| self.header(name));
        plain.or_else(|| self.bearer())
    }

    /// The model, from the path or the body as the API has it.
    pub fn model(&self) -> Option<String> {
        match self.api()? {
            Api::Gemini => Some(self.route().split_once("/models/")?.1.rsplit_once(':')?.0.into()),
            Api::Bedrock => {
                Some(percent_decode_str(self.route().rsplit('/').nth(1)?).decode_utf8_lossy().into())
            }
            _ => Some(serde_json::from_str::<Value>(&self.body).ok()?["model"].as_str()?.into()),
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    pub(crate) fn bearer(&self) -> Option<&str> {
        self.header("authorization")?.strip_prefix("Bearer ")
    }

    /// The path without its query.
    pub(crate) fn route(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// The last word of the path.
    pub(crate) fn operation(&self) -> &str {
        self.route().rsplit(['/', ':']).next().unwrap_or_default()
    }

    pub(crate) fn api(&self) -> Option<Api> {
        match self.operation() {
            "messages" => Some(Api::Messages),
            "responses" => Some(Api::Responses),
            "completions" => Some(Api::Completions),
            "generateContent" | "streamGenerateContent" | "countTokens" => Some(Api::Gemini),
            "invoke" | "invoke-with-response-stream" => Some(Api::Bedrock),
            _ => None,
        }
    }

    pub(crate) fn is_streamed(&self, body: &Value) -> bool {
        body["stream"] == true
            || matches!(self.operation(), "streamGenerateContent" | "invoke-with-response-stream")
    }
}
