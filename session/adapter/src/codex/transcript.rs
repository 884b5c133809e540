//! Parses Codex's transcripts, which are JSON Lines files. This module also parses *items* (Codex's term for a message, command
//! or edit), which appear in the transcripts and in the output of `codex exec --json` and `codex app-server`.

use serde_json::Value;

use crate::failure::Symptom;
use crate::reader::Thread;
use crate::steps::CallEvent;
use crate::transcript_text::{self, LenientJson, TranscriptEntry};

/// A longer working directory is truncated.
const CWD_BYTES_MAX: usize = 4096;
/// These tools change no file.
pub(crate) const READ_ONLY_TOOLS: [&str; 3] = ["request_user_input", "update_plan", "view_image"];

/// Updates `thread`, the state of a conversation, with one line of its transcript. Returns the entries to show to the user for
/// that line.
pub(super) fn apply_line(thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
    let payload = &line["payload"];
    let mut entries = Vec::new();
    super::task_facts::apply_line(&mut thread.task, line);
    match (line["type"].text(), payload["type"].text()) {
        // Only the first `session_meta` line counts. The transcript of a sub-agent (a helper that Codex starts) has a second one,
        // because it includes a copy of the parent conversation's lines.
        ("session_meta", _) if thread.id.is_none() => {
            thread.id = payload["id"].as_identifier();
            thread.provider = payload["model_provider"]
                .as_identifier()
                .filter(|name| name.chars().all(|c| c.is_alphanumeric() || "-_".contains(c)));
            thread.cwd = transcript_text::sanitize(payload["cwd"].text(), CWD_BYTES_MAX);
            // `parent` is set only for a sub-agent.
            thread.parent = payload["source"]
                .get("subagent")
                .map(|_| payload["parent_thread_id"].as_identifier().unwrap_or_default());
        }
        ("turn_context", _) => thread.model = payload["model"].as_identifier(),
        // Count only the tokens of this conversation, not those in lines copied from a parent.
        ("token_usage_record", _) if payload["thread_id"].as_identifier() == thread.id => {
            let token_count = |name: &str| payload["usage"][name].as_count();
            let cache_tokens = token_count("cached_input_tokens") + token_count("cache_write_input_tokens");
            // The array holds the input, output and cache tokens. Codex includes the cache tokens in `input_tokens`.
            thread.count_response(
                payload["response_id"].text(),
                [
                    token_count("input_tokens").saturating_sub(cache_tokens),
                    token_count("output_tokens"),
                    cache_tokens,
                    token_count("cache_write_input_tokens"),
                ],
            );
        }
        // Codex writes the item for a tool call only after the call has finished, but it writes this line beforehand. Remembering
        // the call now lets the session's status name it while Codex waits for the user's permission to run it.
        ("response_item", "function_call" | "custom_tool_call") => {
            thread.last_tool_call = transcript_text::one_line(&describe_tool_call(payload));
            if !READ_ONLY_TOOLS.contains(&payload["name"].text()) {
                thread.call_events.push(CallEvent::began(payload["call_id"].text(), &thread.last_tool_call));
            }
        }
        ("response_item", "function_call_output" | "custom_tool_call_output") => {
            let id = payload["call_id"].text();
            let last_line = payload["output"].text().lines().next_back().unwrap_or_default();
            let is_aborted = last_line == "aborted" || last_line.starts_with("aborted by user");
            thread.call_events.push(if is_aborted { CallEvent::aborted(id) } else { CallEvent::ended(id) });
        }
        ("response_item", "message") if payload["role"] == "developer" => {
            entries.extend(super::corrections::words_in(&payload.content_text()).map(TranscriptEntry::person))
        }
        // A task is Codex's term for a turn.
        ("event_msg", "task_started") => thread.begin_turn(),
        ("event_msg", "task_complete") => {
            let error = error_text(&payload["error"]);
            thread.end_turn(error.as_deref());
            thread.symptom = Symptom::from_codex(&payload["error"]);
            entries.extend(error.as_deref().map(TranscriptEntry::note));
        }
        ("event_msg", "turn_aborted") if thread.parent.is_none() => {
            thread.end_turn(None);
            entries.push(TranscriptEntry::note("Interrupted."));
            thread.task.is_turn_unfinished = true;
        }
        ("event_msg", "item_completed") => entries.extend(
            entry_for_started_item(&payload["item"])
                .into_iter()
                .chain(entry_for_completed_item(&payload["item"])),
        ),
        // Older versions of Codex write messages in this form.
        ("event_msg", "user_message") => {
            entries.push(TranscriptEntry::new("person", payload["message"].text()))
        }
        ("event_msg", "agent_message") => {
            entries.push(TranscriptEntry::new("agent", payload["message"].text()))
        }
        _ => {}
    }
    if thread.parent.is_some() {
        entries.into_iter().map(TranscriptEntry::into_sub_agent_entry).collect()
    } else {
        entries
    }
}

/// Describes a tool call. Its input is JSON or JavaScript; in both, a shell command is the quoted value of `cmd`.
pub(super) fn describe_tool_call(payload: &Value) -> String {
    let input = payload.get("input").unwrap_or_else(|| &payload["arguments"]).text();
    let after_cmd_key =
        input.split_once("cmd\":").or_else(|| input.split_once("cmd:")).map_or("", |(_, rest)| rest);
    match serde_json::Deserializer::from_str(after_cmd_key).into_iter::<String>().next() {
        Some(Ok(command)) => format!("Shell: {command}"),
        _ => format!("{}: {input}", payload["name"].text()),
    }
}

/// Returns the text of an error. Codex's message is sometimes the whole JSON body of the model provider's response, in which case
/// the message inside that body is returned.
pub(super) fn error_text(error: &Value) -> Option<String> {
    let message = error["message"].as_str()?;
    let body: Value = serde_json::from_str(message).unwrap_or_default();
    Some(body["error"]["message"].as_str().unwrap_or(message).to_owned())
}

/// Returns the item's type in lower case and without underscores, because transcripts, `codex exec` and `codex app-server` spell
/// the types differently.
fn normalized_type(item: &Value) -> String {
    item["type"].text().replace('_', "").to_lowercase()
}

/// Returns the entry to show when an item starts, which describes the tool call. Returns `None` if the item is not a tool call.
pub(super) fn entry_for_started_item(item: &Value) -> Option<TranscriptEntry> {
    Some(TranscriptEntry::new("tool", &describe_item(item)?))
}

pub(super) fn describe_item(item: &Value) -> Option<String> {
    Some(match normalized_type(item).as_str() {
        // `command` is either a string or a list of arguments. Of a list, only the last argument is shown.
        "commandexecution" => transcript_text::describe_call(
            "Shell",
            item["command"].list().last().unwrap_or_else(|| &item["command"]),
        ),
        "filechange" => {
            // `changes` is either an array of changes or an object whose keys are the paths.
            let paths_in_array = item["changes"].list().iter().map(|change| change["path"].text());
            let paths_in_object =
                item["changes"].as_object().into_iter().flatten().map(|(path, _)| path.as_str());
            format!("Edit: {}", paths_in_array.chain(paths_in_object).collect::<Vec<_>>().join(", "))
        }
        "websearch" => transcript_text::describe_call("Search", &item["query"]),
        _ => transcript_text::describe_call(item["tool"].as_str()?, &item["arguments"]),
    })
}

/// What the tool of a complete item has returned.
pub(super) fn result_of_item(item: &Value) -> Option<String> {
    match normalized_type(item).as_str() {
        "commandexecution" => {
            Some(item.get("aggregated_output").or_else(|| item.get("aggregatedOutput"))?.text().into())
        }
        "mcptoolcall" => Some(item["result"].content_text()),
        _ => None,
    }
}

/// Returns the entry to show when an item is complete, such as a message or a tool's result.
pub(super) fn entry_for_completed_item(item: &Value) -> Option<TranscriptEntry> {
    Some(match normalized_type(item).as_str() {
        "usermessage" => TranscriptEntry::new("person", &item.content_text()),
        "agentmessage" => TranscriptEntry::new("agent", &item.content_text()),
        "contextcompaction" => TranscriptEntry::note("The conversation was compacted."),
        "error" => TranscriptEntry::note(item["message"].text()),
        _ => TranscriptEntry::new("result", &result_of_item(item)?),
    })
}
