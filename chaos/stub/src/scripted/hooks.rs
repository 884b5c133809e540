//! Runs the `PreToolUse` hooks of the file that `--settings` names. They can delay a call, but not decide about it.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::options::Options;

pub(crate) fn run_before(options: &Options, call: &Value) {
    let text = options.value("--settings").and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
    let settings: Value = serde_json::from_slice(&text).unwrap_or_default();
    let request = json!({
        "hook_event_name": "PreToolUse", "tool_name": call["name"], "tool_input": call["input"], "tool_use_id": call["id"],
    });
    let groups = settings["hooks"]["PreToolUse"].as_array().into_iter().flatten();
    for hook in groups.flat_map(|group| group["hooks"].as_array().into_iter().flatten()) {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", hook["command"].as_str().unwrap_or("")])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let Ok(mut child) = shell.spawn() else { continue };
        if let Some(mut input) = child.stdin.take() {
            input.write_all(request.to_string().as_bytes()).ok();
        }
        child.wait().ok();
    }
}
