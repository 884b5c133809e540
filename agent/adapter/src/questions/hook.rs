//! The hook that Claude Code and Codex run when they have a question, unless Stratavore talks to them through pipes. The hook is a
//! process that reads the request on stdin and posts it to the inbox, the cluster's list of everything that waits for a person. It
//! then waits for the answer and prints it. If it prints nothing, the program asks in its own way.
//!
//! This file handles the event `PermissionRequest`. Codex's other events are handled in `codex/questions.rs`.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::path::Path;

use serde_json::{Value, json};

use super::asker::{Asker, PostedQuestion};
use super::{Answer, Question, Receipt};
use crate::dialogue::PermissionAnswer;
use crate::readable::LenientJson;
use crate::{Kind, Mode, Start, claude, codex};

/// The first argument with which the executable in [`Start::hook`] runs as this hook.
pub const HOOK: &str = "session-question";
/// Thirty days.
const TIMEOUT_SECONDS: u64 = 2_592_000;
const REQUEST_BYTES_MAX: u64 = 64 << 20;

/// The definition of the hook for the settings of Claude Code and Codex, which use the same format.
pub(crate) fn handler(start: &Start) -> Option<Value> {
    let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    let (program, dir) = (quoted(start.hook.as_ref()?), quoted(&start.dir));
    let agent_program = quoted(Path::new(start.command.first()?));
    let (kind, mode) = (start.kind.name(), start.mode.name());
    let command = format!("exec {program} {HOOK} {kind} {mode} {dir} {agent_program}");
    Some(json!({"type": "command", "command": command, "timeout": TIMEOUT_SECONDS}))
}

/// The entry point of the hook. `arguments` are those that follow [`HOOK`].
pub fn hook(arguments: &[OsString]) {
    // A session that an older version started passes no agent program, and has no hook that needs it.
    let [kind, mode, dir, agent_program @ ..] = arguments else { return };
    let (is_claude, dir) = (kind == Kind::Claude.name(), Path::new(dir));
    let Ok(request) = serde_json::from_reader::<_, Value>(io::stdin().lock().take(REQUEST_BYTES_MAX)) else {
        return;
    };
    let output = match (request["hook_event_name"].text(), agent_program) {
        ("PreToolUse", _) => codex::questions::ask_and_wait(&request, dir),
        ("PostToolUse", [program]) => codex::questions::ask_in_background(&request, dir, program).and(None),
        ("Stop", _) => codex::questions::list_plan(&request, dir).and(None),
        _ => decide(&request, is_claude, is_claude && mode == Mode::Terminal.name(), dir)
            .map(|decision| json!({"hookSpecificOutput": {"hookEventName": "PermissionRequest", "decision": decision}})),
    };
    if let Some(output) = output {
        writeln!(io::stdout(), "{output}").ok();
    }
}

/// Asks the inbox, and returns the decision for the program. `has_dialog` is true if the program shows its own dialog while the
/// hook waits.
fn decide(request: &Value, is_claude: bool, has_dialog: bool, dir: &Path) -> Option<Value> {
    let (tool, input, rules) =
        (request["tool_name"].text(), &request["tool_input"], &request["permission_suggestions"]);
    let call = has_dialog.then(|| claude::receipt::tool_call(request));
    let hidden = call.as_ref().is_none_or(|call| call.of_sub_agent);
    let parts = if is_claude {
        claude::asks::parts(tool, input, rules)
    } else {
        vec![Question::permission(tool, input, false)]
    };
    let (mut asker, mut answers) = (Asker::open(dir).ok()?, Vec::new());
    for part in parts {
        let part = Question { hidden, ..part };
        let posted = asker.post(&part, call.as_ref()).ok()?;
        answers.push(part.as_typed(&wait(&asker, &posted)?));
        posted.finish(&Receipt::Taken);
    }
    if answers.is_empty() {
        return None;
    }
    // Codex rejects an `allow` decision that has any other field.
    let is_allowed_in_codex = !is_claude && PermissionAnswer::of(&answers) != PermissionAnswer::No;
    Some(if is_allowed_in_codex {
        json!({"behavior": "allow"})
    } else {
        claude::asks::decision(tool, input, rules, &answers)
    })
}

/// Waits for the answer from the inbox. Returns `None` if the question has ended in another way.
pub(crate) fn wait(asker: &Asker, posted: &PostedQuestion) -> Option<Answer> {
    loop {
        asker.clear_wakeup();
        if let Some(answer) = posted.answer() {
            return Some(answer);
        } else if posted.is_removed() {
            return None;
        }
        asker.wait_for_wakeup();
    }
}
