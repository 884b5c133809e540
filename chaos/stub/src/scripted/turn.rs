//! Plays one turn for each message: asks the model, runs the tools that it calls, and reports both.

use std::time::Duration;

use serde_json::{Value, json};

use crate::link::{Interrupted, Link};
use crate::model;
use crate::options::Options;
use crate::tools::{self, Outcome};
use crate::transcript::{NO_MODEL, Transcript};

/// One that the shipped price list knows.
const DEFAULT_MODEL: &str = "claude-sonnet-4-6";
const CAPABILITIES: [&str; 2] = ["msg_lifecycle_v1", "interrupt_cancel_queued_v1"];
const RETRIES: u32 = 10;
/// In Claude Code's words, from which the adapter learns that a call was cut short.
const INTERRUPTED_CALL: &str = "[Request interrupted by user for tool use]";

pub(crate) struct Agent {
    options: Options,
    transcript: Transcript,
    link: Link,
    /// What the person has allowed with "always".
    rules: Vec<Value>,
}

impl Agent {
    pub(crate) fn new(options: Options, transcript: Transcript, link: Link) -> Self {
        Self { options, transcript, link, rules: Vec::new() }
    }

    /// Returns at the end of the input, with whether the last turn has succeeded.
    pub(crate) fn serve(mut self) -> bool {
        let mut has_succeeded = true;
        while let Some(line) = self.link.next_message() {
            self.emit(json!({"type": "system", "subtype": "session_state_changed", "state": "running"}));
            self.emit(json!({"type": "system", "subtype": "init", "capabilities": CAPABILITIES}));
            let message = json!({"role": "user", "content": line["message"]["content"]});
            self.transcript.append(json!({"type": "user", "uuid": line["uuid"], "message": message}));
            let outcome = self.work().unwrap_or_else(|Interrupted| {
                self.record_for_model(&json!({"type": "text", "text": "[Request interrupted]"}));
                Err("The turn was interrupted.".into())
            });
            has_succeeded = outcome.is_ok();
            let (Ok(text) | Err(text)) = outcome;
            self.emit(
                json!({"type": "result", "subtype": "success", "is_error": !has_succeeded, "result": text}),
            );
            // A message that has missed the turn begins the next one at once.
            if !self.link.has_message().unwrap_or_default() {
                self.emit(json!({"type": "system", "subtype": "session_state_changed", "state": "idle"}));
            }
        }
        has_succeeded
    }

    fn emit(&self, mut line: Value) {
        line["session_id"] = self.transcript.id.as_str().into();
        self.link.emit(&line);
    }

    fn record(&mut self, line: Value) {
        let line = self.transcript.append(line).clone();
        self.emit(line);
    }

    fn record_for_model(&mut self, block: &Value) {
        self.record(json!({"type": "user", "message": {"role": "user", "content": [block]}}));
    }

    /// Returns the model's last words, or why it has failed.
    fn work(&mut self) -> Result<Outcome, Interrupted> {
        loop {
            let mut message = match self.ask_model()? {
                Ok(message) => message,
                Err(model::Failure { text: error, may_pass, status, .. }) => {
                    let kind = if may_pass { "server_error" } else { "unknown" };
                    let content = [json!({"type": "text", "text": error})];
                    let message = json!({"role": "assistant", "model": NO_MODEL, "content": content});
                    self.record(
                        json!({"type": "assistant", "isApiErrorMessage": true, "error": kind, "apiErrorStatus": status, "message": message}),
                    );
                    return Ok(Err(error));
                }
            };
            let blocks = message["content"].as_array().cloned().unwrap_or_default();
            for block in &blocks {
                message["content"] = json!([block]);
                self.record(json!({"type": "assistant", "message": message}));
            }
            for call in blocks.iter().filter(|block| block["type"] == "tool_use") {
                let outcome = self.use_tool(call);
                let stopped = Err(INTERRUPTED_CALL.to_owned());
                let result = outcome.as_ref().unwrap_or(&stopped);
                let (Ok(text) | Err(text)) = result;
                self.record_for_model(
                    &json!({"type": "tool_result", "tool_use_id": call["id"], "content": text, "is_error": result.is_err()}),
                );
                outcome.map(drop)?;
            }
            if message["stop_reason"] != "tool_use" {
                return Ok(Ok(blocks.iter().filter_map(|block| block["text"].as_str()).collect()));
            }
            while self.link.has_message()?
                && let Some(line) = self.link.next_message()
            {
                let attachment = json!({"type": "queued_command", "prompt": line["message"]["content"]});
                self.transcript.append(json!({"type": "attachment", "attachment": attachment}));
            }
        }
    }

    fn ask_model(&mut self) -> Result<Result<Value, model::Failure>, Interrupted> {
        let retries_max = std::env::var("CLAUDE_CODE_MAX_RETRIES")
            .ok()
            .and_then(|count| count.parse().ok())
            .unwrap_or(RETRIES);
        let model = self.options.value("--model").unwrap_or(DEFAULT_MODEL);
        let (body, mut retries) = (model::body(model, &self.transcript.messages()), 0);
        loop {
            let failure = match model::request(&mut self.link, &body)? {
                Err(failure) if failure.may_pass && retries < retries_max => failure,
                result => return Ok(result),
            };
            let delay = failure.retry_after.unwrap_or_else(|| Duration::from_millis(500 << retries.min(6)));
            self.emit(json!({
                "type": "system", "subtype": "api_retry", "error": failure.text,
                "retry_delay_ms": delay.as_millis(), "written_at": format!("{:.3}", jiff::Timestamp::now()),
            }));
            self.link.pause(delay)?;
            retries += 1;
        }
    }

    fn use_tool(&mut self, call: &Value) -> Result<Outcome, Interrupted> {
        let (name, input) = (call["name"].as_str().unwrap_or(""), &call["input"]);
        if name != tools::QUESTION {
            crate::hooks::run_before(&mut self.link, &self.options, call)?;
        }
        let rule = json!({"toolName": name, "ruleContent": input["command"]});
        if name != tools::QUESTION && (self.options.allows(name) || self.rules.contains(&rule)) {
            return tools::call(&mut self.link, name, input);
        }
        let always =
            json!({"type": "addRules", "rules": [rule], "behavior": "allow", "destination": "session"});
        let decision = self.link.ask(&json!({
            "subtype": "can_use_tool", "tool_name": name, "input": input, "tool_use_id": call["id"],
            "permission_suggestions": [always],
        }))?;
        if decision["behavior"] != "allow" {
            return Ok(Err(decision["message"].as_str().unwrap_or("Nobody has allowed this call.").into()));
        }
        self.rules.extend(decision["updatedPermissions"].is_array().then_some(rule));
        tools::call(&mut self.link, name, &decision["updatedInput"])
    }
}
