//! Drives the coding agent Codex in its non-interactive mode, `codex exec --json`. That command reads one message from stdin,
//! prints one JSON event per line, and exits when the work is done. It never asks the user a question.

use std::path::PathBuf;

use serde_json::Value;

use super::corrections::Corrections;
use super::transcript::{entry_for_completed_item, entry_for_started_item, error_text};
use crate::Activity;
use crate::dialogue::{Dialogue, Effect};
use crate::images::Image;
use crate::transcript_text::LenientJson;

/// Translates the events that `codex exec` prints into [`Effect`]s for the caller to carry out.
pub(super) struct ExecDialogue {
    /// Those that its command line names.
    pub(super) images: Vec<PathBuf>,
    pub(super) corrections: Corrections,
}

impl Dialogue for ExecDialogue {
    fn begin(&mut self) -> Vec<Effect> {
        self.corrections.clear();
        // `Ready` means that Codex can take a message. It holds the error, if any, from the work on the previous message.
        vec![Effect::Ready(None)]
    }

    fn send_message(&mut self, message: &str, _: &[Image]) -> Vec<Effect> {
        vec![Effect::Send(message.to_owned())]
    }

    fn takes(&self, image: &Image) -> bool {
        self.images.contains(&image.path)
    }

    fn correct(&mut self, id: &str, message: &str, images: &[Image]) -> Option<Vec<Effect>> {
        (images.is_empty() && self.corrections.leave(id, message)).then(Vec::new)
    }

    fn interrupt(&mut self) -> Vec<Effect> {
        self.corrections.finish().into_iter().map(Effect::Heard).chain([Effect::Signal]).collect()
    }

    fn tick(&mut self) -> Vec<Effect> {
        self.corrections.taken().into_iter().map(Effect::Heard).collect()
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        let is_over = matches!(line["type"].text(), "turn.completed" | "turn.failed");
        let heard = if is_over { self.corrections.finish() } else { self.corrections.taken() };
        heard.into_iter().map(Effect::Heard).chain(effects_of(line)).collect()
    }

    /// Codex exits after one message, so it must be started again for the next.
    fn takes_one_message(&self) -> bool {
        true
    }
}

fn effects_of(line: &Value) -> Vec<Effect> {
    // An entry is one piece of the conversation, in the form in which it is shown to the user.
    let show_and_mark_working = |entry: Option<_>| {
        entry.map(Effect::Show).into_iter().chain([Effect::Busy(Activity::Working)]).collect()
    };
    // In Codex's terms, a thread is a conversation, a turn is the work on one message, and an item is one step of that work.
    match line["type"].text() {
        "thread.started" => Vec::from_iter(line["thread_id"].as_identifier().map(Effect::SetConversationId)),
        "turn.started" => show_and_mark_working(None),
        "item.started" => show_and_mark_working(entry_for_started_item(&line["item"])),
        "item.completed" => show_and_mark_working(entry_for_completed_item(&line["item"])),
        // Codex is retrying its connection to the model provider. That is reported in the same way as waiting for a rate
        // limit, with an unknown end.
        "error" if line["message"].text().starts_with("Reconnecting") => {
            vec![Effect::note(line["message"].text()), Effect::Busy(Activity::Throttled { until_ms: None })]
        }
        "turn.completed" | "turn.failed" => vec![Effect::Ready(error_text(&line["error"]))],
        _ => Vec::new(),
    }
}
