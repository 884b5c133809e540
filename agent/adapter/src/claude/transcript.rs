//! Parses the lines of Claude Code's transcripts.

use serde_json::Value;

use crate::readable::{self, LenientJson, TranscriptEntry};
use crate::reader::{Thread, add_increase};

/// The model name in messages that Claude Code generates itself.
const SYNTHETIC: &str = "<synthetic>";
const INTERRUPTED: &str = "[Request interrupted";

/// Applies one line to the state of its conversation, and returns the line's readable entries. Claude Code marks the lines of
/// sub-agents with `isSidechain`.
pub(super) fn read(thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
    let (kind, message) = (line["type"].text(), &line["message"]);
    let is_main_thread = line["isSidechain"] != true;
    if is_main_thread && matches!(kind, "user" | "assistant") {
        thread.id = line["sessionId"].name();
        thread.cwd = readable::sanitize(line["cwd"].text(), 4096);
    }
    let usage = |name: &str| message["usage"][name].count();
    let cache = usage("cache_read_input_tokens") + usage("cache_creation_input_tokens");
    let is_new_response = kind == "assistant"
        && thread
            .count_response(message["id"].text(), [usage("input_tokens"), usage("output_tokens"), cache]);
    if !is_main_thread {
        return content(line).into_iter().map(TranscriptEntry::of_sub_agent).collect();
    }
    let attachment = &line["attachment"];
    match (kind, line.get("subtype").unwrap_or_else(|| &attachment["type"]).text()) {
        ("user", _) if line["isMeta"] == true || line["isCompactSummary"] == true => return Vec::new(),
        ("user", _) => apply_user_line(thread, line),
        ("assistant", _) => apply_assistant_line(thread, line, is_new_response),
        ("system", "turn_duration") | ("attachment", "max_turns_reached" | "hook_stopped_continuation") => {
            thread.end_turn(None)
        }
        ("system", "compact_boundary") => {
            return vec![TranscriptEntry::note("The conversation was compacted.")];
        }
        ("attachment", "queued_command") => return vec![user_entry(&attachment["prompt"].content_text())],
        ("ai-title", _) => thread.title = readable::sanitize(&readable::one_line(line["aiTitle"].text()), 80),
        ("cost-state", _) => {
            let models = line["modelUsage"].as_object().into_iter().flatten();
            thread.set_reported_total(models.fold([0; 3], |sum, (_, model)| {
                let cache = model["cacheReadInputTokens"].count() + model["cacheCreationInputTokens"].count();
                add_increase(
                    sum,
                    [0; 3],
                    [model["inputTokens"].count(), model["outputTokens"].count(), cache],
                )
            }));
        }
        _ => {}
    }
    content(line)
}

fn apply_user_line(thread: &mut Thread, line: &Value) {
    let content = &line["message"]["content"];
    let last = content.list().iter().rev().find_map(|block| block["text"].as_str());
    let Some(text) = content.as_str().or(last) else { return };
    if text.starts_with(INTERRUPTED) {
        thread.end_turn(None);
    } else if line["turnOrigin"].is_string()
        || !["<command-", "<local-", "<bash-"].iter().any(|tag| text.starts_with(tag))
    {
        thread.begin_turn();
    }
}

fn apply_assistant_line(thread: &mut Thread, line: &Value, is_new_response: bool) {
    let message = &line["message"];
    if line["isApiErrorMessage"] == true {
        thread.end_turn(Some(&message["content"].content_text()));
    } else if message["model"] != SYNTHETIC {
        thread.model = line["requestedModel"].name().or_else(|| message["model"].name());
        // A hook or a slash command can start a turn without a message from the user.
        if is_new_response {
            thread.begin_turn();
        }
        // Each content block has its own line, and all carry the stop reason of the whole response. The text block comes after the
        // thinking, so it ends the turn.
        let has_text = message["content"].list().iter().any(|block| block["type"] == "text");
        if has_text && matches!(message["stop_reason"].text(), "end_turn" | "stop_sequence" | "refusal") {
            thread.end_turn(None);
        }
    }
}

/// The readable entries of a message. Messages have the same form in the transcript and in Claude Code's JSON output.
pub(super) fn content(line: &Value) -> Vec<TranscriptEntry> {
    // Lines of other types may repeat a message.
    if !matches!(line["type"].text(), "user" | "assistant") {
        return Vec::new();
    }
    let message = &line["message"];
    let text_entry = |text: &str| match message["role"].text() {
        "user" => user_entry(text),
        _ if message["model"] == SYNTHETIC => TranscriptEntry::note(text),
        _ => TranscriptEntry::new("agent", text),
    };
    let blocks = message["content"].list().iter().filter_map(|block| match block["type"].text() {
        "text" => Some(text_entry(block["text"].text())),
        "tool_use" => Some(TranscriptEntry::new(
            "tool",
            &readable::describe_call(block["name"].text(), &block["input"]),
        )),
        "tool_result" => Some(TranscriptEntry::new("result", &block["content"].content_text())),
        _ => None,
    });
    message["content"].as_str().map(text_entry).into_iter().chain(blocks).collect()
}

/// The entry for a message with the role `apply_user_line`. Claude Code generates many of these itself, and marks them with a tag.
fn user_entry(text: &str) -> TranscriptEntry {
    let inside = |tag: &str| {
        let rest = text.split_once(&format!("<{tag}>")).map_or("", |(_, rest)| rest);
        rest.split_once(&format!("</{tag}>")).map_or(rest, |(inner, _)| inner)
    };
    match text.strip_prefix('<').and_then(|rest| rest.split('>').next()) {
        Some("command-name" | "command-message") => {
            TranscriptEntry::new("person", &format!("{} {}", inside("command-name"), inside("command-args")))
        }
        Some("bash-input") => TranscriptEntry::new("person", &format!("!{}", inside("bash-input"))),
        Some(tag @ ("bash-stdout" | "local-command-stdout" | "local-command-stderr")) => {
            TranscriptEntry::new("result", inside(tag))
        }
        Some("task-notification") => TranscriptEntry::note(inside("summary")),
        Some("system-reminder") => TranscriptEntry::note(""),
        _ if text.starts_with(INTERRUPTED) => TranscriptEntry::note("Interrupted."),
        _ => TranscriptEntry::new("person", text),
    }
}
