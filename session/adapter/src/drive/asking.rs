//! Tracks a question that a coding agent has asked while it runs without its terminal user interface. The user answers by typing
//! a line, or through the inbox, whichever comes first.

use serde_json::Value;

use crate::dialogue::{Part, PermissionAnswer, Question};
use crate::questions::Receipt;
use crate::questions::asker::{Asker, PostedQuestion};

/// A question that can have several parts, with the answers to the parts so far. Each part is either a multiple-choice question
/// or a request for permission to use a tool.
pub(super) struct PendingQuestion {
    /// The id that the coding agent gave to the question.
    pub(super) id: Value,
    /// The JSON line in which the coding agent asked the question.
    pub(super) request: Value,
    pub(super) answers: Vec<String>,
    parts: Vec<Part>,
    /// The inbox's entry for the current part.
    posted: Option<PostedQuestion>,
}

impl PendingQuestion {
    pub(super) fn new(Question { id, request, parts }: Question) -> PendingQuestion {
        PendingQuestion { id, request, answers: Vec::new(), parts, posted: None }
    }

    /// The first part without an answer, or `None` if all are answered.
    pub(super) fn current_part(&self) -> Option<&Part> {
        self.parts.get(self.answers.len())
    }

    /// Puts the current part into the inbox by means of `asker`, which writes it to a file. If that fails, for example on a full
    /// disk, the next call tries again.
    pub(super) fn post(&mut self, asker: &mut Asker) {
        if self.posted.is_none() {
            let tool_call = None;
            self.posted = self.current_part().and_then(|part| asker.post(&part.for_inbox, tool_call).ok());
        }
    }

    /// Records the inbox's answer if it has arrived. Returns the answer as the line that a person would have typed. If the person
    /// denied a permission and gave a reason, that reason is returned too.
    pub(super) fn take_inbox_answer(&mut self) -> Option<(String, Option<String>)> {
        let (answer, question) = (self.posted.as_ref()?.read_answer()?, &self.current_part()?.for_inbox);
        let line = question.answer_to_text(&answer);
        let reason =
            Some(answer.text).filter(|text| !question.is_multiple_choice() && !text.trim().is_empty());
        // A receipt tells the cluster how a question has ended. `Taken` means that the inbox's answer took effect.
        self.record_answer(line.clone(), &Receipt::Taken);
        Some((line, reason))
    }

    /// Records a typed line as the answer to the current part. Returns the answer, with option numbers replaced by their labels.
    pub(super) fn take_typed_answer(&mut self, line: &str) -> Option<String> {
        let part = self.current_part()?;
        let answer = part.expand_option_numbers(line);
        // The receipt reports the answer as the chosen option and as free text. Either can be empty.
        let (choice, text) = match PermissionAnswer::parse(std::slice::from_ref(&answer)) {
            _ if part.for_inbox.is_multiple_choice() && part.for_inbox.choices.contains(&answer) => {
                (answer.as_str(), "")
            }
            _ if part.for_inbox.is_multiple_choice() => ("", answer.as_str()),
            PermissionAnswer::AllowOnce => ("allow", ""),
            PermissionAnswer::AllowAlways => ("always", ""),
            PermissionAnswer::Deny => ("deny", answer.as_str()),
        };
        self.record_answer(answer.clone(), &Receipt::Terminal { choice: choice.into(), text: text.into() });
        Some(answer)
    }

    fn record_answer(&mut self, answer: String, receipt: &Receipt) {
        self.posted.take().into_iter().for_each(|posted| posted.finish(receipt));
        self.answers.push(answer);
    }
}
