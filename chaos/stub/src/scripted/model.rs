//! One streamed request to the Messages API.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

use crate::link::{Interrupted, Link};
use crate::tools;

/// So many spaces are added to the instructions, for tests whose requests must be as large as those of a real agent.
const PADDING_VARIABLE: &str = "SCRIPTED_PADDING";

pub(crate) struct Failure {
    pub(crate) text: String,
    /// Whether the same request may succeed later.
    pub(crate) may_pass: bool,
    pub(crate) status: Option<u16>,
    pub(crate) retry_after: Option<Duration>,
}

impl Failure {
    fn new(text: String, may_pass: bool) -> Self {
        Self { text, may_pass, status: None, retry_after: None }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(format!("The model cannot be reached: {error}."), true)
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(crate) fn body(model: &str, messages: &[Value]) -> String {
    let padding = variable(PADDING_VARIABLE).and_then(|it| it.parse().ok()).unwrap_or(0);
    let system = format!("Follow the script.{}", " ".repeat(padding));
    let tools = tools::NAMES.map(|name| json!({"name": name, "input_schema": {"type": "object"}}));
    json!({"model": model, "max_tokens": 4096, "stream": true, "system": system, "tools": tools, "messages": messages})
        .to_string()
}

/// Returns the model's message.
pub(crate) fn request(link: &mut Link, body: &str) -> Result<Result<Value, Failure>, Interrupted> {
    let (stream, head) = match connect(body.len()) {
        Ok(connected) => connected,
        Err(failure) => return Ok(Err(failure)),
    };
    let exchange = || {
        let mut response = Vec::new();
        (&stream).write_all(format!("{head}{body}").as_bytes())?;
        (&stream).read_to_end(&mut response)?;
        parse(&String::from_utf8_lossy(&response))
    };
    link.during(exchange, || drop(stream.shutdown(Shutdown::Both)))
}

/// Returns the connection and the head of the request. It is HTTP/1.0, whose responses end with the connection and have no chunks.
fn connect(length: usize) -> Result<(TcpStream, String), Failure> {
    let unfit = |text: &str| Failure::new(text.into(), false);
    let url = variable("ANTHROPIC_BASE_URL").unwrap_or_default();
    let url =
        url.strip_prefix("http://").ok_or_else(|| unfit("ANTHROPIC_BASE_URL must be an http:// address."))?;
    let (host, path) = url.split_at(url.find('/').unwrap_or(url.len()));
    let token = variable("ANTHROPIC_AUTH_TOKEN").or_else(|| variable("CLAUDE_CODE_OAUTH_TOKEN"));
    let login = variable("ANTHROPIC_API_KEY").map(|key| format!("x-api-key: {key}"));
    let login = login.or_else(|| Some(format!("authorization: Bearer {}", token?)));
    let login = login.ok_or_else(|| unfit("There is no key. Set ANTHROPIC_API_KEY."))?;
    let head = format!(
        "POST {}/v1/messages HTTP/1.0\r\nhost: {host}\r\n{login}\r\nanthropic-version: 2023-06-01\r\n\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n",
        path.trim_end_matches('/')
    );
    Ok((TcpStream::connect(host)?, head))
}

fn parse(response: &str) -> Result<Value, Failure> {
    let broken = || Failure::new("The model's response broke off.".into(), true);
    let (head, body) = response.split_once("\r\n\r\n").ok_or_else(broken)?;
    let status: u16 = head.split(' ').nth(1).and_then(|it| it.parse().ok()).ok_or_else(broken)?;
    if status != 200 {
        let error: Value = body.parse().unwrap_or_default();
        let seconds = head.lines().find_map(|line| line.strip_prefix("retry-after: ")?.parse().ok());
        return Err(Failure {
            text: format!("Status {status}: {}", error["error"]["message"].as_str().unwrap_or(body)),
            may_pass: matches!(status, 401 | 408 | 409 | 429 | 500..),
            status: Some(status),
            retry_after: seconds.map(Duration::from_secs),
        });
    }
    // `pieces` are those of the text or the tool's input of the newest block.
    let (mut message, mut blocks, mut pieces) = (json!({}), Vec::new(), String::new());
    for mut event in body.lines().filter_map(|line| line.strip_prefix("data: ")?.parse::<Value>().ok()) {
        match (event["type"].as_str().unwrap_or(""), blocks.last_mut()) {
            ("message_start", _) => message = event["message"].take(),
            ("content_block_start", _) => blocks.push(event["content_block"].take()),
            ("content_block_delta", _) => {
                pieces.extend(["text", "partial_json"].iter().filter_map(|key| event["delta"][key].as_str()));
            }
            ("content_block_stop", Some(block)) if block["type"] == "tool_use" => {
                block["input"] = std::mem::take(&mut pieces).parse().unwrap_or_else(|_| json!({}));
            }
            ("content_block_stop", Some(block)) => block["text"] = std::mem::take(&mut pieces).into(),
            ("message_delta", _) => {
                message["stop_reason"] = event["delta"]["stop_reason"].take();
                for (name, count) in event["usage"].as_object().into_iter().flatten() {
                    message["usage"][name] = count.clone();
                }
            }
            ("message_stop", _) => {
                message["content"] = blocks.into();
                return Ok(message);
            }
            ("error", _) => {
                let [kind, text] = ["type", "message"].map(|key| event["error"][key].as_str().unwrap_or(""));
                let may_pass = ["api_error", "overloaded_error", "rate_limit_error"].contains(&kind);
                return Err(Failure::new(text.into(), may_pass));
            }
            _ => {}
        }
    }
    Err(broken())
}
