//! People whom an *identity provider* vouches for: the team's own server of accounts, such as Gitea or Keycloak. The nodes ask the
//! provider, and this module decides what follows from its answers.

use std::sync::Arc;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{revoke_unused_join_tokens, store_roles};
use crate::event::EventKind;
use crate::id::UserName;
use crate::identity::bearer::{self, BearerKind};
use crate::identity::role::Roles;
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::limits::truncate_text;
use crate::state::State;
use crate::state::row::Row;
use crate::time::Millis;

/// For so long after signing in, a browser may create what outlasts it: a command line's login, or a notification channel.
pub const RECENT_SIGN_IN_MS: u64 = 15 * 60_000;
/// How long a person has to confirm a command line whose code they have entered.
pub const CONFIRMATION_MS: u64 = 10 * 60_000;

/// What the provider says of a person. Only `issuer` and `subject` identify them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProviderAccount {
    pub issuer: String,
    pub subject: String,
    pub login: Option<String>,
    pub email: Option<String>,
    /// What their groups give.
    pub roles: Roles,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SignOn {
    pub account: ProviderAccount,
    /// What admins have given on top of the groups' roles.
    pub added_roles: Roles,
    /// With this the leader asks the provider again.
    pub secret_token: Option<SecretBytes>,
    /// When the provider last vouched for them.
    pub confirmed_at: Millis,
    /// Rises with each answer of the provider, so that a late one overwrites no newer one.
    pub revision: u64,
    pub command_lines: Vec<CommandLine>,
    pub pending_login: Option<PendingLogin>,
}

/// A machine on which the person has run `stratavore login`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CommandLine {
    pub spki: SpkiHash,
    /// As it calls itself.
    pub name: String,
}

/// A code of `stratavore login` that the person has entered on the page. Nothing is stored before, so strangers cannot fill the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PendingLogin {
    pub code: String,
    pub expires_at: Millis,
    /// `None` until the machine has asked again.
    pub command_line: Option<CommandLine>,
    pub decision: Option<LoginDecision>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum LoginDecision {
    Confirmed,
    Refused,
}

/// Includes those who are suspended or removed.
pub fn people(state: &State) -> impl Iterator<Item = (&UserRecord, &SignOn)> {
    state.users().filter_map(|user| Some((user, user.sign_on.as_deref()?)))
}

#[must_use]
pub fn pending_login<'a>(
    state: &'a State,
    code: &str,
    now: Millis,
) -> Option<(&'a UserRecord, &'a PendingLogin)> {
    people(state)
        .filter_map(|(user, sign_on)| Some((user, sign_on.pending_login.as_ref()?)))
        .find(|(user, login)| login.code == code && now < login.expires_at && user.is_active())
}

impl UserRecord {
    #[must_use]
    pub const fn is_active(&self) -> bool {
        !self.removed && self.suspension.is_none()
    }

    pub(crate) fn with_sign_on(&self, change: impl FnOnce(&mut SignOn)) -> Self {
        let mut user = self.clone();
        if let Some(sign_on) = &mut user.sign_on {
            change(Arc::make_mut(sign_on));
        }
        user
    }
}

impl KeyRecord {
    /// For a browser that came in through the provider: until when that counts as recent.
    #[must_use]
    pub fn recent_until(&self) -> Option<Millis> {
        let device = self.bearer.as_ref().filter(|bearer| bearer.kind == BearerKind::Device)?;
        matches!(device.created_by, Actor::Node(_)).then(|| self.registered_at.plus(RECENT_SIGN_IN_MS))
    }

    /// # Errors
    /// Fails unless this is a browser that the provider has just admitted. A stolen cookie thus gains nothing that lasts.
    pub fn require_recent_sign_in(&self, now: Millis) -> Result<(), Rejected> {
        if !self.removed && self.recent_until().is_some_and(|until| now < until) {
            return Ok(());
        }
        let message =
            "this needs a browser that has signed in through the provider within the last 15 minutes";
        Err(Rejected::new(Code::NotAllowed, message, "reload the page, and sign in again"))
    }

    #[must_use]
    pub fn command_line<'a>(&self, state: &'a State) -> Option<&'a CommandLine> {
        let Actor::User(name) = &self.identity else { return None };
        state.user(name)?.sign_on.as_ref()?.command_lines.iter().find(|known| known.spki == self.spki)
    }

    #[must_use]
    pub fn is_suspended(&self, state: &State) -> bool {
        matches!(&self.identity, Actor::User(name) if state.user(name).is_some_and(|user| user.suspension.is_some()))
    }
}

/// Stores `user` as the provider has just described them, and ends a suspension.
pub(crate) fn confirm(tx: &mut Tx<'_>, user: &UserRecord, account: &ProviderAccount) -> Result<(), Rejected> {
    let mut roles = account.roles.clone();
    let mut user = user.with_sign_on(|sign_on| {
        roles.include(&sign_on.added_roles);
        sign_on.account = account.clone();
        sign_on.confirmed_at = tx.now();
    });
    if *user.roles() != roles {
        tx.emit_event(EventKind::UserChanged, &format!("user {}: {roles}", user.name));
    }
    if user.suspension.take().is_some() {
        for token in api_users_of(tx.state(), &user.name) {
            tx.put(Row::User(UserRecord { suspension: None, ..token }));
        }
    }
    store_roles(tx, user, roles)
}

/// Their API tokens are suspended too. They are not revoked, since a provider also refuses a sign-in that has merely expired.
pub(crate) fn suspend(tx: &mut Tx<'_>, user: UserRecord, reason: &str) {
    if user.suspension.is_none() {
        tx.emit_event(EventKind::UserChanged, &format!("user {} is suspended: {reason}", user.name));
    }
    for user in api_users_of(tx.state(), &user.name).into_iter().chain([user]) {
        let actor = Actor::User(user.name.clone());
        revoke_unused_join_tokens(tx, |token| token.created_by == actor);
        tx.put(Row::User(UserRecord { suspension: Some(truncate_text(reason)), ..user }));
    }
}

/// The users as whom the API tokens act that `creator` has made.
fn api_users_of(state: &State, creator: &UserName) -> Vec<UserRecord> {
    let creator = Actor::User(creator.clone());
    bearer::all_of_kind(state, BearerKind::Token)
        .filter(|(key, token)| !key.removed && token.created_by == creator)
        .filter_map(
            |(key, _)| if let Actor::User(name) = &key.identity { state.user(name).cloned() } else { None },
        )
        .collect()
}

#[cfg(test)]
mod tests;
