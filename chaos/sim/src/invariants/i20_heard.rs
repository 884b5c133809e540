//! Checks that users are served (rule I20 in docs/internals/protocol.md). No command is refused because of a bug, a
//! full table, or a time error that no participant's clock caused; and a user with a wrong clock is still
//! served.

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

/// A request made up to this long after a jump of the cluster's time may be refused, because a reset can
/// discard earlier request ids (rule P25).
const SETTLES: Ns = 10 * SECOND;

/// A refusal that a client received.
#[derive(Debug)]
pub(crate) struct Refusal<'a> {
    pub(crate) command: &'static str,
    pub(crate) rejected: &'a Rejected,
    pub(crate) asked_at: Ns,
    /// Whether the clock that made the request id was right.
    pub(crate) clock_is_right: bool,
    /// Whether the client retries, or does not know whether an earlier attempt succeeded.
    pub(crate) continues: bool,
}

pub(super) fn check(world: &World, refusal: &Refusal<'_>, found: &mut Found) {
    let Refusal { command, rejected, asked_at, .. } = refusal;
    let mut violation = |why: &str| {
        found.push(("I20", format!("{command} is refused {why}: {} ({})", rejected.message, rejected.code)));
    };
    if NEVER.contains(&rejected.code) {
        return violation("whoever asks");
    }
    let Some(cluster_time) = rejected.cluster_time else { return };
    if *command == RESET {
        return violation("for its time, which it is the cure of");
    }
    let jumped = world.checks.jumped_at.is_some_and(|at| at + SETTLES >= *asked_at);
    let clocks_right = refusal.clock_is_right && cluster_time.0.abs_diff(world.wall(0)) <= STAMP_AHEAD_MS;
    if clocks_right && !jumped {
        violation("for its time, and all clocks are right");
    } else if !refusal.continues && !jumped {
        violation("for its time, for good");
    }
}

/// Checks that every request made after the faults ended got an answer.
pub(super) fn check_answered(world: &World, found: &mut Found) {
    if let Some(command) = world.clients.unheard() {
        found.push(("I20", format!("nobody answers {command}, and everything is healed")));
    }
}
