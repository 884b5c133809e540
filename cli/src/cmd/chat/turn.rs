//! Detects the end of a turn, which is one message to an agent and all the work that follows from it. `stratavore mcp` and `stratavore
//! acp` poll the session's record and pass it to `Turn`.

use std::time::{Duration, Instant};

use stratavore_proto::v1::Session;

use crate::session::summary;

/// The agent may not count a slash command or a cancelled turn as a turn. Such a turn is over when the session has been idle this long.
const UNCOUNTED_TIMEOUT: Duration = Duration::from_secs(5);
/// Any turn is over when the session has been idle this long, even if the agent never took the message or the files were never stored.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the session is starting, working, stopping or waiting for something, and so cannot take a new message.
pub(crate) fn is_busy(session: &Session) -> bool {
    // A `resting` session has no runner. A `found` one is known only from its stored files.
    !matches!(session.state.as_str(), "idle" | "failed" | "resting" | "found")
}

/// A turn whose end is awaited. The default value waits for the end of whatever the session is doing now.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Turn {
    /// The number of turns that the session will have completed when this one ends.
    number: u32,
    /// The turn may end without raising the session's number of turns.
    pub(crate) may_be_uncounted: bool,
    /// When [`Self::is_over`] first saw the session not busy; `None` while it is busy.
    idle_since: Option<Instant>,
}

impl Turn {
    /// The turn that `message` begins. `session` must have been read before the message was sent.
    pub(crate) fn after(session: &Session, message: &str) -> Self {
        let number = summary(session).turns.saturating_add(1);
        Self { number, may_be_uncounted: message.trim_start().starts_with('/'), idle_since: None }
    }

    /// Whether the agent has handled the message. It has not if the message was lost in a host failure, or if the program exited first.
    pub(crate) fn has_happened(&self, session: &Session) -> bool {
        self.may_be_uncounted || summary(session).turns >= self.number
    }

    /// Whether the turn has ended. If the session's files are stored after each turn, that checkpoint must have been stored too.
    pub(crate) fn is_over(&mut self, session: &Session, now: Instant) -> bool {
        if is_busy(session) {
            self.idle_since = None;
            return false;
        }
        let (summary, idle) = (summary(session), now - *self.idle_since.get_or_insert(now));
        // Do not wait for a checkpoint if the session has never had one, or if it reports a problem with storing.
        let is_stored = summary.checkpoint_turn >= summary.turns
            || summary.checkpoint.is_empty()
            || !summary.problem.is_empty();
        // A session that is not `live` has no runner, so nothing more will happen.
        !session.live
            || idle >= IDLE_TIMEOUT
            || if summary.turns >= self.number {
                is_stored
            } else {
                self.may_be_uncounted && idle >= UNCOUNTED_TIMEOUT
            }
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::SessionSummary;

    use super::*;

    fn session_in(state: &str, turns: u32, checkpoint_turn: u32) -> Session {
        let summary = SessionSummary { turns, checkpoint_turn, checkpoint: "c".into(), ..Default::default() };
        Session {
            state: state.into(),
            live: state != "resting",
            summary: Some(summary),
            ..Default::default()
        }
    }

    #[test]
    fn a_turn_is_over_when_it_is_counted_and_checkpointed_and_the_session_is_idle() {
        let (mut turn, now) = (Turn::after(&session_in("idle", 1, 1), "work"), Instant::now());
        for early in [
            session_in("idle", 1, 1),
            session_in("waiting", 1, 1),
            session_in("working", 2, 2),
            session_in("lost", 2, 2),
            session_in("idle", 2, 1),
        ] {
            assert!(!turn.is_over(&early, now), "{early:?}");
        }
        assert!(turn.is_over(&session_in("idle", 2, 2), now) && turn.has_happened(&session_in("idle", 2, 2)));
        assert!(
            turn.is_over(&session_in("resting", 1, 1), now)
                && !turn.has_happened(&session_in("resting", 1, 1))
        );
    }

    #[test]
    fn a_turn_of_an_idle_session_ends_after_a_timeout() {
        let (idle, now) = (session_in("idle", 1, 1), Instant::now());
        for (message, max_wait) in [("/cost", UNCOUNTED_TIMEOUT), ("work", IDLE_TIMEOUT)] {
            let mut turn = Turn::after(&idle, message);
            assert!(!turn.is_over(&idle, now) && !turn.is_over(&idle, now + max_wait / 2));
            assert!(turn.is_over(&idle, now + max_wait));
        }
    }
}
