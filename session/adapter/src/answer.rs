//! Finds a session's *answer*: what the model has said last to a person's request. Its replies to Stratavore do not replace that.

use crate::mail::is_slash_command;

/// Begins a message about failed checks. Rounds are counted by this line in the transcript, so the count is right wherever a resume
/// point cuts a journal.
pub const ROUND_MARK: &str = "[Stratavore] The task is not done, because a check has failed.";
/// Begins a message with the findings of a second opinion, which are counted in the same way.
pub const REVIEW_MARK: &str = "[Stratavore] A reviewer has read your change.";
/// Begins the cluster's message about overlaps.
const OVERLAP_MARK: &str = "[Stratavore] Your changes conflict with ";
/// Begins the request to go on with an interrupted turn.
const CONTINUE_MARK: &str = "Continue. The session was ";

/// Whether a message is about failed checks or a second opinion.
pub fn is_feedback(message: &str) -> bool {
    message.lines().any(|line| line.starts_with(ROUND_MARK) || line.starts_with(REVIEW_MARK))
}

/// Is given the entries of a conversation in order.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    text: Option<String>,
    /// The person has been answered, and the model now talks to Stratavore.
    is_settled: bool,
}

impl Answer {
    pub fn see(&mut self, role: &str, text: &str) {
        match role {
            "person" => self.see_message(text),
            "agent" if !self.is_settled => self.text = Some(text.into()),
            _ => {}
        }
    }

    fn see_message(&mut self, text: &str) {
        let last_line = text.lines().next_back().unwrap_or_default();
        // A notice can also stand before a person's words.
        if last_line.starts_with(OVERLAP_MARK) || is_feedback(text) {
            self.is_settled = self.text.is_some();
        } else if !last_line.starts_with(CONTINUE_MARK) {
            self.is_settled = false;
            // A command like `/compact` gets no answer.
            self.text.take_if(|_| !is_slash_command(text));
        }
    }

    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reply_to_a_person_replaces_the_answer() {
        let round = format!("{ROUND_MARK}\n\n1 test failed");
        for (messages, expected) in [
            (&[round.as_str()][..], "report"),
            (&[&round, "Continue. The session was moved to another machine."], "report"),
            (&["[Stratavore] Your changes conflict with web-2."], "report"),
            (&["Continue. The session was moved to another machine."], "reply"),
            (&[&round, "[Stratavore] Note that a file is missing.\n\nNow the docs"], "reply"),
            (&["/review"], "reply"),
            (&[REVIEW_MARK], "report"),
        ] {
            let mut answer = Answer::default();
            answer.see("agent", "report");
            messages.iter().for_each(|text| answer.see("person", text));
            answer.see("agent", "reply");
            answer.see("person", "/compact");
            assert_eq!(answer.text(), Some(expected), "{messages:?}");
        }
    }
}
