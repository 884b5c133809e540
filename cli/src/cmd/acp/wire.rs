//! The JSON-RPC transport between `stratavore acp` and the editor: one message per line, on stdin and stdout. ACP is the Agent
//! Client Protocol, by which an editor drives a coding agent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::Write;

use agent_client_protocol_schema::v1::Error;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, Stdin};
use tokio::sync::Notify;

use crate::errors::{Exit, Failure};

const LINE_BYTES_MAX: usize = 4 << 20;

/// A parsed line from the editor.
#[derive(Debug)]
pub(super) enum Message {
    Request {
        id: Value,
        method: String,
        params: Value,
    },
    Notification {
        method: String,
        params: Value,
    },
    /// The editor's response to one of our requests. `result` is null for an error response.
    Response {
        id: Value,
        result: Value,
    },
    Invalid(Error),
}

impl Message {
    fn parse(line: &[u8]) -> Self {
        let Ok(value) = serde_json::from_slice::<Value>(line) else {
            return Self::Invalid(Error::parse_error());
        };
        let Value::Object(mut fields) = value else { return Self::Invalid(Error::invalid_request()) };
        let params = fields.remove("params").unwrap_or_default();
        match (fields.remove("id"), fields.remove("method")) {
            (Some(id), Some(Value::String(method))) => Self::Request { id, method, params },
            (None, Some(Value::String(method))) => Self::Notification { method, params },
            (Some(id), None) if fields.contains_key("result") || fields.contains_key("error") => {
                Self::Response { id, result: fields.remove("result").unwrap_or_default() }
            }
            _ => Self::Invalid(Error::invalid_request()),
        }
    }
}

/// Reads the editor's messages from stdin.
pub(super) struct MessageReader {
    stdin: BufReader<Stdin>,
    /// The part of the current line that has been read so far.
    line: Vec<u8>,
    /// Whether the current line is too long, in which case input is discarded up to the next newline.
    is_discarding_line: bool,
}

impl MessageReader {
    pub(super) fn new() -> Self {
        Self { stdin: BufReader::new(tokio::io::stdin()), line: Vec::new(), is_discarding_line: false }
    }

    /// Returns the next message, or `None` at the end of stdin. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Message> {
        loop {
            let available = self.stdin.fill_buf().await.ok()?;
            let piece = available.split_inclusive(|byte| *byte == b'\n').next()?;
            let (length, ends_line) = (piece.len(), piece.ends_with(b"\n"));
            if !self.is_discarding_line {
                self.line.extend_from_slice(piece);
            }
            self.stdin.consume(length);
            self.is_discarding_line &= !ends_line;
            if self.line.len() > LINE_BYTES_MAX {
                (self.line, self.is_discarding_line) = (Vec::new(), !ends_line);
                return Some(Message::Invalid(
                    Error::invalid_request().data(json!("a line must not exceed 4 MiB")),
                ));
            }
            if ends_line {
                let line = std::mem::take(&mut self.line);
                if !line.trim_ascii().is_empty() {
                    return Some(Message::parse(&line));
                }
            }
        }
    }
}

/// Sends requests to the editor and collects its responses.
#[derive(Default)]
pub(super) struct EditorClient {
    next_request_id: Cell<u64>,
    /// Our pending requests by id, each with its response once that has arrived.
    responses: RefCell<BTreeMap<u64, Option<Value>>>,
    /// Wakes the waiting tasks when the editor sends a response, and when the editor cancels a prompt (a message to the coding agent).
    pub(super) wakeup: Notify,
}

/// Writes one message to stdout. Errors are ignored: if the editor has exited, stdin ends too, and `stratavore acp` then exits.
fn write_message(mut message: Value) {
    message["jsonrpc"] = "2.0".into();
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(format!("{message}\n").as_bytes()).and_then(|()| stdout.flush()).ok();
}

pub(super) fn send_notification(method: &str, params: impl Serialize) {
    write_message(json!({"method": method, "params": params}));
}

pub(super) fn send_response(id: &Value, outcome: Result<Value, Error>) {
    write_message(match outcome {
        Ok(result) => json!({"id": id, "result": result}),
        Err(error) => json!({"id": id, "error": error}),
    });
}

/// Converts a failure to a JSON-RPC error. ACP's code `auth_required` is never used, because the editor would then ask the user
/// to log in through ACP, which `stratavore acp` does not support.
pub(super) fn to_rpc_error(failure: &Failure) -> Error {
    let code = match failure.exit_status() {
        Exit::Usage => -32602,    // invalid parameters
        Exit::NotFound => -32002, // resource not found
        _ => -32603,              // internal error
    };
    let data = json!({"reason": failure.reason(), "exit_code": failure.exit_status().code()});
    Error::new(code, failure.render().trim_start_matches("error: ").trim_end()).data(data)
}

impl EditorClient {
    /// Sends a request to the editor, and returns its id.
    pub(super) fn send_request(&self, method: &str, params: impl Serialize) -> u64 {
        let id = self.next_request_id.replace(self.next_request_id.get() + 1);
        self.responses.borrow_mut().insert(id, None);
        write_message(json!({"id": id, "method": method, "params": params}));
        id
    }

    /// Stores a response. It is ignored unless the request is pending and has no response yet.
    pub(super) fn receive_response(&self, id: &Value, result: Value) {
        if let Some(pending_id) = id
            .as_u64()
            .and_then(|id| self.responses.borrow().get(&id).is_some_and(Option::is_none).then_some(id))
        {
            self.responses.borrow_mut().insert(pending_id, Some(result));
            self.wakeup.notify_waiters();
        }
    }

    /// If the response has arrived, returns it and forgets the request.
    pub(super) fn take_response(&self, id: u64) -> Option<Value> {
        let mut responses = self.responses.borrow_mut();
        responses.get(&id)?.as_ref()?;
        responses.remove(&id).flatten()
    }

    /// Forgets a request, and tells the editor to cancel it unless the editor has already responded.
    pub(super) fn withdraw_request(&self, id: u64) {
        if self.responses.borrow_mut().remove(&id) == Some(None) {
            send_notification("$/cancel_request", json!({"requestId": id}));
        }
    }
}
