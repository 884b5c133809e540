//! What a fresh conversation is told about the earlier one. It keeps the files, so it needs to know what they are for.

use std::collections::VecDeque;

use stratavore_adapter::answer::{fit, is_feedback};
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
    you, but the files have its changes. Look at them with `git status`, `git diff` and `git log` before you repeat anything. The \
    original request and the user's newest message follow this note.";

/// The newest messages of people, the oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    texts: VecDeque<String>,
    dropped: usize,
}

impl Requests {
    pub(super) fn add(&mut self, MessageRecord { text, source, .. }: &MessageRecord) {
        let is_own = text.starts_with(NOTICE_MARK) || is_feedback(text) || is_slash_command(text);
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
            "{NOTICE_MARK}These are the user's earlier messages, in order{omitted}:\n{}",
            quoted(&all)
        ));
    }
    let description = history.change.description.as_deref().or_else(|| history.answer.text());
    parts.extend(description.map(|text| {
        let text = fit(vec![text.into()], BYTES_MAX / 3).concat();
        format!("{NOTICE_MARK}The earlier conversation last described its work like this:\n{}", quoted(&text))
    }));
    parts.join("\n\n")
}
