//! Keeps the answers to a program's queries in query order, although the emulator answers some immediately and the driver's terminal
//! others a round trip later. Programs end their queries with one that every terminal answers, and treat any query unanswered by then as
//! unsupported. Pure: no clock, no I/O.

use std::collections::VecDeque;

use stratavore_proto::v1::AttachQuery;
use stratavore_screen::Reply;

/// How long answers are held back for a terminal, or for the person who has launched the program to attach.
const TIMEOUT_MS: u64 = 2_000;

/// A program that asks faster than it is answered gets no more.
const WAITING_MAX: usize = 512;

/// Who could answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Driver {
    Nobody,
    /// A pipe, or an older program.
    Mute,
    /// By the id of its connection.
    Terminal(u64),
}

/// What to do.
#[derive(Debug, PartialEq)]
pub(super) enum QueryAction {
    Type(String),
    Ask(AttachQuery),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Queries {
    waiting: VecDeque<Reply>,
    /// The id of the last query that was relayed.
    asked: u64,
    /// Whose answer is awaited and until when; `Nobody` while waiting for the first driver.
    awaited: Option<(Driver, u64)>,
    /// A terminal that has timed out is not waited for until it answers again.
    slow: Option<Driver>,
}

impl Queries {
    /// `expects_driver`: the program was launched from a terminal, which attaches next.
    pub(super) fn new(expects_driver: bool, now_ms: u64) -> Self {
        let awaited = expects_driver.then_some((Driver::Nobody, now_ms + TIMEOUT_MS));
        Self { waiting: VecDeque::new(), asked: 0, awaited, slow: None }
    }

    pub(super) fn push(&mut self, replies: Vec<Reply>) {
        let room = WAITING_MAX - self.waiting.len();
        self.waiting.extend(replies.into_iter().take(room));
    }

    /// The driver has typed its terminal's answers to all queries up to this one.
    pub(super) fn answered(&mut self, id: u64) {
        self.slow = None;
        self.awaited.take_if(|_| id == self.asked);
    }

    /// When [`Self::next`] will have something to return without any further event.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.awaited.filter(|_| !self.waiting.is_empty()).map(|(_, until)| until)
    }

    pub(super) fn next(&mut self, driver: Driver, now_ms: u64) -> Option<QueryAction> {
        if let Some((whom, _)) = self.awaited.take_if(|(whom, until)| *whom != driver || *until <= now_ms) {
            self.slow = Some(whom);
        }
        loop {
            let held = matches!(
                (self.waiting.front()?, self.awaited),
                (Reply::Answer(_), Some((Driver::Terminal(_), _)))
                    | (Reply::Relay(_) | Reply::RelayOr(..), Some((Driver::Nobody, _)))
            );
            match (self.waiting.pop_front_if(|_| !held)?, driver) {
                (Reply::Answer(answer), _) | (Reply::RelayOr(_, answer), Driver::Nobody | Driver::Mute) => {
                    return Some(QueryAction::Type(answer));
                }
                (Reply::Relay(query) | Reply::RelayOr(query, _), Driver::Terminal(_)) => {
                    self.asked += 1;
                    self.awaited = (self.slow != Some(driver)).then_some((driver, now_ms + TIMEOUT_MS));
                    return Some(QueryAction::Ask(AttachQuery { id: self.asked, data: query.into() }));
                }
                (Reply::Relay(_), Driver::Nobody | Driver::Mute) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMINAL: Driver = Driver::Terminal(1);

    fn ask(queries: &mut Queries) {
        queries.push(vec![Reply::Answer("a".into()), Reply::Relay(b"?".into()), Reply::Answer("b".into())]);
    }

    fn asking(expects_driver: bool) -> Queries {
        let mut queries = Queries::new(expects_driver, 0);
        ask(&mut queries);
        queries
    }

    /// Answers as they are, relayed queries by their ids.
    fn steps(queries: &mut Queries, driver: Driver, now_ms: u64) -> String {
        let word = |step| match step {
            QueryAction::Type(answer) => answer,
            QueryAction::Ask(query) => query.id.to_string(),
        };
        std::iter::from_fn(|| queries.next(driver, now_ms)).map(word).collect()
    }

    #[test]
    fn a_later_answer_waits_for_the_terminal() {
        let mut queries = asking(false);
        assert_eq!(steps(&mut queries, TERMINAL, 0), "a1");
        queries.answered(1);
        assert_eq!(steps(&mut queries, TERMINAL, 1), "b");
        assert_eq!(queries.wake_ms(), None);
    }

    #[test]
    fn nothing_waits_for_who_is_not_there_or_has_left() {
        assert_eq!(steps(&mut asking(false), Driver::Nobody, 0), "ab");
        assert_eq!(steps(&mut asking(true), Driver::Mute, 0), "ab");
        let mut queries = asking(false);
        steps(&mut queries, TERMINAL, 0);
        assert_eq!(steps(&mut queries, Driver::Nobody, 1), "b");
    }

    #[test]
    fn a_silent_terminal_is_waited_for_once() {
        let mut queries = asking(false);
        steps(&mut queries, TERMINAL, 0);
        assert_eq!(queries.wake_ms(), Some(TIMEOUT_MS));
        ask(&mut queries);
        assert_eq!(steps(&mut queries, TERMINAL, TIMEOUT_MS), "ba2b");
    }

    #[test]
    fn whoever_launched_the_program_has_a_moment_to_attach() {
        for (driver, now_ms, then) in [(TERMINAL, 9, "1"), (Driver::Nobody, TIMEOUT_MS, "b")] {
            let mut queries = asking(true);
            assert_eq!(steps(&mut queries, Driver::Nobody, 0), "a");
            assert_eq!(steps(&mut queries, driver, now_ms), then);
        }
    }
}
