//! The replicated command `RemoveUser`, which implements `stratavore users remove`.

use serde::Serialize;

use super::set_roles::{require_user, store_roles};
use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, RemoveSchedule, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::UserName;
use crate::identity::role::Roles;
use crate::identity::secret::holder_key;
use crate::identity::{Actor, KeyRecord, UserRecord};
use crate::migration::OldRule;
use crate::state::canonical::Format;
use crate::state::row::{Row, RowKey};

/// Revokes a user's credentials (`KeyRecord`s), and deletes the user's secrets, notification channels, schedules and policies that allow.
/// The programs and coding agents that the user has launched are not affected. A removed user's name is never reused, so a name in the audit
/// log always means the same person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveUser {
    pub user: UserName,
}

impl CommandHandler for RemoveUser {
    const NAME: &'static str = "remove_user";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("user", &self.user);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (user, actor) = (require_user(tx.state(), &self.user)?.clone(), Actor::User(self.user.clone()));
        tx.emit_event(EventKind::UserRemoved, &format!("user {}", user.name));
        // Take away all roles. `store_roles` fails if the user is the last admin. If the user is one of several admins,
        // `store_roles` also revokes the join tokens and API tokens that the user created.
        store_roles(tx, user.clone(), Roles::default())?;
        // Their account at the identity provider stays known, so that it is refused.
        let user = user.with_sign_on(|sign_on| sign_on.secret_token = None);
        tx.put(Row::User(UserRecord { removed: true, ..user }));
        let channels = tx.state().channels().filter(|channel| channel.owner == self.user);
        let channels: Vec<_> = channels.map(|channel| RowKey::Channel(channel.id.clone())).collect();
        channels.into_iter().for_each(|channel| tx.remove(channel));
        let keys: Vec<_> = tx.state().keys_of(&actor).cloned().collect();
        keys.into_iter().for_each(|key| tx.put(Row::Key(KeyRecord { removed: true, ..key })));
        // The holder of a secret is a person or a project. With `None` for the project, `holder_key` selects the user's personal
        // secrets. The secrets of projects are kept.
        let secrets = tx.state().secrets_of(holder_key(&actor, None));
        let secrets: Vec<_> =
            secrets.map(|secret| RowKey::Secret(secret.holder.clone(), secret.name.clone())).collect();
        secrets.into_iter().for_each(|secret| tx.remove(secret));
        crate::session::variables::erase_values_of(tx, &actor);
        crate::profile::remove_all_of(tx, holder_key(&actor, None));
        crate::inbox::remove_policies_created_by(tx, &actor);
        if !tx.state().has_old_rule(OldRule::RemovalLeavesSchedules) {
            let schedules = tx.state().schedules().filter(|schedule| schedule.created_by == actor);
            for id in Vec::from_iter(schedules.map(|schedule| schedule.id.clone())) {
                RemoveSchedule { id }.apply(tx)?;
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
