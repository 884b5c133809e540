//! Tracks the export of the *event log*, the record of changes that is kept in the replicated state. The Raft leader exports the
//! events to Postgres or, in a cluster without Postgres, directly to the RabbitMQ broker. The events that are not exported yet
//! are the *backlog*. These events must not be deleted. So when the backlog nears its size limit, the cluster refuses commands
//! that would add more events (rules P26, P28 in docs/internals/protocol.md).
//!
//! Each event has an ordering *key*, which names what the event is about, such as a host or a project. Events with the same key
//! reach the broker in order. A key is *held* while the broker does not accept its events.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, Command};
use crate::id::EventId;
use crate::identity::Actor;
use crate::state::State;
use crate::time::Millis;

/// The default limit on the size of the event log in bytes; the leader's configuration can set another (rule P26).
pub const EVENT_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// The most held keys in one [`RelayCursor`]. The whole cursor goes into the Raft log with each update, so it must stay small.
pub const HELD_MAX: usize = 256;

/// Records how much of the *history* (the past events) has been exported. The state has one such record if the cluster exports
/// its events, and none otherwise. The leader updates the record occasionally, not for every event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExportRecord {
    /// This event and all before it have been exported, and can be deleted from the event log.
    pub upto: EventId,
    /// The time of the event `upto`.
    pub at: Millis,
    /// The limit on [`Backlog::bytes`].
    pub bytes_max: u64,
    /// Whether an alert has been emitted because the backlog has reached half of the limit.
    pub alarmed: bool,
    /// The last event that a person discarded before it was exported, with `stratavore history drop`. `None` if no such event was
    /// discarded.
    pub dropped: Option<EventId>,
    /// How far the leader has come in relaying (sending) events to the broker. It is set only in a cluster without Postgres.
    pub relay: Option<RelayCursor>,
}

/// Which events the broker has received: all up to `upto`, except those of the keys in `held` (rule P28).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RelayCursor {
    pub upto: EventId,
    /// The held keys, at most [`HELD_MAX`].
    pub held: Vec<Held>,
}

/// A key whose events the broker does not accept.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Held {
    pub key: String,
    /// The first event with this key that the broker has not received.
    pub first: EventId,
}

/// Events that have not been exported yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// The size of the backlog. Events are stored in segments, and a partly exported segment counts in full.
    pub bytes: u64,
    /// The limit on `bytes`. It is 0 if the cluster does not export events: such a cluster can always delete old events, so it
    /// needs no limit.
    pub bytes_max: u64,
}

impl Backlog {
    /// Whether the backlog has reached half of the limit, which raises an alert.
    #[must_use]
    pub const fn is_half_full(self) -> bool {
        self.reaches_quarters_of_limit(2)
    }

    /// Whether the backlog has reached three quarters of the limit. Users' requests to launch or restart programs are then
    /// refused.
    #[must_use]
    pub const fn is_nearly_full(self) -> bool {
        self.reaches_quarters_of_limit(3)
    }

    /// Whether the backlog has reached the limit. Only essential commands are then accepted, such as requests to kill a program
    /// and reports from hosts.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.reaches_quarters_of_limit(4)
    }

    const fn reaches_quarters_of_limit(self, quarters: u64) -> bool {
        self.bytes_max > 0 && self.bytes.saturating_mul(4) >= self.bytes_max.saturating_mul(quarters)
    }

    /// The backlog as a percentage of the limit.
    #[must_use]
    pub fn percent(self) -> u64 {
        self.bytes.saturating_mul(100).checked_div(self.bytes_max).unwrap_or(0)
    }
}

impl State {
    /// Measures the backlog. This takes time proportional to the backlog's size, which is usually zero.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let Some(progress) = self.export_progress() else { return Backlog::default() };
        let unexported = self.segments().rev().take_while(|segment| segment.last > progress.upto);
        Backlog { bytes: unexported.map(|segment| segment.bytes).sum(), bytes_max: progress.bytes_max }
    }
}

/// Refuses a command if the backlog is too full for commands of its kind (rule P26). This applies to admins too.
pub(crate) fn check_backlog(tx: &Tx<'_>, command: &Command) -> Result<(), Rejected> {
    let backlog = match (command.backlog_refusal(), tx.actor) {
        (BacklogRefusal::Never, _) => return Ok(()),
        // The lower threshold (nearly full) applies only to commands from users. Other senders are refused only when the backlog
        // is full.
        (BacklogRefusal::WhenNearlyFull, Actor::User(_)) => tx.state().backlog(),
        (BacklogRefusal::WhenNearlyFull | BacklogRefusal::WhenFull, _) => {
            let backlog = tx.state().backlog();
            if !backlog.is_full() {
                return Ok(());
            }
            backlog
        }
    };
    // This check serves both arms that reach it, because a full backlog also counts as nearly full.
    if backlog.is_nearly_full() { Err(backlog_error(tx.state(), backlog)) } else { Ok(()) }
}

fn backlog_error(state: &State, backlog: Backlog) -> Rejected {
    let without_postgres = state.export_progress().is_some_and(|progress| progress.relay.is_some());
    let (destination, health_check) =
        if without_postgres { ("RabbitMQ", "messaging") } else { ("Postgres", "database") };
    let message = format!(
        "{} % of the event log is filled with events that {destination} does not have yet, so there is no room for more",
        backlog.percent()
    );
    let advice = format!(
        "bring {destination} back (`stratavore health {health_check}` says what is wrong), or discard the oldest events with `stratavore history drop`"
    );
    Rejected::new(Code::HistoryBacklog, message, advice)
}
