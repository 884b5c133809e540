//! A question that a coding agent, such as Claude Code, asks a person. The question is in the format of the inbox.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Answer;
use crate::transcript_text::{self, LenientJson};

/// The size limit for [`Question::text`], and separately for [`Question::input`]. The limit is chosen so that both fields
/// together fit into one network frame from the host to a cluster node.
const BYTES_MAX: usize = 400 << 10;
/// The JSON keys that can hold the subject of a tool call (see [`Question::subject`]). The first key in this list that has a
/// string value in the tool's input is used.
const SUBJECT_KEYS: [&str; 9] =
    ["command", "file_path", "filePath", "filepath", "notebook_path", "path", "url", "query", "pattern"];
const KIND_OPTIONS: &str = "options";
pub(super) const KIND_TERMINAL: &str = "terminal";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Question {
    /// One of:
    /// - `tool`: a request for permission to call a tool.
    /// - `options`: a multiple-choice question.
    /// - `plan`: a request to approve a plan.
    /// - `terminal`: a question that can only be answered in the coding agent's terminal.
    pub kind: String,
    pub tool: String,
    pub text: String,
    /// The command, path or URL that the tool would act on. Policies match on this field.
    pub subject: String,
    pub choices: Vec<String>,
    /// True if the coding agent's own terminal screen does not show the question.
    pub hidden: bool,
    /// The tool's input as JSON, or empty if it is too long.
    pub input: String,
}

impl Question {
    /// Builds a request for permission to call a tool. If `tool` runs shell commands, callers pass the name `Bash` for every
    /// coding agent, so that one policy covers them all. `offers_always` adds the choice "always" to "allow" and "deny".
    pub(crate) fn permission(tool: &str, input: &Value, offers_always: bool) -> Question {
        let subject_key = SUBJECT_KEYS.into_iter().find(|key| input[key].is_string());
        // The text shows the subject first, and then the other fields of the input. The AI model's description of a shell command
        // is left out, because the person should judge the command itself.
        let is_listed_after_subject = |(key, value): &(&String, &Value)| {
            Some(key.as_str()) != subject_key
                && !value.is_null()
                && (tool, key.as_str()) != ("Bash", "description")
        };
        let fields =
            input.as_object().into_iter().flatten().filter(is_listed_after_subject).map(|(key, value)| {
                match value {
                    Value::String(text) if text.contains('\n') => {
                        format!("{key}:\n  {}", text.replace('\n', "\n  "))
                    }
                    Value::String(text) => format!("{key}: {text}"),
                    other => format!("{key}: {other}"),
                }
            });
        let subject = subject_key.map(|key| input[key].text().to_owned());
        let text = subject.iter().cloned().chain(fields).collect::<Vec<_>>().join("\n");
        let choices = ["allow", "deny"].into_iter().chain(offers_always.then_some("always"));
        Question {
            subject: truncate(subject.unwrap_or_default()),
            ..Question::new("tool", tool, text, choices, input)
        }
    }

    pub(crate) fn plan_approval(tool: &str, input: &Value) -> Question {
        Question::new("plan", tool, input["plan"].text().into(), ["allow", "deny"], input)
    }

    /// Builds a multiple-choice question from JSON of the form `{question, options: [{label, description}]}`.
    pub(crate) fn multiple_choice(input: &Value) -> Question {
        let mut text = input["question"].text().to_owned();
        for option in input["options"].list() {
            let (label, description) = (option["label"].text(), option["description"].text());
            if !description.is_empty() && description != label {
                text += &format!("\n{label}: {description}");
            }
        }
        if input["multiSelect"] == true {
            text += "\nYou can choose several options: answer with their names as text, separated by commas.";
        }
        let labels = input["options"].list().iter().map(|option| option["label"].text());
        Question::new(KIND_OPTIONS, "", text, labels, input)
    }

    /// Builds a question that the inbox shows, but that must be answered in the coding agent's terminal.
    pub(crate) fn answerable_only_at_terminal(text: &str) -> Question {
        let text = truncate(format!("{text}\nThe coding agent accepts the answer only in its own terminal."));
        Question { kind: KIND_TERMINAL.into(), text, ..Question::default() }
    }

    fn new<'a>(
        kind: &str,
        tool: &str,
        text: String,
        choices: impl IntoIterator<Item = &'a str>,
        input: &Value,
    ) -> Question {
        Question {
            kind: kind.into(),
            tool: transcript_text::one_line(tool),
            text: truncate(text),
            choices: choices.into_iter().map(str::to_owned).collect(),
            input: Some(input.to_string()).filter(|json| json.len() <= BYTES_MAX).unwrap_or_default(),
            ..Question::default()
        }
    }

    pub(crate) fn is_multiple_choice(&self) -> bool {
        self.kind == KIND_OPTIONS
    }

    /// Converts an answer to the line of text that a person would have typed to give it. An answer has a choice, free text, or
    /// both. Unless the question is multiple-choice, free text without an approving choice is the reason for a denial. That
    /// reason gets the prefix `no:`, so that it can never be read as a yes.
    pub(crate) fn answer_to_text(&self, answer: &Answer) -> String {
        match answer.choice.and_then(|index| self.choices.get(index)) {
            Some(choice) if self.is_multiple_choice() || choice != "deny" => choice.clone(),
            _ if self.is_multiple_choice() => answer.text.clone(),
            _ if answer.text.trim().is_empty() => "no".into(),
            _ => format!("no: {}", answer.text),
        }
    }

    /// Describes in one line what the coding agent is waiting for. The line appears in the status of its session.
    pub(super) fn summary(&self) -> String {
        transcript_text::one_line(&match self.is_multiple_choice() {
            true => format!("an answer to: {}", self.text),
            false => format!("permission for {}: {}", self.tool, self.text),
        })
    }
}

fn truncate(mut text: String) -> String {
    let (length, kept) = (text.len(), text.floor_char_boundary(BYTES_MAX));
    if kept < length {
        text.truncate(kept);
        text += &format!("\n[{} more bytes are not shown]", length - kept);
    }
    text
}
