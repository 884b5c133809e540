//! Runs Codex as a task, through the events of `codex exec --json`. That command reads one message from stdin, asks no questions in
//! its output, and exits when the work is done.

use serde_json::Value;

use super::transcript::{completed, error, started};
use crate::Activity;
use crate::dialogue::{Dialogue, Effect};
use crate::readable::LenientJson;

pub(super) struct Exec;

impl Dialogue for Exec {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::Ready(None)]
    }

    fn send_message(&mut self, message: &str) -> Vec<Effect> {
        vec![Effect::Send(message.to_owned())]
    }

    fn on_output(&mut self, line: &Value) -> Vec<Effect> {
        let working = |entry: Option<_>| {
            entry.map(Effect::Show).into_iter().chain([Effect::Busy(Activity::Working)]).collect()
        };
        match line["type"].text() {
            "thread.started" => Vec::from_iter(line["thread_id"].name().map(Effect::SetConversationId)),
            "item.started" => working(started(&line["item"])),
            "item.completed" => working(completed(&line["item"])),
            "error" if line["message"].text().starts_with("Reconnecting") => {
                vec![
                    Effect::note(line["message"].text()),
                    Effect::Busy(Activity::Throttled { until_ms: None }),
                ]
            }
            "turn.completed" | "turn.failed" => vec![Effect::Ready(error(&line["error"]))],
            _ => Vec::new(),
        }
    }

    fn takes_one_message(&self) -> bool {
        true
    }
}
