//! The lines of Claude Code's transcripts.

use serde_json::Value;

use crate::reader::{Thread, grown};
use crate::said::{self, Loose, TranscriptEntry};

/// The model of messages that the program makes up itself.
const SYNTHETIC: &str = "<synthetic>";
const INTERRUPTED: &str = "[Request interrupted";

pub(super) fn read(thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
    let (kind, message) = (line["type"].text(), &line["message"]);
    let main = line["isSidechain"] != true;
    if main && matches!(kind, "user" | "assistant") {
        thread.id = line["sessionId"].name();
        thread.cwd = said::cut(line["cwd"].text(), 4096);
    }
    let usage = |name: &str| message["usage"][name].count();
    let cache = usage("cache_read_input_tokens") + usage("cache_creation_input_tokens");
    let new = kind == "assistant"
        && thread.count(message["id"].text(), [usage("input_tokens"), usage("output_tokens"), cache]);
    if !main {
        return content(line).into_iter().map(TranscriptEntry::of_sub_agent).collect();
    }
    let attachment = &line["attachment"];
    match (kind, line.get("subtype").unwrap_or_else(|| &attachment["type"]).text()) {
        ("user", _) if line["isMeta"] == true || line["isCompactSummary"] == true => return Vec::new(),
        ("user", _) => user(thread, line),
        ("assistant", _) => assistant(thread, line, new),
        ("system", "turn_duration") | ("attachment", "max_turns_reached" | "hook_stopped_continuation") => {
            thread.end_turn(None)
        }
        ("system", "compact_boundary") => {
            return vec![TranscriptEntry::note("The conversation was compacted.")];
        }
        ("attachment", "queued_command") => return vec![typed(&attachment["prompt"].prose())],
        ("ai-title", _) => thread.title = said::cut(&said::one_line(line["aiTitle"].text()), 80),
        ("cost-state", _) => {
            let models = line["modelUsage"].as_object().into_iter().flatten();
            thread.report(models.fold([0; 3], |sum, (_, of)| {
                let cache = of["cacheReadInputTokens"].count() + of["cacheCreationInputTokens"].count();
                grown(sum, [0; 3], [of["inputTokens"].count(), of["outputTokens"].count(), cache])
            }));
        }
        _ => {}
    }
    content(line)
}

fn user(thread: &mut Thread, line: &Value) {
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

fn assistant(thread: &mut Thread, line: &Value, new: bool) {
    let message = &line["message"];
    if line["isApiErrorMessage"] == true {
        thread.end_turn(Some(&message["content"].prose()));
    } else if message["model"] != SYNTHETIC {
        thread.model = line["requestedModel"].name().or_else(|| message["model"].name());
        // A hook or a command can make the model speak without a message.
        if new {
            thread.begin_turn();
        }
        // Each block is a line with the reason of the whole answer, and the words come after the thinking.
        let spoken = message["content"].list().iter().any(|block| block["type"] == "text");
        if spoken && matches!(message["stop_reason"].text(), "end_turn" | "stop_sequence" | "refusal") {
            thread.end_turn(None);
        }
    }
}

/// What a message says. Transcript and stream have the same form.
pub(super) fn content(line: &Value) -> Vec<TranscriptEntry> {
    // The records of requests repeat messages.
    if !matches!(line["type"].text(), "user" | "assistant") {
        return Vec::new();
    }
    let message = &line["message"];
    let spoken = |text: &str| match message["role"].text() {
        "user" => typed(text),
        _ if message["model"] == SYNTHETIC => TranscriptEntry::note(text),
        _ => TranscriptEntry::new("agent", text),
    };
    let blocks = message["content"].list().iter().filter_map(|block| match block["type"].text() {
        "text" => Some(spoken(block["text"].text())),
        "tool_use" => Some(TranscriptEntry::new("tool", &said::call(block["name"].text(), &block["input"]))),
        "tool_result" => Some(TranscriptEntry::new("result", &block["content"].prose())),
        _ => None,
    });
    message["content"].as_str().map(spoken).into_iter().chain(blocks).collect()
}

/// Much that stands in the person's place is the program's.
fn typed(text: &str) -> TranscriptEntry {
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
