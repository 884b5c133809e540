//! Finds the tool calls that Codex's own sandbox has blocked. Its transcript marks them only in their output.

use serde_json::Value;

use super::transcript::describe_tool_call;
use crate::TaskFacts;
use crate::transcript_text::LenientJson;

/// What common programs say if they cannot open a socket, in lower case.
const CONNECTION_ERRORS: [&str; 10] = [
    "could not resolve host",
    "temporary failure in name resolution",
    "temporary failure resolving",
    "eai_again",
    "couldn't connect to server",
    "could not connect to server",
    "connect eperm",
    "socket: operation not permitted",
    "urlopen error [errno 1]",
    "failed to establish a new connection",
];

pub(super) fn apply_line(facts: &mut TaskFacts, line: &Value) {
    let payload = &line["payload"];
    let id = payload["call_id"].text();
    match (line["type"].text(), payload["type"].text()) {
        ("turn_context", _) => {
            let policy = &payload["sandbox_policy"];
            facts.is_confined = matches!(policy["type"].text(), "read-only" | "workspace-write");
            facts.is_offline = policy["network_access"] != true;
        }
        ("event_msg", "task_started") => facts.begin_request(),
        ("response_item", "function_call" | "custom_tool_call") => {
            facts.call(id, &describe_tool_call(payload))
        }
        ("response_item", "function_call_output" | "custom_tool_call_output") if facts.is_confined => {
            let output = &payload["output"];
            let text = output.list().last().map_or(output, |part| &part["text"]).text();
            let last_line = text.trim_end().lines().next_back().unwrap_or_default();
            let is_edit = last_line.contains("patch rejected");
            if is_edit
                || last_line.to_lowercase().contains("read-only file system")
                || last_line.starts_with("bwrap: ")
                || (facts.is_offline && shows_failed_connection(text, last_line))
            {
                facts.deny(&facts.description_of(id), is_edit);
            }
        }
        _ => {}
    }
}

/// A command that has succeeded may only have printed a log with such words.
fn shows_failed_connection(output: &str, last_line: &str) -> bool {
    let code = output.lines().find_map(|line| line.strip_prefix("Process exited with code "));
    let searched = match code {
        Some("0") => return false,
        Some(_) => output.to_lowercase(),
        None => last_line.to_lowercase(),
    };
    CONNECTION_ERRORS.iter().any(|error| searched.contains(error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_connection_is_blocked_only_if_the_sandbox_allows_none() {
        let curl =
            "curl: (7) Failed to connect to 127.0.0.1 port 32825 after 0 ms: Couldn't connect to server\n";
        let node = "Error: connect EPERM 127.0.0.1:32825\n    at emitErrorEvent (node:_http_client:101:11)\n";
        let ended =
            |code: u8, text: &str| format!("Chunk ID: 1\nProcess exited with code {code}\nOutput:\n{text}");
        let offline = json!({"type": "workspace-write", "network_access": false});
        for (policy, output, is_blocked) in [
            (&offline, ended(7, curl), true),
            (&offline, ended(1, node), true),
            (&offline, curl.to_owned(), true),
            (&offline, ended(0, curl), false),
            (&offline, ended(1, "1 test failed"), false),
            (&json!({"type": "read-only"}), ended(7, curl), true),
            (&json!({"type": "workspace-write", "network_access": true}), ended(7, curl), false),
            (&json!({"type": "danger-full-access"}), ended(7, curl), false),
        ] {
            let mut facts = TaskFacts::default();
            apply_line(&mut facts, &json!({"type": "turn_context", "payload": {"sandbox_policy": policy}}));
            let payload = json!({"type": "function_call_output", "output": output});
            apply_line(&mut facts, &json!({"type": "response_item", "payload": payload}));
            assert_eq!(facts.denied.len(), usize::from(is_blocked), "{policy} {output}");
        }
    }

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
