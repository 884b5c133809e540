//! Says which tool calls the files of the newest checkpoint may lack (rule S13 in docs/internals/protocol.md).

use super::History;

/// The user's warning names this many calls, and cuts each to this length. The model gets all that are known.
const NAMED_MAX: usize = 2;
const NAME_CHARS_MAX: usize = 60;

const AFTERMATH_TEXT: &str = "Effects outside the working tree, such as pushes or requests, may remain, also from calls that this \
    conversation lacks, so check before you repeat one. Background processes and the data of services are gone.";

#[derive(Debug)]
pub(super) struct LostSteps<'a> {
    /// The calls that finished after the checkpoint began.
    pub(super) count: u64,
    /// The last of them.
    finished: Vec<&'a str>,
    running: Vec<&'a str>,
}

impl<'a> LostSteps<'a> {
    /// `None` if the checkpoint does not say which steps it has.
    pub(super) fn of(history: &'a History) -> Option<Self> {
        let saved = history.saved_steps?;
        let steps = history.reader.steps();
        Some(Self {
            count: steps.count().saturating_sub(saved),
            finished: steps.after(saved).collect(),
            running: steps.running().collect(),
        })
    }

    /// Continues a sentence about the files. It is for the user and the model.
    pub(super) fn describe(&self) -> String {
        let named = &self.finished[self.finished.len().saturating_sub(NAMED_MAX)..];
        let names = Vec::from_iter(named.iter().map(|call| format!("`{call:.NAME_CHARS_MAX$}`"))).join(", ");
        match self.count {
            0 => ", but those of every finished tool call were stored".into(),
            1 => format!(", which affects 1 tool call: {names}"),
            count if count <= NAMED_MAX as u64 => format!(", which affects {count} tool calls: {names}"),
            count => format!(", which affects {count} tool calls, ending with {names}"),
        }
    }

    /// What the model should do.
    pub(super) fn advice(&self) -> String {
        let list = |calls: &[&str]| String::from_iter(calls.iter().map(|call| format!("\n- {call}")));
        let mut paragraphs = Vec::new();
        if self.count > 0 {
            let unnamed = self.count - self.finished.len() as u64;
            let earlier = if unnamed > 0 {
                format!(", and those of the {unnamed} calls before them,")
            } else {
                String::new()
            };
            paragraphs.push(format!(
                "Your last changes to files may be missing. Check the changes of these calls{earlier} and redo what is missing:{}",
                list(&self.finished)
            ));
        }
        if !self.running.is_empty() {
            paragraphs.push(format!(
                "These calls were still running, so the files may have none, some or all of their changes:{}",
                list(&self.running)
            ));
        }
        paragraphs.push(AFTERMATH_TEXT.into());
        paragraphs.join("\n")
    }
}

/// The advice if it is unknown which steps the files have.
pub(super) fn general_advice() -> String {
    format!("Your last changes to files may be missing: check them. {AFTERMATH_TEXT}")
}
