//! What a fresh conversation is told about the earlier one. It keeps the files, so it needs to know what they are for.

use std::collections::VecDeque;

use stratavore_adapter::answer::{fit, is_feedback, is_generated};
use stratavore_adapter::mail::{NOTICE_MARK, is_slash_command, quoted};
use stratavore_journal::{MessageRecord, MessageSource};

use super::History;

/// Begins the id of the notice.
pub(super) const ID_PREFIX: &str = "fresh";
pub(super) const NOTE: &str =
    "a fresh conversation begins with the same files; the transcript keeps the earlier one";
const REQUESTS_MAX: usize = 50;
/// The earlier conversation may have ended because it was too long.
const BYTES_MAX: usize = 24 << 10;
const LEAD: &str = "This is a fresh conversation about work that has already begun. The earlier conversation is not available to \
    you, but the files have its changes. Look at them with `git status`, `git diff` and `git log` before you repeat anything. After \
    these notes, the original request is repeated as background, and then comes the newest message.";

/// The newest messages of people, the oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    texts: VecDeque<String>,
    dropped: usize,
}

impl Requests {
    pub(super) fn add(&mut self, MessageRecord { text, source, .. }: &MessageRecord) {
        let is_own = is_generated(text) || is_feedback(text) || is_slash_command(text);
        if matches!(source, MessageSource::Sent | MessageSource::Typed) && !is_own {
            self.texts.extend(fit(vec![text.clone()], BYTES_MAX));
        }
        if self.texts.len() > REQUESTS_MAX {
            self.texts.pop_front();
            self.dropped += 1;
        }
    }
}

/// The coding agent is given `prompt` by itself.
pub(super) fn notice(history: &History, prompt: Option<&str>) -> String {
    let Requests { texts, dropped } = &history.messages.requests;
    let requests = Vec::from_iter(texts.iter().filter(|text| Some(text.as_str()) != prompt).cloned());
    let mut parts = vec![format!("{NOTICE_MARK}{LEAD}")];
    if !requests.is_empty() {
        let omitted = if *dropped > 0 { format!(", apart from the first {dropped}") } else { String::new() };
        let all = fit(requests, BYTES_MAX).join("\n\n---\n\n");
        parts.push(format!(
            "{NOTICE_MARK}After the original request, the user sent these messages, in order{omitted}. The work on the last one may be unfinished:\n{}",
            quoted(&all)
        ));
    }
    parts.extend(history.approved_plan.iter().map(|plan| {
        let plan = fit(vec![plan.clone()], BYTES_MAX).concat();
        format!("{NOTICE_MARK}The user has approved this plan. Keep to it, unless a later message says otherwise:\n{}", quoted(&plan))
    }));
    // A plan that waits for approval is the last answer, whatever the description of earlier work says.
    let answer =
        history.answers.newest().text().filter(|text| Some(*text) != history.approved_plan.as_deref());
    let description = history.change.description.as_deref().filter(|text| Some(*text) != answer);
    parts.extend(answer.map(|text| {
        format!(
            "{NOTICE_MARK}Your last answer in the earlier conversation was:\n{}",
            quoted(&fit(vec![text.into()], BYTES_MAX).concat())
        )
    }));
    parts.extend(description.map(|text| {
        let text = fit(vec![text.into()], BYTES_MAX / 3).concat();
        format!("{NOTICE_MARK}The earlier conversation last described its work like this:\n{}", quoted(&text))
    }));
    parts.join("\n\n")
}
