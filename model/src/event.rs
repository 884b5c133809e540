//! Events: numbered records of what has happened, which commands emit. They form a replicated log, from which the leader exports them to
//! Postgres and RabbitMQ.
//!
//! - The *audit chain* is the event log with each event hashed together with the previous one, which makes tampering detectable.
//! - An *epoch* is one start of a runner.
//! - A *fence* is the leader's declaration that runners on a silent host are dead, so that they may start elsewhere.
//! - A *recovery* is a restore from a backup or a forced recovery of a lost quorum. Both can lose the newest log entries.
//! - A *parked* session has released its host, and resumes later.
//! - *Cluster time* is the replicated clock, which follows the leader's timestamps in the log.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::audit::{AuditRecord, ChainRecord, Link};
use crate::id::{Epoch, EventId, HostId, HostName, ProjectName, RunnerId};
use crate::identity::Actor;
use crate::time::Millis;

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $text:literal,)*) => {
        /// What happened. The audit chain hashes each kind's position in this enum, so new kinds must be added at the end.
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
    /// The runner has to wait; the event's reason says why.
    RunnerQueued = "runner.queued",
    RunnerPlaced = "runner.placed",
    RunnerStarted = "runner.started",
    RunnerPaused = "runner.paused",
    RunnerResumed = "runner.resumed",
    RunnerStopRequested = "runner.stop_requested",
    RunnerStopped = "runner.stopped",
    RunnerFailed = "runner.failed",
    /// The cluster cannot tell whether the runner is running.
    RunnerLost = "runner.lost",
    /// The runner is no longer lost.
    RunnerRecovered = "runner.recovered",
    /// A fence has declared that no process of this epoch is running (rule P7 in docs/protocol.md).
    RunnerFenced = "runner.fenced",
    /// An operator has declared that the runner has ended (rule P15).
    RunnerDeclaredDead = "runner.declared_dead",
    RunnerRestarted = "runner.restarted",
    /// A runner that the cluster did not know was given a project (rule P14).
    RunnerAdopted = "runner.adopted",
    HostJoined = "host.joined",
    HostReady = "host.ready",
    HostUnreachable = "host.unreachable",
    /// The host was fenced, and must be admitted anew (rule P7).
    HostFenced = "host.fenced",
    /// The host has confirmed that its runners stop at a deadline if it loses contact, so it can be fenced from now on (rule P13).
    HostLeaseBounded = "host.lease_bounded",
    /// An operator attests that nothing is running on the host (rule P30).
    HostDeclaredDead = "host.declared_dead",
    /// After a recovery, the cluster has stopped waiting for this host's list of runners, because they must all have stopped by now
    /// (rule P30).
    #[serde(rename = "HostListForgone")]
    HostWaitEnded = "host.list_forgone",
    /// The host takes no new runners, and moves its runners away.
    HostDraining = "host.draining",
    /// The host takes no new runners.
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
    /// The node's state differs from the majority's, so it serves nothing (rule P24).
    NodeQuarantined = "node.quarantined",
    /// The node has copied another node's state (rule P24).
    NodeRebuilt = "node.rebuilt",
    /// The node's clock differs from those of the other voters (rule P4).
    NodeClockOff = "node.clock_off",
    /// An identity was reserved for the node that will restore a backup (rule P18).
    NodeReserved = "node.reserved",
    /// A restore has revoked the keys that were removed after its backup was taken (rule P30).
    #[serde(rename = "KeysCut")]
    KeysRevoked = "keys.cut",
    ClusterInitialized = "cluster.initialized",
    ClusterRecovered = "cluster.recovered",
    /// The cluster version was raised after an upgrade.
    ClusterFinalized = "cluster.finalized",
    ClusterMaintenance = "cluster.maintenance",
    /// A person discarded events that had not reached Postgres or RabbitMQ (rule P26).
    HistoryDropped = "history.dropped",
    /// Needs attention: the reason says why.
    SystemAlert = "system.alert",
    /// A person's command whose changes have no event of their own; the reason names the command.
    CommandApplied = "command.applied",
    /// A person's command that changed nothing at all; the reason names it.
    CommandRefused = "command.refused",
    /// The CA was replaced, because a removed node knows the previous CA's key (rule P18).
    ClusterCaChanged = "cluster.ca_changed",
    /// In this and all other session events, the reason is the session's id.
    SessionCreated = "session.created",
    SessionResumed = "session.resumed",
    SessionMoved = "session.move_requested",
    SessionTurnEnded = "session.turn_ended",
    /// The session has begun to wait for a person.
    SessionWaited = "session.asked",
    SessionFailed = "session.failed",
    /// An epoch of the session is over, and its host has saved all that it could.
    SessionStored = "session.stored",
    SessionAdopted = "session.adopted",
    SessionDeleted = "session.deleted",
    ProjectUpdated = "project.updated",
    ProjectRemoved = "project.removed",
    /// A person has sent input or taken the keyboard; the reason says which.
    TerminalUsed = "terminal.used",
    UserChanged = "user.changed",
    UserRemoved = "user.removed",
    /// In this and all other schedule events, the reason begins with the schedule's id.
    ScheduleCreated = "schedule.created",
    ScheduleFired = "schedule.fired",
    ScheduleSkipped = "schedule.skipped",
    ScheduleRemoved = "schedule.removed",
    /// One of the session's requests waits for a budget, or the session has released its host.
    SessionParked = "session.parked",
    BudgetSet = "budget.set",
    BudgetWarned = "budget.warned",
    BudgetExhausted = "budget.exhausted",
    /// A budget has stopped or parked a runner whose model requests cannot be held back, because they bypass the host's proxy.
    BudgetEnforced = "budget.enforced",
    /// A budget's spending was reset, by a new period or by a person.
    BudgetRenewed = "budget.renewed",
    BudgetRemoved = "budget.removed",
    PricesSet = "prices.set",
    /// The runner has released its host and is pending; the reason says why.
    RunnerParked = "runner.parked",
    /// The host is short of memory, and gets no new runners.
    HostPressureBegan = "host.pressure_began",
    HostPressureEnded = "host.pressure_ended",
    /// The host's taints were changed. A taint keeps away the runners that do not tolerate it.
    HostTainted = "host.tainted",
    HostResourcesSet = "host.resources_set",
    ClusterResourcesSet = "cluster.resources_set",
    /// In this and all other question events, the reason begins with the question's id. It never contains the question's text.
    QuestionOpened = "question.opened",
    /// The question has received its first answer.
    QuestionAnswered = "question.answered",
    /// The question has ended, with or without an answer.
    QuestionClosed = "question.closed",
    /// A policy is a rule that answers agents' questions.
    PolicyAdded = "policy.added",
    PolicyRemoved = "policy.removed",
    /// A device is a browser that may use the web page.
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
    /// Cluster time when it happened.
    pub at: Millis,
    /// Who caused it.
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
    /// Set on the first event of a person's request. Not serialized otherwise, so that the size and hash of older events stay the
    /// same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit: Option<Box<AuditRecord>>,
    /// The event's hash in the audit chain. It is set when the entry commits.
    #[serde(skip)]
    pub link: Option<Link>,
}

/// A run of consecutive events, the unit in which the event log is counted and trimmed (rule P26).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SegmentRecord {
    pub first: EventId,
    pub last: EventId,
    pub count: u32,
    /// The size of its events in their deterministic serialisation. It is the same on every node, and close to their size on disk.
    pub bytes: u64,
    /// The cluster time of its newest event.
    pub newest: Millis,
    /// The hashes at both ends of the segment. Either all of its events are in the audit chain, or none is.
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
