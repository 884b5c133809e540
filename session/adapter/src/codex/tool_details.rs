//! Finds the [`ToolDetails`] in a line of Codex's transcripts. One item has both a call and its result.

use serde_json::Value;

use super::transcript::{describe_item, result_of_item};
use crate::transcript_text::LenientJson;
use crate::{Edit, ToolDetails};

pub(super) fn of_line(line: &Value) -> Vec<ToolDetails> {
    let item = &line["payload"]["item"];
    let Some(call) = describe_item(item) else { return Vec::new() };
    let has_failed = matches!(item["status"].text(), "failed" | "declined");
    let details =
        |role, text: &str| ToolDetails { has_failed, ..ToolDetails::new(role, item["id"].text(), text) };
    let edits = item["changes"].as_object().into_iter().flatten().map(|(path, change)| edit(path, change));
    let result = result_of_item(item).map(|text| details("result", &text));
    [ToolDetails { edits: edits.collect(), ..details("tool", &call) }].into_iter().chain(result).collect()
}

fn edit(path: &str, change: &Value) -> Edit {
    let (edit, content) = (Edit { path: path.into(), ..Edit::default() }, change["content"].text().into());
    match change["type"].text() {
        "add" => Edit { after: content, ..edit },
        "delete" => Edit { before: content, ..edit },
        _ => Edit { patch: change["unified_diff"].text().into(), ..edit },
    }
}
