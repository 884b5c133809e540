//! The [`Queue`]'s decisions about *corrections*: the messages that arrive while a turn or its checks are running.
//!
//! A correction is *passed* to the program, which keeps it for the model's next step, and *heard* once the conversation has it. One that
//! is not heard by the end of the turn gets a turn of its own, so none is lost and none arrives twice.

use super::{Message, Queue, Wants, is_slash_command};
use crate::Mode;
use crate::answer::is_about_overlaps;

impl Queue {
    /// Asks the host agent for messages as soon as they arrive.
    /// Those that could only wait stay in the cluster, where they can be withdrawn.
    pub fn listen(&mut self, takes_corrections: bool) {
        self.want(if takes_corrections && !self.is_behind { Wants::Soon } else { Wants::Urgent });
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn has_push(&self) -> bool {
        self.waiting.iter().any(|message| message.is_push)
    }

    /// Whether a message asks to end the running turn.
    pub fn is_interrupted(&self) -> bool {
        self.waiting.iter().any(|message| message.interrupts)
    }

    /// The next message for the running turn. A slash command needs a turn of its own, and so holds up what follows it. A notice of
    /// overlaps waits too, since the reply to it is no part of the answer, and so does a push.
    pub fn next_correction(&self) -> Option<&Message> {
        let mut open = self.waiting.iter().filter(|message| !self.passed.contains(&message.id));
        let next = open.find(|message| !message.is_push && !is_about_overlaps(&message.text))?;
        (!is_slash_command(&next.text) && !self.is_behind && !self.is_interrupted()).then_some(next)
    }

    pub fn pass(&mut self, id: String) {
        self.passed.insert(id);
    }

    /// Makes a message part of the running turn, and returns it.
    pub fn hear(&mut self, id: &str) -> Option<Message> {
        let at = self.waiting.iter().position(|message| message.id == id)?;
        self.asking.current.push(id.into());
        let message = self.waiting.remove(at);
        if let Some((given, message)) = self.given.as_mut().zip(message.as_ref()) {
            given.push(message.text.clone());
        }
        self.note_held();
        message
    }

    /// A chat's next turn begins when the host agent says so, which saves the last one first and may be about to move the session. So
    /// a chat forgets its corrections, and is handed them again, unless one has ended the turn.
    pub(super) fn end_corrections(&mut self, mode: Mode) {
        let early = std::mem::take(&mut self.early);
        self.passed.clear();
        self.is_behind = false;
        self.was_interrupted |= self.is_interrupted();
        self.waiting.iter_mut().for_each(|message| message.interrupts = false);
        if mode == Mode::Chat && !self.was_interrupted {
            self.waiting.retain(|message| !(early.contains(&message.id) && self.seen.remove(&message.id)));
        }
        if self.asking.wants.is_within_turn() {
            self.asking.wants = Wants::Nothing;
        }
        self.note_held();
    }

    pub(super) fn note_held(&mut self) {
        let held = self.waiting.iter().map(|message| &message.id).filter(|id| self.seen.contains(*id));
        self.asking.held = held.cloned().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Handed, MailStart};
    use super::*;
    use crate::answer::{Answer, LATE_COMMENT_MARK};

    /// A text is its own id, and interrupts if it ends with `!`.
    fn hand(queue: &mut Queue, texts: &[&str]) {
        let message = |text: &&str| Message {
            id: (*text).into(),
            text: (*text).into(),
            interrupts: text.ends_with('!'),
            ..Message::default()
        };
        let messages = texts.iter().map(message).collect();
        queue.receive(Handed { ticket: queue.asking.ticket, messages, has_more: false });
    }

    fn in_turn(texts: &[&str]) -> Queue {
        let mut queue = Queue::new(&MailStart { is_on: true, ..MailStart::default() });
        queue.begin_turn("work".into());
        queue.listen(true);
        hand(&mut queue, texts);
        queue
    }

    fn pass_all(queue: &mut Queue) -> Vec<String> {
        let mut passed = Vec::new();
        while let Some(id) = queue.next_correction().map(|message| message.id.clone()) {
            queue.pass(id.clone());
            passed.push(id);
        }
        passed
    }

    #[test]
    fn s11_corrections_are_passed_in_order_up_to_one_that_needs_its_own_turn() {
        let overlap = "[Stratavore] Your changes conflict with web-2";
        for (texts, passed) in [
            (&["a", "b"][..], &["a", "b"][..]),
            (&["a", "/compact", "b"], &["a"]),
            (&[overlap, "a"], &["a"]),
            (&["a", "stop!"], &[]),
        ] {
            assert_eq!(pass_all(&mut in_turn(texts)), passed, "{texts:?}");
        }
    }

    #[test]
    fn s11_a_correction_that_was_not_heard_gets_one_turn_of_its_own() {
        for (mode, last, next) in [
            (Mode::Task, "c", "b\nc"),
            (Mode::Task, "stop!", "b\nstop!"),
            (Mode::Chat, "stop!", "b\nstop!"),
            (Mode::Chat, "c", "b"),
        ] {
            let mut queue = in_turn(&["a", "b"]);
            pass_all(&mut queue);
            queue.hear("a");
            queue.listen(true);
            hand(&mut queue, &["a", "b", last]);
            assert_eq!(queue.asking.held, ["b", last]);
            queue.end_turn(mode);
            assert_eq!(queue.asking.done, ["a"]);
            if next == "b" {
                assert_eq!(queue.take(mode), None);
                queue.ask(false);
                hand(&mut queue, &["a", "b"]);
            }
            assert_eq!(queue.take(mode).unwrap(), next);
            assert!(!queue.has_waiting());
        }
    }

    #[test]
    fn s11_no_correction_overtakes_a_message_that_has_waited_since_before_the_turn() {
        let mut queue = Queue::new(&MailStart { is_on: true, ..MailStart::default() });
        queue.ask(false);
        queue.receive(Handed { ticket: 1, messages: vec![Message::default()], has_more: true });
        let text = queue.take(Mode::Chat).unwrap();
        queue.begin_turn(text);
        queue.listen(true);
        assert_eq!(queue.asking.wants, Wants::Urgent);
        queue.push(Message { id: "typed".into(), ..Message::default() });
        assert_eq!(queue.next_correction(), None);
    }

    #[test]
    fn a_late_comment_keeps_the_answer_unless_a_new_request_stands_before_it() {
        let kept = "first\n\nAfter a later comment:\n\nsecond";
        for notice in ["", "[Stratavore] These files were not copied to this machine: a."] {
            for (before, expected) in [
                ("", kept),
                ("Continue. The session was moved to another machine.\n\n", kept),
                ("[Stratavore] Your changes conflict with web-2.\n", kept),
                ("[Stratavore] ann requests changes in a review:\n\n> Rename it.\n\n", "second"),
                ("[Stratavore] CI has failed on your pull request.\n\n", "second"),
            ] {
                let mut queue = Queue::new(&MailStart { notice: notice.into(), ..MailStart::default() });
                let sent = queue.begin_turn(format!("{before}{LATE_COMMENT_MARK}\n\n> Wrong file."));
                assert!(sent.contains(notice), "{sent}");
                let mut answer = Answer::default();
                for (role, text) in [("agent", "first"), ("person", &sent), ("agent", "second")] {
                    answer.see(role, text);
                }
                assert_eq!(answer.report(usize::MAX).unwrap(), expected, "{sent}");
            }
        }
    }

    #[test]
    fn an_answer_to_an_earlier_request_begins_no_turn() {
        let mut queue = in_turn(&[]);
        queue.listen(true);
        let ticket = queue.asking.ticket;
        queue.end_turn(Mode::Chat);
        queue.ask(false);
        queue.receive(Handed { ticket, messages: vec![Message::default()], has_more: false });
        assert!(!queue.has_waiting());
    }
}
