//! Finds a session's *answer*: what the model has said last to a person's request. Its replies to Stratavore do not replace that.
//! They can correct it, so people and successors get the *report*: the answer, followed by those later replies.

mod unread;

pub use self::unread::Answers;
use crate::mail::{NOTICE_MARK, is_slash_command};

/// Begins a message about failed checks. Rounds are counted by this line in the transcript, so the count is right wherever a resume
/// point cuts a journal.
pub const ROUND_MARK: &str = "[Stratavore] The task is not done, because a check has failed.";
/// Begins a message with the findings of a second opinion, which are counted in the same way.
pub const REVIEW_MARK: &str = "[Stratavore] A reviewer has read your change.";
/// Begins a message about a result file that cannot be parsed.
pub const STATEMENT_MARK: &str = "[Stratavore] Your result file is invalid.";
/// Begins the question about files that may not belong to the change.
pub const STRAYS_MARK: &str = "[Stratavore] You may have left scratch files in the repository.";
/// Begins the request to resolve the conflicts of an update.
pub const CONFLICT_MARK: &str = "[Stratavore] Your change conflicts with new commits of its target branch.";
/// Begins the request to resolve the conflicts with commits that a person has pushed.
pub const PUSH_CONFLICT_MARK: &str = "[Stratavore] Your work conflicts with the pushed commits.";
/// The mark of each kind of feedback, and the heading of the model's reply in the report.
const FEEDBACK_HEADINGS: [(&str, &str); 6] = [
    (PUSH_CONFLICT_MARK, "After a conflict with pushed commits:"),
    (CONFLICT_MARK, "After a merge conflict:"),
    (REVIEW_MARK, "After a second opinion:"),
    (ROUND_MARK, "After a failed check:"),
    (STATEMENT_MARK, "After an invalid result file:"),
    (STRAYS_MARK, "After a question about stray files:"),
];
/// Begins the cluster's message about overlaps.
const OVERLAP_MARK: &str = "[Stratavore] Your changes conflict with ";
/// Begins a comment from the forge that has joined a run, which has only one report for all that it was asked.
pub(crate) const LATE_COMMENT_MARK: &str = "[Stratavore] This has come while you were working.";
/// Begins the request to go on with an interrupted turn.
const CONTINUE_MARK: &str = "Continue. The session was ";
/// Begins what the cluster says when a person approves a plan.
pub const APPROVAL_MARK: &str = "I approve your last plan. Planning is over";
/// The beginning and the end of the request with which a task is started again.
const RETRY_MARKS: (&str, &str) = ("Continue the task.", "End with your whole report on the task.");
/// Tells the model in a round what becomes of its reply.
pub const REPLY_ADVICE: &str = "People read your reply below your earlier answer, but only what follows your last tool call. Say there what you have changed, and what in that answer no longer holds.";

const LATER_MESSAGE_HEADING: &str = "After a later message:";
const SEPARATOR: &str = "\n\n";
const CUT_NOTE: &str = " [… cut; the transcript has the rest …] ";
/// A part of a report says too little in less room than this.
const PART_BYTES_MIN: usize = 160;

/// Whether Stratavore has written the message that begins with this line, also where it speaks for a person.
pub fn is_generated(line: &str) -> bool {
    [NOTICE_MARK, CONTINUE_MARK, APPROVAL_MARK].iter().any(|mark| line.starts_with(mark))
        || (line.starts_with(RETRY_MARKS.0) && line.trim_end().ends_with(RETRY_MARKS.1))
}

/// Whether the cluster has sent this message about overlaps.
pub(crate) fn is_about_overlaps(message: &str) -> bool {
    message.starts_with(OVERLAP_MARK)
}

/// Whether the first request in this message is a comment that has joined a run. A notice cannot be told from a request that Stratavore
/// passes on, so none may stand before such a comment.
pub(crate) fn is_late_comment(message: &str) -> bool {
    let asks_for_nothing =
        |line: &&str| line.is_empty() || line.starts_with(CONTINUE_MARK) || line.starts_with(OVERLAP_MARK);
    message
        .lines()
        .find(|line| !asks_for_nothing(line))
        .is_some_and(|line| line.starts_with(LATE_COMMENT_MARK))
}

/// Whether a message is Stratavore's feedback on a turn, such as a failed check.
pub fn is_feedback(message: &str) -> bool {
    feedback_heading(message).is_some()
}

fn feedback_heading(message: &str) -> Option<&'static str> {
    let found =
        FEEDBACK_HEADINGS.iter().find(|(mark, _)| message.lines().any(|line| line.starts_with(*mark)));
    found.map(|(_, heading)| *heading)
}

/// Is given the entries of a conversation in order.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    text: Option<String>,
    later_replies: Vec<String>,
    phase: Phase,
    /// The model has called a tool since its last words, so those were no answer.
    is_in_turn: bool,
}

#[derive(Debug, Clone, Copy, Default)]
enum Phase {
    #[default]
    Answering,
    /// The person has been answered, and Stratavore has written to the model since.
    Prompted {
        heading: &'static str,
    },
    Replying {
        heading: &'static str,
    },
}

/// The heading for the reply to `message`, if Stratavore has written that.
fn reply_heading(message: &str) -> Option<&'static str> {
    feedback_heading(message).or_else(|| {
        // A notice can also stand before a person's words.
        let last_line = message.lines().next_back()?;
        last_line.starts_with(OVERLAP_MARK).then_some("After a notice of conflicting work:")
    })
}

/// Puts a report together. Its parts share `bytes_max` as in [`fit`].
pub fn report(answer: &str, later_replies: &[String], bytes_max: usize) -> String {
    fit([&[answer.to_owned()][..], later_replies].concat(), bytes_max).join(SEPARATOR)
}

/// Cuts the longest parts until all fit, so that a long answer does not push out its correction. Of too many parts, the first and
/// the newest stay. Each gap is marked, for which `bytes_max` must be at least 256.
pub fn fit(mut parts: Vec<String>, bytes_max: usize) -> Vec<String> {
    if parts.iter().map(|part| part.len() + SEPARATOR.len()).sum::<usize>() <= bytes_max {
        return parts;
    }
    let excess = parts.len().saturating_sub((bytes_max / PART_BYTES_MIN).max(3));
    if excess > 0 {
        parts.drain(1..=excess);
        parts[1] = "[… more replies are in the transcript …]".into();
    }
    let mut room = bytes_max.saturating_sub(parts.len() * SEPARATOR.len());
    let mut longest_first = Vec::from_iter(&mut parts);
    longest_first.sort_by_key(|part| std::cmp::Reverse(part.len()));
    while let Some(part) = longest_first.pop() {
        cut_middle(part, room / (longest_first.len() + 1));
        room = room.saturating_sub(part.len());
    }
    parts
}

/// Conclusions, warnings and questions tend to stand at the end.
fn cut_middle(text: &mut String, bytes_max: usize) {
    if text.len() > bytes_max {
        let half = bytes_max.saturating_sub(CUT_NOTE.len()) / 2;
        let middle = text.floor_char_boundary(half)..text.ceil_char_boundary(text.len() - half);
        text.replace_range(middle, CUT_NOTE);
    }
}

impl Answer {
    pub fn see(&mut self, role: &str, text: &str) {
        match role {
            "person" => self.see_message(text),
            "agent" => self.see_reply(text),
            "tool" => self.is_in_turn = true,
            _ => {}
        }
    }

    fn see_reply(&mut self, text: &str) {
        if text.trim().is_empty() && !matches!(self.phase, Phase::Answering) {
            return;
        }
        let follows_tool = std::mem::take(&mut self.is_in_turn);
        match self.phase {
            Phase::Answering => *self = Self { text: Some(text.into()), ..Self::default() },
            Phase::Prompted { heading } => {
                self.later_replies.push([heading, SEPARATOR, text.trim_end()].concat());
                self.phase = Phase::Replying { heading };
            }
            Phase::Replying { heading } => {
                if let Some(reply) = self.later_replies.last_mut() {
                    // What came before a tool call has only announced it.
                    if follows_tool {
                        heading.clone_into(reply);
                    }
                    reply.extend([SEPARATOR, text.trim_end()]);
                }
            }
        }
    }

    fn see_message(&mut self, text: &str) {
        let last_line = text.lines().next_back().unwrap_or_default();
        if let Some(heading) = reply_heading(text) {
            self.phase = if self.text.is_some() { Phase::Prompted { heading } } else { Phase::Answering };
        } else if is_late_comment(text) {
            self.keep_answer("After a later comment:");
        } else if !last_line.starts_with(CONTINUE_MARK) {
            self.phase = Phase::Answering;
            // A command like `/compact` gets no answer.
            if !is_slash_command(text) {
                *self = Self::default();
            }
        }
    }

    /// Takes a message that has come before anybody could read the answer, which it therefore replaces only if it asks for that.
    pub fn see_later_message(&mut self, text: &str) {
        let is_own = reply_heading(text).is_some()
            || is_late_comment(text)
            || text.lines().next_back().is_some_and(|line| line.starts_with(CONTINUE_MARK));
        if is_own || is_slash_command(text) || text.trim_end().ends_with(RETRY_MARKS.1) {
            self.see_message(text);
        } else {
            self.keep_answer(LATER_MESSAGE_HEADING);
        }
    }

    /// In the middle of a turn, one reply answers both requests.
    const fn keep_answer(&mut self, heading: &'static str) {
        if self.text.is_some() && !self.is_in_turn {
            self.phase = Phase::Prompted { heading };
        }
    }

    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// What the model has said at the end of each round since the answer, under a heading that names the occasion.
    pub fn later_replies(&self) -> &[String] {
        &self.later_replies
    }

    pub fn report(&self, bytes_max: usize) -> Option<String> {
        self.text().map(|answer| report(answer, &self.later_replies, bytes_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_the_answer_and_the_last_words_of_each_later_round() {
        // The model's words are the single letters.
        for (conversation, expected) in [
            (&["a", "b"][..], "b"),
            (&["a", ROUND_MARK], "a"),
            (&[ROUND_MARK, "a"], "a"),
            (&["a", ROUND_MARK, "b", CONTINUE_MARK, "c"], "a|After a failed check:|b|c"),
            (
                &["a", ROUND_MARK, "b", REVIEW_MARK, "c"],
                "a|After a failed check:|b|After a second opinion:|c",
            ),
            (&["a", ROUND_MARK, " ", REVIEW_MARK, "b", "/compact"], "a|After a second opinion:|b"),
            (&["a", ROUND_MARK, "b", "tool", "c", "tool", "d", "e"], "a|After a failed check:|d|e"),
            (&["a", CONFLICT_MARK, "b", "tool", " ", "c"], "a|After a merge conflict:|c"),
            (&["a", ROUND_MARK, "b", "tool"], "a|After a failed check:|b"),
            (
                &["a", ROUND_MARK, "b", REVIEW_MARK, "tool", "c"],
                "a|After a failed check:|b|After a second opinion:|c",
            ),
            (&["a", STATEMENT_MARK, "b"], "a|After an invalid result file:|b"),
            (&["a", STRAYS_MARK, "b"], "a|After a question about stray files:|b"),
            (&["a", OVERLAP_MARK, "b"], "a|After a notice of conflicting work:|b"),
            (&["a", LATE_COMMENT_MARK, "b"], "a|After a later comment:|b"),
            (&["a", "tool", LATE_COMMENT_MARK, "b"], "b"),
            (&["a", ROUND_MARK, "tool", LATE_COMMENT_MARK, "b"], "a|After a failed check:|b"),
            (&["a", "Now the docs", LATE_COMMENT_MARK, "b"], "b"),
            (&["a", ROUND_MARK, "b", "Now the docs", "c"], "c"),
            (&["a", ROUND_MARK, "b", "/review", "c"], "c"),
        ] {
            let mut answer = Answer::default();
            for text in conversation {
                let role = match *text {
                    "tool" => "tool",
                    _ if text.len() == 1 => "agent",
                    _ => "person",
                };
                answer.see(role, text);
            }
            assert_eq!(answer.report(usize::MAX), Some(expected.replace('|', SEPARATOR)), "{conversation:?}");
        }
    }

    #[test]
    fn a_later_message_keeps_an_answer_that_is_complete() {
        for (before, message, expected) in [
            ("agent", "Rename it.", "a|After a later message:|b"),
            ("agent", ROUND_MARK, "a|After a failed check:|b"),
            ("agent", LATE_COMMENT_MARK, "a|After a later comment:|b"),
            ("agent", RETRY_MARKS.1, "b"),
            ("agent", "/review", "b"),
            ("tool", "Rename it.", "b"),
            ("tool", CONTINUE_MARK, "b"),
        ] {
            let mut answer = Answer::default();
            answer.see("agent", "a");
            answer.see(before, "a");
            answer.see_later_message(message);
            answer.see("agent", "b");
            assert_eq!(answer.report(usize::MAX), Some(expected.replace('|', SEPARATOR)), "{message}");
        }
    }

    #[test]
    fn a_cut_report_says_so_and_keeps_its_last_correction() {
        let long = format!("Begin {} end.", "ü".repeat(3000));
        for (rounds, bytes_max) in [(0, 256), (1, 601), (3, 4096), (100, 256), (100, 4096)] {
            let mut replies = vec![long.clone(); rounds];
            replies.push("Correction".into());
            let text = report(&long, &replies, bytes_max);
            assert!(text.len() <= bytes_max && text.contains(CUT_NOTE), "{text}");
            assert!(
                text.starts_with("Begin") && text.contains("end.") && text.ends_with("Correction"),
                "{text}"
            );
            assert_eq!(text.contains("more replies"), rounds == 100);
        }
    }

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
