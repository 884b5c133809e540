//! Events: numbered records of what has happened, which the replicated commands emit. The events form the *event log*, which is
//! replicated like the rest of the state. The Raft leader exports them to Postgres and RabbitMQ.
//!
//! The *reason* is an event's text field, [`RecordedEvent::reason`]. It holds the cause or other details, such as an id.

pub(crate) mod audit;
pub mod history; // Tracks the export of the event log.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

use crate::event::audit::{AuditRecord, ChainRecord, Link};
use crate::id::{Epoch, EventId, HostId, HostName, ProjectName, RunnerId};
use crate::identity::Actor;
use crate::time::Millis;

macro_rules! define_event_kinds {
    ($($(#[$doc:meta])* $variant:ident = $text:literal,)*) => {
        /// What happened. The audit chain hashes each kind's position in this enum, so new kinds must be added at the end.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub enum EventKind {
            $($(#[$doc])* $variant,)*
        }

        impl EventKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The kind's name, as it appears in the `type` field of an exported event.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

define_event_kinds! {
    ProjectCreated = "project.created",
    QuotaSet = "quota.set",
    RunnerLaunched = "runner.launched",
    /// The runner has to wait. The event's `reason` field says why.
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
    /// A fence has declared that no process of this epoch is running (rule P7 in docs/internals/protocol.md).
    RunnerFenced = "runner.fenced",
    /// An operator has declared that the runner has ended (rule P15).
    RunnerDeclaredDead = "runner.declared_dead",
    RunnerRestarted = "runner.restarted",
    /// A host was running a runner that the cluster had no record of, and that runner has now been assigned to a project (rule
    /// P14).
    RunnerAdopted = "runner.adopted",
    HostJoined = "host.joined",
    HostReady = "host.ready",
    HostUnreachable = "host.unreachable",
    /// A fence has declared the host's runners dead. The host must reconnect and be accepted again before it gets new runners
    /// (rule P7).
    HostFenced = "host.fenced",
    /// The host has confirmed that it will stop its runners by a deadline if it loses contact with the cluster. From now on, the
    /// host can be fenced (rule P13).
    HostLeaseBounded = "host.lease_bounded",
    /// An operator attests that nothing is running on the host (rule P30).
    HostDeclaredDead = "host.declared_dead",
    /// After a recovery, the cluster waits for each host to report its runners. It has stopped waiting for this host, because
    /// the host has been out of contact for so long that all its runners must have stopped (rule P30).
    #[serde(rename = "HostListForgone")]
    HostWaitEnded = "host.list_forgone",
    /// The host takes no new runners, and its current runners are moved to other hosts.
    HostDraining = "host.draining",
    /// The host takes no new runners.
    HostCordoned = "host.cordoned",
    HostUncordoned = "host.uncordoned",
    HostLabeled = "host.labeled",
    HostRemoved = "host.removed",
    /// In the token events, a token is a secret for joining the cluster or for calling the REST API.
    TokenCreated = "token.created",
    TokenRedeemed = "token.redeemed",
    TokenRevoked = "token.revoked",
    UserJoined = "user.joined",
    NodeJoined = "node.joined",
    NodeRemoved = "node.removed",
    /// The node's copy of the replicated state differs from the majority's, so the node serves no requests (rule P24).
    NodeQuarantined = "node.quarantined",
    /// The node has copied another node's state (rule P24).
    NodeRebuilt = "node.rebuilt",
    /// The node's clock differs from the clocks of the other voting nodes (rule P4).
    NodeClockOff = "node.clock_off",
    /// A node id was reserved for a future node that will restore a backup (rule P18).
    NodeReserved = "node.reserved",
    /// Some public keys were revoked after a backup was taken. Restoring that backup would have made them valid, so they were
    /// revoked again (rule P30).
    #[serde(rename = "KeysCut")]
    KeysRevoked = "keys.cut",
    ClusterInitialized = "cluster.initialized",
    ClusterRecovered = "cluster.recovered",
    /// After an upgrade, the cluster version was raised, which enables the new release's features.
    ClusterFinalized = "cluster.finalized",
    /// Maintenance, an announced downtime of the nodes, has begun or ended.
    ClusterMaintenance = "cluster.maintenance",
    /// A person discarded events that had not reached Postgres or RabbitMQ (rule P26).
    HistoryDropped = "history.dropped",
    /// Something needs an operator's attention; the reason says what.
    SystemAlert = "system.alert",
    /// A person's command has made changes for which there is no specific kind of event. The reason names the command.
    CommandApplied = "command.applied",
    /// A person's command was refused, and changed nothing. The reason names the command.
    CommandRefused = "command.refused",
    /// The cluster's certificate authority (CA) was replaced, because a removed node knows the previous CA's private key (rule
    /// P18).
    ClusterCaChanged = "cluster.ca_changed",
    /// In this and all other session events, the reason is the session's id.
    SessionCreated = "session.created",
    SessionResumed = "session.resumed",
    SessionMoved = "session.move_requested",
    SessionTurnEnded = "session.turn_ended",
    /// The session has begun to wait for a person.
    SessionWaited = "session.asked",
    SessionFailed = "session.failed",
    /// The session's coding agent has ended, and its host has stored as much of the conversation and the files as it could.
    SessionStored = "session.stored",
    /// The session's record was missing or outdated in the replicated state, for example after a restore from a backup. It has
    /// been copied from the session store, where the nodes keep the conversations and their files.
    SessionAdopted = "session.adopted",
    SessionDeleted = "session.deleted",
    ProjectUpdated = "project.updated",
    ProjectRemoved = "project.removed",
    /// A person has sent input to a runner's terminal, or has become the one who types in it. The reason says which.
    TerminalUsed = "terminal.used",
    UserChanged = "user.changed",
    UserRemoved = "user.removed",
    /// A schedule launches runners at set times. In this and all other schedule events, the reason begins with the schedule's id.
    ScheduleCreated = "schedule.created",
    ScheduleFired = "schedule.fired",
    ScheduleSkipped = "schedule.skipped",
    ScheduleRemoved = "schedule.removed",
    /// The session is suspended: either a budget is holding back one of its model requests, or the session has given up its host
    /// and will resume later.
    SessionParked = "session.parked",
    BudgetSet = "budget.set",
    BudgetWarned = "budget.warned",
    BudgetExhausted = "budget.exhausted",
    /// Normally a proxy on the host enforces a budget by holding back a runner's requests to the language model. This runner's
    /// requests do not go through the proxy, so the cluster has stopped or suspended the whole runner to enforce a spent budget.
    BudgetEnforced = "budget.enforced",
    /// A budget's spending was reset, because a new budget period began or a person asked for it.
    BudgetRenewed = "budget.renewed",
    BudgetRemoved = "budget.removed",
    PricesSet = "prices.set",
    /// The runner has given up its host and waits to be placed again; the reason says why.
    RunnerParked = "runner.parked",
    /// The host is short of memory, and gets no new runners.
    HostPressureBegan = "host.pressure_began",
    HostPressureEnded = "host.pressure_ended",
    /// The host's taints were changed. A taint is a tag that keeps runners off the host. A launch can exempt its runners by
    /// *tolerating* the tag.
    HostTainted = "host.tainted",
    /// The host's countable resources, such as GPUs, were changed.
    HostResourcesSet = "host.resources_set",
    /// The countable resources that all hosts share were changed.
    ClusterResourcesSet = "cluster.resources_set",
    /// A coding agent has asked a question. In this and all other question events, the reason begins with the question's id. The
    /// reason never contains the question's text.
    QuestionOpened = "question.opened",
    /// The question has received its first answer.
    QuestionAnswered = "question.answered",
    /// The question has ended, with or without an answer.
    QuestionClosed = "question.closed",
    /// A policy is a rule that answers coding agents' questions automatically.
    PolicyAdded = "policy.added",
    PolicyRemoved = "policy.removed",
    /// A device is a browser that is allowed to use the cluster's web interface.
    DeviceAdmitted = "device.admitted",
    DeviceRemoved = "device.removed",
    NodeUnreachable = "node.unreachable",
    NodeReachable = "node.reachable",
    SessionChecksPassed = "session.checks_passed",
    SessionChecksFailed = "session.checks_failed",
    /// After the session's id, the reason says what its changes conflict with.
    SessionOverlapped = "session.overlapped",
    ForgeConnected = "forge.connected",
    ForgeDisconnected = "forge.disconnected",
    ForgeFailed = "forge.failed",
    ForgeRecovered = "forge.recovered",
    /// In this and all other pull events, the reason is the pull's id, its state, and the URL of its pull request or issue.
    PullOpened = "pull.opened",
    PullReady = "pull.ready",
    PullStuck = "pull.stuck",
    PullEnded = "pull.ended",
    /// In this and all other pool events, the reason begins with the pool's name. In the last three, an order's id follows.
    PoolSet = "pool.set",
    PoolRemoved = "pool.removed",
    PoolOrdered = "pool.ordered",
    PoolReleased = "pool.released",
    PoolFailed = "pool.failed",
    SessionChosen = "session.chosen",
    ProfileSet = "profile.set",
    ProfileRemoved = "profile.removed",
    TaskSucceeded = "session.task_succeeded",
    /// Its result has any other outcome.
    TaskFailed = "session.task_failed",
    TaskAccepted = "session.task_accepted",
    /// The first of a person's tasks has begun to wait for a failing service.
    SessionOutage = "session.outage",
    /// A task without a cost limit has passed a threshold.
    SessionCostPassed = "session.cost_passed",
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

/// The error for an event kind that this release does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown event type {0:?}")]
pub struct UnknownEventKind(String);

/// One event as it is stored and shown. It is written once, atomically with the change that it describes.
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
    /// The cause, or other details. It can be empty.
    pub reason: String,
    /// The audit details of a person's request. Only the first event that the request causes has them. `None` is not serialized,
    /// so that events from before this field existed keep their size and hash. No other field may be
    /// skipped like this: see [`crate::state::canonical::to_bytes`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit: Option<Box<AuditRecord>>,
    /// The event's hash in the audit chain. It is set once the command that emits the event has been applied.
    #[serde(skip)]
    pub link: Option<Link>,
    /// How the command ended, in the event of a runner's end. Neither this nor `signal` is part of the audit chain.
    #[serde(skip)]
    pub exit_code: Option<i32>,
    #[serde(skip)]
    pub signal: Option<i32>,
}

/// A segment: a sequence of consecutive events. Segments are the units in which the event log's size is counted and old events
/// are deleted (rule P26).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SegmentRecord {
    pub first: EventId,
    pub last: EventId,
    pub count: u32,
    /// The size of its events in their deterministic serialisation. It is the same on every node, and close to their size on disk.
    pub bytes: u64,
    /// The cluster time of its newest event.
    pub newest: Millis,
    /// The audit chain's hashes at both ends of the segment. Either all of the segment's events are in the chain, or none is.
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
