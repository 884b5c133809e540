//! Events: numbered records of what happened, named in the past tense. The replicated event log is the outbox.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::audit::{AuditRecord, ChainRecord, Link};
use crate::id::{Epoch, EventId, HostId, HostName, ProjectName, RunnerId};
use crate::identity::Actor;
use crate::time::Millis;

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $text:literal,)*) => {
        /// What happened. Audit chain links hash a kind's number, so this enum is append only.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub enum EventKind {
            $($(#[$doc])* $variant,)*
        }

        impl EventKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// As written in the event's `type`.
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
    /// A fence covers this epoch: none of its processes is running (P7).
    RunnerFenced = "runner.fenced",
    /// An operator attests its end (P15).
    RunnerDeclaredDead = "runner.declared_dead",
    RunnerRestarted = "runner.restarted",
    /// A runner that the cluster did not know was given a project (P14).
    RunnerAdopted = "runner.adopted",
    HostJoined = "host.joined",
    HostReady = "host.ready",
    HostUnreachable = "host.unreachable",
    /// Its host epoch has ended (P7).
    HostFenced = "host.fenced",
    /// Each of the host's shims enforces its own deadline (P13).
    HostLeaseBounded = "host.lease_bounded",
    /// An operator attests that nothing is running on it (P30).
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
    /// It copied another node's state (P24).
    NodeRebuilt = "node.rebuilt",
    /// Its clock is off the other voters' (P4).
    NodeClockOff = "node.clock_off",
    /// An identity was reserved for the node that will restore a backup (P18).
    NodeReserved = "node.reserved",
    /// Keys that were removed after a backup was taken (P30).
    KeysCut = "keys.cut",
    ClusterInitialized = "cluster.initialized",
    ClusterRecovered = "cluster.recovered",
    ClusterFinalized = "cluster.finalized",
    ClusterMaintenance = "cluster.maintenance",
    /// A person discarded events that had not reached Postgres or RabbitMQ (P26).
    HistoryDropped = "history.dropped",
    /// Needs attention: the reason says why.
    SystemAlert = "system.alert",
    /// A person's command whose changes have no event of their own; the reason names the command.
    CommandApplied = "command.applied",
    /// A person's command that changed nothing at all; the reason names it.
    CommandRefused = "command.refused",
    /// A removed node has the previous CA's key (P18).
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
    /// One of the session's requests waits for a budget, or the session has released its host.
    SessionParked = "session.parked",
    BudgetSet = "budget.set",
    BudgetWarned = "budget.warned",
    BudgetExhausted = "budget.exhausted",
    /// A budget has stopped or parked a runner that no proxy holds back.
    BudgetEnforced = "budget.enforced",
    /// By a new period, or by a person.
    BudgetRenewed = "budget.renewed",
    BudgetRemoved = "budget.removed",
    PricesSet = "prices.set",
    /// The runner has released its host and is pending; the reason says why.
    RunnerParked = "runner.parked",
    /// It is short of memory, and gets no new runners.
    HostPressureBegan = "host.pressure_began",
    HostPressureEnded = "host.pressure_ended",
    HostTainted = "host.tainted",
    HostResourcesSet = "host.resources_set",
    ClusterResourcesSet = "cluster.resources_set",
    /// The reason of every event of a question begins with the question's id, and contains none of its text.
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

/// One event as it is stored and shown. Written once, in the same batch as the change that it describes.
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
    /// The cause, or other details; may be empty.
    pub reason: String,
    /// Set on the first event of a person's request. Not serialized otherwise, so that older segments keep their bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit: Option<Box<AuditRecord>>,
    /// Its link of the audit chain, once it is counted.
    #[serde(skip)]
    pub link: Option<Link>,
}

/// A run of consecutive events, the unit in which the event log is counted and trimmed (P26).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SegmentRecord {
    pub first: EventId,
    pub last: EventId,
    pub count: u32,
    /// Canonical size of its events: the same number on every node, close to their size on disk.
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
