//! The replicated command `RecordAccountCheck`, with which the leader stores what the identity provider now says of a person.

use super::set_roles::require_user;
use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::id::UserName;
use crate::identity::role::UserRole;
use crate::identity::sign_on::{self, ProviderAccount};
use crate::identity::{Actor, KeyRecord, UserRecord};
use crate::state::row::Row;

/// Each text says why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccountCheck {
    Found(ProviderAccount),
    Refused(String),
    /// The provider has given no usable answer.
    Unanswered(String),
    /// The provider wants a new sign-in.
    Expired(String),
}

/// It needs no term: a leader that is deposed meanwhile must still store the token, since the provider has voided the old one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordAccountCheck {
    pub user: UserName,
    /// Of the row from which the check began.
    pub revision: u64,
    /// Replaces the stored one.
    pub secret_token: Option<SecretBytes>,
    pub check: AccountCheck,
    /// How long the provider's last word holds without a new one.
    pub grace_ms: u64,
}

impl CommandHandler for RecordAccountCheck {
    const NAME: &'static str = "record_account_check";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let user = require_user(tx.state(), &self.user)?;
        let Some(before) = user.sign_on.clone().filter(|sign_on| sign_on.revision == self.revision) else {
            return Ok(Success::done(Reply::Done));
        };
        let user = user.with_sign_on(|sign_on| {
            sign_on.revision += 1;
            sign_on.secret_token = self.secret_token.clone().or_else(|| sign_on.secret_token.take());
        });
        if matches!(self.check, AccountCheck::Expired(_)) {
            // A browser then goes to the provider. Command lines, API tokens and sessions have the grace period.
            remove_keys(tx, &user, |key| key.bearer.is_some());
        }
        match &self.check {
            AccountCheck::Found(account)
                if account.issuer != before.account.issuer || account.subject != before.account.subject =>
            {
                sign_out(tx, &user, "the provider has answered for another account");
            }
            AccountCheck::Found(account) if account.roles.has_in_any_project(UserRole::Viewer) => {
                sign_on::confirm(tx, &user, account)?
            }
            // The checks go on, so a mistake in the groups is undone by correcting it.
            AccountCheck::Found(_) => sign_on::suspend(tx, user, "none of their groups has a role"),
            AccountCheck::Refused(reason) => sign_out(tx, &user, reason),
            AccountCheck::Unanswered(reason) | AccountCheck::Expired(reason)
                if user.is_active() && tx.now().since(before.confirmed_at) >= self.grace_ms =>
            {
                sign_on::suspend(tx, user, &format!("not confirmed for too long: {reason}"));
            }
            AccountCheck::Unanswered(_) | AccountCheck::Expired(_) => tx.put(Row::User(user)),
        }
        Ok(Success::done(Reply::Done))
    }
}

/// The provider may have ended the sign-in because a machine was stolen, so the next sign-in must not revive any key.
fn sign_out(tx: &mut Tx<'_>, user: &UserRecord, reason: &str) {
    remove_keys(tx, user, |_| true);
    let user = user.with_sign_on(|sign_on| {
        sign_on.secret_token = None;
        sign_on.pending_login = None;
    });
    sign_on::suspend(tx, user, reason);
}

fn remove_keys(tx: &mut Tx<'_>, user: &UserRecord, is_chosen: fn(&KeyRecord) -> bool) {
    let person = Actor::User(user.name.clone());
    for key in
        Vec::from_iter(tx.state().keys_of(&person).filter(|key| !key.removed && is_chosen(key)).cloned())
    {
        tx.put(Row::Key(KeyRecord { removed: true, ..key }));
    }
}
