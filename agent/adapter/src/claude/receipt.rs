//! Determines which answer took effect in Claude Code's terminal, where the dialog is open while the hook waits. The hook is not
//! notified; the transcript has a line for its decision only if that decision took effect.

use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::files;
use crate::questions::{Call, Receipt, digest};
use crate::said::Loose;
use crate::status::{now_ms, parse_ms};

const DECISION: &str = "hook_permission_decision";
/// How far back from a question to search for its tool call.
const BACK_BYTES: u64 = 8 << 20;
const READ_BYTES_MAX: u64 = 64 << 20;
/// Between two dialogs the program counts as busy for a moment.
const BETWEEN_DIALOGS_MS: u64 = 2000;

/// Built from the hook's input, which has no call id.
pub(crate) fn call(request: &Value) -> Call {
    let main = PathBuf::from(request["transcript_path"].text());
    let sub_agent = request["agent_id"].as_str();
    let own = sub_agent.map(|id| main.with_extension("").join(format!("subagents/agent-{id}.jsonl")));
    let transcript = own.unwrap_or(main);
    Call {
        offset: transcript.metadata().map_or(0, |meta| meta.len()),
        transcript,
        at_ms: now_ms(),
        tool: request["tool_name"].text().into(),
        digest: digest(request["tool_input"].to_string()),
        of_sub_agent: sub_agent.is_some(),
    }
}

/// None while it is not known. `is_printed`: the hook has taken an answer.
pub(crate) fn of(dir: &Path, call: &Call, is_printed: bool) -> Option<Receipt> {
    let has_news = lines(&call.transcript, call.offset)
        .any(|line| line.contains("tool_result") || line.contains(DECISION));
    let from = call.offset.saturating_sub(BACK_BYTES);
    let told = has_news.then(|| judge(call, is_printed, lines(&call.transcript, from))).flatten();
    // The transcript says nothing until the tool has ended, which may take hours.
    let dialog_is_gone = || {
        super::status::not_waiting_since(dir)
            .is_some_and(|since| since > call.at_ms && now_ms() > since.saturating_add(BETWEEN_DIALOGS_MS))
    };
    told.or_else(|| {
        (!is_printed && !call.of_sub_agent && dialog_is_gone()).then(Receipt::unknown_terminal_answer)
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

fn judge(call: &Call, is_printed: bool, lines: impl Iterator<Item = String>) -> Option<Receipt> {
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
    // The hook may be given the input in another form than the transcript has.
    if calls.iter().any(|it| it.has_same_input) {
        calls.retain(|it| it.has_same_input);
    }
    if is_printed && calls.iter().any(|it| it.is_decided) {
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

    fn used(second: u32, id: &str, command: &str) -> String {
        line(
            second,
            "message",
            json!({"content": [{"type": "tool_use", "id": id, "name": "Bash", "input": command}]}),
        )
    }

    fn ended(second: u32, id: &str) -> String {
        line(second, "message", json!({"content": [{"type": "tool_result", "tool_use_id": id}]}))
    }

    #[test]
    fn only_lines_about_the_call_that_asked_are_its_receipt() {
        let call = Call { at_ms: 10_000, tool: "Bash".into(), digest: digest("\"make\""), ..Call::default() };
        let decided = |second, id| line(second, "attachment", json!({"type": DECISION, "toolUseID": id}));
        let before = [
            used(1, "old", "make"),
            decided(2, "old"),
            ended(3, "old"),
            used(8, "it", "make"),
            used(9, "beside", "ls"),
        ];
        let after = |more: Vec<String>| judge(&call, true, before.iter().cloned().chain(more));
        assert_eq!(after(vec![ended(11, "beside")]), None);
        assert_eq!(after(vec![decided(11, "it"), ended(12, "it")]), Some(Receipt::Taken));
        assert_eq!(
            after(vec![ended(12, "it"), used(13, "next", "make"), decided(14, "next")]),
            Some(Receipt::unknown_terminal_answer())
        );
    }
}
