//! Brings the messages that arrive during a turn to the model: with its next tool call, or by ending the turn.

use std::time::{Duration, Instant};

use super::{Driver, print};
use crate::dialogue::Effect;
use crate::{TranscriptEntry, images};

/// A program that is interrupted before it has recorded its message loses that. It has done so by its first output, or after this long.
const RECORDING_TIME: Duration = Duration::from_secs(3);

/// What the program has shown of the running turn.
#[derive(Debug, Default)]
pub(super) struct Progress {
    busy_since: Option<Instant>,
    has_output: bool,
    /// A turn without a tool call has no next step, so a message gets its own turn, and its own answer.
    has_called_tool: bool,
    /// The person has been told that a message waits.
    is_wait_shown: bool,
}

impl Progress {
    pub(super) fn see(&mut self, effect: &Effect) {
        match effect {
            Effect::Busy(_) => _ = self.busy_since.get_or_insert_with(Instant::now),
            Effect::Show(entry) if entry.role == "agent" => self.has_output = true,
            Effect::Show(entry) if entry.role == "tool" => {
                (self.has_output, self.has_called_tool) = (true, true)
            }
            Effect::Ask(_) => (self.has_output, self.has_called_tool) = (true, true),
            Effect::Ready(_) => *self = Self::default(),
            _ => {}
        }
    }

    fn can_be_interrupted(&self) -> bool {
        self.has_output || self.busy_since.is_some_and(|since| since.elapsed() >= RECORDING_TIME)
    }
}

impl Driver<'_> {
    /// Call it whenever something has happened during a turn.
    pub(super) fn send_corrections(&mut self) {
        let is_input_closed = self.is_closing && !self.dialogue.takes_one_message();
        if !self.has_sent_message || self.is_cancelling || is_input_closed {
            return;
        }
        self.user_input.mail.queue.listen(self.start.kind.takes_corrections(&self.start.command));
        if self.user_input.mail.queue.is_interrupted() && self.progress.can_be_interrupted() {
            print(self.start, TranscriptEntry::note("Interrupting the agent."));
            return self.interrupt();
        }
        while self.progress.has_called_tool
            && let Some(message) = self.user_input.mail.queue.next_correction().cloned()
        {
            let mut attached = images::load_all(&self.start.dir, &message.text);
            // A program that refuses the images now may take them at the beginning of a turn.
            let has_image = !attached.is_empty();
            attached.retain(|image| self.dialogue.takes(image));
            let is_complete = !has_image || !attached.is_empty();
            let text = images::with_omissions(message.text, &attached);
            let effects = is_complete.then(|| self.dialogue.correct(&message.id, &text, &attached)).flatten();
            let Some(effects) = effects else {
                if !std::mem::replace(&mut self.progress.is_wait_shown, true) {
                    let text =
                        "A message waits for the end of this turn, because the agent cannot take it earlier.";
                    print(self.start, TranscriptEntry::note(text));
                }
                return;
            };
            self.user_input.mail.queue.pass(message.id);
            self.apply(effects);
        }
    }

    pub(super) fn interrupt(&mut self) {
        (self.is_cancelling, self.was_cancelled) = (true, true);
        self.step_dialogue(|dialogue| dialogue.interrupt());
    }

    pub(super) fn hear(&mut self, id: &str) {
        if let Some(message) = self.user_input.mail.queue.hear(id) {
            print(self.start, TranscriptEntry::person(&message.text));
        }
    }
}
