//! The hook that the coding agents Claude Code and Codex run when they have a question for a person. The hook is not installed if
//! Stratavore drives the coding agent through pipes, because the questions then arrive through those pipes.
//!
//! The hook is a process that reads the request on stdin and posts it to the inbox. It then waits for the answer and prints it.
//! If the hook prints nothing, the coding agent asks the person itself.
//!
//! This file handles the hook event `PermissionRequest`, and passes Codex's other events to `codex/questions.rs`. Every task also runs
//! the hook before a tool call, for `gate.rs`.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::path::Path;

use serde_json::{Value, json};

use super::asker::{Asker, PostedQuestion};
use super::{Answer, Question, Receipt};
use crate::dialogue::PermissionAnswer;
use crate::transcript_text::LenientJson;
use crate::{Kind, Mode, Start, claude, codex};

/// The subcommand that makes the executable in [`Start::hook`] act as this hook.
pub const HOOK_SUBCOMMAND: &str = "session-question";
/// How long the coding agent lets the hook wait for an answer: thirty days.
const TIMEOUT_SECONDS: u64 = 2_592_000;
const REQUEST_BYTES_MAX: u64 = 64 << 20;

/// Builds the hook's entry for the coding agent's settings. Claude Code and Codex use the same format. `start` describes how the
/// coding agent is started. `start.dir` is its private home directory, where the hook exchanges questions and answers with the
/// inbox as files.
pub(crate) fn settings_entry(start: &Start) -> Option<Value> {
    let quoted = |path: &Path| crate::shell::quote(&path.to_string_lossy());
    let (hook_program, dir) = (quoted(start.hook.as_ref()?), quoted(&start.dir));
    let coding_agent_program = quoted(Path::new(start.command.first()?));
    let (kind, mode) = (start.kind.name(), start.mode.name());
    let command = format!("exec {hook_program} {HOOK_SUBCOMMAND} {kind} {mode} {dir} {coding_agent_program}");
    Some(json!({"type": "command", "command": command, "timeout": TIMEOUT_SECONDS}))
}

/// The entry point of the hook. `arguments` are those that follow [`HOOK_SUBCOMMAND`].
pub fn run_hook(arguments: &[OsString]) {
    // The last argument is missing if an older version of Stratavore started the coding agent. That is harmless: only the event
    // `PostToolUse` needs the argument, and those versions did not install the hook for that event.
    let [kind, mode, dir, coding_agent_program @ ..] = arguments else { return };
    let (is_claude, dir) = (kind == Kind::Claude.name(), Path::new(dir));
    let Ok(request) = serde_json::from_reader::<_, Value>(io::stdin().lock().take(REQUEST_BYTES_MAX)) else {
        return;
    };
    let shows_own_dialog = is_claude && mode == Mode::Terminal.name();
    let output = match (request["hook_event_name"].text(), coding_agent_program) {
        // The hook prints nothing, so the usual permission rules decide about the call.
        ("PreToolUse", _) if mode != Mode::Terminal.name() => {
            let kind = if is_claude { Kind::Claude } else { Kind::Codex };
            crate::gate::await_permit(kind, dir, &request);
            None
        }
        // Codex has called its tool for asking questions, and waits for the answers.
        ("PreToolUse", _) => codex::questions::ask_and_wait(&request, dir),
        ("PostToolUse", _) if mode == Mode::Task.name() => codex::corrections::take(&request, dir),
        // Codex has asked questions without waiting. They are answered later, so the hook prints nothing.
        ("PostToolUse", [program]) => codex::questions::ask_in_background(&request, dir, program).and(None),
        // Codex has finished its work on a message, possibly with a plan for the person to approve.
        ("Stop", _) => codex::questions::post_plan(&request, dir).and(None),
        _ => ask_for_permission(&request, is_claude, shows_own_dialog, dir)
            .map(|decision| json!({"hookSpecificOutput": {"hookEventName": "PermissionRequest", "decision": decision}})),
    };
    if let Some(output) = output {
        writeln!(io::stdout(), "{output}").ok();
    }
}

/// Posts a permission request to the inbox, and returns the decision for the coding agent. `shows_own_dialog` is true if the
/// coding agent also asks in its terminal while the hook waits.
fn ask_for_permission(request: &Value, is_claude: bool, shows_own_dialog: bool, dir: &Path) -> Option<Value> {
    // `suggested_rules` are the permission rules that Claude Code suggests adding if the person answers "always".
    let (tool, input, suggested_rules) =
        (request["tool_name"].text(), &request["tool_input"], &request["permission_suggestions"]);
    // With a dialog, the person can answer in two places. The tool call is recorded, so that Stratavore can later look it up in
    // Claude Code's transcript and learn which answer took effect.
    let tool_call = shows_own_dialog.then(|| claude::receipt::identify_tool_call(request));
    // A question is `hidden` if the coding agent's own screen does not show it. Claude Code shows no dialog for the questions of
    // a sub-agent, a helper that it has started.
    let hidden = tool_call.as_ref().is_none_or(|call| call.of_sub_agent);
    let questions = if is_claude {
        claude::permission_requests::questions_for_request(tool, input, suggested_rules)
    } else {
        let offers_always = false;
        vec![Question::permission(tool, input, offers_always)]
    };
    // An `Asker` posts questions to the inbox.
    let (mut asker, mut answers) = (Asker::open(dir).ok()?, Vec::new());
    for question in questions {
        let question = Question { hidden, ..question };
        let posted = asker.post(&question, tool_call.as_ref()).ok()?;
        answers.push(question.answer_to_text(&wait_for_answer(&asker, &posted)?));
        // `Taken` reports that the inbox's answer took effect.
        posted.finish(&Receipt::Taken);
    }
    if answers.is_empty() {
        return None;
    }
    // Codex rejects an `allow` decision that has any other field.
    let is_allowed_in_codex = !is_claude && PermissionAnswer::parse(&answers) != PermissionAnswer::Deny;
    Some(if is_allowed_in_codex {
        json!({"behavior": "allow"})
    } else {
        let decision = claude::permission_requests::build_decision(tool, input, suggested_rules, &answers);
        for update in decision["updatedPermissions"].list() {
            crate::files::append_json_line(&dir.join(claude::continuity::ALLOWED_FILE), update).ok();
        }
        decision
    })
}

/// Waits for the answer from the inbox. Returns `None` if the question was removed first, for example because a person
/// answered it in the terminal.
pub(crate) fn wait_for_answer(asker: &Asker, posted: &PostedQuestion) -> Option<Answer> {
    loop {
        // A wakeup is a notification that an answer might have arrived.
        asker.clear_wakeup();
        if let Some(answer) = posted.read_answer() {
            return Some(answer);
        } else if posted.is_removed() {
            return None;
        }
        asker.wait_for_wakeup();
    }
}
