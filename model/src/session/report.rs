//! What a host has seen of a task. The [result](super::result) is decided from it.

use serde::Serialize;

use super::SHORT_TEXT_BYTES_MAX;
use crate::migration::OldRule;

/// Every node keeps the answers of all tasks in memory. The conversation has the whole text.
const ANSWER_BYTES_MAX: usize = 2048;
const REPLIES_BYTES_MAX: usize = 4096;
const REPLIES_MAX: usize = 32;
/// It has room for a provider's message and for advice.
const REASON_BYTES_MAX: usize = 640;
const ENTRIES_MAX: usize = 8;
/// A longer answer that ends with a question is a report with an offer to do more.
const QUESTION_BYTES_MAX: usize = 600;

/// The API's message of this name describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct TaskReport {
    pub answer: String,
    pub answer_is_cut: bool,
    pub problem: Option<String>,
    pub denied: Vec<String>,
    pub was_blocked: bool,
    pub left_running: Vec<String>,
    pub edited_tests: Vec<String>,
    pub added_tests: u32,
    pub rewritten: Vec<String>,
    pub elsewhere: Vec<String>,
    pub withheld_from_start: u32,
    pub by_products: u32,
    pub ignored: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub assessment: Option<Box<super::assessment::Assessment>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub setup_failure: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub later_replies: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub setup_edits: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discarded: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub interruptions: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup: Option<Box<crate::setup::SetupReport>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<String>,
}

impl TaskReport {
    pub(super) fn truncate(&mut self) {
        let shorten = |text: &mut String| text.truncate(text.floor_char_boundary(SHORT_TEXT_BYTES_MAX));
        self.answer_is_cut |= self.answer.len() > ANSWER_BYTES_MAX;
        self.answer.truncate(self.answer.floor_char_boundary(ANSWER_BYTES_MAX));
        // A host cuts them to fit, so this only guards the state.
        let bytes: usize = self.later_replies.iter().map(String::len).sum();
        if bytes > REPLIES_BYTES_MAX || self.later_replies.len() > REPLIES_MAX {
            self.later_replies = vec!["[… more replies are in the transcript …]".into()];
        }
        self.cause.iter_mut().for_each(shorten);
        // A host fails a plan that has more.
        self.steps.truncate(ENTRIES_MAX);
        self.steps.iter_mut().for_each(shorten);
        if let Some(setup) = &mut self.setup {
            setup.truncate();
        }
        self.assessment.iter_mut().for_each(|assessment| assessment.truncate());
        for list in [
            &mut self.denied,
            &mut self.left_running,
            &mut self.edited_tests,
            &mut self.rewritten,
            &mut self.elsewhere,
            &mut self.ignored,
            &mut self.setup_failure,
            &mut self.setup_edits,
            &mut self.discarded,
            &mut self.interruptions,
        ] {
            if list.len() > ENTRIES_MAX {
                let rest = list.split_off(ENTRIES_MAX);
                list.push(format!("and {} more", rest.len()));
            }
            list.iter_mut().for_each(shorten);
        }
    }

    /// The question, if the answer is little more than that. A list of options may follow it.
    pub(super) fn question(&self) -> Option<&str> {
        let is_option = |line: &&str| {
            let rest = line.trim_start_matches(|c: char| c.is_ascii_digit());
            line.is_empty() || ["- ", "* ", ". ", ") "].iter().any(|mark| rest.starts_with(mark))
        };
        let last = self.answer.lines().map(str::trim).rfind(|line| is_question(line) || !is_option(line))?;
        (self.answer.len() <= QUESTION_BYTES_MAX && is_question(last)).then_some(last)
    }

    pub(super) fn remarks(&self) -> impl Iterator<Item = String> {
        [
            ("it has changed existing tests or checks", &self.edited_tests),
            ("this is neither checked nor handed on", &self.elsewhere),
            ("git ignores these new files, so they are not handed on", &self.ignored),
            ("these tool calls were denied", &self.denied),
            ("this was still running, and was stopped", &self.left_running),
            ("these files change whenever the checks run", &self.rewritten),
            ("the setup's edits to these files are left out", &self.setup_edits),
            ("these edits were made while it planned, and were discarded", &self.discarded),
        ]
        .into_iter()
        .filter(|(_, list)| !list.is_empty())
        .map(|(what, list)| format!("{what}: {}", list.join(", ")))
        .chain(self.setup_failure.first().map(|what| format!("incomplete setup: {what}")))
        .chain(self.interruptions.iter().cloned())
    }
}

impl super::Summary {
    /// How many files its program has changed.
    pub(crate) fn own_changes(&self) -> u32 {
        self.files_changed.saturating_sub(self.report.as_ref().map_or(0, |report| report.by_products))
    }
}

/// Cuts the text that says why a session has failed or waits.
pub(super) fn shorten_reason(text: &mut String, state: &crate::State) {
    if state.has_old_rule(OldRule::NoChanges) {
        text.truncate(text.floor_char_boundary(SHORT_TEXT_BYTES_MAX));
    } else {
        super::assessment::shorten(text, REASON_BYTES_MAX);
    }
}

pub(super) fn is_question(line: &str) -> bool {
    line.trim_end_matches(['*', '_', ')', ' ']).ends_with(['?', '？', '؟'])
}
