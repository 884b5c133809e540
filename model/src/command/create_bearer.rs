//! The replicated command `CreateBearer`, behind `stratavore token create --role api` and `stratavore ui --phone`. A *bearer* is a
//! secret that replaces a client certificate. There are three kinds: an API token, the cookie of a device, and a one-time link that admits
//! a device. A *device* is a browser that may use the cluster's web page.

use std::sync::Arc;

use serde::Serialize;

use crate::audit::Arguments;
use crate::bearer::{Bearer, BearerKind, DEVICES_MAX, LINK_MS, TOKEN_MS_DEFAULT, TOKEN_MS_MAX, id_of};
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::{NAME_BYTES_MAX, UserName};
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::limits::USERS_MAX;
use crate::query::known_project;
use crate::reply::{Code, Rejected};
use crate::role::Roles;
use crate::row::{Row, RowKey};
use crate::tx::Tx;

/// If `roles` is set, creates an API token that acts as the new user `api-ID`. Otherwise creates a link that admits a device of the
/// caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CreateBearer {
    /// The hash under which the secret is registered; see [`crate::bearer::key_of`].
    pub key: SpkiHash,
    pub roles: Option<Arc<Roles>>,
    /// A token's lifetime. 0 selects the default.
    pub ttl_ms: u64,
    /// The name of the device that the link will admit.
    pub name: String,
}

impl CommandHandler for CreateBearer {
    const NAME: &'static str = "create_bearer";
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        matches!(actor, Actor::User(_))
    }

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("id", id_of(&self.key));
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
            None => (BearerKind::Link, self.prepare_link(tx)?, LINK_MS),
        };
        let (name, created_by, now) = (self.name.clone(), tx.actor.clone(), tx.now());
        let bearer = Some(Arc::new(Bearer { kind, name, created_by, expires_at: now.plus(ttl_ms) }));
        let key =
            KeyRecord { spki: self.key, identity, registered_at: now, token: None, removed: false, bearer };
        tx.put(Row::Key(key));
        Ok(Success::token(id_of(&self.key)))
    }
}

fn secret_reused() -> Rejected {
    Rejected::new(Code::IdTaken, "this secret was used before", "make a new one").field("secret_sha256")
}

impl CreateBearer {
    fn token_lifetime_ms(&self) -> Result<u64, Rejected> {
        match self.ttl_ms {
            0 => Ok(TOKEN_MS_DEFAULT),
            1..=TOKEN_MS_MAX => Ok(self.ttl_ms),
            _ => {
                Err(Rejected::bad_argument("ttl_ms", "an API token lasts 366 days at most", "shorten --ttl"))
            }
        }
    }

    /// Creates the user as whom an API token acts.
    fn add_user(&self, tx: &mut Tx<'_>, roles: &Arc<Roles>) -> Result<Actor, Rejected> {
        let id = id_of(&self.key);
        let name: UserName = format!("api-{id}").parse().map_err(|error| Rejected::bad_name("id", &error))?;
        if tx.state().user(&name).is_some() {
            return Err(secret_reused());
        }
        if tx.state().users().len() >= USERS_MAX {
            let message = format!("the cluster has had {USERS_MAX} users and API tokens, the most it holds");
            return Err(Rejected::new(Code::TooMany, message, "use a token that exists"));
        }
        for project in roles.projects.keys() {
            known_project(tx.state(), project)?;
        }
        let (created_at, roles) = (tx.now(), Some(roles.clone()));
        tx.put(Row::User(UserRecord { name: name.clone(), created_at, removed: false, roles, demotions: 0 }));
        tx.event(EventKind::TokenCreated, &format!("token {id} for the API"));
        Ok(Actor::User(name))
    }

    /// Checks that the caller may have another link, deletes their oldest expired or revoked ones, and returns the caller.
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
    use crate::lab::Lab;
    use crate::role::UserRole;

    fn link(number: u8) -> Command {
        Command::CreateBearer(CreateBearer {
            key: [number; 32],
            roles: None,
            ttl_ms: 0,
            name: "phone".into(),
        })
    }

    #[test]
    fn a_person_has_a_bounded_number_of_rows() {
        let mut lab = Lab::new();
        let before = lab.state.keys().count();
        for round in 0..4 {
            for number in 0..32 {
                lab.user(link(100 + round * 32 + number)).unwrap();
            }
            assert_eq!(lab.user(link(99)).unwrap_err().code, Code::TooMany);
            lab.pass(LINK_MS);
        }
        assert_eq!(lab.state.keys().count(), before + 2 * DEVICES_MAX);
    }

    #[test]
    fn a_link_admits_one_device_while_it_is_fresh() {
        let mut lab = Lab::new();
        let admit = |link, key| Command::AdmitDevice(AdmitDevice { link: [link; 32], key: [key; 32] });
        lab.user(link(100)).unwrap();
        lab.user(link(101)).unwrap();
        lab.user(admit(100, 110)).unwrap();
        for (link, key) in [(100, 111), (110, 112)] {
            assert_eq!(lab.user(admit(link, key)).unwrap_err().code, Code::TokenUsed);
        }
        lab.pass(LINK_MS);
        assert_eq!(lab.user(admit(101, 113)).unwrap_err().code, Code::TokenUsed);
        assert_eq!(lab.events_of(EventKind::DeviceAdmitted), 1);
    }

    #[test]
    fn a_token_does_not_count_as_the_last_admin() {
        let mut lab = Lab::new();
        let roles = Some(Arc::new(Roles::everywhere(UserRole::Admin)));
        let token = CreateBearer { key: [100; 32], roles, ttl_ms: 0, name: String::new() };
        lab.user(Command::CreateBearer(token)).unwrap();
        let remove = Command::RemoveUser(RemoveUser { user: "admin".parse().unwrap() });
        assert_eq!(lab.user(remove).unwrap_err().code, Code::LastAdmin);
    }
}
