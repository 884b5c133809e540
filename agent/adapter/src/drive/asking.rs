//! The questions of a task or a chat. Each is answered by a typed line or from the inbox, whichever comes first.

use serde_json::Value;

use crate::dialogue::{Part, PermissionAnswer, Question};
use crate::questions::Receipt;
use crate::questions::asker::{Asker, Posted};

/// A question with the answers to its first parts.
pub(super) struct Asking {
    pub(super) id: Value,
    pub(super) request: Value,
    pub(super) answers: Vec<String>,
    parts: Vec<Part>,
    /// The posted question for the pending part.
    posted: Option<Posted>,
}

impl Asking {
    pub(super) fn new(Question { id, request, parts }: Question) -> Asking {
        Asking { id, request, answers: Vec::new(), parts, posted: None }
    }

    /// None when all are answered.
    pub(super) fn part(&self) -> Option<&Part> {
        self.parts.get(self.answers.len())
    }

    /// Puts the part that waits into the inbox. On a full disk the next call tries again.
    pub(super) fn post(&mut self, asker: &mut Asker) {
        if self.posted.is_none() {
            self.posted = self.part().and_then(|part| asker.post(&part.asked, None).ok());
        }
    }

    /// Takes the inbox's answer if it has arrived. Returns it as a line, with the reason for a denial.
    pub(super) fn collect(&mut self) -> Option<(String, Option<String>)> {
        let (answer, asked) = (self.posted.as_ref()?.answer()?, &self.part()?.asked);
        let line = asked.as_typed(&answer);
        let reason = Some(answer.text).filter(|text| !asked.has_options() && !text.trim().is_empty());
        self.take(line.clone(), &Receipt::Taken);
        Some((line, reason))
    }

    /// Gives what the line stands for.
    pub(super) fn typed(&mut self, line: &str) -> Option<String> {
        let part = self.part()?;
        let answer = part.resolve(line);
        let (choice, text) = match PermissionAnswer::of(std::slice::from_ref(&answer)) {
            _ if part.asked.has_options() && part.asked.choices.contains(&answer) => (answer.as_str(), ""),
            _ if part.asked.has_options() => ("", answer.as_str()),
            PermissionAnswer::Once => ("allow", ""),
            PermissionAnswer::Always => ("always", ""),
            PermissionAnswer::No => ("deny", answer.as_str()),
        };
        self.take(answer.clone(), &Receipt::Terminal { choice: choice.into(), text: text.into() });
        Some(answer)
    }

    fn take(&mut self, answer: String, receipt: &Receipt) {
        self.posted.take().into_iter().for_each(|posted| posted.settle(receipt));
        self.answers.push(answer);
    }
}
