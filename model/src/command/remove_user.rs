//! The replicated command `RemoveUser`, behind `stratavore users remove`.

use serde::Serialize;

use super::set_roles::{known_user, store_roles};
use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::UserName;
use crate::identity::{Actor, KeyRecord, UserRecord};
use crate::reply::Reply;
use crate::role::Roles;
use crate::row::{Row, RowKey};
use crate::secret::holder;
use crate::tx::Tx;

/// Revokes a person's keys, and deletes their secrets, notification channels and rules for answering agents' questions. Their runners
/// and sessions stay with the projects. The name is never reused, so in the audit log it always means one person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveUser {
    pub user: UserName,
}

impl CommandHandler for RemoveUser {
    const NAME: &'static str = "remove_user";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("user", &self.user);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (user, actor) = (known_user(tx.state(), &self.user)?.clone(), Actor::User(self.user.clone()));
        tx.event(EventKind::UserRemoved, &format!("user {}", user.name));
        // This refuses to remove the last admin, and revokes the tokens that an admin has created.
        store_roles(tx, user.clone(), Roles::default())?;
        tx.put(Row::User(UserRecord { removed: true, ..user }));
        let channels = tx.state().channels().filter(|channel| channel.owner == self.user);
        let channels: Vec<_> = channels.map(|channel| RowKey::Channel(channel.id.clone())).collect();
        channels.into_iter().for_each(|channel| tx.remove(channel));
        let keys: Vec<_> = tx.state().keys_of(&actor).cloned().collect();
        keys.into_iter().for_each(|key| tx.put(Row::Key(KeyRecord { removed: true, ..key })));
        // Only personal secrets are deleted, and not those of any project.
        let secrets = tx.state().secrets_of(holder(&actor, None));
        let secrets: Vec<_> =
            secrets.map(|secret| RowKey::Secret(secret.holder.clone(), secret.name.clone())).collect();
        secrets.into_iter().for_each(|secret| tx.remove(secret));
        crate::inbox::remove_policies_of(tx, &actor);
        Ok(Success::done(Reply::Done))
    }
}
