//! The cluster-wide rows: the settings fixed at creation, and the clock that every entry advances.

use std::fmt;

use serde::Serialize;

use crate::constraints::Amounts;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::identity::SpkiHash;
use crate::time::Millis;

/// Lease and hold lengths, replicated and fixed at init (P5, P7, P9, P13). All in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct LeaseNumbers {
    pub ttl_ms: u64,
    pub renew_ms: u64,
    pub kill_grace_ms: u64,
    pub hold_ms: u64,
    pub hold_max_ms: u64,
}

impl Default for LeaseNumbers {
    fn default() -> Self {
        Self { ttl_ms: 15_000, renew_ms: 2_000, kill_grace_ms: 3_000, hold_ms: 120_000, hold_max_ms: 600_000 }
    }
}

/// P13: while it lasts the lease and every hold are longer by `hold_ms`, so that a planned absence of the control plane
/// ends nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Maintenance {
    /// State time. It only stops new extended grants; existing ones are honoured until the hosts prove that they have ended (P4).
    pub until: Millis,
    pub hold_ms: u64,
    /// The entry that requested the maintenance: decisions made before it say nothing about the maintenance.
    pub at: u64,
    /// Requested by a node before a planned stop; ends automatically once a quorum is stable. Not serialized while false, so that rows
    /// of older versions keep their digest.
    #[serde(skip_serializing_if = "is_false")]
    pub automatic: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
const fn is_false(value: &bool) -> bool {
    !*value
}

/// A private key that never shows up in a log line and leaves memory zeroed.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct SecretBytes(Vec<u8>);

impl SecretBytes {
    /// Takes the bytes over.
    #[must_use]
    pub const fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// The bytes, for the one place that signs or persists with them.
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

/// A superseded CA. Nodes keep certificates from it, for peers that know no newer CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FormerCa {
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
    /// State time.
    pub until: Millis,
}

/// Written at init, at a raised incarnation, when nodes join and go, for maintenance and at `cluster finalize`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterRecord {
    pub id: ClusterId,
    pub incarnation: Incarnation,
    pub created_at: Millis,
    pub lease: LeaseNumbers,
    pub ca_cert_der: Vec<u8>,
    /// Replicated state: voters and learners only.
    pub ca_key_der: SecretBytes,
    /// P22: determines the semantics of entries; raised by `cluster finalize` only.
    pub version: u32,
    /// The id the next node gets; ids are never reused.
    pub next_node: NodeId,
    /// Log index of the entry that raised the incarnation, 0 in the first incarnation. Runners that became pending up to this index are
    /// placed only after every host has listed its runners (P30).
    pub raised_at_index: u64,
    /// The latest maintenance, even if it is over.
    pub maintenance: Option<Maintenance>,
    /// Oldest first. Not serialized while empty, so that rows of older versions keep their digest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_cas: Vec<FormerCa>,
    /// Log index of the last removal of a node, which still has the current CA's key (P18). 0 = the key is not exposed.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub ca_lost_at: u64,
    /// The store of sessions has been used.
    #[serde(skip_serializing_if = "is_false")]
    pub has_store: bool,
    /// A user token without a role makes a developer. In a cluster of the first release it makes an admin, as it always has.
    #[serde(skip_serializing_if = "is_false")]
    pub began_with_roles: bool,
    /// Countable resources that belong to no host.
    #[serde(skip_serializing_if = "Amounts::is_empty")]
    pub resources: Amounts,
    /// Limits on all placed runners together.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub quotas: crate::Quotas,
    /// The `quotas` section of the configuration, as a leader last applied it. Until it changes, `quotas set` takes precedence.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub configured_quotas: String,
}

impl Maintenance {
    /// Ended at `now` at the latest.
    #[must_use]
    pub fn over(self, now: Millis) -> Self {
        Self { until: self.until.min(now), ..self }
    }
}

impl ClusterRecord {
    /// Certificate and key of the CA whose nodes are trusted.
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

    /// The hold that maintenance grants at state time `now`; 0 = no maintenance is active.
    #[must_use]
    pub fn widening(&self, now: Millis) -> u64 {
        self.maintenance.filter(|maintenance| now < maintenance.until).map_or(0, |m| m.hold_ms)
    }
}

/// The fields that nearly every entry updates, in a separate row so that each entry writes little.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct ClockRecord {
    /// Leader-stamped wall time, monotone but for `cluster clock reset` (P4).
    pub now: Millis,
    /// The clock for age-based deletion: follows `now` at no more than one day per real hour (P4).
    pub age: Millis,
    /// P25: request ids (uuid v7) created before this are permanently unknown.
    pub dedup_floor: Millis,
}

/// Where a node listens, `HOST:PORT` each.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NodeAddresses {
    pub grpc: String,
    pub quic: String,
    pub raft: String,
    pub join: String,
}

/// A control-plane node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeRecord {
    pub id: NodeId,
    pub addresses: NodeAddresses,
    /// Its newest key.
    pub spki: SpkiHash,
    /// The program's version, for display.
    pub version: String,
    /// P22: the newest cluster version that its program can apply.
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
