//! Join tokens, with which a new node, host or user registers its key. A token is short-lived and can be used once. Only the hash of its
//! secret is replicated.

use std::sync::Arc;

use serde::Serialize;

use crate::host::Labels;
use crate::id::TokenId;
use crate::identity::{Actor, Role, SpkiHash};
use crate::role::Roles;
use crate::time::Millis;

/// Lifetime of a token whose creator did not choose one.
pub const TTL_MS_DEFAULT: u64 = 300_000;

/// The longest lifetime of a token. A token that is needed after that time should be created closer to its use.
pub const TTL_MS_MAX: u64 = 7 * crate::time::DAY_MS;

/// What became of a token. Expiry is not stored: see [`TokenRecord::shown_state`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum TokenState {
    Unused,
    /// `spki` is the hash of the key that used the token, and `identity` is what that key was registered as.
    Used {
        spki: SpkiHash,
        identity: Actor,
        at: Millis,
    },
    Revoked {
        at: Millis,
    },
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TokenRecord {
    pub id: TokenId,
    /// Whether the token admits a node, a host or a user.
    pub role: Role,
    pub secret_sha256: [u8; 32],
    /// For a host's token, the labels that the host gets.
    pub labels: Labels,
    pub created_at: Millis,
    pub expires_at: Millis,
    pub created_by: Actor,
    pub state: TokenState,
    /// For a user's token, the roles that decide what the user may do. `None` makes the user an admin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Arc<Roles>>,
}

impl TokenRecord {
    /// `unused`, `used`, `revoked` or `expired`, at cluster time `now`.
    #[must_use]
    pub fn shown_state(&self, now: Millis) -> &'static str {
        match self.state {
            TokenState::Used { .. } => "used",
            TokenState::Revoked { .. } => "revoked",
            TokenState::Unused if now >= self.expires_at => "expired",
            TokenState::Unused => "unused",
        }
    }
}
