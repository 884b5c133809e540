//! The replicated command `RevokeBearer`, which `stratavore token revoke` and `stratavore users devices --remove` send.
//!
//! Bearers share a table with the public keys of certificates. A bearer is therefore stored as a `KeyRecord` and looked up by an
//! `SpkiHash`, although it has no public key.

use std::sync::Arc;

use serde::Serialize;

use super::RemoveUser;
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::identity::bearer::{self, Bearer, BearerKind, short_id};
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::state::canonical::Format;
use crate::state::row::Row;

/// Revokes an API token, a device or a one-time link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RevokeBearer {
    /// The hash under which the secret is registered.
    pub key: SpkiHash,
}

impl CommandHandler for RevokeBearer {
    const NAME: &'static str = "revoke_bearer";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("id", short_id(&self.key));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let id = short_id(&self.key);
        if let Some(key) =
            tx.state().key(&self.key).filter(|key| key.command_line(tx.state()).is_some()).cloned()
        {
            tx.emit_event(EventKind::DeviceRemoved, &format!("device {id} of {}", key.identity));
            tx.put(Row::Key(KeyRecord { removed: true, ..key }));
            return Ok(Success::with_token_or_device_id(id));
        }
        let found =
            tx.state().key(&self.key).and_then(|record| Some((record.clone(), record.bearer.clone()?)));
        let Some((record, bearer)) = found else {
            let next_step = "list them with `stratavore token list` or `stratavore users devices`";
            return Err(Rejected::new(
                Code::TokenUnknown,
                format!("there is no token or device {id}"),
                next_step,
            ));
        };
        // Revoking a bearer twice is not an error.
        if record.removed {
            return Ok(Success::with_token_or_device_id(id));
        }
        if let (BearerKind::Token, Actor::User(user)) = (bearer.kind, &record.identity) {
            tx.emit_event(EventKind::TokenRevoked, &format!("token {id}"));
            // Each API token has a separate user that exists only for that token. Removing this user also removes what was
            // created with the API token: stored secrets, and tokens for joining the cluster.
            RemoveUser { user: user.clone() }.apply(tx)?;
        } else {
            tx.emit_event(EventKind::DeviceRemoved, &format!("device {id} of {}", record.identity));
        }
        // Keep the record, but mark it as removed and let it expire now at the latest.
        let bearer = Bearer { expires_at: bearer.expires_at.min(tx.now()), ..Bearer::clone(&bearer) };
        tx.put(Row::Key(KeyRecord { removed: true, bearer: Some(Arc::new(bearer)), ..record }));
        Ok(Success::with_token_or_device_id(id))
    }
}

/// Revokes the API tokens that `admin` has created.
pub(super) fn revoke_api_tokens_created_by(tx: &mut Tx<'_>, admin: &Actor) -> Result<(), Rejected> {
    let tokens = bearer::all_of_kind(tx.state(), BearerKind::Token)
        .filter(|(record, token)| !record.removed && token.created_by == *admin);
    let revocations: Vec<_> = tokens.map(|(record, _)| RevokeBearer { key: record.spki }).collect();
    revocations.iter().try_for_each(|revoke| revoke.apply(tx).map(drop))
}
