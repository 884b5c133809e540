//! Decides from the session's row alone when the turn that a message started is over.

use std::time::{Duration, Instant};

use stratavore_proto::v1::Session;

use crate::session::summary;

/// How long a session must be idle after a command or a cancellation, which need not count as a turn.
const UNCOUNTED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an idle session is given to pick up a message, or to store its files.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Whether something is in progress that ends without a new message.
pub(crate) fn is_busy(session: &Session) -> bool {
    !matches!(session.state.as_str(), "idle" | "failed" | "resting" | "found")
}

/// The default value stands for whatever the session is currently doing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Turn {
    /// The session's count of turns at its end.
    number: u32,
    pub(crate) may_go_uncounted: bool,
    idle_since: Option<Instant>,
}

impl Turn {
    /// `session` is the row from before the message.
    pub(crate) fn after(session: &Session, message: &str) -> Self {
        let number = summary(session).turns.saturating_add(1);
        Self { number, may_go_uncounted: message.trim_start().starts_with('/'), idle_since: None }
    }

    /// False for a message that was lost with its host, or that the program exited without handling.
    pub(crate) fn has_happened(&self, session: &Session) -> bool {
        self.may_go_uncounted || summary(session).turns >= self.number
    }

    /// With its checkpoint, if one is to come.
    pub(crate) fn is_over(&mut self, session: &Session, now: Instant) -> bool {
        if is_busy(session) {
            self.idle_since = None;
            return false;
        }
        let (told, idle) = (summary(session), now - *self.idle_since.get_or_insert(now));
        let is_stored =
            told.checkpoint_turn >= told.turns || told.checkpoint.is_empty() || !told.problem.is_empty();
        !session.live
            || idle >= TIMEOUT
            || if told.turns >= self.number {
                is_stored
            } else {
                self.may_go_uncounted && idle >= UNCOUNTED_TIMEOUT
            }
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::SessionSummary;

    use super::*;

    fn row(state: &str, turns: u32, checkpoint_turn: u32) -> Session {
        let summary = SessionSummary { turns, checkpoint_turn, checkpoint: "c".into(), ..Default::default() };
        Session {
            state: state.into(),
            live: state != "resting",
            summary: Some(summary),
            ..Default::default()
        }
    }

    #[test]
    fn a_turn_is_over_when_it_is_counted_and_stored_and_nothing_is_under_way() {
        let (mut turn, now) = (Turn::after(&row("idle", 1, 1), "work"), Instant::now());
        for early in [
            row("idle", 1, 1),
            row("waiting", 1, 1),
            row("working", 2, 2),
            row("lost", 2, 2),
            row("idle", 2, 1),
        ] {
            assert!(!turn.is_over(&early, now), "{early:?}");
        }
        assert!(turn.is_over(&row("idle", 2, 2), now) && turn.has_happened(&row("idle", 2, 2)));
        assert!(turn.is_over(&row("resting", 1, 1), now) && !turn.has_happened(&row("resting", 1, 1)));
    }

    #[test]
    fn nobody_waits_for_ever_on_an_idle_session() {
        let (idle, now) = (row("idle", 1, 1), Instant::now());
        for (message, max_wait) in [("/cost", UNCOUNTED_TIMEOUT), ("work", TIMEOUT)] {
            let mut turn = Turn::after(&idle, message);
            assert!(!turn.is_over(&idle, now) && !turn.is_over(&idle, now + max_wait / 2));
            assert!(turn.is_over(&idle, now + max_wait));
        }
    }
}
