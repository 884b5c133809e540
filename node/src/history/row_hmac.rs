//! Computes and verifies the HMACs of event rows in Postgres. The key never leaves the nodes, so someone with
//! access to the database cannot forge a row. Each HMAC also covers the event's *link*: a hash over the event
//! and the previous event's link. Events from before links were introduced have neither a link nor an HMAC.

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use stratavore_model::{EventId, Link, Millis, RecordedEvent, State, canonical};

/// Hashed into the key, so that the key serves only this purpose. The number is a version.
const PURPOSE: &[u8] = b"stratavore history rows, 1";

/// SHA-256's block size. `Mac::new` takes a key of this size, and HMAC pads a shorter key with zeros anyway.
const BLOCK_BYTES: usize = 64;

/// A range of events that was lost before it reached Postgres. Postgres has one row in its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The gap lies directly before this event.
    pub(crate) before: EventId,
    pub(crate) at: Millis,
    pub(crate) reason: String,
    /// The link on which the event `before` builds.
    pub(crate) link: Option<Link>,
}

/// The HMAC key. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RowHmac(Hmac<Sha256>);

impl RowHmac {
    /// Derives the key from the private key of the cluster's first CA. So it is the same on every node and after every restore, and no
    /// export of the state shows it. It stays the same when the CA is replaced, because existing rows must still verify.
    pub(crate) fn of(state: &State) -> Self {
        let secret = state.cluster().map_or(&[][..], |cluster| cluster.first_ca().1.reveal());
        let mut key = [0; BLOCK_BYTES];
        key[..32].copy_from_slice(&Sha256::new().chain_update(PURPOSE).chain_update(secret).finalize());
        Self(Mac::new(&key.into()))
    }

    /// The HMAC of an event, or `None` if the event has no link.
    pub(crate) fn event(&self, event: &RecordedEvent) -> Option<Vec<u8>> {
        event.link.map(|link| self.mac_of(&link, &event.canonical()).finalize().into_bytes().to_vec())
    }

    /// The HMAC of a gap row, if the event after it has a link.
    pub(crate) fn gap(&self, gap: &Gap) -> Option<Vec<u8>> {
        gap.link.map(|link| self.mac_of(&link, &canonical_gap(gap)).finalize().into_bytes().to_vec())
    }

    /// Whether `hmac` is the HMAC of this event. It is false for an event without a link.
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

/// The deterministic serialisation of a gap, over which its HMAC is computed.
fn canonical_gap(gap: &Gap) -> Vec<u8> {
    canonical::bytes(&("gap", gap.before.incarnation, gap.before.index, gap.at, &gap.reason))
}
