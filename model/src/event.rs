//! Events: what happened, numbered, in the past tense. The replicated event log is the outbox.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::audit::{AuditRecord, ChainRecord, Link};
use crate::id::{Epoch, EventId, HostId, HostName, ProjectName, RunnerId};
use crate::identity::Actor;
use crate::time::Millis;

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $text:literal,)*) => {
        /// What happened. Links of the audit chain have the number of a kind: append only.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub enum EventKind {
            $($(#[$doc])* $variant,)*
        }

        impl EventKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// As it stands in the event's `type`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

kinds! {
    ProjectCreated = "project.created",
    QuotaSet = "quota.set",
    RunnerLaunched = "runner.launched",
    /// It waits, with the reason.
    RunnerQueued = "runner.queued",
    RunnerPlaced = "runner.placed",
    RunnerStarted = "runner.started",
    RunnerPaused = "runner.paused",
    RunnerResumed = "runner.resumed",
    RunnerStopRequested = "runner.stop_requested",
    RunnerStopped = "runner.stopped",
    RunnerFailed = "runner.failed",
    RunnerLost = "runner.lost",
    RunnerRecovered = "runner.recovered",
    /// A fence covers this epoch: no process of it lives (P7).
    RunnerFenced = "runner.fenced",
    /// An operator vouches for its end (P15).
    RunnerDeclaredDead = "runner.declared_dead",
    RunnerRestarted = "runner.restarted",
    /// One that the cluster did not know has got a project (P14).
    RunnerAdopted = "runner.adopted",
    HostJoined = "host.joined",
    HostReady = "host.ready",
    HostUnreachable = "host.unreachable",
    /// Its host epoch has ended (P7).
    HostFenced = "host.fenced",
    /// Every shim of it holds its own deadline (P13).
    HostLeaseBounded = "host.lease_bounded",
    /// An operator vouches that nothing on it lives (P30).
    HostDeclaredDead = "host.declared_dead",
    /// Whatever it ran before the recovery is past its hold (P30).
    HostListForgone = "host.list_forgone",
    HostDraining = "host.draining",
    HostCordoned = "host.cordoned",
    HostUncordoned = "host.uncordoned",
    HostLabeled = "host.labeled",
    HostRemoved = "host.removed",
    TokenCreated = "token.created",
    TokenRedeemed = "token.redeemed",
    TokenRevoked = "token.revoked",
    UserJoined = "user.joined",
    NodeJoined = "node.joined",
    NodeRemoved = "node.removed",
    /// Its state is not the majority's: it serves nothing (P24).
    NodeQuarantined = "node.quarantined",
    /// It took another node's state (P24).
    NodeRebuilt = "node.rebuilt",
    /// Its clock is off the other voters' (P4).
    NodeClockOff = "node.clock_off",
    /// For the node that a restore of a backup will be (P18).
    NodeReserved = "node.reserved",
    /// Keys that were removed in history that a backup does not have (P30).
    KeysCut = "keys.cut",
    ClusterInitialized = "cluster.initialized",
    ClusterRecovered = "cluster.recovered",
    ClusterFinalized = "cluster.finalized",
    ClusterMaintenance = "cluster.maintenance",
    /// A person gave up events that had not got to where they are wanted (P26).
    HistoryDropped = "history.dropped",
    /// Someone should look: the reason says at what.
    SystemAlert = "system.alert",
    /// A person's command that changed nothing that has an event of its own; the reason names it.
    CommandApplied = "command.applied",
    /// A person's command that changed nothing at all; the reason names it.
    CommandRefused = "command.refused",
    /// A removed node has the key of the one before (P18).
    ClusterCaChanged = "cluster.ca_changed",
    /// The reason of every event of a session is the session's id.
    SessionCreated = "session.created",
    SessionResumed = "session.resumed",
    SessionMoved = "session.move_requested",
    SessionTurnEnded = "session.turn_ended",
    /// It has begun to wait for a person.
    SessionWaited = "session.asked",
    SessionFailed = "session.failed",
    /// An epoch is over, and its host has stored what it could.
    SessionStored = "session.stored",
    SessionAdopted = "session.adopted",
    SessionDeleted = "session.deleted",
    ProjectUpdated = "project.updated",
    ProjectRemoved = "project.removed",
    /// A person has sent input or taken the keyboard; the reason says which.
    TerminalUsed = "terminal.used",
    UserChanged = "user.changed",
    UserRemoved = "user.removed",
    /// The reason of every event of a schedule begins with its id.
    ScheduleCreated = "schedule.created",
    ScheduleFired = "schedule.fired",
    ScheduleSkipped = "schedule.skipped",
    ScheduleRemoved = "schedule.removed",
    /// A request of it waits for a budget, or it has given up its host.
    SessionParked = "session.parked",
    BudgetSet = "budget.set",
    BudgetWarned = "budget.warned",
    BudgetExhausted = "budget.exhausted",
    /// It has stopped or parked a runner that no proxy holds back.
    BudgetEnforced = "budget.enforced",
    /// By a new period, or by a person.
    BudgetRenewed = "budget.renewed",
    BudgetRemoved = "budget.removed",
    PricesSet = "prices.set",
    /// It has given up its host and is pending; the reason says why.
    RunnerParked = "runner.parked",
    /// It is short of memory, and gets no new runners.
    HostPressureBegan = "host.pressure_began",
    HostPressureEnded = "host.pressure_ended",
    HostTainted = "host.tainted",
    HostResourcesSet = "host.resources_set",
    ClusterResourcesSet = "cluster.resources_set",
    /// The reason of every event of a question begins with its id, and has nothing of its text.
    QuestionOpened = "question.opened",
    /// Its first answer.
    QuestionAnswered = "question.answered",
    /// The end of every question, with an answer or without.
    QuestionClosed = "question.closed",
    PolicyAdded = "policy.added",
    PolicyRemoved = "policy.removed",
    DeviceAdmitted = "device.admitted",
    DeviceRemoved = "device.removed",
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for EventKind {
    type Err = UnknownEventKind;

    fn from_str(text: &str) -> Result<Self, UnknownEventKind> {
        Self::ALL
            .iter()
            .find(|kind| kind.as_str() == text)
            .copied()
            .ok_or_else(|| UnknownEventKind(text.chars().take(80).collect()))
    }
}

/// A type of event that this version does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown event type {0:?}")]
pub struct UnknownEventKind(String);

/// One event as it is kept and shown. Written once, in the batch of the change that it tells of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecordedEvent {
    pub id: EventId,
    /// State time when it happened.
    pub at: Millis,
    pub actor: Actor,
    pub kind: EventKind,
    pub project: Option<ProjectName>,
    pub runner: Option<RunnerId>,
    pub epoch: Option<Epoch>,
    pub host: Option<HostId>,
    /// The host's name at that time.
    pub host_name: Option<HostName>,
    /// Why, or what else there is to say; may be empty.
    pub reason: String,
    /// At the first event of what a person asked for. Takes no byte elsewhere, so that older segments keep theirs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit: Option<Box<AuditRecord>>,
    /// Its link of the audit chain, once it is counted.
    #[serde(skip)]
    pub link: Option<Link>,
}

/// A run of neighbouring events, the unit in which the event log is counted and cut (P26).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SegmentRecord {
    pub first: EventId,
    pub last: EventId,
    pub count: u32,
    /// Canonical bytes of its events: the same number on every node, near to what they take on disk.
    pub bytes: u64,
    /// State time of the newest.
    pub newest: Millis,
    /// All its events have links, or none has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chain: Option<ChainRecord>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_round_trip_and_are_distinct() {
        for kind in EventKind::ALL {
            assert_eq!(kind.as_str().parse::<EventKind>().unwrap(), *kind);
        }
        assert!("runner.exploded".parse::<EventKind>().is_err());
    }
}
