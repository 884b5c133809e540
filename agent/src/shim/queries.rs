//! Keeps the answers to a program's terminal queries in order. A query is an escape sequence with which the program asks its
//! terminal for something like the cursor position or a colour. The answer is written to the program's input. This module has no
//! clock and does no I/O.
//!
//! The built-in terminal emulator answers some queries immediately. Others are relayed to the driver's real terminal, and are
//! answered a round trip later. Answers must still arrive in query order, because a program typically ends a series of queries
//! with one that every terminal supports. Once this last query is answered, the program treats all its unanswered queries as
//! unsupported.

use std::collections::VecDeque;

use stratavore_proto::v1::AttachQuery;
use stratavore_screen::Reply;

/// How long the queue waits for a terminal to answer, or for the person who launched the program to attach.
const TIMEOUT_MS: u64 = 2_000;

/// The capacity of the queue. Further queries are dropped.
const WAITING_MAX: usize = 512;

/// Whether there is a driver that can answer queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Driver {
    Nobody,
    /// The driver has no terminal, or is an older client that does not relay queries.
    CannotAnswer,
    /// The driver has a terminal; the number is the id of the driver's connection.
    Terminal(u64),
}

/// What the caller must do next.
#[derive(Debug, PartialEq)]
pub(super) enum QueryAction {
    /// Write this answer to the program's input.
    WriteAnswer(String),
    /// Relay this query to the driver.
    Relay(AttachQuery),
}

/// The queue of queries that have not been answered or relayed yet.
#[derive(Debug)]
pub(super) struct Queries {
    /// One [`Reply`] for each query. Despite the name, it is not always an answer: the emulator can also decide that the query must
    /// be relayed, with or without a fallback answer.
    waiting: VecDeque<Reply>,
    /// The id of the last query that was relayed.
    last_query_id: u64,
    /// The driver whose answer is awaited, and the deadline in milliseconds. The driver is `Nobody` while the queue waits for the
    /// first driver to attach.
    awaited: Option<(Driver, u64)>,
    /// The last driver that the queue gave up waiting for, because of a timeout or a change of driver. The queue does not wait
    /// for this driver again until an answer arrives.
    unresponsive: Option<Driver>,
}

impl Queries {
    /// Creates an empty queue. `expects_driver` says that a person launched the program from a terminal, and will attach
    /// shortly.
    pub(super) fn new(expects_driver: bool, now_ms: u64) -> Self {
        let awaited = expects_driver.then_some((Driver::Nobody, now_ms + TIMEOUT_MS));
        Self { waiting: VecDeque::new(), last_query_id: 0, awaited, unresponsive: None }
    }

    pub(super) fn push(&mut self, replies: Vec<Reply>) {
        let free_places = WAITING_MAX - self.waiting.len();
        self.waiting.extend(replies.into_iter().take(free_places));
    }

    /// Records that the driver has sent its terminal's answers to all queries up to `id`.
    pub(super) fn record_answered(&mut self, id: u64) {
        self.unresponsive = None;
        self.awaited.take_if(|_| id == self.last_query_id);
    }

    /// The time at which the current wait times out, and the caller must call [`Self::next_action`] again.
    pub(super) fn next_timeout_ms(&self) -> Option<u64> {
        self.awaited.filter(|_| !self.waiting.is_empty()).map(|(_, deadline_ms)| deadline_ms)
    }

    /// The next action, or `None` if the queue is empty or must wait. `driver` is the current driver.
    pub(super) fn next_action(&mut self, driver: Driver, now_ms: u64) -> Option<QueryAction> {
        // Stop waiting if the driver has changed or the deadline has passed.
        if let Some((awaited_driver, _)) = self
            .awaited
            .take_if(|(awaited_driver, deadline_ms)| *awaited_driver != driver || *deadline_ms <= now_ms)
        {
            self.unresponsive = Some(awaited_driver);
        }
        loop {
            // An answer must not overtake the terminal's answer to an earlier query. While the person who launched the program
            // is still expected to attach, queries that need a real terminal are held back.
            let must_wait = matches!(
                (self.waiting.front()?, self.awaited),
                (Reply::Answer(_), Some((Driver::Terminal(_), _)))
                    | (Reply::Relay(_) | Reply::RelayWithFallback(..), Some((Driver::Nobody, _)))
            );
            match (self.waiting.pop_front_if(|_| !must_wait)?, driver) {
                (Reply::Answer(answer), _)
                | (Reply::RelayWithFallback(_, answer), Driver::Nobody | Driver::CannotAnswer) => {
                    return Some(QueryAction::WriteAnswer(answer));
                }
                (Reply::Relay(query) | Reply::RelayWithFallback(query, _), Driver::Terminal(_)) => {
                    self.last_query_id += 1;
                    self.awaited =
                        (self.unresponsive != Some(driver)).then_some((driver, now_ms + TIMEOUT_MS));
                    return Some(QueryAction::Relay(AttachQuery {
                        id: self.last_query_id,
                        data: query.into(),
                    }));
                }
                // No terminal can answer this query and it has no fallback, so it is dropped.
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

    /// Takes all pending actions, and joins them into one string: the text of each answer, and the id of each relayed query.
    fn take_actions(queries: &mut Queries, driver: Driver, now_ms: u64) -> String {
        let to_text = |action| match action {
            QueryAction::WriteAnswer(answer) => answer,
            QueryAction::Relay(query) => query.id.to_string(),
        };
        std::iter::from_fn(|| queries.next_action(driver, now_ms)).map(to_text).collect()
    }

    #[test]
    fn a_later_answer_waits_for_the_terminal() {
        let mut queries = with_queries(false);
        assert_eq!(take_actions(&mut queries, TERMINAL, 0), "a1");
        queries.record_answered(1);
        assert_eq!(take_actions(&mut queries, TERMINAL, 1), "b");
        assert_eq!(queries.next_timeout_ms(), None);
    }

    #[test]
    fn answers_do_not_wait_without_a_driver_that_can_answer() {
        assert_eq!(take_actions(&mut with_queries(false), Driver::Nobody, 0), "ab");
        assert_eq!(take_actions(&mut with_queries(true), Driver::CannotAnswer, 0), "ab");
        let mut queries = with_queries(false);
        take_actions(&mut queries, TERMINAL, 0);
        assert_eq!(take_actions(&mut queries, Driver::Nobody, 1), "b");
    }

    #[test]
    fn after_one_timeout_the_queue_no_longer_waits_for_a_silent_terminal() {
        let mut queries = with_queries(false);
        take_actions(&mut queries, TERMINAL, 0);
        assert_eq!(queries.next_timeout_ms(), Some(TIMEOUT_MS));
        push_queries(&mut queries);
        assert_eq!(take_actions(&mut queries, TERMINAL, TIMEOUT_MS), "ba2b");
    }

    #[test]
    fn queries_wait_briefly_for_the_launching_terminal_to_attach() {
        for (driver, now_ms, expected) in [(TERMINAL, 9, "1"), (Driver::Nobody, TIMEOUT_MS, "b")] {
            let mut queries = with_queries(true);
            assert_eq!(take_actions(&mut queries, Driver::Nobody, 0), "a");
            assert_eq!(take_actions(&mut queries, driver, now_ms), expected);
        }
    }
}
