//! Detects the end of a turn. `stratavore mcp` and `stratavore acp` fetch the `Session` repeatedly, and pass each copy to
//! [`Turn::is_over`].
//!
//! [`latest_report`] returns the summary that the host last sent about the session, which includes its number of turns.

use std::time::{Duration, Instant};

use stratavore_proto::SessionState;
use stratavore_proto::v1::Session;

use crate::session::latest_report;

/// The coding agent does not always count a slash command or a cancelled turn in the session's number of turns. Such a turn is
/// over when the session has not been busy for this long.
const UNCOUNTED_TIMEOUT: Duration = Duration::from_secs(5);
/// Any turn is over when the session has not been busy for this long, even if the coding agent never received the message or the
/// turn's checkpoint was never stored.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the session is starting, working, stopping or waiting for something, and so cannot take a new message.
pub(crate) fn is_busy(session: &Session) -> bool {
    // A `resting` session has no runner. A `found` session has none either, and exists only as stored files.
    !matches!(
        session.state(),
        SessionState::Idle | SessionState::Failed | SessionState::Resting | SessionState::Found
    )
}

/// A turn whose end is awaited. The default value waits for the end of whatever the session is doing now.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Turn {
    /// The number of turns that the session will have completed when this turn ends.
    turns_at_end: u32,
    /// Whether the turn might end without raising the session's number of turns.
    pub(crate) may_be_uncounted: bool,
    /// When [`Self::is_over`] first saw the session not busy; `None` while it is busy.
    idle_since: Option<Instant>,
}

impl Turn {
    /// Returns the turn that `message` starts. `session` must have been fetched before the message was sent.
    pub(crate) fn started_by(session: &Session, message: &str) -> Self {
        let turns_at_end = latest_report(session).turns.saturating_add(1);
        Self { turns_at_end, may_be_uncounted: message.trim_start().starts_with('/'), idle_since: None }
    }

    /// Whether the coding agent has handled the message. This is false if the message was lost in a host failure, or if the
    /// coding agent exited first. A turn that might be uncounted is always assumed to have been handled.
    pub(crate) fn was_handled(&self, session: &Session) -> bool {
        self.may_be_uncounted || latest_report(session).turns >= self.turns_at_end
    }

    /// Whether the turn has ended. In a session that has checkpoints, the turn's checkpoint must have been stored too.
    pub(crate) fn is_over(&mut self, session: &Session, now: Instant) -> bool {
        if is_busy(session) {
            self.idle_since = None;
            return false;
        }
        let (summary, idle_time) = (latest_report(session), now - *self.idle_since.get_or_insert(now));
        // `checkpoint_turn` is the turn to which the last stored checkpoint belongs. Do not wait for a new checkpoint if the
        // session has never had one, or if the session reports a problem with storing its files.
        let is_done_storing = summary.checkpoint_turn >= summary.turns
            || summary.checkpoint.is_empty()
            || !summary.problem.is_empty();
        // A session that is not `live` has no runner, so nothing more will happen.
        !session.live
            || idle_time >= IDLE_TIMEOUT
            || if summary.turns >= self.turns_at_end {
                is_done_storing
            } else {
                self.may_be_uncounted && idle_time >= UNCOUNTED_TIMEOUT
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
        let (mut turn, now) = (Turn::started_by(&session_in("idle", 1, 1), "work"), Instant::now());
        for unfinished in [
            session_in("idle", 1, 1),
            session_in("waiting", 1, 1),
            session_in("working", 2, 2),
            session_in("lost", 2, 2),
            session_in("idle", 2, 1),
        ] {
            assert!(!turn.is_over(&unfinished, now), "{unfinished:?}");
        }
        assert!(turn.is_over(&session_in("idle", 2, 2), now) && turn.was_handled(&session_in("idle", 2, 2)));
        assert!(
            turn.is_over(&session_in("resting", 1, 1), now)
                && !turn.was_handled(&session_in("resting", 1, 1))
        );
    }

    #[test]
    fn a_turn_that_is_never_counted_ends_after_the_session_has_been_idle_for_a_timeout() {
        let (idle, now) = (session_in("idle", 1, 1), Instant::now());
        for (message, max_wait) in [("/cost", UNCOUNTED_TIMEOUT), ("work", IDLE_TIMEOUT)] {
            let mut turn = Turn::started_by(&idle, message);
            assert!(!turn.is_over(&idle, now) && !turn.is_over(&idle, now + max_wait / 2));
            assert!(turn.is_over(&idle, now + max_wait));
        }
    }
}
