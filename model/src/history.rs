//! Tracks how far the leader has exported the event log: to Postgres or, without Postgres, directly to the RabbitMQ broker. The events that
//! are not exported yet are the backlog. They must not be trimmed (deleted), so commands that would add more are refused when the backlog
//! nears its limit (rules P26, P28 in docs/protocol.md).
//!
//! Messages to the broker are ordered per key, which names a runner, host or project. A key is *held*, or blocked, while the broker does
//! not accept its messages.

use serde::Serialize;

use crate::command::{BacklogRefusal, Command};
use crate::id::EventId;
use crate::identity::Actor;
use crate::reply::{Code, Rejected};
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// The default limit on the size of the event log in bytes; the leader's configuration can set another (rule P26).
pub const EVENT_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// The most blocked keys in one [`RelayCursor`]. The whole cursor goes into the Raft log with each update, so it must stay small.
pub const HELD_MAX: usize = 256;

/// The export's progress. This row exists only while events are exported, and the leader updates it occasionally, not for every event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HistoryRecord {
    /// This event and all before it have been exported, and may be trimmed here.
    pub upto: EventId,
    /// Cluster time of that event.
    pub at: Millis,
    /// The limit on [`Backlog::bytes`].
    pub bytes_max: u64,
    /// Whether an alert has been emitted because the backlog has reached half of the limit.
    pub alarmed: bool,
    /// A person discarded the unexported events up to and including this one.
    pub dropped: Option<EventId>,
    /// Where sending to the broker resumes. It is set only in a cluster without Postgres.
    pub relay: Option<RelayCursor>,
}

/// Which events the broker has received: all up to `upto`, except those of the keys in `held` (rule P28).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RelayCursor {
    pub upto: EventId,
    /// The blocked keys, at most [`HELD_MAX`].
    pub held: Vec<Held>,
}

/// A key whose messages the broker does not accept.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Held {
    pub key: String,
    /// The first event of the key that the broker does not have.
    pub first: EventId,
}

/// Events that have not been exported yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// The size of the backlog, rounded up to whole segments (runs of consecutive events).
    pub bytes: u64,
    /// The limit, or 0 if events are not exported; trimming alone then keeps the log small.
    pub bytes_max: u64,
}

impl Backlog {
    /// At half of the limit, the backlog needs attention.
    #[must_use]
    pub const fn is_alarming(self) -> bool {
        self.reaches(2)
    }

    /// Whether the backlog has reached three quarters of the limit, from where users' launches and restarts are refused.
    #[must_use]
    pub const fn holds_back_launches(self) -> bool {
        self.reaches(3)
    }

    /// Whether the backlog has reached the limit. Only essential commands, such as kills and hosts' reports, are accepted then.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.reaches(4)
    }

    const fn reaches(self, quarters: u64) -> bool {
        self.bytes_max > 0 && self.bytes.saturating_mul(4) >= self.bytes_max.saturating_mul(quarters)
    }

    /// The backlog as a percentage of the limit.
    #[must_use]
    pub fn percent(self) -> u64 {
        self.bytes.saturating_mul(100).checked_div(self.bytes_max).unwrap_or(0)
    }
}

impl State {
    /// The events not yet exported. The cost is proportional to the backlog, which is usually empty.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let Some(history) = self.history() else { return Backlog::default() };
        let waiting = self.segments().rev().take_while(|segment| segment.last > history.upto);
        Backlog { bytes: waiting.map(|segment| segment.bytes).sum(), bytes_max: history.bytes_max }
    }
}

/// Refuses a command if the backlog is too full for commands of its kind (rule P26). No user is exempt.
pub(crate) fn check_backlog(tx: &Tx<'_>, command: &Command) -> Result<(), Rejected> {
    let backlog = match (command.backlog_refusal(), tx.actor) {
        (BacklogRefusal::Never, _) => return Ok(()),
        (BacklogRefusal::WhenNearlyFull, Actor::User(_)) => tx.state().backlog(),
        (BacklogRefusal::WhenNearlyFull | BacklogRefusal::WhenFull, _) => {
            let backlog = tx.state().backlog();
            if !backlog.is_full() {
                return Ok(());
            }
            backlog
        }
    };
    // A full backlog is also over this lower threshold.
    if backlog.holds_back_launches() { Err(refusal(tx.state(), backlog)) } else { Ok(()) }
}

fn refusal(state: &State, backlog: Backlog) -> Rejected {
    let without_postgres = state.history().is_some_and(|history| history.relay.is_some());
    let (place, component) =
        if without_postgres { ("RabbitMQ", "messaging") } else { ("Postgres", "database") };
    let message = format!(
        "{} % of the event log is filled with events that {place} does not have yet, so there is no room for more",
        backlog.percent()
    );
    let advice = format!(
        "bring {place} back (`stratavore health {component}` says what is wrong), or discard the oldest events with `stratavore history drop`"
    );
    Rejected::new(Code::HistoryBacklog, message, advice)
}
