//! The entries of a conversation in human-readable form.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Length limit for a tool call, a result, an error or a sentence, in bytes.
const SHORT: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TranscriptEntry {
    /// `person`, `agent`, `tool`, `result` or `note`.
    pub role: String,
    /// Has no control characters but line ends and tabs.
    pub text: String,
}

impl TranscriptEntry {
    pub(crate) fn new(role: &str, text: &str) -> TranscriptEntry {
        let most = if matches!(role, "person" | "agent") { usize::MAX } else { SHORT };
        TranscriptEntry { role: role.to_owned(), text: cut(text, most) }
    }

    pub(crate) fn note(text: &str) -> TranscriptEntry {
        TranscriptEntry::new("note", text)
    }

    /// Only the main thread speaks with the person.
    pub(crate) fn of_sub_agent(self) -> TranscriptEntry {
        match self.role.as_str() {
            "person" => TranscriptEntry::note(&format!("To a sub-agent: {}", self.text)),
            "agent" => TranscriptEntry::note(&format!("Sub-agent: {}", self.text)),
            _ => self,
        }
    }
}

/// As tasks and chats print it.
impl fmt::Display for TranscriptEntry {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (first, further) = match self.role.as_str() {
            "person" => ("> ", "\n> "),
            "tool" => ("* ", "\n  "),
            "result" => ("  | ", "\n  | "),
            "note" => ("-- ", "\n   "),
            _ => ("", "\n"),
        };
        write!(f, "{first}{}", self.text.replace('\n', further))
    }
}

/// At most about `most` bytes, and no terminal control sequences.
pub(crate) fn cut(text: &str, most: usize) -> String {
    let (mut kept, mut rest) = (String::new(), text.trim().chars());
    while let Some(c) = rest.next() {
        if kept.len() >= most {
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
    cut(text, SHORT).replace(['\n', '\t'], " ")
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

/// A tool with the most informative part of its input.
pub(crate) fn call(name: &str, input: &Value) -> String {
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

/// Reads JSON of another program, in which anything may be missing.
pub(crate) trait Loose {
    fn text(&self) -> &str;
    fn list(&self) -> &[Value];
    fn count(&self) -> u64;
    /// A string, or the texts of blocks of content.
    fn prose(&self) -> String;
    /// An id or a model.
    fn name(&self) -> Option<String>;
}

impl Loose for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or("")
    }

    fn list(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    /// Small enough that sums of a few cannot overflow.
    fn count(&self) -> u64 {
        self.as_f64().map_or(0, |number| number as u64).min(1 << 53)
    }

    fn prose(&self) -> String {
        match self {
            Value::Array(blocks) => blocks.iter().map(Loose::prose).collect::<Vec<_>>().join("\n"),
            Value::Object(block) => block.get("text").unwrap_or_else(|| &self["content"]).prose(),
            other => other.text().to_owned(),
        }
    }

    fn name(&self) -> Option<String> {
        Some(one_line(self.text())).filter(|name| !name.is_empty())
    }
}
