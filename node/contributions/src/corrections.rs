//! Gives a session that is working what people write on the forge, so that a correction does not wait for the end of its run.

use stratavore_journal::publishing::RULE_MARK;
use stratavore_model::command::PullMessage;

use crate::contribution::{Cause, Contribution, Message};
use crate::facts::{Activity, Orders, Session};

/// Why a run has failed that has closed its mailbox just as a message came.
pub const UNREAD_MESSAGE: &str = "the session has ended before it has read its last message";
/// A run gets its copy of the discussion at its start.
const NOT_IN_COPY: &str = "[Stratavore] This was written while you were working, so your copy of the discussion lacks it and its attachments.";
/// A session knows its first sentence, and then keeps the answer that it has given already.
const ANSWER_BOTH: &str = "[Stratavore] This has come while you were working. If you have not answered the earlier request yet, answer both in your last reply.";
/// How the forges link to an attachment.
const ATTACHMENT_SIGNS: [&str; 4] = ["![", "<img", "attachments/", "/uploads/"];

impl Contribution {
    /// All else waits for a run of its own, as do the notices about CI and conflicts, which this turn may make obsolete.
    pub(crate) fn deliver_corrections(&mut self, session: &Session, orders: &mut Orders) {
        let notes = &self.notes;
        let needs_new_run = notes.needs_run || notes.plan_step.is_some() || notes.review_of.is_some();
        let mut requests = notes.waiting.iter().filter(|message| message.cause.is_person());
        if !session.takes_corrections
            || session.is_planning
            || needs_new_run
            || orders.stops
            || !requests.all(|message| self.can_join_run(message, session))
        {
            return;
        }
        let messages = Vec::from_iter(self.notes.waiting.extract_if(.., |message| message.cause.is_person()));
        for message in messages {
            let is_by_author = matches!(&message.cause, Cause::Person { name, .. } if Some(name) == self.notes.author.as_ref());
            self.notes.pushes_to_author &= is_by_author;
            self.notes.head.ci.hear_person();
            let expects_change = message.expects_change
                || self.notes.answering.as_ref().is_none_or(|first| first.expects_change);
            let mut text = message.text.clone();
            if message.is_from_forge {
                text = format!("{text}\n\n{NOT_IN_COPY}");
                if self.notes.answering.is_some() || session.is_persons_task {
                    text = format!("{ANSWER_BOTH}\n\n{text}");
                }
            }
            orders.messages.push(PullMessage { id: message.id.clone(), text });
            self.notes.answering = Some(Message { text: String::new(), expects_change, ..message });
        }
    }

    fn can_join_run(&self, message: &Message, session: &Session) -> bool {
        // A run becomes guarded at its start, and then has the keys and the budget of the person who has asked for it (rule G5).
        let is_allowed = match &message.cause {
            Cause::Person { person, .. } if session.is_guarded => *person == session.person,
            _ => !message.is_from_forge,
        };
        // A run has one answer.
        let is_in_same_thread = self
            .notes
            .answering
            .as_ref()
            .is_none_or(|first| self.thread_of(first) == self.thread_of(message));
        // A run gets its attachments, and the rules to record, at its start.
        let needs_start = ATTACHMENT_SIGNS.iter().chain([&RULE_MARK]).any(|sign| message.text.contains(sign));
        is_allowed && is_in_same_thread && !needs_start
    }

    /// Wakes a session again for a correction that has just missed its run.
    pub(crate) fn follow_missed_correction(&mut self, session: &Session) {
        let has_missed = matches!(&session.activity, Activity::Failed(reason) if reason == UNREAD_MESSAGE);
        let cause =
            self.notes.answering.as_ref().map(|message| message.cause.clone()).filter(Cause::is_person);
        if let Some(cause) =
            cause.filter(|_| has_missed && session.is_last_run_woken && !self.has_person_waiting())
        {
            self.go_on(format!("missed-{}", crate::marker::digest(&session.revision().to_text())), cause);
        }
    }
}
