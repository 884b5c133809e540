//! Encodes the stub's response in the format of each model API: Anthropic's Messages, and OpenAI's Responses and chat completions.

use serde_json::{Value, json};

use crate::api::Api;
use crate::bedrock;
use crate::script::Answer;

pub(crate) struct Reply {
    pub(crate) id: String,
    pub(crate) model: Option<String>,
    pub(crate) answer: Answer,
    pub(crate) input: u64,
    pub(crate) output: u64,
}

fn event(name: &str, mut data: Value) -> String {
    data["type"] = name.into();
    format!("event: {name}\ndata: {data}\n\n")
}

/// The events of the Responses API that precede a complete item. OpenCode reads text only from deltas.
fn item_start(index: usize, item: &Value) -> String {
    let added =
        |item: &Value| event("response.output_item.added", json!({"output_index": index, "item": item}));
    let Some(text) = item["content"][0].get("text") else { return added(item) };
    let empty = json!({"type": "message", "id": item["id"], "role": "assistant", "content": []});
    let delta = json!({"item_id": item["id"], "output_index": index, "content_index": 0, "delta": text});
    added(&empty) + &event("response.output_text.delta", delta)
}

impl Reply {
    /// Returns the response twice: as one JSON value, and as a stream of server-sent events.
    pub(crate) fn encode(&self, api: Api) -> (Value, String) {
        match api {
            Api::Messages => self.messages(json!({})),
            Api::Bedrock => self.messages(bedrock::metrics(self.input, self.output)),
            Api::Responses => self.responses(),
            Api::Completions => self.completions(),
            Api::Gemini => self.gemini(),
        }
    }

    fn messages(&self, last_event: Value) -> (Value, String) {
        let Reply { id, answer: Answer { text, call, .. }, .. } = self;
        let mut message = json!({
            "id": format!("msg_{id}"), "type": "message", "role": "assistant", "model": self.model,
            "content": [], "stop_reason": null, "usage": {"input_tokens": self.input, "output_tokens": 1},
        });
        // For each content block: its initial form, its delta, and its complete form.
        let mut blocks = Vec::new();
        if !text.is_empty() {
            let block = |kind, text| json!({"type": kind, "text": text});
            blocks.push([block("text", ""), block("text_delta", text), block("text", text)]);
        }
        if let Some(call) = call {
            let block = |input: &Value| json!({"type": "tool_use", "id": format!("toolu_{id}"), "name": call.name, "input": input});
            let delta = json!({"type": "input_json_delta", "partial_json": call.input.to_string()});
            blocks.push([block(&json!({})), delta, block(&call.input)]);
        }
        let mut events = event("message_start", json!({"message": message}));
        for (index, [start, delta, _]) in blocks.iter().enumerate() {
            events += &event("content_block_start", json!({"index": index, "content_block": start}));
            events += &event("content_block_delta", json!({"index": index, "delta": delta}));
            events += &event("content_block_stop", json!({"index": index}));
        }
        message["content"] = blocks.into_iter().map(|[_, _, whole]| whole).collect();
        message["stop_reason"] = if call.is_some() { "tool_use" } else { "end_turn" }.into();
        message["usage"]["output_tokens"] = self.output.into();
        let delta = json!({"stop_reason": message["stop_reason"], "stop_sequence": null});
        events += &event("message_delta", json!({"delta": delta, "usage": message["usage"]}));
        (message, events + &event("message_stop", last_event))
    }

    fn responses(&self) -> (Value, String) {
        let Reply { id, answer: Answer { text, call, .. }, input, output, .. } = self;
        let mut items = Vec::new();
        if !text.is_empty() {
            let content = json!([{"type": "output_text", "text": text, "annotations": []}]);
            items.push(json!({"type": "message", "id": format!("msg_{id}"), "role": "assistant", "content": content}));
        }
        if let Some(call) = call {
            let mut item = match &call.input {
                Value::String(code) => json!({"type": "custom_tool_call", "input": code}),
                input => json!({"type": "function_call", "arguments": input.to_string()}),
            };
            item["id"] = format!("fc_{id}").into();
            item["status"] = "completed".into();
            item["call_id"] = format!("call_{id}").into();
            item["name"] = call.name.clone().into();
            item["namespace"] = call.namespace.clone().into();
            items.push(item);
        }
        let response = json!({
            "id": format!("resp_{id}"), "object": "response", "created_at": 0, "status": "completed", "output": items,
            "usage": {"input_tokens": input, "output_tokens": output, "total_tokens": input + output},
        });
        let mut events = event("response.created", json!({"response": {"id": response["id"]}}));
        for (index, item) in items.iter().enumerate() {
            events += &item_start(index, item);
            events += &event("response.output_item.done", json!({"output_index": index, "item": item}));
        }
        events += &event("response.completed", json!({"response": response}));
        (response, events)
    }

    fn completions(&self) -> (Value, String) {
        let Reply { id, answer: Answer { text, call, .. }, input, output, .. } = self;
        let mut message = json!({"role": "assistant", "content": text});
        if let Some(call) = call {
            let function = json!({"name": call.name, "arguments": call.input.to_string()});
            message["tool_calls"] =
                json!([{"index": 0, "id": format!("call_{id}"), "type": "function", "function": function}]);
        }
        let reason = if call.is_some() { "tool_calls" } else { "stop" };
        let completion = |object: &str, key: &str| {
            json!({
                "id": format!("chatcmpl-{id}"), "object": object, "created": 0, "model": self.model,
                "choices": [{"index": 0, key: message, "finish_reason": reason}],
                "usage": {"prompt_tokens": input, "completion_tokens": output, "total_tokens": input + output},
            })
        };
        let events = format!("data: {}\n\ndata: [DONE]\n\n", completion("chat.completion.chunk", "delta"));
        (completion("chat.completion", "message"), events)
    }
}
