//! The row of a host: a machine whose agent runs commands for the cluster.
//!
//! - A host renews a *lease* with the leader to show that it is present.
//! - A runner's *hold* is how long it may keep running while its host has no contact with the leader.
//! - A *shim* is the process on a host that supervises one runner and kills it at its deadline.
//! - A *fence* is the leader's declaration that runners on a silent host are dead and may start elsewhere. It *covers* those runners.
//!   The type [`Fence`] is something else: the mechanism by which a host kills a runner's processes.
//! - An *epoch* is one start of a runner. A *host epoch* is the period from a host's admission until it reboots or is fenced. Both are
//!   identified by a position in the Raft log, which is what the type `Epoch` holds.
//! - A *recovery* is a restore from a backup or a forced recovery of a lost quorum. Both can lose the newest log entries.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::constraints::Amounts;
use crate::id::{Epoch, HostId, HostName, NodeId, RunnerId};
use crate::identity::SpkiHash;
use crate::time::Millis;

/// Key-value tags that a host has, or that a runner requires of its host.
pub type Labels = BTreeMap<String, String>;

/// The number of slots (units of capacity, one per runner by default) of a host whose agent names none. A machine holds roughly this many
/// idle sessions.
pub const SLOTS_DEFAULT: u32 = 1000;

/// The connection state of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum HostState {
    /// The host has registered its key, but has never connected.
    Joined,
    Ready,
    /// The host has not renewed its lease for 1.01 lease lengths. Its runners are shown as lost (rule P7 in docs/protocol.md).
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

/// The mechanism by which a host kills a runner's whole process tree, even if agent and shim have died (rule P11). `Weak` means that it has
/// none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum Fence {
    /// Not reported yet.
    #[default]
    Unknown,
    PidNamespace,
    Cgroup,
    Weak,
}

impl Fence {
    /// Whether a shim's death is guaranteed to end the process tree (rule P11). Unknown guarantees nothing.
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
    /// The number of slots; 0 keeps the number that the host joined with.
    pub slots: u32,
    /// Thousandths of a core. 0 means unknown, and then no runner that reserves CPU fits.
    pub cpu_milli: u64,
    /// 0 means unknown, and then no runner that reserves memory fits.
    pub memory_bytes: u64,
    /// What the host can do, by name, such as `cgroup2` or `program:claude`.
    pub features: Vec<String>,
    pub fence: Fence,
}

/// Whether the shims of a host enforce deadlines (rule P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum LeaseBound {
    /// This is the cluster's only host. Its shims have no deadlines, and its runners are never fenced.
    Unbounded,
    /// A second host has joined. This host now gets leases with deadlines, but its runners cannot be fenced until it confirms that all its
    /// shims have one.
    Bounding,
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
    /// The longest extension of lease and holds that the host may have received during cluster maintenance, and has not confirmed dropping;
    /// 0 if none (rule P13).
    pub widened_ms: u64,
}

/// A reboot that is not confirmed yet: the new boot id may come from a clone of a machine that still runs (rule P8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Reboot {
    /// The host epoch of the earlier boot. The reboot is confirmed if no renewal for it arrives for the length of the holds.
    pub old: Epoch,
    /// The position of the log entry that recorded the new boot id. Runners placed before it belong to the earlier boot.
    pub at: Epoch,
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
    pub fence: Fence,
    /// The kernel's boot id, from the newest connection; empty until the first.
    pub boot_id: String,
    /// The previous boot id: a return to it means that two machines share this identity (rule P8).
    pub previous_boot_id: String,
    /// The current host epoch (rule P3). It is `None` before the first connection, from a fence until the host has reconnected, and after
    /// removal.
    pub host_epoch: Option<Epoch>,
    /// The host epoch that ended last, until the host gets a new one. Later fences for runners with longer holds name it (rule P7).
    pub fenced: Option<Epoch>,
    /// The epochs that a fence has covered. The host is not admitted again while it reports one of them as running (rule P3).
    pub covered: BTreeMap<RunnerId, Epoch>,
    pub rebooted: Option<Reboot>,
    pub lease: HostLease,
    /// True from a recovery until the host has sent the full list of its runners (rule P30).
    pub unlisted: bool,
    /// The number of the newest connection. The agent increments it and stores it on its disk (rule P14).
    pub connection: u64,
    /// The node that the host last connected to.
    pub gateway: Option<NodeId>,
    /// Whether the host is closed to new runners.
    pub cordoned: bool,
    /// Whether two machines have alternated under this identity (rule P8). Uncordoning the host clears it.
    pub cloned: bool,
    /// Cordoned in order to be emptied: runners that may run elsewhere were asked to move.
    pub draining: bool,
    /// The hash of its newest public key.
    pub spki: SpkiHash,
    pub joined_at: Millis,
    /// When `state` was entered.
    pub since: Millis,
    pub agent_version: String,
    /// How many runners unknown to the cluster the host has reported since the last recovery (rule P14). It is not serialized while
    /// 0, so that the hash of older rows stays the same.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    #[serde(rename = "strangers")]
    pub unknown_runners: u32,
    /// Countable resources that an operator has declared.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: Amounts,
    /// Sorted tags that keep away every runner that does not tolerate all of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<String>,
    /// Its agent reports that it is short of memory.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub memory_pressure: bool,
}

impl HostRecord {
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
            fence: Fence::Unknown,
            boot_id: String::new(),
            previous_boot_id: String::new(),
            host_epoch: None,
            fenced: None,
            covered: BTreeMap::new(),
            rebooted: None,
            lease: HostLease { ttl_ms, bound: LeaseBound::Bounded, widened_ms: 0 },
            unlisted: false,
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
        }
    }
}
