//! Extracts what the stub needs from a request to a model, in any of the APIs that it serves.

use serde_json::Value;

#[derive(Debug, Default)]
pub(crate) struct Conversation<'a> {
    /// The user's newest message.
    pub(crate) message: &'a str,
    /// All of the user's messages, oldest first.
    pub(crate) messages: Vec<&'a str>,
    /// The messages that Claude Code has added to the turn of the newest one.
    pub(crate) corrections: Vec<&'a str>,
    /// How many tools the model has called since that message.
    pub(crate) calls: usize,
    /// A background command has ended since then.
    pub(crate) is_notified: bool,
    /// The tools that the request offers to the model, each with its namespace.
    pub(crate) tools: Vec<(&'a str, Option<&'a str>)>,
    /// The request asks for JSON output, as a request for a title does.
    pub(crate) wants_json: bool,
    /// Where Claude Code has told the model to write its plan.
    pub(crate) plan_file: &'a str,
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn is_notification(text: &str) -> bool {
    text.contains("<task-notification>\n<task-id>")
}

fn corrections_in(text: &str) -> impl Iterator<Item = &str> {
    let (before, after) = crate::CORRECTION_FRAME;
    text.split(before).skip(1).filter_map(move |rest| Some(rest.split_once(after)?.0))
}

/// The shell commands that have a result without an error, in a request of the Messages API.
pub(crate) fn finished_commands(body: &Value) -> Vec<&str> {
    let blocks = || list(&body["messages"]).iter().flat_map(|message| list(&message["content"]));
    let results = blocks().filter(|block| block["type"] == "tool_result" && block["is_error"] != true);
    let ids = Vec::from_iter(results.map(|result| &result["tool_use_id"]));
    let calls = blocks().filter(|block| ids.contains(&&block["id"]));
    calls.filter_map(|call| call["input"]["command"].as_str()).collect()
}

impl<'a> Conversation<'a> {
    pub(crate) fn of(body: &'a Value) -> Self {
        let mut found = Conversation { message: body["input"].as_str().unwrap_or(""), ..Self::default() };
        found.add_tools(&body["tools"], None);
        found.wants_json =
            ["text", "output_config"].iter().any(|key| body[key]["format"]["type"] == "json_schema")
                || body["generationConfig"]["responseMimeType"] == "application/json";
        for item in ["messages", "input", "contents"].iter().flat_map(|key| list(&body[key])) {
            found.add_tools(&item["tools"], None);
            let blocks = list(item.get("parts").unwrap_or_else(|| &item["content"]));
            found.calls += list(&item["tool_calls"]).len()
                + blocks
                    .iter()
                    .filter(|block| block["type"] == "tool_use" || block["functionCall"].is_object())
                    .count()
                + usize::from(item["type"] == "function_call" || item["type"] == "custom_tool_call");
            let texts = blocks.iter().map(|block| &block["text"]).chain([&item["content"]]);
            let mut words = texts.clone().filter_map(Value::as_str).flat_map(str::split_whitespace);
            let plan_file =
                words.find(|word| word.starts_with('/') && word.contains("/plans/") && word.ends_with(".md"));
            found.plan_file = plan_file.unwrap_or(found.plan_file);
            // Coding agents add user messages of their own, which are enclosed in tags, or say where an image is.
            let is_generated = |text: &str| {
                (text.starts_with('<') && text.ends_with('>'))
                    || text.starts_with("[Image: source: ")
                    || is_notification(text)
                    || corrections_in(text).next().is_some()
            };
            found.messages.extend(texts.clone().filter_map(Value::as_str).filter(|_| item["role"] == "user"));
            let has_notification = texts.clone().filter_map(Value::as_str).any(is_notification);
            if item["role"] == "user"
                && let Some(text) =
                    texts.clone().filter_map(Value::as_str).map(str::trim).rfind(|text| !is_generated(text))
            {
                (found.message, found.calls, found.is_notified) = (text, 0, false);
                found.corrections.clear();
            }
            // For some models it is part of the tool's result.
            let results = blocks.iter().map(|block| &block["content"]);
            if found.calls > 0 {
                found
                    .corrections
                    .extend(results.chain(texts).filter_map(Value::as_str).flat_map(corrections_in));
            }
            found.is_notified |= has_notification;
            // Codex passes a task to a sub-agent in this form.
            if let [head, task] = blocks
                && head["text"].as_str().is_some_and(|text| text.starts_with("Message Type: NEW_TASK"))
            {
                (found.message, found.calls) = (task["encrypted_content"].as_str().unwrap_or(""), 0);
            }
        }
        found
    }

    fn add_tools(&mut self, tools: &'a Value, namespace: Option<&'a str>) {
        for tool in list(tools) {
            let name = tool.get("function").unwrap_or(tool)["name"].as_str();
            self.tools.extend(name.map(|name| (name, namespace)));
            self.add_tools(&tool["tools"], name);
            self.add_tools(&tool["functionDeclarations"], None);
        }
    }
}
