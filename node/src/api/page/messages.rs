//! Makes the messages of a conversation from the records of a journal. There, a line of the coding agent's transcript is followed
//! by the short messages that were found in it. The line has their details.

use stratavore_adapter::{Edit, Kind, ToolDetails};
use stratavore_journal::Record;
use stratavore_proto::v1::{ConversationMessage, FileEdit};

/// The limit on a message's text, and on all its edits together.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
const PATH_BYTES_MAX: usize = 512;
/// Further files are still named in the call's text.
const EDITS_MAX: usize = 200;

pub(super) struct Messages {
    kind: Kind,
    /// The line that the next messages come from.
    line: Option<String>,
    /// Those of its details that no message has taken yet. Most lines have none, so it is parsed only when they are needed.
    details: Option<Vec<ToolDetails>>,
}

impl Messages {
    pub(super) const fn new(kind: Kind) -> Self {
        Self { kind, line: None, details: None }
    }

    pub(super) const fn is_within_line(&self) -> bool {
        self.line.is_some()
    }

    pub(super) fn read(&mut self, record: Record, turn: u32) -> Option<ConversationMessage> {
        let (role, mut text) = match record {
            Record::Said { role, text } => (role, text),
            other => {
                self.line = if let Record::Line { text, .. } = other { Some(text) } else { None };
                self.details = None;
                return None;
            }
        };
        if let Some(ToolDetails { call_id, text, has_failed: failed, edits, .. }) =
            self.take_details(&role, &text)
        {
            let edits = limited(edits);
            return Some(ConversationMessage {
                turn,
                role,
                text,
                call_id,
                failed,
                edits,
                ..Default::default()
            });
        }
        let truncated = cut(&mut text, MESSAGE_BYTES_MAX);
        Some(ConversationMessage { turn, role, text, truncated, ..Default::default() })
    }

    fn take_details(&mut self, role: &str, text: &str) -> Option<ToolDetails> {
        let line =
            self.line.as_ref().filter(|_| self.kind != Kind::Command && matches!(role, "tool" | "result"))?;
        let details = self.details.get_or_insert_with(|| self.kind.tool_details(line));
        let at = details.iter().position(|it| it.entry.role == role && it.entry.text == text)?;
        Some(details.remove(at))
    }
}

/// Returns whether the text was longer.
fn cut(text: &mut String, bytes: usize) -> bool {
    let is_longer = text.len() > bytes;
    text.truncate(text.floor_char_boundary(bytes));
    is_longer
}

fn limited(edits: Vec<Edit>) -> Vec<FileEdit> {
    let (count, mut room) = (edits.len(), MESSAGE_BYTES_MAX);
    let limit = |(at, Edit { mut path, mut patch, mut before, mut after })| {
        cut(&mut path, PATH_BYTES_MAX);
        // Both sides get the same room, so that what is left of them can be compared.
        let share = if before.is_empty() || after.is_empty() { room } else { room / 2 };
        let were_cut = [&mut patch, &mut before, &mut after].map(|text| cut(text, share));
        room = room.saturating_sub(patch.len() + before.len() + after.len());
        let truncated = were_cut.contains(&true) || (at + 1 == EDITS_MAX && count > EDITS_MAX);
        FileEdit { path, patch, before, after, truncated }
    };
    edits.into_iter().take(EDITS_MAX).enumerate().map(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_share_one_limit_and_say_that_they_are_cut() {
        let written = |bytes: usize| Edit { after: "ü".repeat(bytes / 2), ..Edit::default() };
        let edits = limited(vec![written(60 << 10), written(60 << 10), written(2)]);
        let sizes = Vec::from_iter(edits.iter().map(|edit| (edit.after.len(), edit.truncated)));
        assert_eq!(sizes, [(60 << 10, false), (4 << 10, true), (0, true)]);
    }
}
