//! What a line of a transcript says about tool calls beyond their short entries: the whole text, and the edits of files. It is
//! read from the stored line when somebody looks, so it takes no room in the journal.

use serde_json::Value;

use crate::Kind;
use crate::transcript_text::{self, TranscriptEntry};

/// The length limit of a call's or a result's text.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// A tool call, or its result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ToolDetails {
    /// The entry that [`crate::Reader::read`] returns for it.
    pub entry: TranscriptEntry,
    /// The same for a call and its result.
    pub call_id: String,
    /// Longer than the entry's. It ends with `…` if it is cut too.
    pub text: String,
    pub has_failed: bool,
    /// Those of a call are what it asks for, and those of a result what was done.
    pub edits: Vec<Edit>,
}

/// A change of one file: either `patch`, or the text `before` and `after`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Edit {
    pub path: String,
    /// The hunks of a unified diff.
    pub patch: String,
    pub before: String,
    pub after: String,
}

impl ToolDetails {
    pub(crate) fn new(role: &str, call_id: &str, text: &str) -> Self {
        Self {
            entry: TranscriptEntry::new(role, text),
            call_id: transcript_text::one_line(call_id),
            text: transcript_text::sanitize(text, TEXT_BYTES_MAX),
            ..Self::default()
        }
    }
}

impl Kind {
    /// The tool calls and results in one line of a transcript, in their order.
    pub fn tool_details(self, line: &str) -> Vec<ToolDetails> {
        serde_json::from_str::<Value>(line).map(|line| self.adapter().tool_details(&line)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Reader;

    /// Also checks that they belong to the entries that the reader finds.
    fn details(kind: Kind, line: &Value) -> Vec<ToolDetails> {
        let details = kind.tool_details(&line.to_string());
        let entries = Vec::from_iter(details.iter().map(|details| details.entry.clone()));
        assert_eq!(entries, Reader::new(kind).read("file", line.to_string().as_bytes()));
        details
    }

    fn edit(path: &str, patch: &str, before: &str, after: &str) -> Edit {
        Edit { path: path.into(), patch: patch.into(), before: before.into(), after: after.into() }
    }

    #[test]
    fn claude_codes_calls_have_the_edits_that_they_ask_for() {
        let call = |name, input| json!({"type": "tool_use", "id": name, "name": name, "input": input});
        let content = [
            call("Edit", json!({"file_path": "a", "old_string": " x", "new_string": " y"})),
            call("Write", json!({"file_path": "b", "content": "new\n"})),
            call("MultiEdit", json!({"file_path": "c", "edits": [{"old_string": "1", "new_string": "2"}]})),
            call("Other", json!({"file_path": "d", "content": "no edit"})),
        ];
        let line = json!({"type": "assistant", "message": {"role": "assistant", "content": content}});
        let edits = Vec::from_iter(details(Kind::Claude, &line).into_iter().flat_map(|call| call.edits));
        assert_eq!(edits, [edit("a", "", " x", " y"), edit("b", "", "", "new\n"), edit("c", "", "1", "2")]);
    }

    #[test]
    fn claude_codes_results_have_their_whole_text_and_what_was_done() {
        let text = "long ".repeat(100) + "end";
        let result = json!({"type": "tool_result", "tool_use_id": "one", "is_error": true, "content": text});
        let hunk = json!({"oldStart": 7, "oldLines": 1, "newStart": 8, "newLines": 1, "lines": ["-x", "+y"]});
        let line = json!({
            "type": "user",
            "message": {"role": "user", "content": [result]},
            "toolUseResult": {"filePath": "a", "structuredPatch": [hunk]},
        });
        let result = details(Kind::Claude, &line).remove(0);
        assert_eq!((result.call_id.as_str(), result.text, result.has_failed), ("one", text, true));
        assert_eq!(result.edits, [edit("a", "@@ -7,1 +8,1 @@\n-x\n+y\n", "", "")]);
    }

    #[test]
    fn codexs_items_have_their_edits_and_failures() {
        let line = |item| json!({"type": "event_msg", "payload": {"type": "item_completed", "item": item}});
        let changes = json!({
            "a": {"type": "add", "content": "new\n"},
            "b": {"type": "delete", "content": "old\n"},
            "c": {"type": "update", "unified_diff": "@@ -1 +1 @@\n-x\n+y\n"},
        });
        let call = details(Kind::Codex, &line(json!({"type": "FileChange", "changes": changes}))).remove(0);
        let patched = edit("c", "@@ -1 +1 @@\n-x\n+y\n", "", "");
        assert_eq!(call.edits, [edit("a", "", "", "new\n"), edit("b", "", "old\n", ""), patched]);

        let command = json!({"type": "CommandExecution", "command": "make", "aggregated_output": "no", "status": "failed"});
        let both = details(Kind::Codex, &line(command));
        assert_eq!(
            Vec::from_iter(both.iter().map(|it| (&*it.text, it.has_failed))),
            [("Shell: make", true), ("no", true)]
        );
    }
}
