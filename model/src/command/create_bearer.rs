//! The replicated command `CreateBearer`, which implements `stratavore token create --role api` and `stratavore ui --phone`.
//!
//! The state stores a hash of each bearer in the same table as the hashes of public keys, so a bearer's record is a
//! [`KeyRecord`].

use std::sync::Arc;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::{NAME_BYTES_MAX, UserName};
use crate::identity::bearer::{
    Bearer, BearerKind, DEVICES_MAX, LINK_LIFETIME_MS, TOKEN_LIFETIME_MS_DEFAULT, TOKEN_LIFETIME_MS_MAX,
    short_id,
};
use crate::identity::role::Roles;
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::limits::USERS_MAX;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::{Row, RowKey};

/// If `roles` is set, creates an API token, together with a user named `api-ID` that has these roles. ID is the token's short
/// id. Otherwise creates a one-time link with which the caller can add a device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CreateBearer {
    /// The hash of the secret, computed by [`crate::identity::bearer::lookup_hash`]. It takes the place of the hash of a public key.
    pub key: SpkiHash,
    pub roles: Option<Arc<Roles>>,
    /// The lifetime of an API token. 0 selects the default.
    pub ttl_ms: u64,
    /// The name of the device that the link will add. Not needed for an API token.
    pub name: String,
}

impl CommandHandler for CreateBearer {
    const NAME: &'static str = "create_bearer";
    // `Custom` means that `is_allowed_for` decides.
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    // This command is refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        matches!(actor, Actor::User(_))
    }

    /// The cluster compares this hash to recognise a retry of the request.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("id", short_id(&self.key));
        match &self.roles {
            Some(roles) => {
                audit.add("ttl_ms", self.ttl_ms);
                audit.add_quoted("as", [roles.to_string()]);
            }
            None => audit.add_quoted("device", [&self.name]),
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if tx.state().key(&self.key).is_some() {
            return Err(secret_reused());
        }
        let (kind, identity, ttl_ms) = match &self.roles {
            Some(roles) => (BearerKind::Token, self.add_user(tx, roles)?, self.token_lifetime_ms()?),
            None => (BearerKind::Link, self.prepare_link(tx)?, LINK_LIFETIME_MS),
        };
        let (name, created_by, now) = (self.name.clone(), tx.actor.clone(), tx.now());
        let bearer = Some(Arc::new(Bearer { kind, name, created_by, expires_at: now.plus(ttl_ms) }));
        // `spki` holds the bearer's hash in place of a public key's hash. `token` is `None` even for an API token: that field
        // names the join token with which a public key was registered.
        let record =
            KeyRecord { spki: self.key, identity, registered_at: now, token: None, removed: false, bearer };
        tx.put(Row::Key(record));
        Ok(Success::with_token_or_device_id(short_id(&self.key)))
    }
}

fn secret_reused() -> Rejected {
    Rejected::new(Code::IdTaken, "this secret was used before", "make a new one").with_field("secret_sha256")
}

impl CreateBearer {
    fn token_lifetime_ms(&self) -> Result<u64, Rejected> {
        match self.ttl_ms {
            0 => Ok(TOKEN_LIFETIME_MS_DEFAULT),
            1..=TOKEN_LIFETIME_MS_MAX => Ok(self.ttl_ms),
            _ => {
                Err(Rejected::bad_argument("ttl_ms", "an API token lasts 366 days at most", "shorten --ttl"))
            }
        }
    }

    /// Creates the user that an API token authenticates as.
    fn add_user(&self, tx: &mut Tx<'_>, roles: &Arc<Roles>) -> Result<Actor, Rejected> {
        let id = short_id(&self.key);
        let name: UserName = format!("api-{id}").parse().map_err(|error| Rejected::bad_name("id", &error))?;
        if tx.state().user(&name).is_some() {
            return Err(secret_reused());
        }
        // User records are never deleted, so removed users and expired API tokens count too.
        if tx.state().users().len() >= USERS_MAX {
            let message = format!("the cluster has had {USERS_MAX} users and API tokens, the most it holds");
            return Err(Rejected::new(Code::TooMany, message, "use a token that exists"));
        }
        for project in roles.projects.keys() {
            require_project(tx.state(), project)?;
        }
        tx.put(Row::User(UserRecord::new(name.clone(), tx.now(), roles.clone())));
        tx.emit_event(EventKind::TokenCreated, &format!("token {id} for the API"));
        Ok(Actor::User(name))
    }

    /// Checks the device name, and that the caller has fewer than [`DEVICES_MAX`] valid devices and links. Also deletes the
    /// caller's expired or revoked ones, except for the newest [`DEVICES_MAX`]. Returns the caller, who will own the new link.
    fn prepare_link(&self, tx: &mut Tx<'_>) -> Result<Actor, Rejected> {
        if self.name.is_empty() || self.name.len() > NAME_BYTES_MAX || self.name.contains(char::is_control) {
            let message = format!("a device's name is one line of 1 to {NAME_BYTES_MAX} bytes");
            return Err(Rejected::bad_argument("name", message, "choose another"));
        }
        let (person, now) = (tx.actor.clone(), tx.now());
        let bearers = tx.state().keys_of(&person).filter(|key| key.bearer.is_some());
        let (valid, mut invalid): (Vec<_>, Vec<_>) =
            bearers.cloned().partition(|key| key.valid_bearer(now).is_some());
        if valid.len() >= DEVICES_MAX {
            let message = format!("you have {DEVICES_MAX} devices and unused links");
            return Err(Rejected::new(Code::TooMany, message, "remove some: `stratavore users devices`"));
        }
        invalid.sort_by_key(|key| std::cmp::Reverse(key.registered_at));
        for key in invalid.iter().skip(DEVICES_MAX) {
            tx.remove(RowKey::Key(key.spki));
        }
        Ok(person)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::command::{AdmitDevice, RemoveUser};
    use crate::identity::role::UserRole;
    use crate::lab::Lab;

    /// Returns a command that creates a link for a device. Every byte of the link's hash is `number`.
    fn create_link(number: u8) -> Command {
        Command::CreateBearer(CreateBearer {
            key: [number; 32],
            roles: None,
            ttl_ms: 0,
            name: "phone".into(),
        })
    }

    #[test]
    fn the_number_of_stored_links_per_person_is_limited() {
        let mut lab = Lab::new();
        let before = lab.state.keys().count();
        for round in 0..4 {
            for number in 0..32 {
                lab.apply_as_admin(create_link(100 + round * 32 + number)).unwrap();
            }
            assert_eq!(lab.apply_as_admin(create_link(99)).unwrap_err().code, Code::TooMany);
            lab.advance_clock(LINK_LIFETIME_MS);
        }
        // The valid links of the last round remain, and so do the expired links of the round before.
        assert_eq!(lab.state.keys().count(), before + 2 * DEVICES_MAX);
    }

    #[test]
    fn a_link_adds_only_one_device_and_only_before_it_expires() {
        let mut lab = Lab::new();
        let admit = |link, key| Command::AdmitDevice(AdmitDevice { link: [link; 32], key: [key; 32] });
        lab.apply_as_admin(create_link(100)).unwrap();
        lab.apply_as_admin(create_link(101)).unwrap();
        lab.apply_as_admin(admit(100, 110)).unwrap();
        // Link 100 is already used, and 110 is a device's cookie instead of a link.
        for (link, key) in [(100, 111), (110, 112)] {
            assert_eq!(lab.apply_as_admin(admit(link, key)).unwrap_err().code, Code::TokenUsed);
        }
        lab.advance_clock(LINK_LIFETIME_MS);
        assert_eq!(lab.apply_as_admin(admit(101, 113)).unwrap_err().code, Code::TokenUsed);
        assert_eq!(lab.events_of(EventKind::DeviceAdmitted), 1);
    }

    #[test]
    fn the_last_human_admin_cannot_be_removed_even_if_an_api_token_has_the_admin_role() {
        let mut lab = Lab::new();
        let roles = Some(Arc::new(Roles::cluster_wide(UserRole::Admin)));
        let token = CreateBearer { key: [100; 32], roles, ttl_ms: 0, name: String::new() };
        lab.apply_as_admin(Command::CreateBearer(token)).unwrap();
        let remove = Command::RemoveUser(RemoveUser { user: "admin".parse().unwrap() });
        assert_eq!(lab.apply_as_admin(remove).unwrap_err().code, Code::LastAdmin);
    }
}
