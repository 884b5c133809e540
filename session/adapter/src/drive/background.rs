//! Keeps a task open while its coding agent waits for commands that it runs in the background.

use std::time::Duration;

use crate::Stopwatch;

/// Claude Code stops a background command after 30 minutes, unless the model has asked for more. After this long its input is
/// closed, and it decides alone how long to wait, but can ask no more questions.
const HOLD_MAX: Duration = Duration::from_mins(35);
/// The end of the last command and the turn that follows from it are reported one after the other.
const TURN_DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Background {
    pub(super) running: Vec<String>,
    since_change: Option<Stopwatch>,
    is_announced: bool,
}

impl Background {
    pub(super) fn new(running: Vec<String>) -> Self {
        Self { running, since_change: Some(Stopwatch::start()), is_announced: false }
    }

    /// Whether another turn may come. Call it at least once a second between turns.
    pub(super) fn is_awaited(&mut self) -> bool {
        let limit = if self.running.is_empty() { TURN_DELAY_MAX } else { HOLD_MAX };
        self.since_change.as_mut().is_some_and(|since| since.elapsed() < limit)
    }

    /// What to tell the person, once after each change.
    pub(super) fn announce(&mut self) -> Option<String> {
        let is_news = !self.running.is_empty() && !std::mem::replace(&mut self.is_announced, true);
        is_news.then(|| format!("Waiting for background work: {}.", self.running.join(", ")))
    }
}
