//! The identities that can send commands to the cluster, and their registered public keys. A node identifies a caller by looking
//! up the caller's key among the [`KeyRecord`]s. A TLS certificate serves only to present that key to the node.

pub mod account;
pub mod bearer;
pub mod role;
pub mod secret;
pub mod sign_on;
pub mod token; // API tokens and browser sign-ins.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::Serialize;

use crate::id::{HostId, IdError, NodeId, TokenId, UserName};
use crate::identity::bearer::Bearer;
use crate::identity::role::Roles;
use crate::migration::OldRule;
use crate::state::State;
use crate::time::Millis;

/// Identifies a public key: the SHA-256 of its SubjectPublicKeyInfo (SPKI).
pub type SpkiHash = [u8; 32];

/// Who requested an entry of the Raft log. Text form: `system`, `node/1`, `host/ID`, `user/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Actor {
    /// The cluster itself: a background task of the leader, or the code that creates or recovers a cluster.
    System,
    Node(NodeId),
    Host(HostId),
    User(UserName),
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::System => f.write_str("system"),
            Self::Node(id) => write!(f, "node/{id}"),
            Self::Host(id) => write!(f, "host/{id}"),
            Self::User(name) => {
                f.write_str("user/")?;
                f.write_str(name.as_str())
            }
        }
    }
}

impl FromStr for Actor {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        match text.split_once('/') {
            None if text == "system" => Ok(Self::System),
            Some(("node", id)) => id.parse().map(Self::Node),
            Some(("host", id)) => id.parse().map(Self::Host),
            Some(("user", name)) => name.parse().map(Self::User),
            // An identity is not a number, but `IdError::Number` is the variant whose message can name the expected format.
            _ => Err(IdError::Number {
                what: "identity",
                text: text.chars().take(80).collect(),
                expected: "system, node/N, host/ID or user/NAME",
            }),
        }
    }
}

/// The kind of identity that can join the cluster with a given *join token*, which is a secret for one join. This is unrelated to
/// [`Roles`], which holds a user's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Role {
    Node,
    Host,
    User,
}

impl Role {
    /// The name that appears in join tokens and in messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Host => "host",
            Self::User => "user",
        }
    }
}

/// One registered public key. The record of a removed key is kept, with `removed` set. Each node copies such keys to a file, with
/// which a restore from an older backup revokes them again (rule P30 in docs/internals/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct KeyRecord {
    pub spki: SpkiHash,
    /// Whose key it is. Never [`Actor::System`].
    pub identity: Actor,
    pub registered_at: Millis,
    /// The join token with which the key was registered. It is `None` for the keys of the cluster's first node and first admin,
    /// and for a key that was registered by renewing an earlier key.
    pub token: Option<TokenId>,
    pub removed: bool,
    /// Set if this record stands for a secret, such as an API token, instead of a public key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bearer: Option<Arc<Bearer>>,
}

/// A person or a program that may call the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UserRecord {
    pub name: UserName,
    pub created_at: Millis,
    pub removed: bool,
    /// `None` stands for an admin. Call [`Self::roles`] instead of reading this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Arc<Roles>>,
    /// How many times rights were taken away from this user. Nodes close the user's connections each time.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub demotions: u32,
    /// Set for a person who comes in by single sign-on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sign_on: Option<Arc<sign_on::SignOn>>,
    /// Why the user is *suspended*: they have no role, and no key of theirs is accepted. Unlike a removal, this can end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspension: Option<String>,
}

impl UserRecord {
    #[must_use]
    pub const fn new(name: UserName, created_at: Millis, roles: Arc<Roles>) -> Self {
        Self {
            name,
            created_at,
            removed: false,
            roles: Some(roles),
            demotions: 0,
            sign_on: None,
            suspension: None,
        }
    }

    /// The cluster's founder, or somebody whose join token names no roles.
    pub(crate) fn admin(state: &State, name: UserName, created_at: Millis) -> Self {
        let mut user = Self::new(name, created_at, Arc::new(role::ADMIN.clone()));
        user.roles.take_if(|_| state.has_old_rule(OldRule::ImplicitAdmins));
        user
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actors_round_trip_as_text() {
        for text in ["system", "node/3", "host/0123456789", "user/alice"] {
            assert_eq!(text.parse::<Actor>().unwrap().to_string(), text);
        }
        for bad in ["", "root", "node/x", "node/0", "host/short", "user/", "user/A"] {
            assert!(bad.parse::<Actor>().is_err(), "{bad:?} was accepted");
        }
    }
}
