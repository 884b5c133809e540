//! A question of an agent program, in the format of the inbox: the cluster's list of everything that waits for a person.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Answer;
use crate::readable::{self, LenientJson};

/// The size limit for the text, and separately for the input. Both together fit into one network frame to a node.
const BYTES_MAX: usize = 400 << 10;
/// The subject of a tool call is the first of these keys that its input has. The inbox's policies (rules that answer automatically)
/// match on the subject.
const SUBJECTS: [&str; 9] =
    ["command", "file_path", "filePath", "filepath", "notebook_path", "path", "url", "query", "pattern"];
const OPTIONS: &str = "options";
pub(super) const AT_TERMINAL: &str = "terminal";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Question {
    /// `tool` (a permission), `options`, `plan`, or `terminal` for a question that can only be answered in the program's terminal.
    pub kind: String,
    pub tool: String,
    pub text: String,
    /// The command, path or URL that the tool would act on.
    pub subject: String,
    pub choices: Vec<String>,
    /// The program's own screen does not show the question.
    pub hidden: bool,
    /// The tool's input as JSON, or empty if it is too long.
    pub input: String,
}

impl Question {
    /// A request to allow a tool call. Callers name every program's shell tool `Bash`, so that one policy covers all programs.
    pub(crate) fn permission(tool: &str, input: &Value, offers_always: bool) -> Question {
        let subject = SUBJECTS.into_iter().find(|key| input[key].is_string());
        // The model's description of a command is left out, because the user allows the command and not its description.
        let is_shown = |(key, value): &(&String, &Value)| {
            Some(key.as_str()) != subject
                && !value.is_null()
                && (tool, key.as_str()) != ("Bash", "description")
        };
        let fields =
            input.as_object().into_iter().flatten().filter(is_shown).map(|(key, value)| match value {
                Value::String(text) if text.contains('\n') => {
                    format!("{key}:\n  {}", text.replace('\n', "\n  "))
                }
                Value::String(text) => format!("{key}: {text}"),
                other => format!("{key}: {other}"),
            });
        let subject = subject.map(|key| input[key].text().to_owned());
        let text = subject.iter().cloned().chain(fields).collect::<Vec<_>>().join("\n");
        let choices = ["allow", "deny"].into_iter().chain(offers_always.then_some("always"));
        Question {
            subject: truncate(subject.unwrap_or_default()),
            ..Question::new("tool", tool, text, choices, input)
        }
    }

    pub(crate) fn plan(tool: &str, input: &Value) -> Question {
        Question::new("plan", tool, input["plan"].text().into(), ["allow", "deny"], input)
    }

    /// Builds a multiple-choice question from JSON of the form `{question, options: [{label, description}]}`.
    pub(crate) fn options(input: &Value) -> Question {
        let mut text = input["question"].text().to_owned();
        for option in input["options"].list() {
            let (label, description) = (option["label"].text(), option["description"].text());
            if !description.is_empty() && description != label {
                text += &format!("\n{label}: {description}");
            }
        }
        if input["multiSelect"] == true {
            text += "\nSeveral may be chosen: give them as text, with commas between them.";
        }
        let labels = input["options"].list().iter().map(|option| option["label"].text());
        Question::new(OPTIONS, "", text, labels, input)
    }

    /// A question that the inbox shows but cannot answer.
    pub(crate) fn at_terminal(text: &str) -> Question {
        let text = truncate(format!("{text}\nThe program takes this answer only in its own terminal."));
        Question { kind: AT_TERMINAL.into(), text, ..Question::default() }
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
            tool: readable::one_line(tool),
            text: truncate(text),
            choices: choices.into_iter().map(str::to_owned).collect(),
            input: Some(input.to_string()).filter(|json| json.len() <= BYTES_MAX).unwrap_or_default(),
            ..Question::default()
        }
    }

    pub(crate) fn has_options(&self) -> bool {
        self.kind == OPTIONS
    }

    /// Converts an answer to the line that a person would have typed in a chat. The reason for a denial gets the prefix `no:`, so
    /// that it can never be read as a yes.
    pub(crate) fn as_typed(&self, answer: &Answer) -> String {
        match answer.choice.and_then(|at| self.choices.get(at)) {
            Some(choice) if self.has_options() || choice != "deny" => choice.clone(),
            _ if self.has_options() => answer.text.clone(),
            _ if answer.text.trim().is_empty() => "no".into(),
            _ => format!("no: {}", answer.text),
        }
    }

    /// A one-line summary for the session's status.
    pub(super) fn summary(&self) -> String {
        readable::one_line(&match self.has_options() {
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
