//! The client side of the Agent Client Protocol (ACP), with which Stratavore runs an ACP agent as a chat. The client offers the
//! agent no access to files or terminals, because the agent runs on the same host and has its own. ACP agents keep no transcript
//! that Stratavore can read, so the client records one.

use std::collections::BTreeMap;

use agent_client_protocol_schema::ProtocolVersion;
use agent_client_protocol_schema::v1::{
    InitializeRequest, LoadSessionRequest, NewSessionRequest, PermissionOption, PermissionOptionKind,
    PromptRequest, RequestPermissionOutcome, RequestPermissionResponse, SelectedPermissionOutcome, Usage,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::TRANSCRIPT;
use crate::dialogue::{Dialogue, Effect, Part, PermissionAnswer, Question};
use crate::questions;
use crate::readable::{self, LenientJson, TranscriptEntry};

pub(super) const PROMPT: &str = "session/prompt";
const AUTHENTICATION_REQUIRED: i64 = -32000;
/// The agent's text is buffered up to this size before it is shown and recorded.
const BUFFERED_TEXT_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Client {
    /// Stratavore's id of the session.
    session: String,
    cwd: String,
    /// The agent's id of the conversation.
    pub(super) id: Option<String>,
    /// The agent may be asked to load the conversation `id`.
    pub(super) may_load: bool,
    /// The conversation has been created or loaded. Updates before that only replay what the transcript already has.
    pub(super) open: bool,
    /// Text from the agent that is neither shown nor recorded yet.
    buffered_text: String,
    /// The descriptions of tool calls that are announced but not shown yet, by id. Their input comes in a later update.
    announced_calls: BTreeMap<String, String>,
    /// The ids of the unanswered permission requests.
    open_requests: Vec<Value>,
}

pub(super) fn record(line: Value) -> Effect {
    Effect::Record(TRANSCRIPT, line)
}

/// The effects that record an entry in the transcript and show it.
pub(super) fn say(role: &str, text: &str) -> Vec<Effect> {
    let entry = TranscriptEntry::new(role, text);
    if entry.text.is_empty() {
        Vec::new()
    } else {
        vec![record(json!({"type": role, "text": entry.text})), Effect::Show(entry)]
    }
}

fn describe(call: &Value) -> Option<String> {
    call["rawInput"]["command"]
        .as_str()
        .map(|command| format!("Shell: {command}"))
        .or_else(|| call["title"].name())
}

/// Converts a permission request to a question for the inbox, the cluster's list of open questions. ACP has no tool names, so the
/// tool's kind is used.
fn for_inbox(params: &Value) -> questions::Question {
    let call = &params["toolCall"];
    let mut input = Value::Object(call["rawInput"].as_object().cloned().unwrap_or_default());
    let is_shell = input["command"].is_string();
    if !is_shell {
        input["title"] = call["title"].clone();
        if !call["content"].list().is_empty() {
            input["content"] = call["content"].clone();
        }
    }
    let tool = if is_shell { "Bash" } else { call["kind"].as_str().unwrap_or("other") };
    let offers_always = params["options"].list().iter().any(|option| option["kind"] == "allow_always");
    questions::Question::permission(tool, &input, offers_always)
}

impl Client {
    pub(super) fn new(session: String, cwd: String, id: Option<String>) -> Client {
        Client { session, cwd, id, ..Client::default() }
    }

    fn flush(&mut self) -> Vec<Effect> {
        say("agent", &std::mem::take(&mut self.buffered_text))
    }

    fn start_new_conversation(&mut self) -> Vec<Effect> {
        let lost =
            "This agent cannot load the earlier conversation here, so it begins anew, with the same files.";
        let mut effects = self.id.take().map(|_| say("note", lost)).unwrap_or_default();
        effects.push(Effect::call("session/new", &json!(NewSessionRequest::new(&self.cwd))));
        effects
    }

    fn on_response(&mut self, line: &Value) -> Vec<Effect> {
        let result = &line["result"];
        let no_login = line["error"]["code"] == AUTHENTICATION_REQUIRED;
        let next = if no_login { ". Give all hosts a login with `stratavore secrets set NAME`." } else { "" };
        let error = line["error"]["message"].as_str().map(|message| format!("{message}{next}"));
        match (line["id"].text(), error) {
            ("initialize", None) if result["protocolVersion"] != 1 => {
                vec![Effect::Abort(
                    "The agent does not speak version 1 of ACP. Run it with `--agent command`.".into(),
                )]
            }
            ("initialize", None) => match &self.id {
                Some(id) if self.may_load && result["agentCapabilities"]["loadSession"] == true => {
                    vec![Effect::call("session/load", &json!(LoadSessionRequest::new(id.clone(), &self.cwd)))]
                }
                _ => self.start_new_conversation(),
            },
            ("session/load", Some(_)) if !no_login => self.start_new_conversation(),
            ("session/new" | "session/load", None) => {
                let id = self.id.get_or_insert_with(|| result["sessionId"].text().to_owned()).clone();
                let option =
                    result["configOptions"].list().iter().find(|option| option["category"] == "model");
                let model = option
                    .map_or_else(|| &result["models"]["currentModelId"], |option| &option["currentValue"]);
                self.open = true;
                let line = json!({"type": "session", "id": id, "session": self.session, "model": model});
                vec![record(line), Effect::SetConversationId(id), Effect::Ready(None)]
            }
            (PROMPT, error) => self.end_turn(result, error),
            (_, Some(error)) if !self.open => {
                vec![Effect::Abort(format!("The agent cannot open a conversation: {error}"))]
            }
            _ => Vec::new(),
        }
    }

    fn end_turn(&mut self, result: &Value, error: Option<String>) -> Vec<Effect> {
        let mut effects = self.flush();
        self.announced_calls.clear();
        effects.extend(self.open_requests.drain(..).map(Effect::Withdraw));
        if let Ok(usage) = Usage::deserialize(&result["usage"]) {
            let cache =
                usage.cached_read_tokens.unwrap_or(0).saturating_add(usage.cached_write_tokens.unwrap_or(0));
            effects.push(record(
                json!({"type": "usage", "tokens": [usage.input_tokens, usage.output_tokens, cache]}),
            ));
        }
        let early_stop =
            result["stopReason"].as_str().filter(|reason| !matches!(*reason, "end_turn" | "cancelled"));
        let error = error.or_else(|| early_stop.map(|reason| format!("The turn ended early: {reason}.")));
        effects.extend([record(json!({"type": "end", "error": error})), Effect::Ready(error)]);
        effects
    }

    fn on_update(&mut self, update: &Value) -> Vec<Effect> {
        let kind = update["sessionUpdate"].text();
        if kind == "agent_message_chunk" {
            self.buffered_text.push_str(update["content"]["text"].text());
            return if self.buffered_text.len() > BUFFERED_TEXT_BYTES_MAX {
                self.flush()
            } else {
                Vec::new()
            };
        } else if !kind.starts_with("tool_call") {
            return Vec::new();
        }
        let (mut effects, id, status) = (self.flush(), update["toolCallId"].text(), update["status"].text());
        if let Some(earlier) =
            self.announced_calls.remove(id).or_else(|| (kind == "tool_call").then(String::new))
        {
            let call = describe(update).unwrap_or(earlier);
            if matches!(status, "" | "pending") {
                self.announced_calls.insert(id.to_owned(), call);
            } else {
                effects.extend(say("tool", &call));
            }
        }
        if matches!(status, "completed" | "failed") {
            effects.extend(say("result", &update["content"].content_text()));
        }
        effects
    }
}

impl Dialogue for Client {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::call("initialize", &json!(InitializeRequest::new(ProtocolVersion::V1)))]
    }

    fn send_message(&mut self, message: &str) -> Vec<Effect> {
        let request = PromptRequest::new(self.id.clone().unwrap_or_default(), vec![message.into()]);
        vec![record(json!({"type": "person", "text": message})), Effect::call(PROMPT, &json!(request))]
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        let cancel = json!({"jsonrpc": "2.0", "method": "session/cancel", "params": {"sessionId": self.id}});
        let cancelled = json!(RequestPermissionResponse::new(RequestPermissionOutcome::Cancelled));
        let closed = self
            .open_requests
            .drain(..)
            .flat_map(|id| [Effect::reply(&json!({"id": id}), &cancelled), Effect::Withdraw(id)]);
        std::iter::once(Effect::send(&cancel)).chain(closed).collect()
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        match (line["method"].as_str(), line.get("id")) {
            (None, _) => self.on_response(line),
            (Some("session/update"), _) if self.open => self.on_update(&line["params"]["update"]),
            (Some("session/request_permission"), Some(id)) => {
                let call = &line["params"]["toolCall"];
                let text =
                    describe(call).or_else(|| self.announced_calls.get(call["toolCallId"].text()).cloned());
                let text = text.unwrap_or_else(|| readable::describe_call("a tool", call));
                let parts = vec![Part::permission(&text, for_inbox(&line["params"]))];
                self.open_requests.push(id.clone());
                self.flush()
                    .into_iter()
                    .chain([Effect::Ask(Question { id: id.clone(), request: line.clone(), parts })])
                    .collect()
            }
            (_, Some(_)) => vec![Effect::unknown_method(line)],
            _ => Vec::new(),
        }
    }

    fn answer(&mut self, request: &Value, answers: &[String]) -> Vec<Effect> {
        use PermissionOptionKind::{AllowAlways, AllowOnce, RejectOnce};
        let wanted: &[_] = match PermissionAnswer::of(answers) {
            PermissionAnswer::Once => &[AllowOnce],
            PermissionAnswer::Always => &[AllowAlways, AllowOnce],
            PermissionAnswer::No => &[RejectOnce],
        };
        let options = || request["params"]["options"].list().iter().flat_map(PermissionOption::deserialize);
        let outcome = match wanted.iter().find_map(|kind| options().find(|option| option.kind == *kind)) {
            Some(option) => {
                RequestPermissionOutcome::Selected(SelectedPermissionOutcome::new(option.option_id))
            }
            None => RequestPermissionOutcome::Cancelled,
        };
        self.open_requests.retain(|id| *id != request["id"]);
        vec![Effect::reply(request, &json!(RequestPermissionResponse::new(outcome)))]
    }

    /// Shows the complete paragraphs of a long response before the response has ended.
    fn tick(&mut self) -> Vec<Effect> {
        let complete_length = self.buffered_text.rfind("\n\n").unwrap_or(0);
        say("agent", self.buffered_text.drain(..complete_length).as_str())
    }
}
