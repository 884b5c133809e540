//! Talks to the coding agent Claude Code when it runs without its terminal interface. Both sides send lines of JSON, in Claude
//! Code's `stream-json` format. The methods here do no I/O; they return [`Effect`]s for the caller to carry out.
//!
//! [`Effect::Ready`] signals that Claude Code can take the next message, and carries the error of the last turn if there was one.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::permission_requests::{self, MULTIPLE_CHOICE_TOOL};
use super::transcript;
use crate::dialogue::{Dialogue, Effect, Part, Question};
use crate::failure::Symptom;
use crate::images::Image;
use crate::transcript_text::{self, LenientJson, TranscriptEntry};
use crate::{Activity, Mode, status};

#[derive(Default)]
pub(super) struct StreamJsonDialogue {
    /// Whether Claude Code has reported that it is busy, in which case it will also report when it is idle. The idle report marks
    /// the end of the work more reliably than the `result` line does. After a `result` line, a sub-agent (a helper that Claude
    /// Code has started) can still deliver its findings and so begin another turn.
    awaits_idle_report: bool,
    /// In a chat, the last reply says how things stand.
    is_chat: bool,
    /// The first failure since Claude Code was ready. It goes on by itself with a correction, whose success must not hide that a task
    /// has failed.
    failure: Option<(Symptom, String)>,
    /// Why the next `result` line will report an error.
    symptom: Option<Symptom>,
    /// Why a hook has kept this turn's message from the model. The `result` line calls that a success.
    blocked: Option<String>,
    /// Whether this version says what becomes of a message that is sent during a turn, and can give it back.
    takes_corrections: bool,
    /// The ids of the corrections that Claude Code has queued, by the UUIDs that it knows them by.
    queued: BTreeMap<String, String>,
    /// Claude Code has become idle before it has read a correction, with which it will go on by itself.
    is_idle_withheld: bool,
}

const CORRECTION_CAPABILITIES: [&str; 2] = ["msg_lifecycle_v1", "interrupt_cancel_queued_v1"];

impl StreamJsonDialogue {
    pub(super) fn new(mode: Mode) -> Self {
        Self { is_chat: mode == Mode::Chat, ..Self::default() }
    }

    fn end_turn(&mut self) -> Vec<Effect> {
        match self.failure.take() {
            Some((symptom, error)) => vec![Effect::Diagnose(symptom), Effect::Ready(Some(error))],
            None => vec![Effect::Ready(None)],
        }
    }

    fn on_result(&mut self, line: &Value) -> Vec<Effect> {
        // If the turn failed, the first of these texts that is not empty becomes the error.
        let error_texts = ["result", "errors", "subtype"].map(|key| line[key].content_text());
        let error = error_texts
            .into_iter()
            .find(|text| line["is_error"] == true && !text.is_empty())
            .map(|text| crate::login::with_cluster_advice(&text));
        let symptom = self.symptom.take().unwrap_or_default();
        let mut effects = Vec::from_iter(line["session_id"].as_identifier().map(Effect::SetConversationId));
        if let Some((_, earlier)) = self.failure.take_if(|_| self.is_chat) {
            effects.push(Effect::note(&format!("The turn before this one failed: {earlier}")));
        }
        if let Some(error) = self.blocked.take().or(error) {
            self.failure.get_or_insert((symptom, error));
        }
        effects.extend(
            line.get("structured_output")
                .map(|output| Effect::Show(TranscriptEntry::new("agent", &output.to_string()))),
        );
        if !self.awaits_idle_report {
            effects.extend(self.end_turn());
        }
        effects
    }

    fn on_lifecycle(&mut self, line: &Value) -> Vec<Effect> {
        let state = line["state"].text();
        if state == "queued" {
            return Vec::new();
        }
        match self.queued.remove(line["command_uuid"].text()) {
            Some(id) if matches!(state, "started" | "completed") => vec![Effect::Heard(id)],
            Some(_) if self.queued.is_empty() && std::mem::take(&mut self.is_idle_withheld) => {
                self.end_turn()
            }
            _ => Vec::new(),
        }
    }
}

fn new_uuid() -> Option<String> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).ok()?;
    let hex = data_encoding::HEXLOWER.encode(&random);
    Some(format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..]))
}

impl Dialogue for StreamJsonDialogue {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::send(
            &json!({"type": "control_request", "request_id": "begin", "request": {"subtype": "initialize"}}),
        )]
    }

    fn send_message(&mut self, message: &str, images: &[Image]) -> Vec<Effect> {
        let content = if images.is_empty() { message.into() } else { content_blocks(images, &[message]) };
        vec![Effect::send(&json!({"type": "user", "message": {"role": "user", "content": content}}))]
    }

    /// Claude Code looks for the command in the last block, and gives the model the others as they are.
    fn send_command(&mut self, command: &str, notice: &str, images: &[Image]) -> Vec<Effect> {
        let content = content_blocks(images, &[notice, command]);
        vec![Effect::send(&json!({"type": "user", "message": {"role": "user", "content": content}}))]
    }

    /// Claude Code adds it to the next result of a tool. If the turn ends first, it begins another without becoming idle.
    fn correct(&mut self, id: &str, message: &str, images: &[Image]) -> Option<Vec<Effect>> {
        let uuid = new_uuid().filter(|_| self.takes_corrections && self.awaits_idle_report)?;
        let content = if images.is_empty() { message.into() } else { content_blocks(images, &[message]) };
        let line = json!({"type": "user", "uuid": uuid, "message": {"role": "user", "content": content}});
        self.queued.insert(uuid, id.into());
        Some(vec![Effect::send(&line)])
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        let mut request = json!({"subtype": "interrupt"});
        if !self.queued.is_empty() {
            request["cancel_queued"] = true.into();
        }
        vec![Effect::send(&json!({"type": "control_request", "request_id": "interrupt", "request": request}))]
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        match (line["type"].text(), line["subtype"].text()) {
            ("control_response", _) if line["response"]["request_id"] == "begin" => vec![Effect::Ready(None)],
            ("control_request", _) => vec![handle_control_request(line)],
            // Claude Code no longer needs the answer to an earlier `control_request`, so the question to the user is withdrawn.
            ("control_cancel_request", _) => vec![Effect::Withdraw(line["request_id"].clone())],
            ("command_lifecycle", _) => self.on_lifecycle(line),
            ("system", "init") => {
                let has = |name: &&str| line["capabilities"].list().iter().any(|own| own == *name);
                self.takes_corrections = CORRECTION_CAPABILITIES.iter().all(has);
                Vec::from_iter(line["session_id"].as_identifier().map(Effect::SetConversationId))
            }
            ("system", "session_state_changed") if line["state"] != "idle" => {
                (self.awaits_idle_report, self.is_idle_withheld) = (true, false);
                vec![Effect::Busy(Activity::Working)]
            }
            // The new state is `idle`. This ends the turn only if Claude Code had reported being busy.
            ("system", "session_state_changed") if std::mem::take(&mut self.awaits_idle_report) => {
                self.is_idle_withheld = !self.queued.is_empty();
                if self.is_idle_withheld { Vec::new() } else { self.end_turn() }
            }
            // A request to the language model has failed, and Claude Code waits before it tries again.
            ("system", "api_retry") => {
                let delay_ms = line["retry_delay_ms"].as_count();
                let until_ms = status::parse_timestamp_ms(line["written_at"].text())
                    .map(|written_at_ms| written_at_ms + delay_ms);
                let text = format!(
                    "The request failed ({}). Next try in {} s.",
                    line["error"].text(),
                    delay_ms.div_ceil(1000)
                );
                vec![Effect::note(&text), Effect::Busy(Activity::Throttled { until_ms })]
            }
            ("system", "informational") if line["prompt_submit_outcome"]["kind"] == "blocked_by_hook" => {
                let reason = line["prompt_submit_outcome"]["reason"].text();
                self.blocked =
                    Some(format!("A hook has blocked the message, so the model did not get it: {reason}"));
                Vec::new()
            }
            ("system", "background_tasks_changed") => {
                let describe = |task: &Value| transcript_text::one_line(task["description"].text());
                vec![Effect::Background(line["tasks"].list().iter().map(describe).collect())]
            }
            ("conversation_reset", _) => vec![Effect::note("A new conversation begins.")],
            // A message with an error is skipped, because the `result` line repeats the error.
            ("assistant" | "user", _) if line["error"].is_null() => {
                // The user's own messages have the role `person`, and are not shown again.
                let entries =
                    transcript::message_entries(line).into_iter().filter(|entry| entry.role != "person");
                let is_main_conversation = line["parent_tool_use_id"].is_null();
                let show_effects = entries.map(|entry| {
                    Effect::Show(if is_main_conversation { entry } else { entry.into_sub_agent_entry() })
                });
                // A message shows that Claude Code is working, for example after it was throttled.
                show_effects
                    .chain(self.awaits_idle_report.then_some(Effect::Busy(Activity::Working)))
                    .collect()
            }
            ("assistant", _) if line["parent_tool_use_id"].is_null() => {
                self.symptom = Some(Symptom::from_claude(line));
                Vec::new()
            }
            ("result", _) => self.on_result(line),
            _ => Vec::new(),
        }
    }

    fn accepts_denial_reason(&self) -> bool {
        true
    }

    /// Sends the user's `answers` to a question. `line` is the `control_request` that asked it.
    fn answer(&mut self, line: &Value, answers: &[String]) -> Vec<Effect> {
        let request = &line["request"];
        let (tool, suggested_rules) = (request["tool_name"].text(), &request["permission_suggestions"]);
        let decision = permission_requests::build_decision(tool, &request["input"], suggested_rules, answers);
        let response = json!({"subtype": "success", "request_id": line["request_id"], "response": decision});
        let updates = decision["updatedPermissions"].list().iter().cloned().map(Effect::KeepAllowed);
        updates.chain([control_response(&response)]).collect()
    }
}

fn content_blocks(images: &[Image], texts: &[&str]) -> Value {
    let sources = images
        .iter()
        .map(|image| json!({"type": "base64", "media_type": image.media_type, "data": image.base64}));
    sources
        .map(|source| json!({"type": "image", "source": source}))
        .chain(texts.iter().map(|text| json!({"type": "text", "text": text})))
        .collect()
}

fn control_response(response: &Value) -> Effect {
    Effect::send(&json!({"type": "control_response", "response": response}))
}

/// Turns Claude Code's request to use a tool into a question for the user. Any other kind of request is answered with an error.
fn handle_control_request(line: &Value) -> Effect {
    let (id, request) = (line["request_id"].clone(), &line["request"]);
    // A question has one part for each thing that the user must answer.
    let parts = match (request["subtype"].text(), request["tool_name"].text()) {
        ("can_use_tool", MULTIPLE_CHOICE_TOOL) => {
            request["input"]["questions"].list().iter().map(Part::choice).collect()
        }
        ("can_use_tool", tool) => {
            let questions = permission_requests::questions_for_request(
                tool,
                &request["input"],
                &request["permission_suggestions"],
            );
            questions
                .into_iter()
                .map(|question| {
                    Part::permission(&transcript_text::describe_call(tool, &request["input"]), question)
                })
                .collect()
        }
        _ => {
            return control_response(
                &json!({"subtype": "error", "request_id": id, "error": "Not supported"}),
            );
        }
    };
    Effect::Ask(Question { id, request: line.clone(), parts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s11_the_turn_of_a_queued_correction_hides_no_failure_of_a_task_and_ends_that_of_a_chat() {
        let refusal = json!({"type": "assistant", "error": "authentication_failed", "apiErrorStatus": 401});
        let symptom = Symptom::from_claude(&refusal);
        for (mode, story, expected) in [
            (Mode::Task, "fails starts succeeds idle", Some("first")),
            (Mode::Task, "fails idle busy starts succeeds idle", Some("first")),
            (Mode::Task, "fails starts fails-again idle", Some("first")),
            (Mode::Task, "fails idle cancels", Some("first")),
            (Mode::Task, "succeeds starts fails idle", Some("first")),
            (Mode::Task, "succeeds starts succeeds idle", None),
            (Mode::Chat, "fails starts succeeds idle", None),
            (Mode::Chat, "fails idle busy starts succeeds idle", None),
            (Mode::Chat, "fails starts fails-again idle", Some("second")),
            (Mode::Chat, "fails idle cancels", Some("first")),
            (Mode::Chat, "succeeds starts fails idle", Some("first")),
        ] {
            let mut dialogue = StreamJsonDialogue {
                takes_corrections: true,
                awaits_idle_report: true,
                ..StreamJsonDialogue::new(mode)
            };
            dialogue.correct("id", "wrong file", &[]).unwrap();
            let uuid = dialogue.queued.keys().next().unwrap().clone();
            let fate = |state| json!({"type": "command_lifecycle", "command_uuid": uuid, "state": state});
            let state = |state| json!({"type": "system", "subtype": "session_state_changed", "state": state});
            let result = |is_error, text| json!({"type": "result", "is_error": is_error, "result": text});
            let lines = story.split(' ').flat_map(|word| match word {
                "fails" => vec![refusal.clone(), result(true, "first")],
                "fails-again" => vec![refusal.clone(), result(true, "second")],
                "succeeds" => vec![result(false, "Done.")],
                "starts" => vec![fate("started")],
                "cancels" => vec![fate("cancelled")],
                other => vec![state(other)],
            });
            let mut effects = Vec::from_iter(lines.flat_map(|line| dialogue.on_output(&line)));
            let is_noted = effects
                .iter()
                .any(|effect| matches!(effect, Effect::Show(entry) if entry.text.ends_with("first")));
            assert_eq!(is_noted, story.contains("fails") && expected != Some("first"), "{story}");
            effects.retain(|effect| matches!(effect, Effect::Diagnose(_) | Effect::Ready(_)));
            match (&effects[..], expected) {
                ([Effect::Ready(None)], None) => {}
                ([Effect::Diagnose(found), Effect::Ready(error)], Some(_)) => {
                    assert_eq!((*found, error.as_deref()), (symptom, expected), "{story}")
                }
                _ => panic!("{story}: {effects:?}"),
            }
        }
    }
}
