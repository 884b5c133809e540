//! Hosts: machines that run things.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::constraints::Amounts;
use crate::id::{Epoch, HostId, HostName, NodeId, RunnerId};
use crate::identity::SpkiHash;
use crate::time::Millis;

/// `key -> value`, of hosts and as a requirement of runners.
pub type Labels = BTreeMap<String, String>;

/// Slots of a host whose agent named no number: roughly what a machine holds of idle sessions.
pub const SLOTS_DEFAULT: u32 = 1000;

/// Where a host stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum HostState {
    /// Has a registered key, never connected.
    Joined,
    Ready,
    /// No renewal for 1.01 leases; its runners are shown as lost (P7).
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

/// How a host can end a process tree whose agent and shim are gone (P11).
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
    /// P11: whether a shim's death is guaranteed to end the process tree. Unknown guarantees nothing.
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

    /// The inverse of [`Self::as_str`]; an unknown word promises nothing, so it is `Unknown`.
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
    /// 0 = keep the value from the join.
    pub slots: u32,
    /// 0 = not known; nothing that reserves cpu fits then.
    pub cpu_milli: u64,
    /// 0 = not known; nothing that reserves memory fits then.
    pub memory_bytes: u64,
    pub features: Vec<String>,
    pub fence: Fence,
}

/// P13: whether the shims of a host enforce deadlines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum LeaseBound {
    /// The only host: its shims have no deadlines, and none of its runners is fenced.
    Unbounded,
    /// No longer the only host: it gets bounded grants, but none of its runners is fenced until all its shims are known to have a
    /// deadline.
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

/// The lease that belongs to a host epoch (P3, P9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct HostLease {
    pub ttl_ms: u64,
    pub bound: LeaseBound,
    /// P13: the longest hold that maintenance may have granted and that the host has not proved ended; 0 = none.
    pub widened_ms: u64,
}

/// P8: a reboot that is not confirmed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Reboot {
    /// The host epoch of the earlier boot: no renewal of it may arrive for the length of the holds.
    pub old: Epoch,
    /// The entry that brought the new boot id; runners placed before it died with the earlier boot.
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
    /// From the newest connection; empty until the first.
    pub boot_id: String,
    /// The previous boot id: a return to it means that two machines share this identity (P8).
    pub previous_boot_id: String,
    /// P3; none until the first connection, after a fence until the host has listed, and after removal.
    pub host_epoch: Option<Epoch>,
    /// The host epoch that ended last, while it has no successor: further coverage names it (P7).
    pub fenced: Option<Epoch>,
    /// P3: epochs that a fence covered and that no full list has shown dead yet.
    pub covered: BTreeMap<RunnerId, Epoch>,
    pub rebooted: Option<Reboot>,
    pub lease: HostLease,
    /// P30: the host has not listed its runners since the incarnation was raised.
    pub unlisted: bool,
    /// Incremented by the agent, and stored on its disk (P14).
    pub connection: u64,
    /// The node that proposed the newest connection.
    pub gateway: Option<NodeId>,
    pub cordoned: bool,
    /// P8: two machines alternated under this identity, and the host has not been uncordoned since.
    pub cloned: bool,
    /// Cordoned in order to be emptied: runners that may run elsewhere were asked to move.
    pub draining: bool,
    /// Its newest key.
    pub spki: SpkiHash,
    pub joined_at: Millis,
    /// When `state` was entered.
    pub since: Millis,
    pub agent_version: String,
    /// Number of runners that it reported and the cluster did not know (P14), since the incarnation was raised. Not serialized while 0,
    /// as before cluster version 6.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub strangers: u32,
    /// Countable resources that an operator has declared.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: Amounts,
    /// Sorted. A runner has to tolerate all of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<String>,
    /// Its agent reports that it is short of memory.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub memory_pressure: bool,
}

impl HostRecord {
    /// A host of which only the id and key are known.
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
            strangers: 0,
            resources: Amounts::new(),
            taints: Vec::new(),
            memory_pressure: false,
        }
    }
}
