//! People read a task's report when its run has ended. So a message that joins the run must not remove an answer from that report.

use super::{Answer, LATER_MESSAGE_HEADING, Phase, SEPARATOR};
use crate::mail::is_slash_command;

const EARLIER_HEADING: &str = "Before the last message:";

/// Is given the runs of a session and the entries of its conversation in order.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    newest: Answer,
    /// The complete answers to earlier messages of the same run.
    unread: Vec<Answer>,
    /// `None` in a chat.
    runner: Option<String>,
    is_task: bool,
    has_answered_in_run: bool,
}

impl Answers {
    /// A move begins another run of the same runner.
    pub fn begin_run(&mut self, runner: &str, is_chat: bool) {
        let runner = (!is_chat).then(|| runner.to_owned());
        self.has_answered_in_run &= self.runner == runner;
        self.runner = runner;
    }

    pub const fn set_task(&mut self, is_task: bool) {
        self.is_task = is_task;
    }

    /// The program has ended by itself.
    pub const fn end_run(&mut self) {
        self.has_answered_in_run = false;
    }

    pub fn see(&mut self, role: &str, text: &str) {
        self.has_answered_in_run |= role == "agent" && self.is_task && self.runner.is_some();
        let before = (role == "person").then(|| self.newest.clone());
        self.newest.see(role, text);
        let Some(before) = before.filter(|_| self.newest.text.is_none() || is_slash_command(text)) else {
            return;
        };
        // In the middle of a turn, one reply answers both messages.
        let is_complete =
            before.text.is_some() && !(before.is_in_turn && matches!(before.phase, Phase::Answering));
        if !self.has_answered_in_run {
            self.unread.clear();
        } else if is_complete && self.newest.text.is_none() {
            self.unread.push(before);
        }
    }

    /// The answer to the last message.
    pub const fn newest(&self) -> &Answer {
        &self.newest
    }

    /// The first answer of the run, with all others among its later replies.
    pub fn in_order(&self) -> Answer {
        join(self.unread.iter().chain([&self.newest]))
    }

    /// The answer to the last message, with the earlier ones as its last reply.
    pub fn newest_first(&self) -> Answer {
        let mut answer = self.newest.clone();
        let earlier = join(self.unread.iter()).report(usize::MAX);
        answer.later_replies.extend(earlier.map(|text| [EARLIER_HEADING, SEPARATOR, &text].concat()));
        answer
    }
}

fn join<'a>(mut answers: impl Iterator<Item = &'a Answer>) -> Answer {
    let mut all = answers.next().cloned().unwrap_or_default();
    for answer in answers {
        all.later_replies.extend(answer.text().map(|text| [LATER_MESSAGE_HEADING, SEPARATOR, text].concat()));
        all.later_replies.extend_from_slice(&answer.later_replies);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::{CONTINUE_MARK, ROUND_MARK};
    use super::*;

    /// The model's words are the single letters.
    fn hear(story: &str) -> Answers {
        let mut answers = Answers::default();
        answers.begin_run("first", false);
        answers.set_task(true);
        for word in story.split(' ') {
            match word {
                "resume" => answers.begin_run("second", false),
                "chat" => answers.begin_run("second", true),
                "terminal" => answers.set_task(false),
                "end" => answers.end_run(),
                "move" => {
                    answers.begin_run("first", false);
                    answers.see("person", CONTINUE_MARK);
                }
                "round" => answers.see("person", ROUND_MARK),
                "tool" => answers.see("tool", word),
                _ => answers.see(if word.len() == 1 { "agent" } else { "person" }, word),
            }
        }
        answers
    }

    #[test]
    fn a_message_removes_no_complete_answer_that_nobody_has_read() {
        for (story, expected) in [
            ("a more b", "a|After a later message:|b"),
            ("a more", "a"),
            ("a more more b tool c", "a|After a later message:|c"),
            ("a more b more c", "a|After a later message:|b|After a later message:|c"),
            ("a more b round c", "a|After a later message:|b|After a failed check:|c"),
            ("a round tool more b", "a|After a later message:|b"),
            ("a more tool move b", "a|After a later message:|b"),
            ("a more b end resume round c", "a|After a later message:|b|After a failed check:|c"),
            ("a tool more b", "b"),
            ("a end more b", "b"),
            ("a more b resume more c", "c"),
            ("a more b resume /review c", "c"),
            ("chat a more b", "b"),
            ("terminal a more b", "b"),
        ] {
            let report = hear(story).in_order().report(usize::MAX);
            assert_eq!(report, Some(expected.replace('|', SEPARATOR)), "{story}");
        }
    }

    #[test]
    fn the_newest_answer_can_stand_first() {
        for (story, expected) in [("a", "a"), ("a more b", "b|Before the last message:|a")] {
            let report = hear(story).newest_first().report(usize::MAX);
            assert_eq!(report, Some(expected.replace('|', SEPARATOR)), "{story}");
        }
    }
}
