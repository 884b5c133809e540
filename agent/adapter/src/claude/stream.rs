//! Runs Claude Code as a task or chat, by exchanging lines of JSON with it in its format `stream-json`.

use serde_json::{Value, json};

use super::asks::{self, CHOICE};
use super::transcript;
use crate::dialogue::{Dialogue, Effect, Part, Question};
use crate::readable::{self, LenientJson, TranscriptEntry};
use crate::{Activity, status};

#[derive(Default)]
pub(super) struct Stream {
    /// Claude Code has reported that it is busy, so it will also report when it is idle. That is more reliable than its `result`
    /// line, after which a sub-agent's report may begin another turn.
    reports_state: bool,
    /// The error of the last `result` line.
    error: Option<String>,
}

impl Dialogue for Stream {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::send(
            &json!({"type": "control_request", "request_id": "begin", "request": {"subtype": "initialize"}}),
        )]
    }

    fn send_message(&mut self, message: &str) -> Vec<Effect> {
        vec![Effect::send(&json!({"type": "user", "message": {"role": "user", "content": message}}))]
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        let request = json!({"subtype": "interrupt"});
        vec![Effect::send(&json!({"type": "control_request", "request_id": "interrupt", "request": request}))]
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        match (line["type"].text(), line["subtype"].text()) {
            ("control_response", _) if line["response"]["request_id"] == "begin" => vec![Effect::Ready(None)],
            ("control_request", _) => vec![question(line)],
            ("control_cancel_request", _) => vec![Effect::Withdraw(line["request_id"].clone())],
            ("system", "init") => Vec::from_iter(line["session_id"].name().map(Effect::SetConversationId)),
            ("system", "session_state_changed") if line["state"] != "idle" => {
                self.reports_state = true;
                vec![Effect::Busy(Activity::Working)]
            }
            ("system", "session_state_changed") if std::mem::take(&mut self.reports_state) => {
                vec![Effect::Ready(self.error.take())]
            }
            ("system", "api_retry") => {
                let delay = line["retry_delay_ms"].count();
                let until_ms = status::parse_ms(line["written_at"].text()).map(|at| at + delay);
                let text = format!(
                    "The request failed ({}). Next try in {} s.",
                    line["error"].text(),
                    delay.div_ceil(1000)
                );
                vec![Effect::note(&text), Effect::Busy(Activity::Throttled { until_ms })]
            }
            ("conversation_reset", _) => vec![Effect::note("A new conversation begins.")],
            // A message with an error is skipped, because the `result` line repeats the error.
            ("assistant" | "user", _) if line["error"].is_null() => {
                let all = transcript::content(line).into_iter().filter(|entry| entry.role != "person");
                let is_main_thread = line["parent_tool_use_id"].is_null();
                let shown =
                    all.map(|entry| Effect::Show(if is_main_thread { entry } else { entry.of_sub_agent() }));
                shown.chain(self.reports_state.then_some(Effect::Busy(Activity::Working))).collect()
            }
            ("result", subtype) => {
                let reasons =
                    [line["result"].content_text(), line["errors"].content_text(), subtype.to_owned()];
                self.error =
                    reasons.into_iter().find(|reason| line["is_error"] == true && !reason.is_empty());
                let mut effects = Vec::from_iter(line["session_id"].name().map(Effect::SetConversationId));
                effects.extend(
                    line.get("structured_output")
                        .map(|it| Effect::Show(TranscriptEntry::new("agent", &it.to_string()))),
                );
                effects.extend((!self.reports_state).then(|| Effect::Ready(self.error.take())));
                effects
            }
            _ => Vec::new(),
        }
    }

    fn accepts_denial_reason(&self) -> bool {
        true
    }

    fn answer(&mut self, line: &Value, answers: &[String]) -> Vec<Effect> {
        let request = &line["request"];
        let (tool, rules) = (request["tool_name"].text(), &request["permission_suggestions"]);
        let decision = asks::decision(tool, &request["input"], rules, answers);
        vec![respond(&json!({"subtype": "success", "request_id": line["request_id"], "response": decision}))]
    }
}

fn respond(response: &Value) -> Effect {
    Effect::send(&json!({"type": "control_response", "response": response}))
}

fn question(line: &Value) -> Effect {
    let (id, request) = (line["request_id"].clone(), &line["request"]);
    let parts = match (request["subtype"].text(), request["tool_name"].text()) {
        ("can_use_tool", CHOICE) => request["input"]["questions"].list().iter().map(Part::choice).collect(),
        ("can_use_tool", tool) => {
            let asked = asks::parts(tool, &request["input"], &request["permission_suggestions"]);
            asked
                .into_iter()
                .map(|asked| Part::permission(&readable::describe_call(tool, &request["input"]), asked))
                .collect()
        }
        _ => return respond(&json!({"subtype": "error", "request_id": id, "error": "Not supported"})),
    };
    Effect::Ask(Question { id, request: line.clone(), parts })
}
