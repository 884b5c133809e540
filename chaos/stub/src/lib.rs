//! A stand-in for a model provider's API on loopback, for tests and demos with real coding agents. It serves Anthropic's Messages
//! API (also as Amazon Bedrock wraps it), OpenAI's Responses and chat completions APIs and Google's Gemini API,
//! records every request, and counts tokens.
//!
//! The user's newest message is a script that says how the model responds, such as `run: ls ;; say: Done`. docs/concepts/agents.md
//! lists the steps.

mod api;
mod bedrock;
mod conversation;
mod fault;
mod gemini;
mod http;
mod script;
mod strict;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use api::Api;
use conversation::Conversation;
pub use fault::Fault;

/// What Claude Code puts before and after a message that has come during a turn.
pub const CORRECTION_FRAME: (&str, &str) = (
    "The user sent a new message while you were working:\n",
    "\n\nThis is how Claude Code surfaces messages",
);

/// A request, recorded when it arrived and so before any `wait:` step. A refused request has no tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub at: SystemTime,
    pub path: String,
    /// Names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
    pub input_tokens: u64,
    pub output_tokens: u64,
}

/// Serves until it is dropped.
#[derive(Debug)]
pub struct Stub {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    requests: Mutex<Vec<Request>>,
    log: Option<File>,
    ended: AtomicBool,
    fault: Mutex<Option<Fault>>,
    rules: Mutex<strict::Rules>,
    lessons: Mutex<Vec<(String, String)>>,
    tasks: Mutex<Vec<Task>>,
    is_registry_down: AtomicBool,
}

#[derive(Debug, Clone)]
struct Task {
    words: String,
    script: String,
    resumption: Resumption,
}

/// Where a task's script goes on after a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resumption {
    AtStart,
    AfterLastResult,
}

/// The directory with `claude`, `codex`, `gemini` and `opencode`, as chaos/tools/agents.sh installs them.
pub fn programs() -> PathBuf {
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
    std::env::var_os("STRATAVORE_AGENTS_DIR")
        .map_or_else(|| home().join(".cache/stratavore/agents/bin"), PathBuf::from)
}

impl Stub {
    pub fn start() -> io::Result<Stub> {
        Stub::with_log(None)
    }

    /// Also writes each request to `log` as a line of JSON.
    pub fn with_log(log: Option<File>) -> io::Result<Stub> {
        Stub::with_listener(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, log)
    }

    /// Starts at a given address, such as that of a stored provider.
    pub fn start_at(address: SocketAddr) -> io::Result<Stub> {
        Stub::with_listener(TcpListener::bind(address)?, None)
    }

    fn with_listener(listener: TcpListener, log: Option<File>) -> io::Result<Stub> {
        let shared = Arc::new(Shared { log, ..Shared::default() });
        let stub = Stub { address: listener.local_addr()?, shared };
        stub.accept(listener)?;
        Ok(stub)
    }

    /// Serves at the same address in the network namespace of this thread too, until the process ends.
    pub fn listen_here(&self) -> io::Result<()> {
        self.accept(TcpListener::bind(self.address)?)
    }

    fn accept(&self, listener: TcpListener) -> io::Result<()> {
        let shared = self.shared.clone();
        std::thread::Builder::new().spawn(move || {
            for stream in listener.incoming().take_while(|_| !shared.ended.load(Ordering::SeqCst)).flatten() {
                let shared = shared.clone();
                // Tests kill clients all the time, so a broken connection is ignored.
                std::thread::spawn(move || shared.serve(&stream).ok());
            }
        })?;
        Ok(())
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn newest_request(&self) -> Option<Request> {
        self.shared.requests.lock().unwrap_or_else(PoisonError::into_inner).last().cloned()
    }

    /// Sets or clears a simulated failure. It applies to all later requests, whatever their scripts say.
    pub fn set_fault(&self, fault: Option<Fault>) {
        *self.shared.fault() = fault;
    }

    /// The environment variables that point Claude Code, Codex and OpenCode at this stub and keep them off the network. They
    /// include no API keys.
    pub fn environment(&self) -> Vec<(String, String)> {
        let (url, v1) = (self.url(), format!("{}/v1", self.url()));
        let provider = json!({
            "npm": "@ai-sdk/openai-compatible",
            "options": {"baseURL": v1},
            "env": ["OPENAI_API_KEY"],
            "models": {"stub": {"modalities": {"input": ["text", "image"], "output": ["text"]}}},
        });
        let opencode = json!({
            "provider": {"stub": provider},
            "enabled_providers": ["stub"],
            "model": "stub/stub",
            "share": "disabled",
            "agent": {"title": {"disable": true}},
        });
        [
            ("ANTHROPIC_BASE_URL", url.as_str()),
            ("CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC", "1"),
            ("DISABLE_AUTOUPDATER", "1"),
            ("OPENAI_BASE_URL", &v1),
            ("OPENCODE_CONFIG_CONTENT", &opencode.to_string()),
            ("OPENCODE_DISABLE_AUTOUPDATE", "1"),
            ("OPENCODE_DISABLE_DEFAULT_PLUGINS", "1"),
            ("OPENCODE_DISABLE_LSP_DOWNLOAD", "1"),
            ("OPENCODE_DISABLE_MODELS_FETCH", "1"),
            ("npm_config_offline", "true"),
            // Traffic that cannot be switched off, like Codex's list of plugins, goes to the stub, which refuses tunnels.
            ("HTTPS_PROXY", &url),
            ("NO_PROXY", "127.0.0.1,localhost"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }

    /// Like [`Self::teach`], but every later message plays the script again, as a model returns to its task when it is told to
    /// continue. The script must be safe to repeat.
    pub fn teach_task(&self, words: &str, script: &str) {
        self.add_task(words, script, Resumption::AtStart);
    }

    /// Like [`Self::teach_task`], but the script goes on after the last command that has succeeded in the conversation. So a step
    /// is repeated only if its result is missing. The commands must differ, and the API must be the Messages API.
    pub fn teach_steps(&self, words: &str, script: &str) {
        self.add_task(words, script, Resumption::AfterLastResult);
    }

    fn add_task(&self, words: &str, script: &str, resumption: Resumption) {
        let task = Task { words: words.into(), script: script.into(), resumption };
        self.shared.tasks.lock().unwrap_or_else(PoisonError::into_inner).push(task);
    }

    /// The path `/package` stands in for a registry. It answers 503 while the registry is down.
    pub fn set_registry_down(&self, is_down: bool) {
        self.shared.is_registry_down.store(is_down, Ordering::SeqCst);
    }

    /// Plays `script` for a message that contains `words`, where a test cannot write the message itself.
    pub fn teach(&self, words: &str, script: &str) {
        self.shared
            .lessons
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((words.into(), script.into()));
    }
}

impl Drop for Stub {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        TcpStream::connect(self.address).ok();
    }
}

impl Shared {
    fn serve(&self, stream: &TcpStream) -> io::Result<()> {
        let request = http::read(stream)?;
        if !request.path.starts_with('/') {
            return http::refuse(stream, 403, None);
        }
        // Codex's built-in provider tries a WebSocket first, and falls back to plain HTTP at once on this status.
        if request.headers.contains_key("upgrade") {
            return http::refuse(stream, 426, None);
        }
        if request.path == "/package" {
            let status = if self.is_registry_down.load(Ordering::SeqCst) { 503 } else { 200 };
            return http::write(stream, status, "content-type: text/plain", "");
        }
        let list = self.rules().model_list().filter(|_| request.route().ends_with("/models"));
        if let Some(list) = list {
            return http::write(stream, 200, http::JSON, list.to_string());
        }
        let api = request.api().filter(|api| self.rules().allows_path(*api, &request));
        let (Some(api), Ok(body)) = (api, serde_json::from_str::<Value>(&request.body)) else {
            self.record(request)?;
            return http::refuse(stream, if api.is_some() { 400 } else { 404 }, None);
        };
        let refusal = self.rules().refusal(api, &request);
        if let Some(refusal) = refusal {
            self.record(request)?;
            return refusal.send(stream);
        }
        if request.operation() == "countTokens" {
            let count = json!({"totalTokens": tokens(request.body.len())});
            self.record(request)?;
            return http::write(stream, 200, http::JSON, count.to_string());
        }
        self.play(stream, api, request, &body)
    }

    /// Answers as the script and the current fault say.
    fn play(&self, stream: &TcpStream, api: Api, mut request: Request, body: &Value) -> io::Result<()> {
        let mut conversation = Conversation::of(body);
        let lessons = self.lessons.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let task = conversation
            .messages
            .iter()
            .rev()
            .find_map(|message| tasks.iter().rfind(|task| message.contains(&task.words)));
        let lesson = |message: &str| lessons.iter().rfind(|(words, _)| message.contains(words));
        for correction in &mut conversation.corrections {
            *correction = lesson(correction).map_or(*correction, |(_, script)| script);
        }
        if let Some((_, script)) = lesson(conversation.message) {
            conversation.message = script;
        } else if let Some(task) = task {
            conversation.message = &task.script;
            if task.resumption == Resumption::AfterLastResult {
                conversation.calls =
                    script::calls_through(&task.script, &conversation::finished_commands(body));
            }
        }
        script::turn_to_corrections(&mut conversation);
        let mut answer = script::answer(&conversation);
        let fault = self.next_fault(&request).or_else(|| Some(self.limit(&request, answer.limit?)));
        answer.refusal = fault.as_ref().and_then(|fault| fault.refusal(&request)).or(answer.refusal);
        if answer.refusal.is_none() {
            let call_bytes = answer.call.as_ref().map_or(0, |call| call.input.to_string().len());
            request.input_tokens = tokens(request.body.len());
            request.output_tokens = tokens(answer.text.len() + call_bytes);
        }
        let (input, output) = (request.input_tokens, request.output_tokens);
        // The time is part of the id, because one conversation may use several stubs and its ids must not repeat.
        let time = request.at.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let model = request.model();
        let is_streamed = request.is_streamed(body);
        let is_cut = matches!(fault, Some(Fault::Break | Fault::Stall)) && is_streamed;
        let number = self.record(Request { output_tokens: if is_cut { 0 } else { output }, ..request })?;
        let id = format!("{time:x}{number:x}");
        std::thread::sleep(answer.wait);
        if fault == Some(Fault::HangUp) {
            return Ok(());
        }
        if let Some(Fault::Instead { status, header, body }) = fault {
            return http::write(stream, status, header, body);
        }
        if let Some((status, retry_after)) = answer.refusal {
            return api.refuse(stream, status, retry_after);
        }
        let (whole, events) = wire::Reply { id, model, answer, input, output }.encode(api);
        let mut texts = [whole.to_string(), events];
        if self.rules().omits_usage {
            texts = texts.map(|text| strict::without_usage(&text));
        }
        let [whole, events] = texts.map(|text| match fault {
            Some(Fault::Replace(old, new)) => text.replace(old, new),
            _ => text,
        });
        if is_cut {
            self.cut(stream, api, &events, fault == Some(Fault::Stall), (number, output))
        } else if let Some(Fault::Exception(name)) = fault {
            http::write(stream, 200, api.stream_header(), bedrock::ending_in_exception(&events, name))
        } else if is_streamed {
            http::write(stream, 200, api.stream_header(), api.frame(&events))
        } else {
            http::write(stream, 200, http::JSON, whole)
        }
    }

    /// Records a request, and returns its number, counted from 1.
    fn record(&self, request: Request) -> io::Result<usize> {
        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(mut log) = self.log.as_ref() {
            log.write_all((serde_json::to_string(&request)? + "\n").as_bytes())?;
        }
        requests.push(request);
        Ok(requests.len())
    }
}

fn tokens(bytes: usize) -> u64 {
    bytes.div_ceil(4) as u64
}
