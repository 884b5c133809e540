//! The records of a journal: one line of JSON each.

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::Checkpoint;

/// A place in the journals of one scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Point {
    pub epoch: u64,
    pub offset: u64,
}

/// A record.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    Begin(Box<Begin>),
    /// A line of one of the program's transcripts; `end` is the length of the host's file after it.
    Line {
        file: String,
        end: u64,
        text: String,
    },
    /// What a line means for a reader.
    Said {
        role: String,
        text: String,
    },
    /// This many turns have ended.
    Turn(u32),
    Checkpoint(Box<Mark>),
    Totals(Totals),
    /// The program has ended and all its lines precede this record; `cut` if it was stopped within a turn.
    End {
        cut: bool,
        by_itself: bool,
    },
}

/// The first record. It has enough data to recreate the session's row.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Begin {
    /// S2: the conversation so far ends there.
    pub after: Option<Point>,
    pub at_ms: u64,
    pub created_at_ms: u64,
    pub host: String,
    pub runner: String,
    pub person: String,
    pub name: String,
    pub project: String,
    pub agent: String,
    pub needs: String,
    pub command: Vec<String>,
    pub env: Vec<(String, String)>,
    pub workdir: String,
    pub tty: bool,
    pub chat: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
}

/// S6: a checkpoint whose packs are stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Mark {
    /// Turns that had ended.
    pub turn: u32,
    pub why: Why,
    pub at_ms: u64,
    pub checkpoint: Checkpoint,
}

/// The reason for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Why {
    Start,
    /// Within a turn. Only the newest of these is kept.
    Work,
    Turn,
    Asked,
    BeforeRewind,
    End,
}

/// What a list shows of a session that has no row.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    pub at_ms: u64,
    pub own_id: String,
    pub title: String,
    pub turns: u32,
    pub last_sentence: String,
    pub input_tokens: u64,
    pub output_tokens: u64,
    pub cache_tokens: u64,
    pub files_changed: u32,
}

impl Record {
    /// Appends its line.
    pub fn write(&self, out: &mut Vec<u8>) {
        // Text and numbers always have a JSON form.
        out.extend(serde_json::to_vec(self).unwrap_or_default());
        out.push(b'\n');
    }

    /// None for a torn line, and for what a later version has written.
    #[must_use]
    pub fn read(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line.strip_suffix(b"\n")?).ok()
    }
}

/// The text of a line that searches look at.
#[must_use]
pub fn searchable(line: &[u8]) -> Option<String> {
    match line.starts_with(b"{\"said\"").then(|| serde_json::from_slice(line))? {
        Ok(Record::Said { text, .. }) => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_one_line_whatever_it_holds_and_no_part_of_it_is_one() {
        let text = "two\nlines \u{0} {\"end\":{\"cut\":true}}\n";
        let mut line = Vec::new();
        Record::Said { role: "agent".into(), text: text.into() }.write(&mut line);
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        assert_eq!(searchable(&line).as_deref(), Some(text));
        assert!(Record::read(&line).is_some());
        assert!((0..line.len()).all(|cut| Record::read(&line[..cut]).is_none()));
        assert!(Record::read(b"{\"of_a_later_version\":1}\n").is_none());
    }
}
