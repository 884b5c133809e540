//! Computes and verifies the HMACs of event rows in Postgres. The key never leaves the nodes, so someone with
//! access to the database cannot forge a row. Each HMAC also covers the event's *link*, its hash in the audit
//! chain; events older than that chain have neither.

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use stratavore_model::{EventId, Link, Millis, RecordedEvent, State, canonical};

/// What the key is for, and its version.
const PURPOSE: &[u8] = b"stratavore history rows, 1";

/// SHA-256's block size: a shorter key counts as padded with zeros.
const BLOCK_BYTES: usize = 64;

/// A range of events that was lost before it reached Postgres. `before` is the first event after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) before: EventId,
    pub(crate) at: Millis,
    pub(crate) reason: String,
    /// The link before the first event after the gap.
    pub(crate) link: Option<Link>,
}

/// The HMAC key. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RowHmac(Hmac<Sha256>);

impl RowHmac {
    /// Derived from the key of the cluster's first CA, so it is the same on every node and after every restore, and no export shows it.
    /// It stays when the CA changes: existing rows must still verify.
    pub(crate) fn of(state: &State) -> Self {
        let secret = state.cluster().map_or(&[][..], |cluster| cluster.first_ca().1.reveal());
        let mut key = [0; BLOCK_BYTES];
        key[..32].copy_from_slice(&Sha256::new().chain_update(PURPOSE).chain_update(secret).finalize());
        Self(Mac::new(&key.into()))
    }

    /// The HMAC of an event that has a link.
    pub(crate) fn event(&self, event: &RecordedEvent) -> Option<Vec<u8>> {
        event.link.map(|link| self.mac_of(&link, &event.canonical()).finalize().into_bytes().to_vec())
    }

    /// The HMAC of a gap row, if the event after it has a link.
    pub(crate) fn gap(&self, gap: &Gap) -> Option<Vec<u8>> {
        gap.link.map(|link| self.mac_of(&link, &canonical_gap(gap)).finalize().into_bytes().to_vec())
    }

    /// Whether the row of an event with a link is as it was written.
    pub(crate) fn verify_event(&self, event: &RecordedEvent, hmac: &[u8]) -> bool {
        event.link.is_some_and(|link| self.mac_of(&link, &event.canonical()).verify_slice(hmac).is_ok())
    }

    /// Whether `hmac` is the HMAC of this gap row.
    pub(crate) fn verify_gap(&self, gap: &Gap, hmac: &[u8]) -> bool {
        gap.link.is_some_and(|link| self.mac_of(&link, &canonical_gap(gap)).verify_slice(hmac).is_ok())
    }

    fn mac_of(&self, link: &Link, row: &[u8]) -> Hmac<Sha256> {
        self.0.clone().chain_update(link).chain_update(row)
    }
}

fn canonical_gap(gap: &Gap) -> Vec<u8> {
    canonical::bytes(&("gap", gap.before.incarnation, gap.before.index, gap.at, &gap.reason))
}
