//! The replicated command `AdmitDevice`, which a node proposes when a browser opens the one-time link from `stratavore ui --phone`. The
//! admitted browser is called a device. A bearer is a secret that identifies whoever presents it. Links and devices are both bearers.
//! They are stored in the table of public keys, under a hash of the secret.

use std::sync::Arc;

use serde::Serialize;

use crate::audit::Arguments;
use crate::bearer::{Bearer, BearerKind, DEVICE_MS, id_of};
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::identity::{KeyRecord, SpkiHash};
use crate::reply::{Code, Rejected};
use crate::row::Row;
use crate::tx::Tx;

/// Consumes a link and registers the device's own secret, on behalf of the link's owner.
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
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("link", id_of(&self.link));
        audit.add("device", id_of(&self.key));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (now, state) = (tx.now(), tx.state());
        // The link must belong to the sender, and the device's secret must not be registered yet.
        let link =
            state.key(&self.link).filter(|link| link.identity == *tx.actor && state.key(&self.key).is_none());
        let found = link.and_then(|link| Some((link.clone(), link.valid_bearer(now)?.clone())));
        let Some((link, bearer)) = found.filter(|(_, bearer)| bearer.kind == BearerKind::Link) else {
            let next = "run `stratavore ui --phone` for a new one";
            return Err(Rejected::new(Code::TokenUsed, "this link was used already, or has expired", next));
        };
        let bearer = Bearer { kind: BearerKind::Device, expires_at: now.plus(DEVICE_MS), ..bearer };
        let id = id_of(&self.key);
        tx.event(EventKind::DeviceAdmitted, &format!("device {id} of {}", link.identity));
        let device =
            KeyRecord { spki: self.key, registered_at: now, bearer: Some(Arc::new(bearer)), ..link.clone() };
        tx.put(Row::Key(device));
        tx.put(Row::Key(KeyRecord { removed: true, ..link }));
        Ok(Success::token(id))
    }
}
