//! Join tokens. A new node, host or user presents a token to join the cluster and register its public key. A token is
//! short-lived and can be used once, unless it is for a fleet of hosts. The replicated state holds only the hash of the token's secret.

use std::sync::Arc;

use serde::Serialize;

use crate::host::Labels;
use crate::id::TokenId;
use crate::identity::role::Roles;
use crate::identity::{Actor, Role, SpkiHash};
use crate::time::Millis;

/// Lifetime of a token whose creator did not choose one.
pub const TTL_MS_DEFAULT: u64 = 300_000;

/// The longest lifetime that a token can be given.
pub const TTL_MS_MAX: u64 = 7 * crate::time::DAY_MS;

/// Whether a token has been used or revoked. There is no variant for expiry, which depends on the time: see
/// [`TokenRecord::state_name`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum TokenState {
    /// It can still be used. A token for a fleet stays in this state until its last use.
    Unused,
    /// `spki` is the hash of the public key that was registered with the token, and `identity` is the node, host or user that
    /// owns the key.
    Used {
        spki: SpkiHash,
        identity: Actor,
        at: Millis,
    },
    Revoked {
        at: Millis,
    },
}

/// How many hosts a token for a fleet admits, and how many have joined with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Uses {
    pub allowed: u32,
    pub taken: u32,
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TokenRecord {
    pub id: TokenId,
    /// The kind of member that the token admits: a node, a host or a user.
    pub role: Role,
    pub secret_sha256: [u8; 32],
    /// For a host's token, the labels that the host gets.
    pub labels: Labels,
    pub created_at: Millis,
    pub expires_at: Millis,
    pub created_by: Actor,
    pub state: TokenState,
    /// For a user's token, the access roles that decide what the user is allowed to do. `None` makes the user an admin. Despite
    /// the similar name, this field is unrelated to `role` above.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Arc<Roles>>,
    /// `None` for a token that works once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses: Option<Uses>,
}

impl TokenRecord {
    /// Returns the token's state at the time `now`, as it is shown to users: `unused`, `used`, `revoked` or `expired`.
    #[must_use]
    pub fn state_name(&self, now: Millis) -> &'static str {
        match self.state {
            TokenState::Used { .. } => "used",
            TokenState::Revoked { .. } => "revoked",
            TokenState::Unused if now >= self.expires_at => "expired",
            TokenState::Unused => "unused",
        }
    }
}
