//! Tracks a question that an agent program has asked in a task or chat. The user answers it by typing a line, or through the inbox
//! (the cluster's list of all open questions), whichever comes first.

use serde_json::Value;

use crate::dialogue::{Part, PermissionAnswer, Question};
use crate::questions::Receipt;
use crate::questions::asker::{Asker, PostedQuestion};

/// A question that may have several parts, with the answers to the parts so far.
pub(super) struct PendingQuestion {
    pub(super) id: Value,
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
    pub(super) fn part(&self) -> Option<&Part> {
        self.parts.get(self.answers.len())
    }

    /// Puts the current part into the inbox. If that fails, as on a full disk, the next call tries again.
    pub(super) fn post(&mut self, asker: &mut Asker) {
        if self.posted.is_none() {
            self.posted = self.part().and_then(|part| asker.post(&part.for_inbox, None).ok());
        }
    }

    /// Records the inbox's answer if it has arrived. Returns the answer as the line that a person would have typed, and the reason
    /// if it is a denial with one.
    pub(super) fn take_inbox_answer(&mut self) -> Option<(String, Option<String>)> {
        let (answer, for_inbox) = (self.posted.as_ref()?.answer()?, &self.part()?.for_inbox);
        let line = for_inbox.as_typed(&answer);
        let reason = Some(answer.text).filter(|text| !for_inbox.has_options() && !text.trim().is_empty());
        self.record_answer(line.clone(), &Receipt::Taken);
        Some((line, reason))
    }

    /// Records a typed line as the answer to the current part. Returns the answer, with option numbers replaced by their labels.
    pub(super) fn take_typed_answer(&mut self, line: &str) -> Option<String> {
        let part = self.part()?;
        let answer = part.resolve(line);
        let (choice, text) = match PermissionAnswer::of(std::slice::from_ref(&answer)) {
            _ if part.for_inbox.has_options() && part.for_inbox.choices.contains(&answer) => {
                (answer.as_str(), "")
            }
            _ if part.for_inbox.has_options() => ("", answer.as_str()),
            PermissionAnswer::Once => ("allow", ""),
            PermissionAnswer::Always => ("always", ""),
            PermissionAnswer::No => ("deny", answer.as_str()),
        };
        self.record_answer(answer.clone(), &Receipt::Terminal { choice: choice.into(), text: text.into() });
        Some(answer)
    }

    fn record_answer(&mut self, answer: String, receipt: &Receipt) {
        self.posted.take().into_iter().for_each(|posted| posted.finish(receipt));
        self.answers.push(answer);
    }
}
