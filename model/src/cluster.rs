//! The cluster-wide rows: the cluster's settings, its clock and its nodes.
//!
//! Cluster time is the replicated clock, which follows the leader's timestamps in the log. A runner's hold is how long it may keep running
//! while its host has no contact with the leader. Maintenance is an announced absence of the nodes, during which leases and holds are
//! extended (widened). A recovery is a restore from a backup, or the forced recovery of a lost quorum. The incarnation is a number that
//! each recovery raises. The digest is a hash over all rows, by which nodes check that their states are equal.

use std::fmt;

use serde::Serialize;

use crate::constraints::Amounts;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::identity::SpkiHash;
use crate::time::Millis;

/// The lengths of leases and holds in milliseconds, fixed when the cluster is created (rules P5, P7, P9, P13 in docs/protocol.md). A lease
/// is how long a host counts as present after its last renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct LeaseSettings {
    /// The length of a lease.
    pub ttl_ms: u64,
    /// How often a host renews its lease.
    pub renew_ms: u64,
    /// The pause between the signals that stop a runner: SIGINT, SIGTERM and SIGKILL.
    pub kill_grace_ms: u64,
    /// The hold of a runner that asks for none.
    pub hold_ms: u64,
    /// The longest hold that a runner can get.
    pub hold_max_ms: u64,
}

impl Default for LeaseSettings {
    fn default() -> Self {
        Self { ttl_ms: 15_000, renew_ms: 2_000, kill_grace_ms: 3_000, hold_ms: 120_000, hold_max_ms: 600_000 }
    }
}

/// A period of maintenance. While it lasts, the lease and every hold are longer by `hold_ms`, so that no runner stops because the nodes are
/// away (rule P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Maintenance {
    /// The cluster time at which the leader stops granting extended leases. An extension that a host already has counts until the host
    /// reports that it has dropped it (rule P4).
    pub until: Millis,
    pub hold_ms: u64,
    /// The log index of the entry that began the maintenance. Commands use it to recognise decisions from before the maintenance.
    pub at: u64,
    /// True if a node requested it before a planned stop; the leader then ends it once a quorum is stable. It is not serialized while
    /// false, so that the digest of older rows stays the same.
    #[serde(skip_serializing_if = "is_false")]
    pub automatic: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
const fn is_false(value: &bool) -> bool {
    !*value
}

/// Secret bytes, such as a private key. `Debug` does not print them, and they are zeroed when dropped.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct SecretBytes(Vec<u8>);

impl SecretBytes {
    #[must_use]
    pub const fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// The secret itself. Call this only where the secret is used or persisted.
    #[must_use]
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretBytes({} bytes, not shown)", self.0.len())
    }
}

impl Drop for SecretBytes {
    fn drop(&mut self) {
        self.0.fill(0);
        // Without a use after the write the compiler may drop the write.
        std::hint::black_box(&self.0);
    }
}

/// A superseded certificate authority (CA). Nodes keep certificates from it, for peers that know no newer CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FormerCa {
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
    /// The cluster time at which it was replaced.
    pub until: Millis,
}

/// The cluster's own row. It changes rarely, for example in a recovery, when nodes join or leave, and for maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterRecord {
    pub id: ClusterId,
    pub incarnation: Incarnation,
    pub created_at: Millis,
    pub lease: LeaseSettings,
    pub ca_cert_der: Vec<u8>,
    /// The CA's private key. Like all replicated state it is sent to nodes only, never to hosts.
    pub ca_key_der: SecretBytes,
    /// The cluster version, which determines what entries do. Only `cluster finalize` raises it (rule P22).
    pub version: u32,
    /// The id the next node gets; ids are never reused.
    pub next_node: NodeId,
    /// The log index of the entry that last raised the incarnation, or 0 if none has. A runner that became pending up to this index is
    /// placed only after every host has sent the list of its runners (rule P30).
    pub raised_at_index: u64,
    /// The latest maintenance, even if it is over.
    pub maintenance: Option<Maintenance>,
    /// Oldest first. Not serialized while empty, so that rows of older versions keep their digest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_cas: Vec<FormerCa>,
    /// A removed node may still know the current CA's key (rule P18). This is the log index of the latest such removal, or 0 if none.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub ca_lost_at: u64,
    /// Whether the store, in which the nodes keep sessions, has ever been used.
    #[serde(skip_serializing_if = "is_false")]
    pub has_store: bool,
    /// Whether the cluster was created by a release that has roles. If so, a user token that names no role gives the role developer;
    /// otherwise it gives admin, as in the first release.
    #[serde(skip_serializing_if = "is_false")]
    pub began_with_roles: bool,
    /// Countable resources that belong to no host.
    #[serde(skip_serializing_if = "Amounts::is_empty")]
    pub resources: Amounts,
    /// Limits on all placed runners together.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub quotas: crate::Quotas,
    /// The `quotas` section of the configuration, as a leader last applied it. Values from `quotas set` stay in force until that section
    /// changes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub configured_quotas: String,
}

impl Maintenance {
    /// The same maintenance, ending at `now` at the latest.
    #[must_use]
    pub fn ended_by(self, now: Millis) -> Self {
        Self { until: self.until.min(now), ..self }
    }
}

impl ClusterRecord {
    /// Certificate and key of the current CA.
    #[must_use]
    pub fn present_ca(&self) -> (&[u8], &SecretBytes) {
        (&self.ca_cert_der, &self.ca_key_der)
    }

    /// Certificate and key of the CA that the cluster was created with.
    #[must_use]
    pub fn first_ca(&self) -> (&[u8], &SecretBytes) {
        self.former_cas.first().map_or_else(|| self.present_ca(), |ca| (&ca.ca_cert_der, &ca.ca_key_der))
    }

    /// Every CA, from the current one back to the first.
    pub fn cas(&self) -> impl Iterator<Item = (&[u8], &SecretBytes)> {
        let former = self.former_cas.iter().rev().map(|ca| (ca.ca_cert_der.as_slice(), &ca.ca_key_der));
        std::iter::once(self.present_ca()).chain(former)
    }

    /// How much maintenance extends leases and holds at cluster time `now`, in milliseconds; 0 outside maintenance.
    #[must_use]
    pub fn maintenance_extension_ms(&self, now: Millis) -> u64 {
        self.maintenance.filter(|maintenance| now < maintenance.until).map_or(0, |m| m.hold_ms)
    }
}

/// The fields that nearly every entry updates, in a separate row so that each entry writes little.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct ClockRecord {
    /// Cluster time. It never goes back, except by `cluster clock reset` (rule P4).
    pub now: Millis,
    /// The clock by which old data is deleted. It follows `now`, but by at most one day per real hour, so that a wrong clock cannot delete
    /// everything at once (rule P4).
    pub age: Millis,
    /// Request ids (UUID v7) created before this time are refused, because the cluster may have forgotten their replies (rule P25).
    pub dedup_floor: Millis,
}

/// Where a node listens, `HOST:PORT` each.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NodeAddresses {
    /// For the API.
    pub grpc: String,
    /// For the agents of hosts.
    pub quic: String,
    pub raft: String,
    /// For newcomers, which have no certificate yet.
    pub join: String,
}

/// A control-plane node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeRecord {
    pub id: NodeId,
    pub addresses: NodeAddresses,
    /// The hash of its newest public key.
    pub spki: SpkiHash,
    /// The program's version, for display.
    pub version: String,
    /// The newest cluster version that its program can apply (rule P22).
    pub max_version: u32,
    pub joined_at: Millis,
    pub removed: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_never_printed() {
        let secret = SecretBytes::new(b"top secret".to_vec());
        assert_eq!(format!("{secret:?}"), "SecretBytes(10 bytes, not shown)");
        assert_eq!(secret.reveal(), b"top secret");
    }
}
