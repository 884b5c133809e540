//! Finds the [`ToolDetails`] in a line of Claude Code's transcripts.

use serde_json::Value;

use crate::transcript_text::{self, LenientJson};
use crate::{Edit, ToolDetails};

pub(super) fn of_line(line: &Value) -> Vec<ToolDetails> {
    let of_block = |block: &Value| match block["type"].text() {
        "tool_use" => {
            let (name, input) = (block["name"].text(), &block["input"]);
            let call =
                ToolDetails::new("tool", block["id"].text(), &transcript_text::describe_call(name, input));
            Some(ToolDetails { edits: requested_edits(name, input), ..call })
        }
        "tool_result" => Some(ToolDetails {
            has_failed: block["is_error"] == true,
            edits: Vec::from_iter(applied_edit(&line["toolUseResult"])),
            ..ToolDetails::new("result", block["tool_use_id"].text(), &block["content"].content_text())
        }),
        _ => None,
    };
    line["message"]["content"].list().iter().filter_map(of_block).collect()
}

fn requested_edits(tool: &str, input: &Value) -> Vec<Edit> {
    let edit = |before: &Value, after: &Value| Edit {
        path: input["file_path"].text().into(),
        before: before.text().into(),
        after: after.text().into(),
        ..Edit::default()
    };
    let replacement = |part: &Value| edit(&part["old_string"], &part["new_string"]);
    match tool {
        "Write" => vec![edit(&Value::Null, &input["content"])],
        "Edit" => vec![replacement(input)],
        "MultiEdit" => input["edits"].list().iter().map(replacement).collect(),
        _ => Vec::new(),
    }
}

/// Unlike the call, the result has the numbers of the lines, and the lines around them. A new file has no hunks.
fn applied_edit(result: &Value) -> Option<Edit> {
    let mut patch = String::new();
    for hunk in result["structuredPatch"].list() {
        let [from, old, to, new] =
            ["oldStart", "oldLines", "newStart", "newLines"].map(|name| hunk[name].as_count());
        patch += &format!("@@ -{from},{old} +{to},{new} @@\n");
        patch.extend(hunk["lines"].list().iter().flat_map(|line| [line.text(), "\n"]));
    }
    (!patch.is_empty()).then(|| Edit { path: result["filePath"].text().into(), patch, ..Edit::default() })
}
