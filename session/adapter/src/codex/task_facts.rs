//! Finds the tool calls that Codex's own sandbox has blocked. Its transcript marks them only in their output.

use serde_json::Value;

use super::transcript::describe_tool_call;
use crate::TaskFacts;
use crate::transcript_text::LenientJson;

pub(super) fn apply_line(facts: &mut TaskFacts, line: &Value) {
    let payload = &line["payload"];
    let id = payload["call_id"].text();
    match (line["type"].text(), payload["type"].text()) {
        ("turn_context", _) => {
            facts.is_confined =
                matches!(payload["sandbox_policy"]["type"].text(), "read-only" | "workspace-write")
        }
        ("event_msg", "task_started") => facts.begin_request(),
        ("response_item", "function_call" | "custom_tool_call") => {
            facts.call(id, &describe_tool_call(payload))
        }
        ("response_item", "function_call_output" | "custom_tool_call_output") if facts.is_confined => {
            let output = &payload["output"];
            let last_line = output
                .list()
                .last()
                .map_or(output, |part| &part["text"])
                .text()
                .trim_end()
                .lines()
                .next_back()
                .unwrap_or_default();
            let is_edit = last_line.contains("patch rejected");
            if is_edit
                || last_line.to_lowercase().contains("read-only file system")
                || last_line.starts_with("bwrap: ")
            {
                facts.deny(&facts.description_of(id), is_edit);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_is_blocked_by_a_refused_patch_or_by_its_last_command() {
        let refused = "touch: cannot touch 'a': Read-only file system\n";
        for (policy, outputs, is_blocked) in [
            ("read-only", ["", refused], true),
            ("read-only", [refused, "fine"], false),
            ("workspace-write", ["patch rejected: writing outside of the project", "fine"], true),
            ("danger-full-access", ["", refused], false),
        ] {
            let mut facts = TaskFacts::default();
            apply_line(
                &mut facts,
                &json!({"type": "turn_context", "payload": {"sandbox_policy": {"type": policy}}}),
            );
            for text in outputs {
                for kind in ["custom_tool_call", "custom_tool_call_output"] {
                    apply_line(
                        &mut facts,
                        &json!({"type": "response_item", "payload": {"type": kind, "output": [{"text": text}]}}),
                    );
                }
            }
            assert_eq!(facts.was_blocked(), is_blocked, "{policy} {outputs:?}");
        }
    }
}
