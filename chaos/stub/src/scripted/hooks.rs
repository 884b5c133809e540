//! Runs the `PreToolUse` hooks of the file that `--settings` names. They can delay a call, but not decide about it.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};

use crate::link::{Interrupted, Link};
use crate::options::Options;

/// An interrupt ends the hook, and the call is then not made.
pub(crate) fn run_before(link: &mut Link, options: &Options, call: &Value) -> Result<(), Interrupted> {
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
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let Ok(mut child) = shell.spawn() else { continue };
        if let Some(mut input) = child.stdin.take() {
            input.write_all(request.to_string().as_bytes()).ok();
        }
        let group = Pid::from_child(&child);
        link.during(|| drop(child.wait()), || _ = kill_process_group(group, Signal::KILL))?;
    }
    Ok(())
}
