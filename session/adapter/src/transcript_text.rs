//! Turns the JSON of coding agents into text for people: the entries of a conversation, and short summaries of them.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The length limit, in bytes, for texts that are shown in brief: tool calls, their results, notes and one-line summaries.
const SHORT_TEXT_BYTES: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TranscriptEntry {
    /// The kind of entry: a message from the `person` or from the coding `agent`, a `tool` call, a tool's `result`, or a `note`.
    pub role: String,
    /// Contains no control characters except line breaks and tabs.
    pub text: String,
}

impl TranscriptEntry {
    pub(crate) fn new(role: &str, text: &str) -> TranscriptEntry {
        let max_bytes = if matches!(role, "person" | "agent") { usize::MAX } else { SHORT_TEXT_BYTES };
        TranscriptEntry { role: role.to_owned(), text: sanitize(text, max_bytes) }
    }

    /// The entry that a transcript shows for a person's message.
    pub fn person(text: &str) -> TranscriptEntry {
        TranscriptEntry::new("person", text)
    }

    pub(crate) fn note(text: &str) -> TranscriptEntry {
        TranscriptEntry::new("note", text)
    }

    /// Adapts an entry from the conversation of a sub-agent, a helper that the coding agent has started. Messages to and from a
    /// sub-agent become notes, because only the main coding agent talks with the user.
    pub(crate) fn into_sub_agent_entry(self) -> TranscriptEntry {
        match self.role.as_str() {
            "person" => TranscriptEntry::note(&format!("To a sub-agent: {}", self.text)),
            "agent" => TranscriptEntry::note(&format!("Sub-agent: {}", self.text)),
            _ => self,
        }
    }
}

/// Formats the entry as plain text, for sessions that run without the coding agent's own terminal interface.
impl fmt::Display for TranscriptEntry {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (prefix, line_break) = match self.role.as_str() {
            "person" => ("> ", "\n> "),
            "tool" => ("* ", "\n  "),
            "result" => ("  | ", "\n  | "),
            "note" => ("-- ", "\n   "),
            _ => ("", "\n"),
        };
        write!(f, "{prefix}{}", self.text.replace('\n', line_break))
    }
}

/// Trims the text, removes terminal control sequences, and truncates it to about `max_bytes`.
pub(crate) fn sanitize(text: &str, max_bytes: usize) -> String {
    let (mut clean, mut rest) = (String::new(), text.trim().chars());
    while let Some(c) = rest.next() {
        if clean.len() >= max_bytes {
            clean.push('…');
            break;
        } else if c == '\x1b' && rest.as_str().starts_with('[') {
            // Skip the parameters of the escape sequence, and the final `m` if it sets colours or attributes.
            let after_parameters =
                rest.as_str()[1..].trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
            rest = after_parameters.strip_prefix('m').unwrap_or(after_parameters).chars();
        } else if !c.is_control() || matches!(c, '\n' | '\t') {
            clean.push(c);
        }
    }
    clean
}

/// Sanitizes the text, truncates it to about [`SHORT_TEXT_BYTES`], and joins its lines.
pub(crate) fn one_line(text: &str) -> String {
    sanitize(text, SHORT_TEXT_BYTES).replace(['\n', '\t'], " ")
}

/// Like [`one_line`], with room for a provider's message and for advice.
pub(crate) fn error_line(text: &str) -> String {
    sanitize(text, 2 * SHORT_TEXT_BYTES).replace(['\n', '\t'], " ")
}

pub(crate) fn last_sentence(text: &str) -> String {
    let line = text.lines().rfind(|line| line.contains(char::is_alphanumeric)).unwrap_or("").trim();
    // The rest of the line after each possible end of a sentence.
    let tails =
        [". ", "! ", "? "].into_iter().flat_map(|end| line.match_indices(end)).map(|(at, _)| &line[at + 2..]);
    one_line(
        tails
            .filter(|rest| rest.starts_with(char::is_uppercase))
            .min_by_key(|rest| rest.len())
            .unwrap_or(line),
    )
}

/// Describes a tool call by the tool's name and the most informative part of its input.
pub(crate) fn describe_call(name: &str, input: &Value) -> String {
    // JSON pointers, in order of preference. The empty pointer selects the whole input.
    let pointers = [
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
    match pointers.iter().find_map(|pointer| input.pointer(pointer)?.as_str()) {
        Some(text) => format!("{name}: {text}"),
        None if input.as_object().is_none_or(|fields| fields.is_empty()) => name.to_owned(),
        None => format!("{name}: {input}"),
    }
}

/// Accessors for JSON from another program. They return an empty value if a field is missing or has another type.
pub(crate) trait LenientJson {
    fn text(&self) -> &str;
    fn list(&self) -> &[Value];
    fn as_count(&self) -> u64;
    /// Returns the value if it is a string. The APIs of language models also give text as content blocks (JSON objects, or an
    /// array of them). For those, returns the joined text of the blocks.
    fn content_text(&self) -> String;
    /// A non-empty string reduced to one line, for an id or the name of a model.
    fn as_identifier(&self) -> Option<String>;
}

impl LenientJson for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or("")
    }

    fn list(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    /// The number is capped, so that the sum of a few cannot overflow.
    fn as_count(&self) -> u64 {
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

    fn as_identifier(&self) -> Option<String> {
        Some(one_line(self.text())).filter(|name| !name.is_empty())
    }
}
