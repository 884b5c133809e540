//! Interprets the scripts that tell the stub how to respond. A script is the user's newest message, with steps such as `run:
//! ls ;; say: Done` (see docs/concepts/agents.md). The number of tool calls since that message gives the position in the script, so
//! the stub needs no state.

use std::time::Duration;

use serde_json::{Value, json};

use crate::conversation::Conversation;

#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) wait: Duration,
    /// Refuse the request with this HTTP status and these `retry-after` seconds.
    pub(crate) refusal: Option<(u16, Option<u64>)>,
    /// Refuse the request with 429 for this long after its first attempt.
    pub(crate) limit: Option<Duration>,
    pub(crate) text: String,
    pub(crate) call: Option<Call>,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) namespace: Option<String>,
    /// A string for tools that take free text.
    pub(crate) input: Value,
}

/// The steps that call a tool, and so end a response.
const CALLS: [&str; 8] = ["tool", "run", "background", "worktree", "agent", "ask", "draft", "plan"];

pub(crate) fn answer(conversation: &Conversation) -> Answer {
    // A request for a title quotes the script, which must not be run then.
    if conversation.wants_json {
        return Answer { text: json!({"title": "A title"}).to_string(), ..Answer::default() };
    }
    // The prompt of the command line and a first message arrive as two paragraphs. The last one with steps is the script.
    let mut scripts = conversation.message.rsplit("\n\n").map(steps);
    let steps = scripts.find(|steps| !steps.is_empty()).unwrap_or_default();
    // What follows `pause` is played when the coding agent reports the end of a background command.
    let steps = match steps.iter().position(|(verb, _)| *verb == "pause") {
        Some(at) if conversation.is_notified => [&steps[..at], &steps[at + 1..]].concat(),
        Some(at) => [&steps[..at], &[("say", steps[at].1)]].concat(),
        None => steps,
    };
    if steps.is_empty() {
        return Answer { text: format!("Heard: {}", conversation.message), ..Answer::default() };
    }
    let current_steps =
        steps.split_inclusive(|(verb, _)| CALLS.contains(verb)).nth(conversation.calls).unwrap_or(&[]);
    let (mut answer, mut lines) = (Answer::default(), Vec::new());
    for &(verb, text) in current_steps {
        if apply_step(verb, text, conversation, &mut answer, &mut lines).is_none() {
            return Answer { text: format!("The stub cannot play `{verb}: {text}` here."), ..answer };
        }
    }
    if answer.call.is_none() && current_steps.last().is_none_or(|(verb, _)| *verb != "say") {
        lines.push("Done.");
    }
    Answer { text: lines.join("\n"), ..answer }
}

/// Makes the remaining calls of a script first, and then goes on with the next message that has come meanwhile.
pub(crate) fn turn_to_corrections(conversation: &mut Conversation) {
    for correction in std::mem::take(&mut conversation.corrections) {
        let script = conversation.message.rsplit("\n\n").map(steps).find(|steps| !steps.is_empty());
        let calls = script.iter().flatten().filter(|(verb, _)| CALLS.contains(verb)).count();
        let Some(later_calls) = conversation.calls.checked_sub(calls) else { return };
        (conversation.message, conversation.calls) = (correction, later_calls);
    }
}

/// How many of the script's calls there are up to the last one that is among `commands`.
pub(crate) fn calls_through(script: &str, commands: &[&str]) -> usize {
    let mut calls = steps(script);
    calls.retain(|(verb, _)| CALLS.contains(verb));
    calls.iter().rposition(|(_, text)| commands.contains(text)).map_or(0, |last| last + 1)
}

fn steps(script: &str) -> Vec<(&str, &str)> {
    script
        .split(" ;; ")
        .filter_map(|step| step.trim().split_once(": "))
        .filter(|(verb, _)| {
            CALLS.contains(verb) || ["say", "pause", "wait", "status", "limit"].contains(verb)
        })
        // Claude Code reads a plan from its plan file, so a `draft` step first writes that file.
        .flat_map(|step| (step.0 == "plan").then_some(("draft", step.1)).into_iter().chain([step]))
        .collect()
}

fn apply_step<'a>(
    verb: &str,
    text: &'a str,
    conversation: &Conversation,
    answer: &mut Answer,
    lines: &mut Vec<&'a str>,
) -> Option<()> {
    match verb {
        "say" => lines.push(text),
        "wait" => {
            answer.wait = answer.wait.checked_add(Duration::try_from_secs_f64(text.parse().ok()?).ok()?)?
        }
        "limit" => answer.limit = Some(Duration::from_secs(text.parse::<u32>().ok()?.into())),
        "status" => {
            let mut words = text.split_whitespace();
            answer.refusal =
                Some((words.next()?.parse().ok()?, words.next().map(str::parse).transpose().ok()?));
        }
        // Claude Code accepts these two calls even if its list of tools lacks them.
        "plan" => answer.call = Some(Call { name: "ExitPlanMode".into(), namespace: None, input: json!({}) }),
        "worktree" => {
            answer.call =
                Some(Call { name: "EnterWorktree".into(), namespace: None, input: json!({"name": text}) })
        }
        _ => {
            let offered = |(name, input): (&str, Value)| {
                let (_, namespace) = conversation.tools.iter().find(|(tool, _)| *tool == name)?;
                Some(Call { name: String::from(name), namespace: namespace.map(str::to_owned), input })
            };
            answer.call = Some(tools_for(verb, text, conversation.plan_file).into_iter().find_map(offered)?);
        }
    }
    Some(())
}

/// The candidate calls for a step, one for each coding agent's name of the tool. The caller picks the one that the request
/// offers.
fn tools_for<'a>(verb: &str, text: &'a str, plan_file: &str) -> Vec<(&'a str, Value)> {
    match verb {
        "tool" => {
            Vec::from_iter(text.split_once(' ').and_then(|(name, input)| Some((name, input.parse().ok()?))))
        }
        "run" => {
            let shell = json!({"command": text, "description": "A step of the script"});
            let command = json!({"cmd": text, "login": false, "yield_time_ms": 30_000});
            let code = format!(
                "// @exec: {{\"yield_time_ms\": 60000}}\ntext((await tools.exec_command({command})).output)"
            );
            vec![
                ("Bash", shell.clone()),
                ("bash", shell.clone()),
                ("run_shell_command", shell),
                ("exec_command", command),
                ("exec", code.into()),
            ]
        }
        "background" => {
            vec![("Bash", json!({"command": text, "description": text, "run_in_background": true}))]
        }
        "draft" => vec![("Write", json!({"file_path": plan_file, "content": text}))],
        "agent" => {
            let task = |kind| json!({"description": "A part", "prompt": text, "subagent_type": kind});
            let spawn = json!({"task_name": "part", "message": text});
            vec![("Agent", task("general-purpose")), ("task", task("general")), ("spawn_agent", spawn)]
        }
        _ => {
            let options = ["Yes", "No"].map(|label| json!({"label": label, "description": label}));
            let with = |key: &str, value: Value| json!({"questions": [{"question": text, "header": "Question", "options": options, key: value}]});
            vec![
                ("AskUserQuestion", with("multiSelect", false.into())),
                ("question", with("multiple", false.into())),
                ("request_user_input", with("id", "question".into())),
                (
                    "request_user_input_async",
                    json!({"questions": [{"title": text, "options": ["Yes", "No"]}]}),
                ),
            ]
        }
    }
}
