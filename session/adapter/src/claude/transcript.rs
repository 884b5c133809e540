//! Parses the lines of Claude Code's transcripts. Each line is a JSON object. Parsing a line updates a [`Thread`], which is the
//! state of one conversation. It also yields [`TranscriptEntry`] values, which hold the text that is shown to people.
//!
//! The accessors `text`, `list`, `as_count`, `as_identifier` and `content_text` come from [`LenientJson`]. They read a JSON
//! value, and return an empty result if it is missing or has another type.

use serde_json::Value;

use crate::failure::Symptom;
use crate::reader::{Thread, add_increase};
use crate::steps::CallEvent;
use crate::transcript_text::{self, LenientJson, TranscriptEntry};

/// The model name in messages that Claude Code generates itself.
const SYNTHETIC_MODEL: &str = "<synthetic>";
/// The start of the message that Claude Code writes when the user interrupts a turn.
pub(super) const INTERRUPTED_PREFIX: &str = "[Request interrupted";

/// How the result of an aborted call begins. The exit codes are those of SIGINT, SIGKILL and SIGTERM.
const ABORTED_PREFIXES: [&str; 5] =
    [INTERRUPTED_PREFIX, "The user doesn't want to", "Exit code 130", "Exit code 137", "Exit code 143"];

/// These tools change no file. Any other can, including those of MCP servers.
pub(super) const READ_ONLY_TOOLS: [&str; 10] = [
    "AskUserQuestion",
    "Glob",
    "Grep",
    "LS",
    "NotebookRead",
    "Read",
    "TodoWrite",
    "ToolSearch",
    "WebFetch",
    "WebSearch",
];

/// Applies one line to `thread`, and returns the entries to show for that line. Claude Code marks the lines of sub-agents with
/// `isSidechain`.
pub(super) fn apply_line(thread: &mut Thread, line: &Value) -> Vec<TranscriptEntry> {
    let (kind, message) = (line["type"].text(), &line["message"]);
    let is_main_thread = line["isSidechain"] != true;
    if is_main_thread && matches!(kind, "user" | "assistant") {
        thread.id = line["sessionId"].as_identifier();
        thread.cwd = transcript_text::sanitize(line["cwd"].text(), 4096);
    }
    let usage = |name: &str| message["usage"][name].as_count();
    let cache_tokens = usage("cache_read_input_tokens") + usage("cache_creation_input_tokens");
    // `count_response` adds the tokens of a response to the totals, and returns true for the first line of that response.
    let is_new_response = kind == "assistant"
        && thread.count_response(
            message["id"].text(),
            [
                usage("input_tokens"),
                usage("output_tokens"),
                cache_tokens,
                usage("cache_creation_input_tokens"),
            ],
        );
    if matches!(kind, "user" | "assistant") {
        thread.call_events.extend(call_events(line));
    }
    if !is_main_thread {
        return message_entries(line).into_iter().map(TranscriptEntry::into_sub_agent_entry).collect();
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
        ("ai-title", _) => {
            thread.title = transcript_text::sanitize(&transcript_text::one_line(line["aiTitle"].text()), 80)
        }
        ("cost-state", _) => {
            // This line holds Claude Code's own token totals for each model.
            let models = line["modelUsage"].as_object().into_iter().flatten();
            thread.set_reported_total(models.fold([0; 4], |sum, (_, model)| {
                let written = model["cacheCreationInputTokens"].as_count();
                let cache_tokens = model["cacheReadInputTokens"].as_count() + written;
                // `add_increase(sum, before, now)` adds `now - before` to `sum`, for each of the token counts.
                add_increase(
                    sum,
                    [0; 4],
                    [
                        model["inputTokens"].as_count(),
                        model["outputTokens"].as_count(),
                        cache_tokens,
                        written,
                    ],
                )
            }));
        }
        _ => {}
    }
    message_entries(line)
}

/// Whether Claude Code wrote this result because it was interrupted or its command was killed.
fn is_aborted(line: &Value, result: &Value) -> bool {
    let text = result["content"].content_text();
    result["is_error"] == true
        && (line["toolCallEnded"].text().starts_with("stopped")
            || ABORTED_PREFIXES.iter().any(|prefix| text.starts_with(prefix)))
}

fn call_events(line: &Value) -> Vec<CallEvent> {
    let content = &line["message"]["content"];
    // A user can run a command with `!`.
    let typed = content.as_str().and_then(|text| match text.strip_prefix('<')?.split('>').next()? {
        "bash-input" => Some(CallEvent::began("!", &user_entry(text).text)),
        "bash-stdout" | "bash-stderr" => Some(CallEvent::ended("!")),
        _ => None,
    });
    let of_block = |block: &Value| match (block["type"].text(), block["name"].text()) {
        ("tool_use", name) if !READ_ONLY_TOOLS.contains(&name) => {
            Some(CallEvent::began(block["id"].text(), &transcript_text::describe_call(name, &block["input"])))
        }
        ("tool_result", _) if is_aborted(line, block) => {
            Some(CallEvent::aborted(block["tool_use_id"].text()))
        }
        ("tool_result", _) => Some(CallEvent::ended(block["tool_use_id"].text())),
        _ => None,
    };
    content.list().iter().filter_map(of_block).chain(typed).collect()
}

fn apply_user_line(thread: &mut Thread, line: &Value) {
    let content = &line["message"]["content"];
    let last_text = content.list().iter().rev().find_map(|block| block["text"].as_str());
    let Some(text) = content.as_str().or(last_text) else { return };
    // An ordinary message begins a turn. A line that starts with one of the tags below belongs to a slash command or a shell
    // command. It begins a turn only if Claude Code has marked it with the field `turnOrigin`.
    if text.starts_with(INTERRUPTED_PREFIX) {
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
        thread.symptom = Symptom::from_claude(line);
    } else if message["model"] != SYNTHETIC_MODEL {
        thread.model = line["requestedModel"].as_identifier().or_else(|| message["model"].as_identifier());
        // A hook or a slash command can start a turn without a message from the user.
        if is_new_response {
            thread.begin_turn();
        }
        // Each content block has its own line, and every line carries the stop reason of the whole response. The text block
        // follows the thinking blocks, so only the line with the text block ends the turn.
        let has_text = message["content"].list().iter().any(|block| block["type"] == "text");
        if has_text && matches!(message["stop_reason"].text(), "end_turn" | "stop_sequence" | "refusal") {
            thread.end_turn(None);
        }
    }
}

/// Returns the entries to show for a message. This also works for Claude Code's JSON output, whose messages have the same form.
pub(super) fn message_entries(line: &Value) -> Vec<TranscriptEntry> {
    // Lines of other types are skipped, because they can repeat a message.
    if !matches!(line["type"].text(), "user" | "assistant") {
        return Vec::new();
    }
    let message = &line["message"];
    let text_entry = |text: &str| match message["role"].text() {
        "user" => user_entry(text),
        _ if message["model"] == SYNTHETIC_MODEL => TranscriptEntry::note(text),
        _ => TranscriptEntry::new("agent", text),
    };
    let blocks = message["content"].list().iter().filter_map(|block| match block["type"].text() {
        "text" => Some(text_entry(block["text"].text())),
        "tool_use" => Some(TranscriptEntry::new(
            "tool",
            &transcript_text::describe_call(block["name"].text(), &block["input"]),
        )),
        "tool_result" => Some(TranscriptEntry::new("result", &block["content"].content_text())),
        _ => None,
    });
    message["content"].as_str().map(text_entry).into_iter().chain(blocks).collect()
}

/// The entry for a message with the role `user`. Claude Code generates many such messages itself, and marks them with an XML-like
/// tag.
fn user_entry(text: &str) -> TranscriptEntry {
    let tag_content = |tag: &str| tag_content(text, tag);
    match text.strip_prefix('<').and_then(|rest| rest.split('>').next()) {
        Some("command-name" | "command-message") => TranscriptEntry::new(
            "person",
            &format!("{} {}", tag_content("command-name"), tag_content("command-args")),
        ),
        Some("bash-input") => TranscriptEntry::new("person", &format!("!{}", tag_content("bash-input"))),
        Some(tag @ ("bash-stdout" | "local-command-stdout" | "local-command-stderr")) => {
            TranscriptEntry::new("result", tag_content(tag))
        }
        Some("task-notification") => TranscriptEntry::note(tag_content("summary")),
        // An entry with empty text is not shown.
        Some("system-reminder") => TranscriptEntry::note(""),
        _ if text.starts_with(INTERRUPTED_PREFIX) => TranscriptEntry::note("Interrupted."),
        _ => TranscriptEntry::new("person", text),
    }
}

pub(super) fn tag_content<'a>(text: &'a str, tag: &str) -> &'a str {
    let rest = text.split_once(&format!("<{tag}>")).map_or("", |(_, rest)| rest);
    rest.split_once(&format!("</{tag}>")).map_or(rest, |(inner, _)| inner)
}
