//! Secrets that stand in for a certificate: API tokens, browsers' cookies, and the links that admit a browser.
//!
//! Each is a row in the key registry, under a hash of the secret. So anything that revokes a person's keys revokes these too, including
//! open connections and `removed-keys`.

use serde::Serialize;

use crate::canonical;
use crate::id::TokenId;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::state::State;
use crate::time::{DAY_MS, Millis};

/// Long enough to fetch the phone.
pub const LINK_MS: u64 = 300_000;
/// A phone that was lost unnoticed loses access after three months.
pub const DEVICE_MS: u64 = 90 * DAY_MS;
pub const TOKEN_MS_DEFAULT: u64 = 30 * DAY_MS;
pub const TOKEN_MS_MAX: u64 = 366 * DAY_MS;
/// Limit on one person's valid devices and links. The same number of invalid ones is remembered.
pub const DEVICES_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum BearerKind {
    /// For a program. It has a user of its own.
    Token,
    /// Can only be exchanged for a device, once.
    Link,
    /// A browser that acts as its person.
    Device,
}

/// Extra data of a key that is the hash of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Bearer {
    pub kind: BearerKind,
    /// Of a device.
    pub name: String,
    pub created_by: Actor,
    pub expires_at: Millis,
}

/// The key of a secret. Hashed once more, so that no caller can choose one that equals a public key's hash.
#[must_use]
pub fn key_of(secret_sha256: &[u8; 32]) -> SpkiHash {
    canonical::hash(&("bearer", secret_sha256))
}

/// What people call it.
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
    /// Its bearer, if it has one that is neither revoked nor expired.
    #[must_use]
    pub fn valid_bearer(&self, now: Millis) -> Option<&Bearer> {
        self.bearer.as_deref().filter(|bearer| !self.removed && now < bearer.expires_at)
    }
}
