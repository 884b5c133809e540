//! Reads [`TaskFacts`] from Claude Code's transcript. Its output has them too, but only a driver sees that, and only on one host.

use serde_json::Value;

use super::transcript::{INTERRUPTED_PREFIX, tag_content};
use crate::TaskFacts;
use crate::transcript_text::{LenientJson, describe_call, one_line};

const EDITING_TOOLS: [&str; 4] = ["Edit", "Write", "NotebookEdit", "ExitPlanMode"];

pub(super) fn apply_line(facts: &mut TaskFacts, line: &Value) {
    let attachment = &line["attachment"];
    match (line["type"].text(), attachment["type"].text()) {
        ("assistant" | "user", _) => apply_message(facts, line),
        _ if line["isSidechain"] == true => {}
        ("queue-operation", _) => apply_notification(facts, line["content"].text()),
        ("system", _) if line["commandOutcome"]["kind"] == "failed" => {
            let why = tag_content(line["content"].text(), "local-command-stderr");
            facts.error =
                Some(one_line(&format!("/{} has failed: {why}", line["commandRun"]["command"].text())));
        }
        (_, "unknown_command_fallback") => {
            facts.error =
                Some(one_line(&format!("there is no command /{}", attachment["commandName"].text())));
        }
        (_, "max_turns_reached") => facts.error = Some("it has run out of turns".into()),
        _ => {}
    }
}

fn apply_message(facts: &mut TaskFacts, line: &Value) {
    let message = &line["message"];
    // Older versions do not mark where a turn begins.
    let is_typed =
        line["isMeta"] != true && message["content"].as_str().is_some_and(|text| !text.starts_with('<'));
    if line["type"] == "user" && line["isSidechain"] != true && (is_typed || line["turnOrigin"].is_string()) {
        facts.begin_request();
    }
    for block in message["content"].list() {
        match block["type"].text() {
            "tool_use" => {
                facts.call(block["id"].text(), &describe_call(block["name"].text(), &block["input"]))
            }
            "text" if line["isSidechain"] != true && block["text"].text().starts_with(INTERRUPTED_PREFIX) => {
                facts.error = Some("its last turn was interrupted".into());
                facts.is_turn_unfinished = true;
            }
            "tool_result" if line["permissionDecision"]["decision"] == "reject" => {
                let description = facts.description_of(block["tool_use_id"].text());
                facts.deny(&description, EDITING_TOOLS.iter().any(|tool| description.starts_with(tool)));
            }
            _ => {}
        }
    }
    let result = &line["toolUseResult"];
    let sub_agent = || result["agentId"].as_identifier().filter(|_| result["isAsync"] == true);
    if let Some(id) = result["backgroundTaskId"].as_identifier().or_else(sub_agent) {
        facts.begin_background(id);
    }
}

fn apply_notification(facts: &mut TaskFacts, text: &str) {
    if facts.background.remove(tag_content(text, "task-id"))
        && tag_content(text, "summary").contains("time limit")
    {
        facts.time_out(facts.description_of(tag_content(text, "tool-use-id")));
    }
}
