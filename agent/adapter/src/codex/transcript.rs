//! Parses the lines of Codex's transcripts. It also parses items (Codex's term for a message, command or edit), which appear in the
//! transcripts and in the output of `codex exec --json` and `codex app-server`.

use serde_json::Value;

use crate::readable::{self, LenientJson, TranscriptEntry};
use crate::reader::Thread;

/// Applies one line to the state of its conversation, and returns the line's readable entries.
pub(super) fn read(thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
    let payload = &line["payload"];
    let mut entries = Vec::new();
    match (line["type"].text(), payload["type"].text()) {
        // Only the first such line counts, because a sub-agent's transcript continues with a copy of its parent's lines.
        ("session_meta", _) if thread.id.is_none() => {
            thread.id = payload["id"].name();
            thread.provider = payload["model_provider"]
                .name()
                .filter(|name| name.chars().all(|c| c.is_alphanumeric() || "-_".contains(c)));
            thread.cwd = readable::sanitize(payload["cwd"].text(), 4096);
            thread.parent = payload["source"]
                .get("subagent")
                .map(|_| payload["parent_thread_id"].name().unwrap_or_default());
        }
        ("turn_context", _) => thread.model = payload["model"].name(),
        ("token_usage_record", _) if payload["thread_id"].name() == thread.id => {
            let usage = |name: &str| payload["usage"][name].count();
            let cache = usage("cached_input_tokens") + usage("cache_write_input_tokens");
            thread.count_response(
                payload["response_id"].text(),
                [usage("input_tokens").saturating_sub(cache), usage("output_tokens"), cache],
            );
        }
        // Codex writes an item only when it is complete. The tool call is recorded here already, so that the status can say what
        // Codex asks permission for.
        ("response_item", "function_call" | "custom_tool_call") => {
            thread.tool = readable::one_line(&call(payload))
        }
        ("event_msg", "task_started") => thread.begin_turn(),
        ("event_msg", "task_complete") => {
            let error = error(&payload["error"]);
            thread.end_turn(error.as_deref());
            entries.extend(error.as_deref().map(TranscriptEntry::note));
        }
        ("event_msg", "turn_aborted") if thread.parent.is_none() => {
            thread.end_turn(None);
            entries.push(TranscriptEntry::note("Interrupted."));
        }
        ("event_msg", "item_completed") => {
            entries.extend(started(&payload["item"]).into_iter().chain(completed(&payload["item"])))
        }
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
        entries.into_iter().map(TranscriptEntry::of_sub_agent).collect()
    } else {
        entries
    }
}

/// Describes a tool call. Its input is JSON or JavaScript; in both, a shell command is the quoted value of `cmd`.
fn call(payload: &Value) -> String {
    let input = payload.get("input").unwrap_or_else(|| &payload["arguments"]).text();
    let rest = input.split_once("cmd\":").or_else(|| input.split_once("cmd:")).map_or("", |(_, rest)| rest);
    match serde_json::Deserializer::from_str(rest).into_iter::<String>().next() {
        Some(Ok(command)) => format!("Shell: {command}"),
        _ => format!("{}: {input}", payload["name"].text()),
    }
}

/// The text of an error. Codex's message may be the whole JSON body of the API's response, in which case the inner message is
/// returned.
pub(super) fn error(error: &Value) -> Option<String> {
    let message = error["message"].as_str()?;
    let body: Value = serde_json::from_str(message).unwrap_or_default();
    Some(body["error"]["message"].as_str().unwrap_or(message).to_owned())
}

/// The type of an item in lower case without underscores, because the transcript, `codex exec` and the server spell it differently.
fn kind(item: &Value) -> String {
    item["type"].text().replace('_', "").to_lowercase()
}

/// The entry to show when an item starts: the tool call.
pub(super) fn started(item: &Value) -> Option<TranscriptEntry> {
    let text = match kind(item).as_str() {
        "commandexecution" => readable::describe_call(
            "Shell",
            item["command"].list().last().unwrap_or_else(|| &item["command"]),
        ),
        "filechange" => {
            let listed = item["changes"].list().iter().map(|change| change["path"].text());
            let named = item["changes"].as_object().into_iter().flatten().map(|(path, _)| path.as_str());
            format!("Edit: {}", listed.chain(named).collect::<Vec<_>>().join(", "))
        }
        "websearch" => readable::describe_call("Search", &item["query"]),
        _ => readable::describe_call(item["tool"].as_str()?, &item["arguments"]),
    };
    Some(TranscriptEntry::new("tool", &text))
}

/// The entry to show when an item is complete: the message, or the tool's result.
pub(super) fn completed(item: &Value) -> Option<TranscriptEntry> {
    Some(match kind(item).as_str() {
        "usermessage" => TranscriptEntry::new("person", &item.content_text()),
        "agentmessage" => TranscriptEntry::new("agent", &item.content_text()),
        "commandexecution" => TranscriptEntry::new(
            "result",
            item.get("aggregated_output").or_else(|| item.get("aggregatedOutput"))?.text(),
        ),
        "mcptoolcall" => TranscriptEntry::new("result", &item["result"].content_text()),
        "contextcompaction" => TranscriptEntry::note("The conversation was compacted."),
        "error" => TranscriptEntry::note(item["message"].text()),
        _ => return None,
    })
}
