//! A task with Codex: the events of `codex exec --json`, which reads one message from stdin and asks nothing.

use serde_json::Value;

use super::transcript::{completed, error, started};
use crate::Activity;
use crate::dialogue::{Dialogue, Effect};
use crate::said::Loose;

pub(super) struct Exec;

impl Dialogue for Exec {
    fn begin(&mut self) -> Vec<Effect> {
        vec![Effect::Ready(None)]
    }

    fn tell(&mut self, message: &str) -> Vec<Effect> {
        vec![Effect::Send(message.to_owned())]
    }

    fn hear(&mut self, line: &Value) -> Vec<Effect> {
        let working = |said: Option<_>| {
            said.map(Effect::Show).into_iter().chain([Effect::Busy(Activity::Working)]).collect()
        };
        match line["type"].text() {
            "thread.started" => Vec::from_iter(line["thread_id"].name().map(Effect::Identify)),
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

    fn is_single(&self) -> bool {
        true
    }
}
