//! HTTP messages, held whole so that the servers can be plain functions.

use axum::http::{HeaderMap, HeaderName};
use serde_json::{Value, json};

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub query: String,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Request {
    pub fn new(method: &str, target: &str, body: &Value) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        Self {
            method: method.into(),
            path: path.into(),
            query: query.into(),
            headers: HeaderMap::new(),
            body,
        }
        .with("content-type", "application/json")
        .with("user-agent", "test")
    }

    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.headers.insert(name, value.parse().expect("a header's value"));
        self
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub fn parameter(&self, name: &str) -> Option<String> {
        url::form_urlencoded::parse(self.query.as_bytes())
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.into())
    }

    pub fn value(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    pub fn is_write(&self) -> bool {
        match self.path.rsplit('/').next() {
            Some("git-upload-pack" | "access_tokens" | "markdown") => false,
            // Before a large push, git sends an empty one.
            Some("git-receive-pack") => self.body != b"0000",
            Some("graphql") => crate::text(&self.value()["query"]).starts_with("mutation"),
            _ => self.method != "GET",
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
    /// So many bytes of a build's output come before the body. They are made as they are sent.
    pub filler: usize,
}

impl Reply {
    /// The status of a connection that breaks.
    pub const BROKEN: u16 = 599;

    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, body: body.into(), ..Self::default() }
    }

    pub fn json(status: u16, body: &Value) -> Self {
        Self::new(status, body.to_string()).with("content-type", "application/json; charset=utf-8")
    }

    pub fn error(status: u16, message: &str) -> Self {
        Self::json(status, &json!({"message": message}))
    }

    #[must_use]
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        let name: HeaderName = name.parse().expect("a header's name");
        self.headers.insert(name, value.to_string().parse().expect("a header's value"));
        self
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into()
    }

    pub fn value(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}
