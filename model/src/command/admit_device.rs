//! The replicated command `AdmitDevice` signs a browser in. A node proposes it when the browser opens the one-time link that
//! `stratavore ui --phone` created.
//!
//! The link contains one bearer secret, and the device receives another. Bearers are stored in the same table as public keys.
//! For a bearer, the field `spki` (of type `SpkiHash`) holds the hash of the secret instead of the hash of a public key.

use std::sync::Arc;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::identity::bearer::{Bearer, BearerKind, DEVICE_LIFETIME_MS, short_id};
use crate::identity::{KeyRecord, SpkiHash};
use crate::state::canonical::Format;
use crate::state::row::Row;

/// Invalidates a link and registers the device's secret. The device then acts as the user who created the link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AdmitDevice {
    /// The hash of the link's secret.
    pub link: SpkiHash,
    /// The hash of the device's new secret.
    pub key: SpkiHash,
}

impl CommandHandler for AdmitDevice {
    const NAME: &'static str = "admit_device";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("link", short_id(&self.link));
        audit.add("device", short_id(&self.key));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (now, state) = (tx.now(), tx.state());
        // The link must belong to the user in whose name this command is sent, and the device's secret must not be registered
        // yet.
        let link =
            state.key(&self.link).filter(|link| link.identity == *tx.actor && state.key(&self.key).is_none());
        let link_and_bearer = link.and_then(|link| Some((link.clone(), link.valid_bearer(now)?.clone())));
        let Some((link, bearer)) = link_and_bearer.filter(|(_, bearer)| bearer.kind == BearerKind::Link)
        else {
            let next_step = "run `stratavore ui --phone` for a new one";
            return Err(Rejected::new(
                Code::TokenUsed,
                "this link was used already, or has expired",
                next_step,
            ));
        };
        let bearer = Bearer { kind: BearerKind::Device, expires_at: now.plus(DEVICE_LIFETIME_MS), ..bearer };
        let id = short_id(&self.key);
        tx.emit_event(EventKind::DeviceAdmitted, &format!("device {id} of {}", link.identity));
        let device =
            KeyRecord { spki: self.key, registered_at: now, bearer: Some(Arc::new(bearer)), ..link.clone() };
        tx.put(Row::Key(device));
        tx.put(Row::Key(KeyRecord { removed: true, ..link }));
        // The reply holds the device's id, which has the same type as the id of an API token.
        Ok(Success::with_token_or_device_id(id))
    }
}
