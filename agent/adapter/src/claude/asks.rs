//! Claude Code's permission requests and their answers, which have the same format in its stream and in its hook.

use serde_json::{Value, json};

use crate::dialogue::PermissionAnswer;
use crate::questions::Question;
use crate::said::Loose;

pub(super) const CHOICE: &str = "AskUserQuestion";
const PLAN: &str = "ExitPlanMode";

/// `rules` are what the program suggests for "always".
pub(crate) fn parts(tool: &str, input: &Value, rules: &Value) -> Vec<Question> {
    match tool {
        CHOICE => input["questions"].list().iter().map(Question::options).collect(),
        PLAN => vec![Question::plan(tool, input)],
        _ => vec![Question::permission(tool, input, !rules.list().is_empty())],
    }
}

/// `answers` has one for each part, or is empty if nobody can answer.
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
            // Any other destination is a file in the work tree.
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
