//! Converts Claude Code's permission requests to questions for the user, and the user's answers to the decisions that Claude
//! Code expects. Claude Code sends a request either in its JSON output or to a hook (a command that it runs). The format is the
//! same in both cases.
//!
//! Claude Code also sends a permission request when it asks multiple-choice questions or wants a work plan approved.

use serde_json::{Value, json};

use crate::dialogue::PermissionAnswer;
use crate::questions::Question;
use crate::transcript_text::LenientJson;

/// The tool with which Claude Code asks multiple-choice questions.
pub(super) const MULTIPLE_CHOICE_TOOL: &str = "AskUserQuestion";
/// The tool with which Claude Code asks for approval of its work plan.
const PLAN_APPROVAL_TOOL: &str = "ExitPlanMode";

/// Returns the questions to ask for a request to use `tool` with `input`. `suggested_rules` are the permission rules that
/// Claude Code suggests adding if the user answers "always".
pub(crate) fn questions_for_request(tool: &str, input: &Value, suggested_rules: &Value) -> Vec<Question> {
    match tool {
        MULTIPLE_CHOICE_TOOL => input["questions"].list().iter().map(Question::multiple_choice).collect(),
        PLAN_APPROVAL_TOOL => vec![Question::plan_approval(tool, input)],
        _ => vec![Question::permission(tool, input, !suggested_rules.list().is_empty())],
    }
}

/// Builds the decision to send to Claude Code. `answers` has one entry for each question, or is empty if nobody can answer.
pub(crate) fn build_decision(
    tool: &str,
    input: &Value,
    suggested_rules: &Value,
    answers: &[String],
) -> Value {
    let mut updated_input = Value::Object(input.as_object().cloned().unwrap_or_default());
    match PermissionAnswer::parse(answers) {
        _ if answers.is_empty() => json!({"behavior": "deny", "message": "Nobody is there to answer."}),
        _ if tool == MULTIPLE_CHOICE_TOOL => {
            let question_texts = input["questions"].list().iter().map(|question| question["question"].text());
            updated_input["answers"] = question_texts.zip(answers.iter().cloned()).collect();
            json!({"behavior": "allow", "updatedInput": updated_input})
        }
        PermissionAnswer::AllowOnce => json!({"behavior": "allow", "updatedInput": updated_input}),
        PermissionAnswer::AllowAlways => {
            let mut rules = suggested_rules.list().to_vec();
            // The rules must last only for this session. With any other `destination`, Claude Code would save them in a
            // settings file.
            rules
                .iter_mut()
                .filter(|rule| rule.is_object())
                .for_each(|rule| rule["destination"] = "session".into());
            json!({"behavior": "allow", "updatedInput": updated_input, "updatedPermissions": rules})
        }
        PermissionAnswer::Deny => {
            json!({"behavior": "deny", "message": format!("The person refused: {}", answers.concat())})
        }
    }
}
