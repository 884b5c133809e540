//! The client side of the Agent Client Protocol (ACP), a JSON-RPC protocol for driving coding agents. In this file, "agent"
//! always means such a coding agent. The client does no I/O: its methods return [`Effect`]s, which the caller carries out.
//!
//! The client does not offer ACP's file and terminal services, because the agent runs on the same host and can reach files and
//! run commands directly. ACP agents keep no transcript that Stratavore can read, so the client records a transcript itself.

use std::collections::BTreeMap;

use agent_client_protocol_schema::ProtocolVersion;
use agent_client_protocol_schema::v1::{
    ContentBlock, ImageContent, InitializeRequest, LoadSessionRequest, NewSessionRequest, PermissionOption,
    PermissionOptionKind, PromptRequest, RequestPermissionOutcome, RequestPermissionResponse,
    SelectedPermissionOutcome, Usage,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::TRANSCRIPT_PATH;
use crate::dialogue::{Dialogue, Effect, Part, PermissionAnswer, Question};
use crate::failure::Symptom;
use crate::images::Image;
use crate::questions;
use crate::transcript_text::{self, LenientJson, TranscriptEntry};

pub(super) const PROMPT_METHOD: &str = "session/prompt";
/// ACP's error code for an agent that has no credentials for its model provider.
const AUTHENTICATION_REQUIRED: i64 = -32000;
/// The agent's text is buffered up to this size before it is shown and recorded.
const BUFFERED_TEXT_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Client {
    /// Stratavore's id of the session. What ACP calls a session, as in `session/new`, is only the conversation, without the
    /// files.
    session: String,
    cwd: String,
    takes_images: bool,
    /// The agent's id of the conversation.
    pub(super) conversation_id: Option<String>,
    /// Whether the client is allowed to ask the agent to load the conversation `conversation_id`. It is not if this session is a
    /// copy of another, because its messages would then be added to the original's conversation.
    pub(super) can_load_conversation: bool,
    /// Whether the conversation has been created or loaded. Until then, the agent's updates are ignored, because they only
    /// replay what the transcript already has.
    pub(super) is_conversation_open: bool,
    /// Whether requests for permission are granted without asking. The protocol has no option that turns them off.
    pub(super) allows_everything: bool,
    /// Text from the agent that is neither shown nor recorded yet.
    buffered_text: String,
    /// The descriptions of tool calls that the agent has announced but not started, by call id. They are not shown yet, because
    /// a call's input can arrive in a later update.
    announced_calls: BTreeMap<String, String>,
    /// The JSON-RPC ids of the agent's permission requests that the user has not answered yet.
    open_requests: Vec<Value>,
}

/// The effect that appends `line` to the transcript.
pub(super) fn record(line: Value) -> Effect {
    Effect::AppendToTranscript(TRANSCRIPT_PATH, line)
}

/// The effects that record an entry in the transcript and show it.
pub(super) fn record_and_show(role: &str, text: &str) -> Vec<Effect> {
    let entry = TranscriptEntry::new(role, text);
    if entry.text.is_empty() {
        Vec::new()
    } else {
        vec![record(json!({"type": role, "text": entry.text})), Effect::Show(entry)]
    }
}

/// Records a tool call or its result with the fields of `line`. Even an empty result is recorded, since it ends a step.
fn record_call(role: &str, text: &str, mut line: Value) -> Vec<Effect> {
    let entry = TranscriptEntry::new(role, text);
    line["type"] = role.into();
    line["text"] = entry.text.as_str().into();
    let shown = (!entry.text.is_empty()).then_some(Effect::Show(entry));
    [record(line)].into_iter().chain(shown).collect()
}

/// The model in the response that opens a conversation.
pub(super) fn model_of(result: &Value) -> &Value {
    let option = result["configOptions"].list().iter().find(|option| option["category"] == "model");
    option.map_or_else(|| &result["models"]["currentModelId"], |option| &option["currentValue"])
}

fn describe_tool_call(call: &Value) -> Option<String> {
    call["rawInput"]["command"]
        .as_str()
        .map(|command| format!("Shell: {command}"))
        .or_else(|| call["title"].as_identifier())
}

/// Converts a permission request to a question for the inbox. A question names a tool, but ACP has no tool names. Shell
/// commands get the name `Bash`, and other calls get their ACP `kind`.
fn to_inbox_question(params: &Value) -> questions::Question {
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
        Client { session, cwd, conversation_id: id, ..Client::default() }
    }

    /// The parameters of [`PROMPT_METHOD`].
    pub(super) fn prompt(&self, message: &str, images: &[Image]) -> Value {
        let images = images
            .iter()
            .map(|image| ContentBlock::Image(ImageContent::new(&image.base64, image.media_type)));
        let conversation = self.conversation_id.clone().unwrap_or_default();
        json!(PromptRequest::new(conversation, images.chain([message.into()]).collect()))
    }

    fn flush_text(&mut self) -> Vec<Effect> {
        record_and_show("agent", &std::mem::take(&mut self.buffered_text))
    }

    fn start_new_conversation(&mut self) -> Vec<Effect> {
        let notice = "This agent cannot load the earlier conversation here, so the conversation begins anew, with the same files.";
        let mut effects =
            self.conversation_id.take().map(|_| record_and_show("note", notice)).unwrap_or_default();
        effects.push(Effect::rpc_request("session/new", &json!(NewSessionRequest::new(&self.cwd))));
        effects
    }

    fn on_response(&mut self, line: &Value) -> Vec<Effect> {
        let result = &line["result"];
        let lacks_credentials = line["error"]["code"] == AUTHENTICATION_REQUIRED;
        let advice = if lacks_credentials {
            ". To give all hosts the credentials, run `stratavore providers set` or `stratavore secrets set NAME`."
        } else {
            ""
        };
        let error = line["error"]["message"].as_str().map(|message| format!("{message}{advice}"));
        self.takes_images |= result["agentCapabilities"]["promptCapabilities"]["image"] == true;
        // The client uses the method's name as the JSON-RPC id of each request.
        match (line["id"].text(), error) {
            ("initialize", None) if result["protocolVersion"] != 1 => {
                vec![Effect::Abort(
                    "The agent does not speak version 1 of ACP. Run it with `--agent command`.".into(),
                )]
            }
            ("initialize", None) => match &self.conversation_id {
                Some(id)
                    if self.can_load_conversation && result["agentCapabilities"]["loadSession"] == true =>
                {
                    vec![Effect::rpc_request(
                        "session/load",
                        &json!(LoadSessionRequest::new(id.clone(), &self.cwd)),
                    )]
                }
                _ => self.start_new_conversation(),
            },
            ("session/load", Some(_)) if !lacks_credentials => self.start_new_conversation(),
            ("session/new" | "session/load", None) => {
                let id =
                    self.conversation_id.get_or_insert_with(|| result["sessionId"].text().to_owned()).clone();
                let model = model_of(result);
                self.is_conversation_open = true;
                let line = json!({"type": "session", "id": id, "session": self.session, "model": model});
                // `Ready` says that the agent can take the next message. It holds the error of the last turn, if there was one.
                vec![record(line), Effect::SetConversationId(id), Effect::Ready(None)]
            }
            (PROMPT_METHOD, error) => {
                // The protocol has no code for a provider's error. Some agents put the HTTP status there.
                let diagnosis = Symptom::from_status(&line["error"]["code"]).map(Effect::Diagnose);
                diagnosis.into_iter().chain(self.end_turn(result, error)).collect()
            }
            (_, Some(error)) if !self.is_conversation_open => {
                vec![Effect::Abort(format!("The agent cannot open a conversation: {error}"))]
            }
            _ => Vec::new(),
        }
    }

    /// Ends the turn. Unanswered permission requests are withdrawn.
    fn end_turn(&mut self, result: &Value, error: Option<String>) -> Vec<Effect> {
        let mut effects = self.flush_text();
        self.announced_calls.clear();
        effects.extend(self.open_requests.drain(..).map(Effect::Withdraw));
        if let Ok(usage) = Usage::deserialize(&result["usage"]) {
            effects.push(record(json!({"type": "usage", "tokens": token_counts(&usage)})));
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
                self.flush_text()
            } else {
                Vec::new()
            };
        } else if !kind.starts_with("tool_call") {
            return Vec::new();
        }
        let (mut effects, id, status) =
            (self.flush_text(), update["toolCallId"].text(), update["status"].text());
        // A `tool_call` update announces a call, and `tool_call_update`s follow. The call is shown once, when it is no longer
        // pending. This branch is skipped for a call that has already been shown.
        if let Some(earlier_description) =
            self.announced_calls.remove(id).or_else(|| (kind == "tool_call").then(String::new))
        {
            let description = describe_tool_call(update).unwrap_or(earlier_description);
            if matches!(status, "" | "pending") {
                self.announced_calls.insert(id.to_owned(), description);
            } else {
                let is_read_only = matches!(update["kind"].text(), "read" | "search" | "think" | "fetch");
                effects.extend(record_call(
                    "tool",
                    &description,
                    json!({"id": id, "read_only": is_read_only}),
                ));
            }
        }
        if matches!(status, "completed" | "failed") {
            let mut line = json!({"id": id});
            if status == "failed" {
                line["failed"] = true.into();
            }
            effects.extend(record_call("result", &update["content"].content_text(), line));
        }
        effects
    }
}

impl Dialogue for Client {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::rpc_request("initialize", &json!(InitializeRequest::new(ProtocolVersion::V1)))]
    }

    fn send_message(&mut self, message: &str, images: &[Image]) -> Vec<Effect> {
        vec![
            record(json!({"type": "person", "text": message})),
            Effect::rpc_request(PROMPT_METHOD, &self.prompt(message, images)),
            Effect::Busy(crate::Activity::Working),
        ]
    }

    fn takes(&self, _: &Image) -> bool {
        self.takes_images
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        let cancel = json!({"jsonrpc": "2.0", "method": "session/cancel", "params": {"sessionId": self.conversation_id}});
        let cancelled = json!(RequestPermissionResponse::new(RequestPermissionOutcome::Cancelled));
        let cancellations = self
            .open_requests
            .drain(..)
            .flat_map(|id| [Effect::rpc_reply(&json!({"id": id}), &cancelled), Effect::Withdraw(id)]);
        std::iter::once(Effect::send(&cancel)).chain(cancellations).collect()
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        // `line` is a JSON-RPC message that the agent has printed. A message without a method is a response.
        match (line["method"].as_str(), line.get("id")) {
            (None, _) => self.on_response(line),
            (Some("session/update"), _) if self.is_conversation_open => {
                self.on_update(&line["params"]["update"])
            }
            (Some("session/request_permission"), Some(_)) if self.allows_everything => {
                self.answer(line, &["allow".into()])
            }
            (Some("session/request_permission"), Some(id)) => {
                let call = &line["params"]["toolCall"];
                let text = describe_tool_call(call)
                    .or_else(|| self.announced_calls.get(call["toolCallId"].text()).cloned());
                let text = text.unwrap_or_else(|| transcript_text::describe_call("a tool", call));
                // A question for the user can have several parts. A permission request has one.
                let parts = vec![Part::permission(&text, to_inbox_question(&line["params"]))];
                self.open_requests.push(id.clone());
                self.flush_text()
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
        let preferred_kinds: &[_] = match PermissionAnswer::parse(answers) {
            PermissionAnswer::AllowOnce => &[AllowOnce],
            PermissionAnswer::AllowAlways => &[AllowAlways, AllowOnce],
            PermissionAnswer::Deny => &[RejectOnce],
        };
        let options = || request["params"]["options"].list().iter().flat_map(PermissionOption::deserialize);
        let outcome =
            match preferred_kinds.iter().find_map(|kind| options().find(|option| option.kind == *kind)) {
                Some(option) => {
                    RequestPermissionOutcome::Selected(SelectedPermissionOutcome::new(option.option_id))
                }
                None => RequestPermissionOutcome::Cancelled,
            };
        self.open_requests.retain(|id| *id != request["id"]);
        let mut effects = vec![Effect::rpc_reply(request, &json!(RequestPermissionResponse::new(outcome)))];
        if PermissionAnswer::parse(answers) == PermissionAnswer::Deny {
            let call = &request["params"]["toolCall"];
            let line = json!({"type": "denied", "text": call["title"], "kind": call["kind"]});
            effects.push(Effect::AppendToTranscript(TRANSCRIPT_PATH, line));
        }
        effects
    }

    /// Called periodically during a turn. Shows the complete paragraphs of the agent's text without waiting for the rest.
    fn tick(&mut self) -> Vec<Effect> {
        let complete_length = self.buffered_text.rfind("\n\n").unwrap_or(0);
        record_and_show("agent", self.buffered_text.drain(..complete_length).as_str())
    }
}

/// Returns the tokens of uncached input, of output, of the cache, and those among the last that were written.
fn token_counts(usage: &Usage) -> [u64; 4] {
    let output = usage.output_tokens.unwrap_or(0);
    let written = usage.cached_write_tokens.unwrap_or(0);
    let cached = usage.cached_read_tokens.unwrap_or(0).saturating_add(written);
    let all_input = usage.total_tokens.saturating_sub(output);
    let input = match usage.input_tokens {
        // The protocol counts cached tokens as input. An agent's total shows if it counts them apart.
        Some(input) if input != all_input || input < cached => input,
        _ => all_input.saturating_sub(cached),
    };
    [input, output, cached, written]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_tokens_count_once_however_an_agent_reports_them() {
        for (usage, expected) in [
            (json!({"totalTokens": 5, "inputTokens": 3, "outputTokens": 2}), [3, 2, 0, 0]),
            (
                json!({"totalTokens": 52, "inputTokens": 50, "outputTokens": 2, "cachedReadTokens": 40}),
                [10, 2, 40, 0],
            ),
            (
                json!({"totalTokens": 52, "inputTokens": 10, "outputTokens": 2, "cachedWriteTokens": 40}),
                [10, 2, 40, 40],
            ),
            (
                json!({"totalTokens": 12, "inputTokens": 10, "outputTokens": 2, "cachedReadTokens": 40}),
                [10, 2, 40, 0],
            ),
            (json!({"totalTokens": 7}), [7, 0, 0, 0]),
        ] {
            assert_eq!(token_counts(&Usage::deserialize(&usage).unwrap()), expected, "{usage}");
        }
    }
}
