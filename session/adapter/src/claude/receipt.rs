//! When Claude Code asks a question about a tool call, the user can answer in two places: in Claude Code's dialog at the
//! terminal, or in the inbox. This file determines which answer took effect. The result is called a *receipt*.
//!
//! For each question, Claude Code runs a *hook*, a command that waits for the inbox's answer. Claude Code shows its dialog at
//! the same time, and does not tell the hook if the user answers the dialog first. However, the transcript has a line for the
//! hook's decision only if that decision took effect.

use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::files;
use crate::questions::{Receipt, ToolCall, sha256_hex};
use crate::status::{now_ms, parse_timestamp_ms};
use crate::transcript_text::LenientJson;

/// The type of the transcript entry that records the hook's decision.
const HOOK_DECISION_TYPE: &str = "hook_permission_decision";
/// How much of the transcript before a question is searched for the question's tool call.
const SEARCH_BACK_BYTES: u64 = 8 << 20;
/// The most bytes of the transcript that one search reads.
const READ_BYTES_MAX: u64 = 64 << 20;
/// Between two consecutive dialogs, Claude Code briefly reports that it is not waiting. A dialog therefore counts as answered
/// only after Claude Code has not been waiting for this long.
const BETWEEN_DIALOGS_MS: u64 = 2000;

/// Identifies the tool call in `hook_input`, the JSON that Claude Code passes to the hook. That JSON has no call id, so the call
/// is identified by the tool's name and a hash of the tool's input.
pub(crate) fn identify_tool_call(hook_input: &Value) -> ToolCall {
    let main_transcript = PathBuf::from(hook_input["transcript_path"].text());
    // A sub-agent (a helper that Claude Code has started) has its own transcript.
    let sub_agent_id = hook_input["agent_id"].as_str();
    let sub_agent_transcript =
        sub_agent_id.map(|id| main_transcript.with_extension("").join(format!("subagents/agent-{id}.jsonl")));
    let transcript = sub_agent_transcript.unwrap_or(main_transcript);
    ToolCall {
        offset: transcript.metadata().map_or(0, |meta| meta.len()),
        transcript,
        at_ms: now_ms(),
        tool: hook_input["tool_name"].text().into(),
        digest: sha256_hex(hook_input["tool_input"].to_string()),
        of_sub_agent: sub_agent_id.is_some(),
    }
}

/// Returns the receipt, or `None` if it is not known yet. `home` is Claude Code's directory for this conversation.
/// `hook_has_answered` is true if the hook has passed an answer from the inbox to Claude Code.
pub(crate) fn find_receipt(home: &Path, call: &ToolCall, hook_has_answered: bool) -> Option<Receipt> {
    let has_new_result = read_lines(&call.transcript, call.offset)
        .any(|line| line.contains("tool_result") || line.contains(HOOK_DECISION_TYPE));
    let search_offset = call.offset.saturating_sub(SEARCH_BACK_BYTES);
    let receipt = has_new_result
        .then(|| {
            receipt_from_transcript(call, hook_has_answered, read_lines(&call.transcript, search_offset))
        })
        .flatten();
    // After an answer at the terminal, the transcript shows nothing until the tool has ended, which can take hours. To notice the
    // answer sooner, also check whether Claude Code still reports that it is waiting.
    let dialog_is_gone = || {
        super::status::not_waiting_since(home)
            .is_some_and(|since| since > call.at_ms && now_ms() > since.saturating_add(BETWEEN_DIALOGS_MS))
    };
    // A sub-agent's question is not shown in a dialog, so that check says nothing about it. `unknown_terminal_answer` means that
    // the user answered at the terminal, and that it is not known what the answer was.
    receipt.or_else(|| {
        (!hook_has_answered && !call.of_sub_agent && dialog_is_gone()).then(Receipt::unknown_terminal_answer)
    })
}

fn read_lines(path: &Path, offset: u64) -> impl Iterator<Item = String> + use<> {
    let file = files::open(path).and_then(|mut file| file.seek(SeekFrom::Start(offset)).ok().map(|_| file));
    let lines = file
        .into_iter()
        .flat_map(|file| BufReader::new(file.take(READ_BYTES_MAX)).split(b'\n').map_while(Result::ok));
    lines.map(|line| String::from_utf8_lossy(&line).into_owned())
}

/// A transcript's tool call that the question might be about: it uses the same tool, and was still open when the question was
/// asked.
struct Candidate {
    id: String,
    has_same_input: bool,
    is_decided_by_hook: bool,
    has_ended: bool,
}

/// Derives the receipt from the lines of the transcript.
fn receipt_from_transcript(
    call: &ToolCall,
    hook_has_answered: bool,
    lines: impl Iterator<Item = String>,
) -> Option<Receipt> {
    let mut candidates: Vec<Candidate> = Vec::new();
    let tool_lines = lines.filter(|line| line.contains("tool_use") || line.contains(HOOK_DECISION_TYPE));
    for line in tool_lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok()) {
        let is_before_question =
            parse_timestamp_ms(line["timestamp"].text()).is_some_and(|at| at <= call.at_ms);
        // The transcript records a hook's decision as an "attachment".
        let attachment = &line["attachment"];
        // The question cannot be about a call that had already been decided or had ended, so the two `retain`s drop such calls.
        if attachment["type"] == HOOK_DECISION_TYPE {
            candidates.retain(|candidate| !is_before_question || attachment["toolUseID"] != candidate.id);
            candidates.iter_mut().for_each(|candidate| {
                candidate.is_decided_by_hook |= attachment["toolUseID"] == candidate.id
            });
        }
        for content_block in line["message"]["content"].list() {
            if content_block["type"] == "tool_use" && content_block["name"] == call.tool && is_before_question
            {
                let has_same_input = sha256_hex(content_block["input"].to_string()) == call.digest;
                candidates.push(Candidate {
                    id: content_block["id"].text().into(),
                    has_same_input,
                    is_decided_by_hook: false,
                    has_ended: false,
                });
            } else if content_block["type"] == "tool_result" {
                candidates
                    .retain(|candidate| !is_before_question || content_block["tool_use_id"] != candidate.id);
                candidates.iter_mut().for_each(|candidate| {
                    candidate.has_ended |= content_block["tool_use_id"] == candidate.id
                });
            }
        }
    }
    // Candidates with the same input are preferred but not required, because the hook's copy of the input might differ in form
    // from the transcript's.
    if candidates.iter().any(|candidate| candidate.has_same_input) {
        candidates.retain(|candidate| candidate.has_same_input);
    }
    if hook_has_answered && candidates.iter().any(|candidate| candidate.is_decided_by_hook) {
        // `Taken` means that the inbox's answer took effect.
        return Some(Receipt::Taken);
    }
    // A call that has ended without the hook's decision was answered at the terminal.
    (!candidates.is_empty() && candidates.iter().all(|candidate| candidate.has_ended))
        .then(Receipt::unknown_terminal_answer)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn transcript_line(second: u32, key: &str, value: Value) -> String {
        json!({"timestamp": format!("1970-01-01T00:00:{second:02}Z"), key: value}).to_string()
    }

    fn tool_use(second: u32, id: &str, command: &str) -> String {
        transcript_line(
            second,
            "message",
            json!({"content": [{"type": "tool_use", "id": id, "name": "Bash", "input": command}]}),
        )
    }

    fn tool_result(second: u32, id: &str) -> String {
        transcript_line(second, "message", json!({"content": [{"type": "tool_result", "tool_use_id": id}]}))
    }

    #[test]
    fn lines_about_other_tool_calls_do_not_decide_the_receipt() {
        let call = ToolCall {
            at_ms: 10_000,
            tool: "Bash".into(),
            digest: sha256_hex("\"make\""),
            ..ToolCall::default()
        };
        let hook_decision = |second, id| {
            transcript_line(second, "attachment", json!({"type": HOOK_DECISION_TYPE, "toolUseID": id}))
        };
        // The question is asked at second 10, and is about the call `asked`.
        let earlier_lines = [
            tool_use(1, "old", "make"),
            hook_decision(2, "old"),
            tool_result(3, "old"),
            tool_use(8, "asked", "make"),
            tool_use(9, "parallel", "ls"),
        ];
        let hook_has_answered = true;
        let receipt_after = |later_lines: Vec<String>| {
            receipt_from_transcript(
                &call,
                hook_has_answered,
                earlier_lines.iter().cloned().chain(later_lines),
            )
        };
        assert_eq!(receipt_after(vec![tool_result(11, "parallel")]), None);
        assert_eq!(
            receipt_after(vec![hook_decision(11, "asked"), tool_result(12, "asked")]),
            Some(Receipt::Taken)
        );
        assert_eq!(
            receipt_after(vec![
                tool_result(12, "asked"),
                tool_use(13, "next", "make"),
                hook_decision(14, "next")
            ]),
            Some(Receipt::unknown_terminal_answer())
        );
    }
}
