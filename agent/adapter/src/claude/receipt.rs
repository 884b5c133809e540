//! Determines whether the answer from the inbox (the cluster's list of open questions) or the answer at the terminal took effect in
//! Claude Code. The result is called a receipt.
//!
//! Claude Code shows its dialog while the hook waits for the inbox, and does not tell the hook if a person answers the dialog
//! first. But the transcript has a line for the hook's decision only if that decision took effect.

use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::files;
use crate::questions::{Receipt, ToolCall, digest};
use crate::readable::LenientJson;
use crate::status::{now_ms, parse_ms};

const DECISION: &str = "hook_permission_decision";
/// How far back from a question to search for its tool call.
const SEARCH_BACK_BYTES: u64 = 8 << 20;
const READ_BYTES_MAX: u64 = 64 << 20;
/// Between two dialogs the program counts as busy for a moment.
const BETWEEN_DIALOGS_MS: u64 = 2000;

/// Identifies the tool call in the hook's input. That input has no call id, so the tool's name and a hash of its input are used.
pub(crate) fn tool_call(request: &Value) -> ToolCall {
    let main = PathBuf::from(request["transcript_path"].text());
    let sub_agent = request["agent_id"].as_str();
    let of_sub_agent =
        sub_agent.map(|id| main.with_extension("").join(format!("subagents/agent-{id}.jsonl")));
    let transcript = of_sub_agent.unwrap_or(main);
    ToolCall {
        offset: transcript.metadata().map_or(0, |meta| meta.len()),
        transcript,
        at_ms: now_ms(),
        tool: request["tool_name"].text().into(),
        digest: digest(request["tool_input"].to_string()),
        of_sub_agent: sub_agent.is_some(),
    }
}

/// Returns the receipt, or `None` while it is not known. `hook_has_answered` is true if the hook has passed an answer from the
/// inbox to Claude Code.
pub(crate) fn find(dir: &Path, call: &ToolCall, hook_has_answered: bool) -> Option<Receipt> {
    let has_new_result = lines(&call.transcript, call.offset)
        .any(|line| line.contains("tool_result") || line.contains(DECISION));
    let from = call.offset.saturating_sub(SEARCH_BACK_BYTES);
    let receipt = has_new_result
        .then(|| from_transcript(call, hook_has_answered, lines(&call.transcript, from)))
        .flatten();
    // After an answer at the terminal the transcript shows nothing until the tool has ended, which may take hours. So Claude Code's
    // status is checked too.
    let dialog_is_gone = || {
        super::status::not_waiting_since(dir)
            .is_some_and(|since| since > call.at_ms && now_ms() > since.saturating_add(BETWEEN_DIALOGS_MS))
    };
    receipt.or_else(|| {
        (!hook_has_answered && !call.of_sub_agent && dialog_is_gone()).then(Receipt::unknown_terminal_answer)
    })
}

fn lines(path: &Path, from: u64) -> impl Iterator<Item = String> + use<> {
    let file = files::open(path).and_then(|mut file| file.seek(SeekFrom::Start(from)).ok().map(|_| file));
    let lines = file
        .into_iter()
        .flat_map(|file| BufReader::new(file.take(READ_BYTES_MAX)).split(b'\n').map_while(Result::ok));
    lines.map(|line| String::from_utf8_lossy(&line).into_owned())
}

/// A call of the tool that had not ended when the question was asked.
struct Candidate {
    id: String,
    has_same_input: bool,
    is_decided: bool,
    has_ended: bool,
}

/// Derives the receipt from the lines of the transcript.
fn from_transcript(
    call: &ToolCall,
    hook_has_answered: bool,
    lines: impl Iterator<Item = String>,
) -> Option<Receipt> {
    let mut calls: Vec<Candidate> = Vec::new();
    let about_tools = lines.filter(|line| line.contains("tool_use") || line.contains(DECISION));
    for line in about_tools.filter_map(|line| serde_json::from_str::<Value>(&line).ok()) {
        let is_earlier = parse_ms(line["timestamp"].text()).is_some_and(|at| at <= call.at_ms);
        let attachment = &line["attachment"];
        if attachment["type"] == DECISION {
            calls.retain(|it| !is_earlier || attachment["toolUseID"] != it.id);
            calls.iter_mut().for_each(|it| it.is_decided |= attachment["toolUseID"] == it.id);
        }
        for block in line["message"]["content"].list() {
            if block["type"] == "tool_use" && block["name"] == call.tool && is_earlier {
                let has_same_input = digest(block["input"].to_string()) == call.digest;
                calls.push(Candidate {
                    id: block["id"].text().into(),
                    has_same_input,
                    is_decided: false,
                    has_ended: false,
                });
            } else if block["type"] == "tool_result" {
                calls.retain(|it| !is_earlier || block["tool_use_id"] != it.id);
                calls.iter_mut().for_each(|it| it.has_ended |= block["tool_use_id"] == it.id);
            }
        }
    }
    // Calls with the same input are preferred but not required, because the hook may get the input in another form than the
    // transcript has.
    if calls.iter().any(|it| it.has_same_input) {
        calls.retain(|it| it.has_same_input);
    }
    if hook_has_answered && calls.iter().any(|it| it.is_decided) {
        return Some(Receipt::Taken);
    }
    (!calls.is_empty() && calls.iter().all(|it| it.has_ended)).then(Receipt::unknown_terminal_answer)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn line(second: u32, key: &str, value: Value) -> String {
        json!({"timestamp": format!("1970-01-01T00:00:{second:02}Z"), key: value}).to_string()
    }

    fn tool_use(second: u32, id: &str, command: &str) -> String {
        line(
            second,
            "message",
            json!({"content": [{"type": "tool_use", "id": id, "name": "Bash", "input": command}]}),
        )
    }

    fn tool_result(second: u32, id: &str) -> String {
        line(second, "message", json!({"content": [{"type": "tool_result", "tool_use_id": id}]}))
    }

    #[test]
    fn lines_about_other_tool_calls_do_not_decide_the_receipt() {
        let call = ToolCall {
            at_ms: 10_000,
            tool: "Bash".into(),
            digest: digest("\"make\""),
            ..ToolCall::default()
        };
        let decided = |second, id| line(second, "attachment", json!({"type": DECISION, "toolUseID": id}));
        let before = [
            tool_use(1, "old", "make"),
            decided(2, "old"),
            tool_result(3, "old"),
            tool_use(8, "it", "make"),
            tool_use(9, "beside", "ls"),
        ];
        let after = |more: Vec<String>| from_transcript(&call, true, before.iter().cloned().chain(more));
        assert_eq!(after(vec![tool_result(11, "beside")]), None);
        assert_eq!(after(vec![decided(11, "it"), tool_result(12, "it")]), Some(Receipt::Taken));
        assert_eq!(
            after(vec![tool_result(12, "it"), tool_use(13, "next", "make"), decided(14, "next")]),
            Some(Receipt::unknown_terminal_answer())
        );
    }
}
