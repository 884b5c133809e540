//! The replicated command `RevokeBearer`. It is sent by `stratavore token revoke` for an API token, and by
//! `stratavore users devices --remove`.
//!
//! A bearer is a secret that is used instead of a client certificate. It is an API token, the cookie of a browser, or a one-time link that
//! gives a browser such a cookie. A browser with a cookie is called a device. Bearers are stored in the same table as public keys.

use std::sync::Arc;

use serde::Serialize;

use super::RemoveUser;
use crate::audit::Arguments;
use crate::bearer::{self, Bearer, BearerKind, id_of};
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::reply::{Code, Rejected};
use crate::row::Row;
use crate::tx::Tx;

/// Revokes an API token, a device or a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RevokeBearer {
    /// The hash under which the secret is registered.
    pub key: SpkiHash,
}

impl CommandHandler for RevokeBearer {
    const NAME: &'static str = "revoke_bearer";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("id", id_of(&self.key));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let id = id_of(&self.key);
        let found = tx.state().key(&self.key).and_then(|key| Some((key.clone(), key.bearer.clone()?)));
        let Some((key, bearer)) = found else {
            let next = "list them with `stratavore token list` or `stratavore users devices`";
            return Err(Rejected::new(Code::TokenUnknown, format!("there is no token or device {id}"), next));
        };
        // Revoking a second time succeeds, and replies with the same id.
        if key.removed {
            return Ok(Success::token(id));
        }
        if let (BearerKind::Token, Actor::User(user)) = (bearer.kind, &key.identity) {
            tx.event(EventKind::TokenRevoked, &format!("token {id}"));
            // Each API token acts as its own user. Removing that user also removes the secrets and join tokens that were created with the
            // token.
            RemoveUser { user: user.clone() }.apply(tx)?;
        } else {
            tx.event(EventKind::DeviceRemoved, &format!("device {id} of {}", key.identity));
        }
        let bearer = Bearer { expires_at: bearer.expires_at.min(tx.now()), ..Bearer::clone(&bearer) };
        tx.put(Row::Key(KeyRecord { removed: true, bearer: Some(Arc::new(bearer)), ..key }));
        Ok(Success::token(id))
    }
}

/// Revokes the API tokens that `admin` has created.
pub(super) fn revoke_made_by(tx: &mut Tx<'_>, admin: &Actor) -> Result<(), Rejected> {
    let tokens = bearer::all(tx.state(), BearerKind::Token)
        .filter(|(key, token)| !key.removed && token.created_by == *admin);
    let revocations: Vec<_> = tokens.map(|(key, _)| RevokeBearer { key: key.spki }).collect();
    revocations.iter().try_for_each(|revoke| revoke.apply(tx).map(drop))
}
