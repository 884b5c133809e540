//! Computes and verifies the HMACs of event rows in Postgres. The HMAC key never leaves the cluster's nodes, so someone with
//! access to the database cannot forge a row.
//!
//! Each HMAC covers an event and its *link*. The link chains the events together: it is a hash of two things, the event and the
//! previous event's link. Events that are older than the chain have no link, and therefore no HMAC.

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use stratavore_model::state::canonical;
use stratavore_model::{EventId, Link, Millis, RecordedEvent, State};

/// This label is hashed into the HMAC key, so that the key serves only this purpose. The trailing 1 is a version number.
const PURPOSE: &[u8] = b"stratavore history rows, 1";

/// SHA-256's block size, which is the key size that `Mac::new` takes. The 32-byte key is padded with zeros to this size. The
/// padding does not change the result, because HMAC pads short keys in the same way.
const BLOCK_BYTES: usize = 64;

/// A range of events that was lost before it reached Postgres. Postgres has a single *gap row* in place of these events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The id of the first event after the gap.
    pub(crate) next_event: EventId,
    /// The time of the first event after the gap.
    pub(crate) at: Millis,
    pub(crate) reason: String,
    /// The link of the last lost event. The link of the first event after the gap is computed from it.
    pub(crate) link: Option<Link>,
}

/// Holds the HMAC key, and computes and verifies HMACs with it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RowHmac(Hmac<Sha256>);

impl RowHmac {
    /// Derives the HMAC key from the private key of the cluster's first certificate authority (CA).
    ///
    /// The HMAC key is therefore the same on every node and after every restore from a backup, and `stratavore cluster export`,
    /// which omits secrets, does not reveal it. The first CA is used even after it has been replaced, because existing rows must
    /// still verify.
    pub(crate) fn from_state(state: &State) -> Self {
        let ca_private_key = state.cluster().map_or(&[][..], |cluster| cluster.first_ca().1.reveal());
        let mut key = [0; BLOCK_BYTES];
        key[..32]
            .copy_from_slice(&Sha256::new().chain_update(PURPOSE).chain_update(ca_private_key).finalize());
        Self(Hmac::new(&key.into()))
    }

    /// The HMAC of an event, or `None` if the event has no link.
    pub(crate) fn compute_for_event(&self, event: &RecordedEvent) -> Option<Vec<u8>> {
        event
            .link
            .map(|link| self.start_mac(&link, &event.canonical_bytes()).finalize().into_bytes().to_vec())
    }

    /// The HMAC of a gap row, or `None` if the gap has no link.
    pub(crate) fn compute_for_gap(&self, gap: &Gap) -> Option<Vec<u8>> {
        gap.link.map(|link| self.start_mac(&link, &serialize_gap(gap)).finalize().into_bytes().to_vec())
    }

    /// Whether `hmac` is the HMAC of this event. It is false for an event without a link.
    pub(crate) fn verify_event(&self, event: &RecordedEvent, hmac: &[u8]) -> bool {
        event
            .link
            .is_some_and(|link| self.start_mac(&link, &event.canonical_bytes()).verify_slice(hmac).is_ok())
    }

    /// Whether `hmac` is the HMAC of this gap row.
    pub(crate) fn verify_gap(&self, gap: &Gap, hmac: &[u8]) -> bool {
        gap.link.is_some_and(|link| self.start_mac(&link, &serialize_gap(gap)).verify_slice(hmac).is_ok())
    }

    /// Feeds `link` and `row` into a new HMAC computation, which the caller finalizes or verifies.
    fn start_mac(&self, link: &Link, row: &[u8]) -> Hmac<Sha256> {
        self.0.clone().chain_update(link).chain_update(row)
    }
}

/// The deterministic serialisation of a gap, over which its HMAC is computed.
fn serialize_gap(gap: &Gap) -> Vec<u8> {
    canonical::to_bytes(&("gap", gap.next_event.incarnation, gap.next_event.index, gap.at, &gap.reason))
}
