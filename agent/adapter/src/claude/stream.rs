//! Tasks and chats with Claude Code, in its format `stream-json`.

use serde_json::{Value, json};

use super::asks::{self, CHOICE};
use super::transcript;
use crate::dialogue::{Dialogue, Effect, Part, Question};
use crate::said::{self, Loose, TranscriptEntry};
use crate::{Activity, status};

#[derive(Default)]
pub(super) struct Stream {
    /// The program says when it is idle. A `result` is too early: a sub-agent's report begins another turn.
    tells_state: bool,
    error: Option<String>,
}

impl Dialogue for Stream {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::send(
            &json!({"type": "control_request", "request_id": "begin", "request": {"subtype": "initialize"}}),
        )]
    }

    fn tell(&mut self, message: &str) -> Vec<Effect> {
        vec![Effect::send(&json!({"type": "user", "message": {"role": "user", "content": message}}))]
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        let request = json!({"subtype": "interrupt"});
        vec![Effect::send(&json!({"type": "control_request", "request_id": "interrupt", "request": request}))]
    }

    fn hear(&mut self, line: &Value) -> Vec<Effect> {
        match (line["type"].text(), line["subtype"].text()) {
            ("control_response", _) if line["response"]["request_id"] == "begin" => vec![Effect::Ready(None)],
            ("control_request", _) => vec![question(line)],
            ("control_cancel_request", _) => vec![Effect::Withdraw(line["request_id"].clone())],
            ("system", "init") => Vec::from_iter(line["session_id"].name().map(Effect::Identify)),
            ("system", "session_state_changed") if line["state"] != "idle" => {
                self.tells_state = true;
                vec![Effect::Busy(Activity::Working)]
            }
            ("system", "session_state_changed") if std::mem::take(&mut self.tells_state) => {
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
            // An error comes again as the result.
            ("assistant" | "user", _) if line["error"].is_null() => {
                let all = transcript::content(line).into_iter().filter(|said| said.role != "person");
                let main = line["parent_tool_use_id"].is_null();
                let shown = all.map(|said| Effect::Show(if main { said } else { said.of_sub_agent() }));
                shown.chain(self.tells_state.then_some(Effect::Busy(Activity::Working))).collect()
            }
            ("result", subtype) => {
                let reasons = [line["result"].prose(), line["errors"].prose(), subtype.to_owned()];
                self.error =
                    reasons.into_iter().find(|reason| line["is_error"] == true && !reason.is_empty());
                let mut effects = Vec::from_iter(line["session_id"].name().map(Effect::Identify));
                effects.extend(
                    line.get("structured_output")
                        .map(|it| Effect::Show(TranscriptEntry::new("agent", &it.to_string()))),
                );
                effects.extend((!self.tells_state).then(|| Effect::Ready(self.error.take())));
                effects
            }
            _ => Vec::new(),
        }
    }

    fn takes_reasons(&self) -> bool {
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
                .map(|asked| Part::permission(&said::call(tool, &request["input"]), asked))
                .collect()
        }
        _ => return respond(&json!({"subtype": "error", "request_id": id, "error": "Not supported"})),
    };
    Effect::Ask(Question { id, request: line.clone(), parts })
}
