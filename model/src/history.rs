//! Tracks how far events have been exported: to Postgres, or without it to the broker. Unexported events must not be trimmed, so space
//! for them is kept by refusing commands that create more (P26, P28).

use serde::Serialize;

use crate::command::{Command, Growth};
use crate::id::EventId;
use crate::identity::Actor;
use crate::reply::{Code, Rejected};
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// P26: limit on the event log's canonical bytes, unless the leader's configuration sets another.
pub const EVENT_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// Maximum waiting keys in one [`RelayCursor`]: small enough to be repeated in every progress note.
pub const HELD_MAX: usize = 256;

/// Exists while events are exported. The leader writes it occasionally, not for every event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HistoryRecord {
    /// This event and all before it have been exported, and may be trimmed here.
    pub upto: EventId,
    /// State time of that event.
    pub at: Millis,
    /// Bound of [`Backlog::bytes`].
    pub bytes_max: u64,
    /// An alarm was raised because half of the limit is reached.
    pub alarmed: bool,
    /// A person discarded the unexported events up to and including this one.
    pub dropped: Option<EventId>,
    /// Without Postgres: where the relay to the broker resumes.
    pub relay: Option<RelayCursor>,
}

/// The events that the broker has (P28): all up to `upto`, except for the waiting keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RelayCursor {
    pub upto: EventId,
    /// At most [`HELD_MAX`].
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
    /// Canonical bytes, by whole segments.
    pub bytes: u64,
    /// 0 = events are not exported, and trimming keeps the log within its limits.
    pub bytes_max: u64,
}

impl Backlog {
    /// At half of the limit, the backlog needs attention.
    #[must_use]
    pub const fn is_alarming(self) -> bool {
        self.reaches(2)
    }

    /// From three quarters of the limit on, manual starts are refused.
    #[must_use]
    pub const fn holds_back_launches(self) -> bool {
        self.reaches(3)
    }

    /// The remaining space is reserved for ends, reports, and remedies.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.reaches(4)
    }

    const fn reaches(self, quarters: u64) -> bool {
        self.bytes_max > 0 && self.bytes.saturating_mul(4) >= self.bytes_max.saturating_mul(quarters)
    }

    /// Of the bound.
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

/// P26: refuses commands that create more events while the backlog is nearly full. In this version no user is exempt.
pub(crate) fn check_room(tx: &Tx<'_>, command: &Command) -> Result<(), Rejected> {
    let backlog = match (command.growth(), tx.actor) {
        (Growth::Needed, _) => return Ok(()),
        (Growth::Start, Actor::User(_)) => tx.state().backlog(),
        (Growth::Start | Growth::Optional, _) => {
            let backlog = tx.state().backlog();
            if !backlog.is_full() {
                return Ok(());
            }
            backlog
        }
    };
    if backlog.holds_back_launches() { Err(refusal(tx.state(), backlog)) } else { Ok(()) }
}

fn refusal(state: &State, backlog: Backlog) -> Rejected {
    let without_postgres = state.history().is_some_and(|history| history.relay.is_some());
    let (place, component) =
        if without_postgres { ("RabbitMQ", "messaging") } else { ("Postgres", "database") };
    let message = format!(
        "{} % of the event log is filled with events that {place} does not have yet, and more would have no room",
        backlog.percent()
    );
    let next = format!(
        "bring {place} back (`stratavore health {component}` says what is wrong), or give the oldest events up with `stratavore history drop`"
    );
    Rejected::new(Code::HistoryBacklog, message, next)
}
