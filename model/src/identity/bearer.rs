//! A *bearer* is a secret with which a client authenticates instead of with a certificate. The API uses this module to look
//! bearers up. There are three kinds: an API token, a one-time link with which a person signs a browser in, and the cookie that
//! this browser then receives. A browser that is signed in is called a *device*.
//!
//! Each bearer is a row in the table that also holds the registered public keys, and is stored under a hash of its secret.
//! Bearers are therefore revoked by the same code as public keys. Revoking a person's public keys also revokes that person's
//! bearers and closes the connections that use them.
//!
//! Restoring a backup brings back the bearers that were revoked after it was taken. Each node therefore lists the revoked bearers
//! in its file `removed-keys`. A restore that is given this file revokes them again.

use serde::Serialize;

use crate::id::TokenId;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::state::State;
use crate::state::canonical;
use crate::time::{DAY_MS, Millis};

/// How long a link is valid: long enough for the person to fetch their phone.
pub const LINK_LIFETIME_MS: u64 = 300_000;
/// How long a device stays signed in. The limit ensures that a lost phone loses access even if nobody revokes it.
pub const DEVICE_LIFETIME_MS: u64 = 90 * DAY_MS;
/// How long an API token is valid by default.
pub const TOKEN_LIFETIME_MS_DEFAULT: u64 = 30 * DAY_MS;
/// The longest lifetime that an API token can be given.
pub const TOKEN_LIFETIME_MS_MAX: u64 = 366 * DAY_MS;
/// The maximum number of valid devices and links per person. In addition, at most this many expired or revoked ones are
/// remembered.
pub const DEVICES_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum BearerKind {
    /// An API token for a program. Each token acts as a separate user.
    Token,
    /// A one-time link. Its only use is to obtain the cookie of a device.
    Link,
    /// The cookie of a browser, which acts as the person who signed it in.
    Device,
}

/// The additional fields of a [`KeyRecord`] that represents a bearer instead of a public key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Bearer {
    pub kind: BearerKind,
    /// The name of the device; unused for an API token.
    pub name: String,
    pub created_by: Actor,
    pub expires_at: Millis,
}

/// Returns the hash under which a bearer's row is stored. It has the type of a public key's hash (`SpkiHash`), since bearers and
/// public keys share a table. A client that creates a bearer sends only `secret_sha256`, the hash of the secret, and could send
/// any value. That value is hashed again, so that the client cannot make the result equal the hash of somebody's public key.
#[must_use]
pub fn lookup_hash(secret_sha256: &[u8; 32]) -> SpkiHash {
    canonical::hash(&("bearer", secret_sha256))
}

/// The short id by which people refer to a bearer.
#[must_use]
pub fn short_id(hash: &SpkiHash) -> TokenId {
    // The id is made from the first bytes of the hash.
    TokenId::from_random(std::array::from_fn(|index| hash[index]))
}

/// Returns every bearer of this kind with its row, including expired and revoked ones.
pub fn all_of_kind(state: &State, kind: BearerKind) -> impl Iterator<Item = (&KeyRecord, &Bearer)> {
    state
        .keys()
        .filter_map(move |key| Some((key, key.bearer.as_deref().filter(|bearer| bearer.kind == kind)?)))
}

impl KeyRecord {
    /// Returns the bearer that this row represents, if there is one and it is neither revoked nor expired.
    #[must_use]
    pub fn valid_bearer(&self, now: Millis) -> Option<&Bearer> {
        self.bearer.as_deref().filter(|bearer| !self.removed && now < bearer.expires_at)
    }
}
