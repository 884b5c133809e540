//! A *bearer* is a secret that replaces a client certificate. There are three kinds: an API token, the cookie of a device, and a one-time
//! link that admits a device. A *device* is a browser that a person has admitted. The API uses this module to look bearers up.
//!
//! Each bearer is a row in the table of registered keys, stored under a hash of its secret. So whatever revokes a person's keys also
//! revokes their bearers, closes their open connections, and lists them in the node's `removed-keys` file.

use serde::Serialize;

use crate::canonical;
use crate::id::TokenId;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::state::State;
use crate::time::{DAY_MS, Millis};

/// How long a link is valid: long enough for the person to fetch their phone.
pub const LINK_MS: u64 = 300_000;
/// How long a device stays admitted, so that a phone that was lost unnoticed loses access after three months.
pub const DEVICE_MS: u64 = 90 * DAY_MS;
/// How long an API token is valid by default.
pub const TOKEN_MS_DEFAULT: u64 = 30 * DAY_MS;
/// The longest lifetime that an API token may be given.
pub const TOKEN_MS_MAX: u64 = 366 * DAY_MS;
/// The most valid devices and links that one person may have. Up to the same number of expired or revoked ones are remembered.
pub const DEVICES_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum BearerKind {
    /// An API token for a program. Each token acts as a separate user.
    Token,
    /// A link, which can only be exchanged for a device, and only once.
    Link,
    /// A browser that acts as the person who admitted it.
    Device,
}

/// The extra data of a key row that stands for a secret instead of a public key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Bearer {
    pub kind: BearerKind,
    /// The name of the device; unused for an API token.
    pub name: String,
    pub created_by: Actor,
    pub expires_at: Millis,
}

/// The key under which a secret is registered. It has the type of a public key's hash (`SpkiHash`), since both share a table.
/// The secret's hash is hashed again, so that a caller cannot choose a value that equals the hash of somebody's public key.
#[must_use]
pub fn key_of(secret_sha256: &[u8; 32]) -> SpkiHash {
    canonical::hash(&("bearer", secret_sha256))
}

/// The short id by which people refer to a bearer.
#[must_use]
pub fn id_of(key: &SpkiHash) -> TokenId {
    TokenId::from_random(std::array::from_fn(|at| key[at]))
}

/// Every key of this kind, valid or not.
pub fn all(state: &State, kind: BearerKind) -> impl Iterator<Item = (&KeyRecord, &Bearer)> {
    state
        .keys()
        .filter_map(move |key| Some((key, key.bearer.as_deref().filter(|bearer| bearer.kind == kind)?)))
}

impl KeyRecord {
    /// The bearer of this key, if it has one that is neither revoked nor expired.
    #[must_use]
    pub fn valid_bearer(&self, now: Millis) -> Option<&Bearer> {
        self.bearer.as_deref().filter(|bearer| !self.removed && now < bearer.expires_at)
    }
}
