//! The record of a host in the replicated state. A host is a machine that runs runners for the cluster. Its *agent* is the
//! `stratavore-agent` daemon on it.
//!
//! A *host epoch* is a period that begins when the cluster *admits* a host, which means that it accepts the agent's connection.
//! It lasts across reconnections, and ends with a reboot, a fence, a recovery or the host's removal.

pub(crate) mod fit; // Whether a runner fits on a given host.
pub(crate) mod lease;
pub(crate) mod load; // What the runners on a host have reserved.
pub(crate) mod recovery;
pub(crate) mod room; // Whether the hosts have capacity for new runners. // When the runners of a silent host can be declared dead.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::constraints::Amounts;
use crate::id::{Epoch, HostId, HostName, NodeId, RunnerId, StatePosition};
use crate::identity::SpkiHash;
use crate::time::Millis;

/// Key-value tags that a host has, or that a runner requires of its host.
pub type Labels = BTreeMap<String, String>;

/// A host's number of slots if it joins without specifying one. The value is roughly the number of idle coding-agent sessions
/// that fit on one machine.
pub const SLOTS_DEFAULT: u32 = 1000;

/// The connection state of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum HostState {
    /// The host has registered its public key, but has never connected.
    Joined,
    Ready,
    /// The host's last renewal is older than the lease length plus a margin of 1%. Its runners are shown as lost (rule P7 in
    /// docs/internals/protocol.md).
    Unreachable,
    Removed,
}

impl HostState {
    /// As written in tables and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Joined => "joined",
            Self::Ready => "ready",
            Self::Unreachable => "unreachable",
            Self::Removed => "removed",
        }
    }
}

/// The mechanism by which a host kills a runner's whole process tree, even if the agent and the shim have died (rule P11).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum KillMechanism {
    /// Not reported yet.
    #[default]
    Unknown,
    PidNamespace,
    Cgroup,
    /// The host has no such mechanism.
    Weak,
}

impl KillMechanism {
    /// Whether a shim's death is guaranteed to end the process tree (rule P11). `Unknown` guarantees nothing.
    #[must_use]
    pub const fn is_strong(self) -> bool {
        matches!(self, Self::PidNamespace | Self::Cgroup)
    }

    /// As written in messages and JSON; empty while unknown.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::PidNamespace => "pidns",
            Self::Cgroup => "cgroup",
            Self::Weak => "weak",
        }
    }

    /// The inverse of [`Self::as_str`]. An unknown word gives `Unknown`, which guarantees nothing.
    #[must_use]
    pub fn from_text(text: &str) -> Self {
        match text {
            "pidns" => Self::PidNamespace,
            "cgroup" => Self::Cgroup,
            "weak" => Self::Weak,
            _ => Self::Unknown,
        }
    }
}

/// What an agent reports about its machine when it connects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct HostFacts {
    /// The number of slots. 0 means that the host keeps the number that it joined with.
    pub slots: u32,
    /// The CPU capacity in thousandths of a core. 0 means unknown; the host then gets no runner that reserves CPU.
    pub cpu_milli: u64,
    /// 0 means unknown; the host then gets no runner that reserves memory.
    pub memory_bytes: u64,
    /// What the host can do, by name, such as `cgroup2` or `program:claude`.
    pub features: Vec<String>,
    #[serde(rename = "fence")]
    pub kill_mechanism: KillMechanism,
}

/// Whether the shims of a host enforce deadlines (rule P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum LeaseBound {
    /// This is the cluster's only host. Its shims have no deadlines, and its runners are never fenced.
    Unbounded,
    /// A second host has joined, so this host is switching to deadlines. Its runners cannot be fenced until it confirms that
    /// every shim has a deadline.
    Bounding,
    /// Every shim has a deadline, so the runners can be fenced.
    Bounded,
}

impl LeaseBound {
    /// As written in messages and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unbounded => "unbounded",
            Self::Bounding => "bounding",
            Self::Bounded => "bounded",
        }
    }
}

/// The lease that belongs to a host epoch (rules P3, P9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct HostLease {
    /// The length of the lease.
    pub ttl_ms: u64,
    pub bound: LeaseBound,
    /// During cluster maintenance, the leader extends leases and holds. This is the longest extension that the host might still
    /// be using, or 0 once the host has confirmed that it uses none (rule P13).
    #[serde(rename = "widened_ms")]
    pub max_extension_ms: u64,
}

/// A reboot that is not confirmed yet. The host has reported a new kernel boot id, but the report might come from a clone while
/// the original machine still runs (rule P8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Reboot {
    /// The host epoch of the earlier boot. The reboot is confirmed once this host epoch has gone without a lease renewal for
    /// longer than its runners' holds.
    pub old: Epoch,
    /// The position of the log entry that recorded the new boot id. Runners placed before that entry belong to the earlier boot.
    pub at: StatePosition,
}

/// A machine with an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HostRecord {
    pub id: HostId,
    pub name: HostName,
    pub state: HostState,
    pub labels: Labels,
    pub slots: u32,
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    pub features: Vec<String>,
    #[serde(rename = "fence")]
    pub kill_mechanism: KillMechanism,
    /// The kernel's boot id, from the newest connection; empty until the host first connects.
    pub boot_id: String,
    /// The previous boot id. If the host reports this id again, two machines share its identity (rule P8).
    pub previous_boot_id: String,
    /// The current host epoch (rule P3). It is `None` before the first connection, from a fence or a recovery until the host has
    /// reconnected, and after removal.
    pub host_epoch: Option<Epoch>,
    /// The last host epoch that was ended by a fence, a recovery or the host's removal. It is kept until the host gets a new one,
    /// because later fences must refer to it (rule P7). Several fences can be needed, since each covers only the runners whose
    /// hold has run out.
    #[serde(rename = "fenced")]
    pub ended_host_epoch: Option<Epoch>,
    /// The runners that a fence has covered, each with its epoch at that time. The host is not admitted again while it reports
    /// one of these epochs as running (rule P3).
    pub covered: BTreeMap<RunnerId, Epoch>,
    pub rebooted: Option<Reboot>,
    pub lease: HostLease,
    /// Whether the host has yet to send the full list of its runners after a recovery (rule P30).
    #[serde(rename = "unlisted")]
    pub is_runner_list_missing: bool,
    /// The sequence number of the newest connection. The agent keeps this counter on disk, and increments it for each
    /// connection (rule P14).
    pub connection: u64,
    /// The node that the host last connected to.
    pub gateway: Option<NodeId>,
    /// Whether the host is closed to new runners.
    pub cordoned: bool,
    /// Whether two machines have been found to connect as this host (rule P8). Uncordoning the host clears it.
    pub cloned: bool,
    /// Whether the host was cordoned in order to empty it. The runners that are allowed to run elsewhere were asked to move.
    pub draining: bool,
    /// The hash of the host's newest public key (its SubjectPublicKeyInfo).
    pub spki: SpkiHash,
    pub joined_at: Millis,
    /// When `state` was entered.
    pub since: Millis,
    pub agent_version: String,
    /// The number of runners that the host has reported since the last recovery and that the cluster does not know (rule P14).
    ///
    /// Nodes compare hashes of their serialized state. This field and the following ones are left out while they are zero or
    /// empty, so that records from before the fields existed keep their hash.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    #[serde(rename = "strangers")]
    pub unknown_runners: u32,
    /// Countable resources, such as GPUs, that an operator has declared.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: Amounts,
    /// Tags that restrict placement, sorted. A runner is placed here only if its launch request lists all of them as tolerated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<String>,
    /// Whether the agent reports that the host is short of memory.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub memory_pressure: bool,
    /// The tasks that the agent has last found *quiet*, sorted: they wait, as for a model. Any other task here is *busy*.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quiet_tasks: Vec<RunnerId>,
    /// A session that has moved on while this host had work of it that was not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsaved_session: Option<String>,
    /// From cluster version 10 on, such runs are listed here while there is room, so that each can be cleared.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsaved_runs: Vec<crate::pool::UnsavedRun>,
}

impl HostRecord {
    /// With this many busy tasks, the host gets no further one.
    #[must_use]
    pub fn busy_tasks_max(&self) -> Option<u32> {
        self.features.iter().find_map(|feature| feature.strip_prefix("busy-tasks:")?.parse().ok())
    }

    /// Whether the host has said that it has no git, without which it can neither fetch nor store a session's files.
    #[must_use]
    pub fn lacks_git(&self) -> bool {
        self.features.iter().any(|feature| feature == crate::session::GIT_MISSING_FEATURE)
    }

    /// A host that has joined but not connected yet.
    pub(crate) fn new(id: HostId, name: HostName, spki: SpkiHash, ttl_ms: u64, now: Millis) -> Self {
        Self {
            id,
            name,
            state: HostState::Joined,
            labels: Labels::new(),
            slots: 0,
            cpu_milli: 0,
            memory_bytes: 0,
            features: Vec::new(),
            kill_mechanism: KillMechanism::Unknown,
            boot_id: String::new(),
            previous_boot_id: String::new(),
            host_epoch: None,
            ended_host_epoch: None,
            covered: BTreeMap::new(),
            rebooted: None,
            lease: HostLease { ttl_ms, bound: LeaseBound::Bounded, max_extension_ms: 0 },
            is_runner_list_missing: false,
            connection: 0,
            gateway: None,
            cordoned: false,
            cloned: false,
            draining: false,
            spki,
            joined_at: now,
            since: now,
            agent_version: String::new(),
            unknown_runners: 0,
            resources: Amounts::new(),
            taints: Vec::new(),
            memory_pressure: false,
            quiet_tasks: Vec::new(),
            unsaved_session: None,
            unsaved_runs: Vec::new(),
        }
    }
}
