//! Orders the answers to a program's terminal queries, the escape sequences that ask for things like the cursor position or colours.
//! This module has no clock and does no I/O.
//!
//! The built-in terminal emulator answers some queries immediately. Others are relayed to the real terminal of the *driver*, and are
//! answered a round trip later. The driver is the attached client that may type. Answers must still arrive in query order: programs end
//! their queries with one that every terminal answers, and treat any query unanswered by then as unsupported.

use std::collections::VecDeque;

use stratavore_proto::v1::AttachQuery;
use stratavore_screen::Reply;

/// How long the queue waits for a terminal to answer, or for the person who launched the program to attach.
const TIMEOUT_MS: u64 = 2_000;

/// The most queries that wait; further ones are dropped.
const WAITING_MAX: usize = 512;

/// Whether there is a driver that can answer queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Driver {
    Nobody,
    /// The driver has no terminal, or is an older client that does not relay queries.
    CannotAnswer,
    /// The driver has a terminal; the number is the id of its connection.
    Terminal(u64),
}

/// What the caller must do next.
#[derive(Debug, PartialEq)]
pub(super) enum QueryAction {
    /// Type this answer into the program.
    Type(String),
    /// Relay this query to the driver.
    Ask(AttachQuery),
}

/// The queue of queries that have not been answered or relayed yet.
#[derive(Debug)]
pub(super) struct Queries {
    /// The emulator's reply to each query: an `Answer`, a query to `Relay`, or `RelayOr`, which is a query with a fallback answer.
    waiting: VecDeque<Reply>,
    /// The id of the last query that was relayed.
    last_query_id: u64,
    /// Whose answer is awaited and until when; `Nobody` while waiting for the first driver.
    awaited: Option<(Driver, u64)>,
    /// A terminal that has timed out is not waited for until it answers again.
    slow: Option<Driver>,
}

impl Queries {
    /// Creates an empty queue. `expects_driver` says that the program was launched from a terminal, which will attach shortly.
    pub(super) fn new(expects_driver: bool, now_ms: u64) -> Self {
        let awaited = expects_driver.then_some((Driver::Nobody, now_ms + TIMEOUT_MS));
        Self { waiting: VecDeque::new(), last_query_id: 0, awaited, slow: None }
    }

    pub(super) fn push(&mut self, replies: Vec<Reply>) {
        let capacity = WAITING_MAX - self.waiting.len();
        self.waiting.extend(replies.into_iter().take(capacity));
    }

    /// Records that the driver has typed its terminal's answers to all queries up to `id`.
    pub(super) fn answered(&mut self, id: u64) {
        self.slow = None;
        self.awaited.take_if(|_| id == self.last_query_id);
    }

    /// When [`Self::next`] will have something to return without any further event.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.awaited.filter(|_| !self.waiting.is_empty()).map(|(_, until)| until)
    }

    /// The next action, or `None` if the queue is empty or must wait. `driver` is the current driver.
    pub(super) fn next(&mut self, driver: Driver, now_ms: u64) -> Option<QueryAction> {
        if let Some((awaited_driver, _)) =
            self.awaited.take_if(|(awaited_driver, until)| *awaited_driver != driver || *until <= now_ms)
        {
            self.slow = Some(awaited_driver);
        }
        loop {
            let must_wait = matches!(
                (self.waiting.front()?, self.awaited),
                (Reply::Answer(_), Some((Driver::Terminal(_), _)))
                    | (Reply::Relay(_) | Reply::RelayOr(..), Some((Driver::Nobody, _)))
            );
            match (self.waiting.pop_front_if(|_| !must_wait)?, driver) {
                (Reply::Answer(answer), _)
                | (Reply::RelayOr(_, answer), Driver::Nobody | Driver::CannotAnswer) => {
                    return Some(QueryAction::Type(answer));
                }
                (Reply::Relay(query) | Reply::RelayOr(query, _), Driver::Terminal(_)) => {
                    self.last_query_id += 1;
                    self.awaited = (self.slow != Some(driver)).then_some((driver, now_ms + TIMEOUT_MS));
                    return Some(QueryAction::Ask(AttachQuery {
                        id: self.last_query_id,
                        data: query.into(),
                    }));
                }
                (Reply::Relay(_), Driver::Nobody | Driver::CannotAnswer) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMINAL: Driver = Driver::Terminal(1);

    fn push_queries(queries: &mut Queries) {
        queries.push(vec![Reply::Answer("a".into()), Reply::Relay(b"?".into()), Reply::Answer("b".into())]);
    }

    fn with_queries(expects_driver: bool) -> Queries {
        let mut queries = Queries::new(expects_driver, 0);
        push_queries(&mut queries);
        queries
    }

    /// Runs all pending actions, and returns each answer as it is and each relayed query as its id.
    fn steps(queries: &mut Queries, driver: Driver, now_ms: u64) -> String {
        let word = |step| match step {
            QueryAction::Type(answer) => answer,
            QueryAction::Ask(query) => query.id.to_string(),
        };
        std::iter::from_fn(|| queries.next(driver, now_ms)).map(word).collect()
    }

    #[test]
    fn a_later_answer_waits_for_the_terminal() {
        let mut queries = with_queries(false);
        assert_eq!(steps(&mut queries, TERMINAL, 0), "a1");
        queries.answered(1);
        assert_eq!(steps(&mut queries, TERMINAL, 1), "b");
        assert_eq!(queries.wake_ms(), None);
    }

    #[test]
    fn answers_do_not_wait_without_a_driver_that_can_answer() {
        assert_eq!(steps(&mut with_queries(false), Driver::Nobody, 0), "ab");
        assert_eq!(steps(&mut with_queries(true), Driver::CannotAnswer, 0), "ab");
        let mut queries = with_queries(false);
        steps(&mut queries, TERMINAL, 0);
        assert_eq!(steps(&mut queries, Driver::Nobody, 1), "b");
    }

    #[test]
    fn a_silent_terminal_is_waited_for_once() {
        let mut queries = with_queries(false);
        steps(&mut queries, TERMINAL, 0);
        assert_eq!(queries.wake_ms(), Some(TIMEOUT_MS));
        push_queries(&mut queries);
        assert_eq!(steps(&mut queries, TERMINAL, TIMEOUT_MS), "ba2b");
    }

    #[test]
    fn queries_wait_briefly_for_the_launching_terminal_to_attach() {
        for (driver, now_ms, expected) in [(TERMINAL, 9, "1"), (Driver::Nobody, TIMEOUT_MS, "b")] {
            let mut queries = with_queries(true);
            assert_eq!(steps(&mut queries, Driver::Nobody, 0), "a");
            assert_eq!(steps(&mut queries, driver, now_ms), expected);
        }
    }
}
