//! The cluster-wide rows of the replicated state: the cluster's settings, its clock and its Raft nodes.
//!
//! The *digest* is a hash over all serialized rows, with which nodes check that their states are equal. Fields that were added in
//! a later release are not serialized while they have their default value, so that existing rows keep their digest.

use std::fmt;

use serde::Serialize;

use crate::constraints::Amounts;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::identity::SpkiHash;
use crate::time::Millis;

/// The lengths of leases and holds in milliseconds, fixed when the cluster is created (rules P5, P7, P9 and P13 in
/// docs/internals/protocol.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct LeaseSettings {
    /// The length of a lease.
    pub ttl_ms: u64,
    /// How often a host renews its lease.
    pub renew_ms: u64,
    /// The pause between the signals that stop a runner: SIGINT, SIGTERM and SIGKILL.
    pub kill_grace_ms: u64,
    /// The default hold, for a runner that is launched without specifying one.
    pub hold_ms: u64,
    /// The longest hold that a runner can get.
    pub hold_max_ms: u64,
}

impl Default for LeaseSettings {
    fn default() -> Self {
        Self { ttl_ms: 15_000, renew_ms: 2_000, kill_grace_ms: 3_000, hold_ms: 120_000, hold_max_ms: 600_000 }
    }
}

/// A period of maintenance, during which the nodes are expected to be down. While it lasts, all leases and holds are extended, so
/// that no runner stops because its host cannot reach a leader (rule P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Maintenance {
    /// The cluster time at which the leader stops granting extended leases. After that, the leader still honours a host's
    /// extension until the host confirms that its lease and holds are back to normal (rule P4).
    pub until: Millis,
    /// How many milliseconds are added to every lease and every hold.
    #[serde(rename = "hold_ms")]
    pub extension_ms: u64,
    /// The log index of the entry that began the maintenance. If a host confirmed before this entry that its lease and holds were
    /// back to normal, that confirmation is out of date and is rejected: this maintenance might have extended them since.
    #[serde(rename = "at")]
    pub begun_at_index: u64,
    /// True if a node, rather than a person, requested the maintenance because the node was about to shut down. The leader ends
    /// such a maintenance as soon as the cluster has a stable quorum.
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
        // This keeps the compiler from optimizing the zeroing away as a write that is never read.
        std::hint::black_box(&self.0);
    }
}

/// A certificate authority (CA) that the cluster has replaced with a newer one. Each node still has a certificate signed by the
/// former CA, so that a peer that knows only that CA can still connect to the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FormerCa {
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
    /// The cluster time at which this CA was replaced.
    pub until: Millis,
}

/// The row with the cluster's identity and settings. It changes rarely, for example when nodes join or leave, or for maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterRecord {
    pub id: ClusterId,
    /// A counter that each recovery raises. A *recovery* is a restore from a backup, or a forced restart after the quorum was
    /// lost.
    pub incarnation: Incarnation,
    pub created_at: Millis,
    pub lease: LeaseSettings,
    pub ca_cert_der: Vec<u8>,
    /// The CA's private key. Like all replicated state it is sent to nodes only, never to hosts.
    pub ca_key_der: SecretBytes,
    /// The cluster version, which selects the features and behaviour with which all nodes apply log entries. Only `stratavore
    /// cluster finalize` raises it (rule P22).
    pub version: u32,
    /// The id the next node gets; ids are never reused.
    pub next_node: NodeId,
    /// The log index of the entry that last raised the incarnation, or 0 if none has. A recovery can lose the log entry that
    /// assigned a runner to a host. So a runner that was queued at or before this index might already be running. The cluster
    /// assigns such a runner only after every host has reported its runners (rule P30).
    pub raised_at_index: u64,
    /// Set by the last recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_period: Option<crate::LostPeriod>,
    /// The latest maintenance, even if it is over.
    pub maintenance: Option<Maintenance>,
    /// The CAs that have been replaced, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_cas: Vec<FormerCa>,
    /// A removed node might still know the CA's private key, so the CA is then *exposed* and must be replaced (rule P18). This is
    /// the log index of the latest entry that marked the current CA as exposed, or 0 if none has.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    #[serde(rename = "ca_lost_at")]
    pub ca_exposed_at_index: u64,
    /// Whether the session store has ever been used.
    #[serde(skip_serializing_if = "is_false")]
    pub has_store: bool,
    /// Whether the cluster was created by a Stratavore release that has user roles. Nothing depends on it, but it is part of the
    /// state's digest.
    #[serde(skip_serializing_if = "is_false")]
    pub began_with_roles: bool,
    /// Whether tasks get a short hold without an operator asking for it (rule P9). An upgrade never sets this.
    #[serde(skip_serializing_if = "is_false")]
    pub began_with_task_hold: bool,
    /// Countable resources, such as licences, that belong to the whole cluster rather than to one host.
    #[serde(skip_serializing_if = "Amounts::is_empty")]
    pub resources: Amounts,
    /// Cluster-wide limits on the runners that are assigned to hosts.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub quotas: crate::Quotas,
    /// The `quotas` section of the nodes' configuration file, as a leader last applied it. The section is applied again only when
    /// it differs from this text, so limits that were set with `stratavore quotas set` stay in force until someone edits the
    /// section.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub configured_quotas: String,
}

impl Maintenance {
    /// Returns a copy of this maintenance that ends at `now`, unless it ends earlier anyway.
    #[must_use]
    pub fn ending_no_later_than(self, now: Millis) -> Self {
        Self { until: self.until.min(now), ..self }
    }
}

impl ClusterRecord {
    /// Certificate and key of the current CA.
    #[must_use]
    pub fn current_ca(&self) -> (&[u8], &SecretBytes) {
        (&self.ca_cert_der, &self.ca_key_der)
    }

    /// Certificate and key of the CA that the cluster was created with.
    #[must_use]
    pub fn first_ca(&self) -> (&[u8], &SecretBytes) {
        self.former_cas.first().map_or_else(|| self.current_ca(), |ca| (&ca.ca_cert_der, &ca.ca_key_der))
    }

    /// Every CA, from the current one back to the first.
    pub fn all_cas(&self) -> impl Iterator<Item = (&[u8], &SecretBytes)> {
        let former = self.former_cas.iter().rev().map(|ca| (ca.ca_cert_der.as_slice(), &ca.ca_key_der));
        std::iter::once(self.current_ca()).chain(former)
    }

    /// How much maintenance extends leases and holds at cluster time `now`, in milliseconds; 0 outside maintenance.
    #[must_use]
    pub fn maintenance_extension_ms(&self, now: Millis) -> u64 {
        self.maintenance
            .filter(|maintenance| now < maintenance.until)
            .map_or(0, |Maintenance { extension_ms, .. }| extension_ms)
    }
}

/// The cluster's clocks. Nearly every log entry updates them, so they have a small row of their own that is cheap to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct ClockRecord {
    /// Cluster time. It never goes back, except through `stratavore cluster clock reset` (rule P4).
    pub now: Millis,
    /// A second clock, which decides when data is old enough to delete. It follows `now`, but advances by at most one day per
    /// real hour, so that a wrong system clock cannot delete everything at once (rule P4).
    #[serde(rename = "age")]
    pub retention_now: Millis,
    /// Requests that were created before this time are refused (rule P25). The cluster remembers its replies so that a retried
    /// request takes effect only once, but it might have forgotten the reply to a request this old. A request's creation time is
    /// the timestamp in its id, a UUID v7.
    pub dedup_floor: Millis,
}

/// The addresses at which a node listens, each written as `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NodeAddresses {
    /// For the API.
    pub grpc: String,
    /// For the host agents.
    pub quic: String,
    /// For the other nodes.
    pub raft: String,
    /// For nodes, hosts and users that are joining the cluster and have no certificate yet.
    pub join: String,
}

/// A Raft node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeRecord {
    pub id: NodeId,
    pub addresses: NodeAddresses,
    /// The hash of the node's newest public key.
    pub spki: SpkiHash,
    /// The version of the node's binary, for display.
    pub version: String,
    /// The newest cluster version that the node's binary supports (rule P22).
    pub max_version: u32,
    pub joined_at: Millis,
    pub removed: bool,
    /// Whether the leader has announced that it does not answer.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_unreachable: bool,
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
