//! Turns the JSON of agent programs into text for people: the entries of a conversation, and short summaries of them.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Length limit for a tool call, a result, an error or a sentence, in bytes.
const SHORT_TEXT_BYTES: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TranscriptEntry {
    /// `person`, `agent`, `tool`, `result` or `note`.
    pub role: String,
    /// Contains no control characters except line breaks and tabs.
    pub text: String,
}

impl TranscriptEntry {
    pub(crate) fn new(role: &str, text: &str) -> TranscriptEntry {
        let max_bytes = if matches!(role, "person" | "agent") { usize::MAX } else { SHORT_TEXT_BYTES };
        TranscriptEntry { role: role.to_owned(), text: sanitize(text, max_bytes) }
    }

    pub(crate) fn note(text: &str) -> TranscriptEntry {
        TranscriptEntry::new("note", text)
    }

    /// Turns a message to or from a sub-agent into a note, because only the main agent talks with the user.
    pub(crate) fn of_sub_agent(self) -> TranscriptEntry {
        match self.role.as_str() {
            "person" => TranscriptEntry::note(&format!("To a sub-agent: {}", self.text)),
            "agent" => TranscriptEntry::note(&format!("Sub-agent: {}", self.text)),
            _ => self,
        }
    }
}

/// Formats the entry as tasks and chats print it.
impl fmt::Display for TranscriptEntry {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (first, continuation) = match self.role.as_str() {
            "person" => ("> ", "\n> "),
            "tool" => ("* ", "\n  "),
            "result" => ("  | ", "\n  | "),
            "note" => ("-- ", "\n   "),
            _ => ("", "\n"),
        };
        write!(f, "{first}{}", self.text.replace('\n', continuation))
    }
}

/// Trims the text, removes terminal control sequences, and truncates it to about `max_bytes`.
pub(crate) fn sanitize(text: &str, max_bytes: usize) -> String {
    let (mut kept, mut rest) = (String::new(), text.trim().chars());
    while let Some(c) = rest.next() {
        if kept.len() >= max_bytes {
            kept.push('…');
            break;
        } else if c == '\x1b' && rest.as_str().starts_with('[') {
            let after = rest.as_str()[1..].trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
            rest = after.strip_prefix('m').unwrap_or(after).chars();
        } else if !c.is_control() || matches!(c, '\n' | '\t') {
            kept.push(c);
        }
    }
    kept
}

pub(crate) fn one_line(text: &str) -> String {
    sanitize(text, SHORT_TEXT_BYTES).replace(['\n', '\t'], " ")
}

pub(crate) fn last_sentence(text: &str) -> String {
    let line = text.lines().rfind(|line| line.contains(char::is_alphanumeric)).unwrap_or("").trim();
    let starts =
        [". ", "! ", "? "].into_iter().flat_map(|end| line.match_indices(end)).map(|(at, _)| &line[at + 2..]);
    one_line(
        starts
            .filter(|rest| rest.starts_with(char::is_uppercase))
            .min_by_key(|rest| rest.len())
            .unwrap_or(line),
    )
}

/// Describes a tool call by the tool's name and the most informative part of its input.
pub(crate) fn describe_call(name: &str, input: &Value) -> String {
    let keys = [
        "/command",
        "/cmd",
        "/file_path",
        "/filePath",
        "/pattern",
        "/url",
        "/query",
        "/plan",
        "/prompt",
        "/questions/0/question",
        "",
    ];
    match keys.iter().find_map(|key| input.pointer(key)?.as_str()) {
        Some(text) => format!("{name}: {text}"),
        None if input.as_object().is_none_or(|all| all.is_empty()) => name.to_owned(),
        None => format!("{name}: {input}"),
    }
}

/// Accessors for JSON from another program. They return an empty value if a field is missing or has another type.
pub(crate) trait LenientJson {
    fn text(&self) -> &str;
    fn list(&self) -> &[Value];
    fn count(&self) -> u64;
    /// The value if it is a string. For content blocks, as the model APIs use them, the joined text of the blocks.
    fn content_text(&self) -> String;
    /// A non-empty string reduced to one line, for an id or the name of a model.
    fn name(&self) -> Option<String>;
}

impl LenientJson for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or("")
    }

    fn list(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    /// The number is capped, so that the sum of a few cannot overflow.
    fn count(&self) -> u64 {
        self.as_f64().map_or(0, |number| number as u64).min(1 << 53)
    }

    fn content_text(&self) -> String {
        match self {
            Value::Array(blocks) => {
                blocks.iter().map(LenientJson::content_text).collect::<Vec<_>>().join("\n")
            }
            Value::Object(block) => block.get("text").unwrap_or_else(|| &self["content"]).content_text(),
            other => other.text().to_owned(),
        }
    }

    fn name(&self) -> Option<String> {
        Some(one_line(self.text())).filter(|name| !name.is_empty())
    }
}
