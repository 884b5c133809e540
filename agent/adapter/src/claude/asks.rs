//! Converts Claude Code's permission requests to questions for the user, and the user's answers to Claude Code's decisions. The
//! format is the same in Claude Code's JSON output and in its hook. Multiple-choice questions and plans arrive as permission
//! requests, too.

use serde_json::{Value, json};

use crate::dialogue::PermissionAnswer;
use crate::questions::Question;
use crate::readable::LenientJson;

pub(super) const CHOICE: &str = "AskUserQuestion";
const PLAN: &str = "ExitPlanMode";

/// The questions to ask for one request. `rules` are the permission rules that Claude Code suggests adding if the user answers
/// "always".
pub(crate) fn parts(tool: &str, input: &Value, rules: &Value) -> Vec<Question> {
    match tool {
        CHOICE => input["questions"].list().iter().map(Question::options).collect(),
        PLAN => vec![Question::plan(tool, input)],
        _ => vec![Question::permission(tool, input, !rules.list().is_empty())],
    }
}

/// The decision for Claude Code. `answers` has one entry for each question, or is empty if nobody can answer.
pub(crate) fn decision(tool: &str, input: &Value, rules: &Value, answers: &[String]) -> Value {
    let mut updated = Value::Object(input.as_object().cloned().unwrap_or_default());
    match PermissionAnswer::of(answers) {
        _ if answers.is_empty() => json!({"behavior": "deny", "message": "Nobody is there to answer."}),
        _ if tool == CHOICE => {
            let asked = input["questions"].list().iter().map(|question| question["question"].text());
            updated["answers"] = asked.zip(answers.iter().cloned()).collect();
            json!({"behavior": "allow", "updatedInput": updated})
        }
        PermissionAnswer::Once => json!({"behavior": "allow", "updatedInput": updated}),
        PermissionAnswer::Always => {
            let mut rules = rules.list().to_vec();
            // The rules must last only for this session. Any other destination is a settings file.
            rules
                .iter_mut()
                .filter(|rule| rule.is_object())
                .for_each(|rule| rule["destination"] = "session".into());
            json!({"behavior": "allow", "updatedInput": updated, "updatedPermissions": rules})
        }
        PermissionAnswer::No => {
            json!({"behavior": "deny", "message": format!("The person refused: {}", answers.concat())})
        }
    }
}
