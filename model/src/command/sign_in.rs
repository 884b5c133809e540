//! The replicated command `SignIn`, with which a node admits a browser whose person the identity provider has vouched for.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::{TokenId, UserName};
use crate::identity::bearer::{Bearer, BearerKind, DEVICE_LIFETIME_MS, DEVICES_MAX, short_id};
use crate::identity::role::{Roles, UserRole};
use crate::identity::sign_on::{self, ProviderAccount, SignOn};
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::limits::USERS_MAX;
use crate::state::State;
use crate::state::row::{Row, RowKey};

/// Leaves room for a number.
const STEM_BYTES_MAX: usize = 48;
/// Other tabs of the browser finish their requests with the cookie that is replaced.
const REPLACED_DEVICE_MS: u64 = 60_000;

/// Creates the user at their first visit. Applying it twice does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignIn {
    pub account: ProviderAccount,
    pub secret_token: Option<SecretBytes>,
    /// The hash of the browser's new cookie.
    pub key: SpkiHash,
    pub device_name: String,
    /// The device that this browser has been so far.
    pub replaces: Option<TokenId>,
}

impl CommandHandler for SignIn {
    const NAME: &'static str = "sign_in";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let id = short_id(&self.key);
        if tx.state().key(&self.key).is_some() {
            return Ok(Success::with_token_or_device_id(id));
        }
        if !self.account.roles.has_in_any_project(UserRole::Viewer) {
            return Err(Rejected::new(
                Code::NotAllowed,
                "none of your groups has a role here",
                "ask an admin",
            ));
        }
        let user = self.find_or_create_user(tx)?.with_sign_on(|sign_on| {
            sign_on.revision += 1;
            // Some providers give a token only at the first consent.
            sign_on.secret_token = self.secret_token.clone().or_else(|| sign_on.secret_token.take());
        });
        sign_on::confirm(tx, &user, &self.account)?;
        let identity = Actor::User(user.name);
        self.retire_devices(tx, &identity);
        tx.emit_event(EventKind::DeviceAdmitted, &format!("device {id} of {identity}"));
        let bearer = Some(Arc::new(Bearer {
            kind: BearerKind::Device,
            name: self.device_name.clone(),
            created_by: tx.actor.clone(),
            expires_at: tx.now().plus(DEVICE_LIFETIME_MS),
        }));
        tx.put(Row::Key(KeyRecord {
            spki: self.key,
            identity,
            registered_at: tx.now(),
            token: None,
            removed: false,
            bearer,
        }));
        Ok(Success::with_token_or_device_id(id))
    }
}

impl SignIn {
    fn find_or_create_user(&self, tx: &mut Tx<'_>) -> Result<UserRecord, Rejected> {
        let ProviderAccount { issuer, subject, roles, .. } = &self.account;
        let known = sign_on::people(tx.state())
            .find(|(_, known)| known.account.issuer == *issuer && known.account.subject == *subject);
        match known {
            Some((user, _)) if user.removed => {
                let message = format!("an admin has removed your user {} for good", user.name);
                return Err(Rejected::new(
                    Code::IdentityRemoved,
                    message,
                    "ask an admin for a join token, or use another account",
                ));
            }
            Some((user, _)) => return Ok(user.clone()),
            None => {}
        }
        let name =
            self.free_name(tx.state()).filter(|_| tx.state().users().len() < USERS_MAX).ok_or_else(|| {
                Rejected::new(
                    Code::TooMany,
                    format!("the cluster has had {USERS_MAX} users, the most it holds"),
                    "ask an admin",
                )
            })?;
        tx.emit_event(EventKind::UserJoined, &format!("user {name}, {subject:?} at {issuer}: {roles}"));
        let sign_on = SignOn {
            account: self.account.clone(),
            added_roles: Roles::default(),
            secret_token: None,
            confirmed_at: tx.now(),
            revision: 0,
            command_lines: Vec::new(),
            pending_login: None,
        };
        Ok(UserRecord {
            sign_on: Some(sign_on.into()),
            ..UserRecord::new(name, tx.now(), roles.clone().into())
        })
    }

    fn free_name(&self, state: &State) -> Option<UserName> {
        let stem_of = |text: &String| {
            let local = text.split('@').next()?.to_ascii_lowercase();
            let words =
                local.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
            let mut stem = Vec::from_iter(words).join("-");
            stem.truncate(STEM_BYTES_MAX);
            (!stem.is_empty()).then_some(stem)
        };
        let stem = self
            .account
            .login
            .iter()
            .chain(&self.account.email)
            .find_map(stem_of)
            .unwrap_or_else(|| "person".into());
        // Such a name is kept for a project's bot.
        let plain = (!stem.ends_with("-bot")).then(|| stem.clone());
        plain
            .into_iter()
            .chain((2..=USERS_MAX).map(|number| format!("{stem}-{number}")))
            .filter_map(|name| name.parse().ok())
            .find(|name| state.user(name).is_none())
    }

    /// The oldest browser makes room, because a person who is refused here could remove none.
    fn retire_devices(&self, tx: &mut Tx<'_>, person: &Actor) {
        let now = tx.now();
        let mut devices =
            Vec::from_iter(tx.state().keys_of(person).filter(|key| key.bearer.is_some()).cloned());
        devices.sort_by_key(|key| Reverse((key.valid_bearer(now).is_some(), key.registered_at)));
        for (rank, mut key) in (1..).zip(devices) {
            let id = short_id(&key.spki);
            if rank >= 2 * DEVICES_MAX {
                tx.remove(RowKey::Key(key.spki));
            } else if rank >= DEVICES_MAX && key.valid_bearer(now).is_some() {
                tx.emit_event(EventKind::DeviceRemoved, &format!("device {id} of {person}"));
                tx.put(Row::Key(KeyRecord { removed: true, ..key }));
            } else if let Some(bearer) =
                key.bearer.as_mut().filter(|_| self.replaces == Some(id)).map(Arc::make_mut)
            {
                bearer.expires_at = bearer.expires_at.min(now.plus(REPLACED_DEVICE_MS));
                tx.put(Row::Key(key));
            }
        }
    }
}
