//! Parses the lines of Codex's transcripts, and the items that they share with its two streams.

use serde_json::Value;

use crate::reader::Thread;
use crate::said::{self, Loose, TranscriptEntry};

pub(super) fn read(thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
    let payload = &line["payload"];
    let mut all = Vec::new();
    match (line["type"].text(), payload["type"].text()) {
        // A sub-agent's file goes on with a copy of its parent's lines.
        ("session_meta", _) if thread.id.is_none() => {
            thread.id = payload["id"].name();
            thread.provider = payload["model_provider"]
                .name()
                .filter(|name| name.chars().all(|c| c.is_alphanumeric() || "-_".contains(c)));
            thread.cwd = said::cut(payload["cwd"].text(), 4096);
            thread.parent = payload["source"]
                .get("subagent")
                .map(|_| payload["parent_thread_id"].name().unwrap_or_default());
        }
        ("turn_context", _) => thread.model = payload["model"].name(),
        ("token_usage_record", _) if payload["thread_id"].name() == thread.id => {
            let usage = |name: &str| payload["usage"][name].count();
            let cache = usage("cached_input_tokens") + usage("cache_write_input_tokens");
            thread.count(
                payload["response_id"].text(),
                [usage("input_tokens").saturating_sub(cache), usage("output_tokens"), cache],
            );
        }
        // An item is written when it is complete: too late to tell what a question is about.
        ("response_item", "function_call" | "custom_tool_call") => {
            thread.tool = said::one_line(&call(payload))
        }
        ("event_msg", "task_started") => thread.begin_turn(),
        ("event_msg", "task_complete") => {
            let error = error(&payload["error"]);
            thread.end_turn(error.as_deref());
            all.extend(error.as_deref().map(TranscriptEntry::note));
        }
        ("event_msg", "turn_aborted") if thread.parent.is_none() => {
            thread.end_turn(None);
            all.push(TranscriptEntry::note("Interrupted."));
        }
        ("event_msg", "item_completed") => {
            all.extend(started(&payload["item"]).into_iter().chain(completed(&payload["item"])))
        }
        // Conversations of older versions.
        ("event_msg", "user_message") => all.push(TranscriptEntry::new("person", payload["message"].text())),
        ("event_msg", "agent_message") => all.push(TranscriptEntry::new("agent", payload["message"].text())),
        _ => {}
    }
    if thread.parent.is_some() { all.into_iter().map(TranscriptEntry::of_sub_agent).collect() } else { all }
}

/// The input is JSON or JavaScript; a shell command is a quoted `cmd` in both.
fn call(payload: &Value) -> String {
    let input = payload.get("input").unwrap_or_else(|| &payload["arguments"]).text();
    let rest = input.split_once("cmd\":").or_else(|| input.split_once("cmd:")).map_or("", |(_, rest)| rest);
    match serde_json::Deserializer::from_str(rest).into_iter::<String>().next() {
        Some(Ok(command)) => format!("Shell: {command}"),
        _ => format!("{}: {input}", payload["name"].text()),
    }
}

/// The message may be the whole body of the API's answer.
pub(super) fn error(error: &Value) -> Option<String> {
    let message = error["message"].as_str()?;
    let body: Value = serde_json::from_str(message).unwrap_or_default();
    Some(body["error"]["message"].as_str().unwrap_or(message).to_owned())
}

/// Transcript, `exec` and server spell the same types in three ways.
fn kind(item: &Value) -> String {
    item["type"].text().replace('_', "").to_lowercase()
}

pub(super) fn started(item: &Value) -> Option<TranscriptEntry> {
    let text = match kind(item).as_str() {
        "commandexecution" => {
            said::call("Shell", item["command"].list().last().unwrap_or_else(|| &item["command"]))
        }
        "filechange" => {
            let listed = item["changes"].list().iter().map(|change| change["path"].text());
            let named = item["changes"].as_object().into_iter().flatten().map(|(path, _)| path.as_str());
            format!("Edit: {}", listed.chain(named).collect::<Vec<_>>().join(", "))
        }
        "websearch" => said::call("Search", &item["query"]),
        _ => said::call(item["tool"].as_str()?, &item["arguments"]),
    };
    Some(TranscriptEntry::new("tool", &text))
}

pub(super) fn completed(item: &Value) -> Option<TranscriptEntry> {
    Some(match kind(item).as_str() {
        "usermessage" => TranscriptEntry::new("person", &item.prose()),
        "agentmessage" => TranscriptEntry::new("agent", &item.prose()),
        "commandexecution" => TranscriptEntry::new(
            "result",
            item.get("aggregated_output").or_else(|| item.get("aggregatedOutput"))?.text(),
        ),
        "mcptoolcall" => TranscriptEntry::new("result", &item["result"].prose()),
        "contextcompaction" => TranscriptEntry::note("The conversation was compacted."),
        "error" => TranscriptEntry::note(item["message"].text()),
        _ => return None,
    })
}
