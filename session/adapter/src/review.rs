//! Finds the last review among the messages that a coding agent was sent, so that a reviewer can read only what has changed since.

use crate::answer::is_generated;
use crate::mail::NOTICE_MARK;

/// The web UI begins a review with this, and the number of the last turn that the reviewer could see.
const OPENING: &str = "Please address this review of your changes up to turn ";
/// How the cluster introduces a review from a forge, after the reviewer's login.
const FORGE_VERBS: [&str; 2] = ["requests changes", "comments in a review"];

/// Is given the messages in order.
#[derive(Debug, Clone, Copy, Default)]
pub struct Reviews {
    review: Option<u32>,
    follow_up: Option<u32>,
}

impl Reviews {
    pub fn see(&mut self, message: &str, ended_turns: u32) {
        let first_line = message.lines().next().unwrap_or_default();
        if let Some(turn) =
            first_line.strip_prefix(OPENING).and_then(|rest| rest.trim_end_matches('.').parse().ok())
        {
            self.review = Some(ended_turns.min(turn));
        } else if message.lines().any(is_from_forge) {
            self.review = Some(ended_turns);
        } else if ended_turns > 0 && !is_generated(first_line) {
            self.follow_up = Some(ended_turns);
        }
    }

    /// The last turn that the newest review has covered. Without any review, a person's last message counts as one.
    #[must_use]
    pub fn reviewed_turn(self) -> Option<u32> {
        self.review.or(self.follow_up)
    }
}

fn is_from_forge(line: &str) -> bool {
    let words = line.strip_prefix(NOTICE_MARK).and_then(|rest| rest.split_once(' '));
    words.is_some_and(|(_login, rest)| FORGE_VERBS.iter().any(|verb| rest.starts_with(verb)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_person_has_sent_moves_the_reviewed_turn() {
        let review = "Please address this review of your changes up to turn 1.\n\nRename it.";
        let ci = "[Stratavore] CI has failed on your pull request.\n\n> test failed";
        let cases: [(&[(&str, u32)], _); 7] = [
            (&[("the prompt", 0)], None),
            (&[("the prompt", 0), (ci, 1)], None),
            (&[("one more thing", 1), ("and another", 2), (ci, 3)], Some(2)),
            // The agent was still at work, so the reviewer has not seen turn 2.
            (&[(review, 2)], Some(1)),
            (&[(review, 1), ("go on", 2)], Some(1)),
            (&[(review, 1), ("[Stratavore] ann requests changes in a review:\n\n> no", 3)], Some(3)),
            (&[("Please address this review of your changes up to turn 99.", 2)], Some(2)),
        ];
        for (messages, expected) in cases {
            let mut reviews = Reviews::default();
            for (message, ended_turns) in messages {
                reviews.see(message, *ended_turns);
            }
            assert_eq!(reviews.reviewed_turn(), expected, "{messages:?}");
        }
    }
}
