//! I20: people are heard. No command is refused because of a bug, a full table, or a time error that no participant's clock caused; and
//! a user with a wrong clock is still served.

use stratavore_model::{Code, Rejected};

use super::super::clock::{Ns, SECOND};
use super::super::world::World;
use super::Found;
use super::p04_time::STAMP_AHEAD_MS;

/// Codes that a request for something that exists should never get.
const NEVER: [Code; 9] = [
    Code::TooMany,
    Code::IdTaken,
    Code::IdentityRemoved,
    Code::NotAllowed,
    Code::RequestIdConflict,
    Code::StaleTerm,
    Code::NotInitialized,
    Code::HistoryBacklog,
    Code::InternalError,
];

/// The command that fixes a wrong time is accepted at any time.
pub(crate) const RESET: &str = "reset_clock";

/// Clocks that are right may differ by so much, and whatever was asked before a reset may have been forgotten (P25).
const SETTLES: Ns = 10 * SECOND;

/// A refusal that a client received.
#[derive(Debug)]
pub(crate) struct Refusal<'a> {
    pub(crate) command: &'static str,
    pub(crate) rejected: &'a Rejected,
    pub(crate) asked_at: Ns,
    /// By the clock that made the request id.
    pub(crate) clock_is_right: bool,
    /// The client retries, or does not know whether an earlier attempt succeeded.
    pub(crate) goes_on: bool,
}

pub(super) fn check(world: &World, refusal: &Refusal<'_>, found: &mut Found) {
    let Refusal { command, rejected, asked_at, .. } = refusal;
    let mut say = |why: &str| {
        found.push(("I20", format!("{command} is refused {why}: {} ({})", rejected.message, rejected.code)));
    };
    if NEVER.contains(&rejected.code) {
        return say("whoever asks");
    }
    let Some(cluster_time) = rejected.cluster_time else { return };
    if *command == RESET {
        return say("for its time, which it is the cure of");
    }
    let jumped = world.watched.jumped_at.is_some_and(|at| at + SETTLES >= *asked_at);
    let right = refusal.clock_is_right && cluster_time.0.abs_diff(world.wall(0)) <= STAMP_AHEAD_MS;
    if right && !jumped {
        say("for its time, and all clocks are right");
    } else if !refusal.goes_on && !jumped {
        say("for its time, for good");
    }
}

/// When nothing fails any more everybody gets an answer.
pub(super) fn check_answered(world: &World, found: &mut Found) {
    if let Some(command) = world.clients.unheard() {
        found.push(("I20", format!("nobody answers {command}, and everything is healed")));
    }
}
