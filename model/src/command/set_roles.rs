//! The replicated command `SetRoles`, which implements `stratavore users set`. This file also has the functions that other
//! commands use to change a user's roles. A user can have one role for the whole cluster, and one in each project.

use std::sync::Arc;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::{ProjectName, UserName};
use crate::identity::role::{Roles, UserRole};
use crate::identity::token::{TokenRecord, TokenState};
use crate::identity::{Actor, UserRecord};
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::Row;

/// Gives a user a role, or takes one away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetRoles {
    pub user: UserName,
    /// `None` takes the role away.
    pub role: Option<UserRole>,
    /// The projects in which the role is set. If empty, it is set for the whole cluster.
    pub projects: Vec<ProjectName>,
    /// Whether the user keeps their other roles. If false, those roles are removed.
    pub keeps_others: bool,
}

impl CommandHandler for SetRoles {
    const NAME: &'static str = "set_roles";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("user", &self.user);
        audit.add("as", self.role.map_or("none", UserRole::as_str));
        audit.add_quoted("project", self.projects.iter().map(ProjectName::as_str));
        audit.add("keep", self.keeps_others);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let user = require_user(tx.state(), &self.user)?;
        let current =
            user.sign_on.as_ref().map_or_else(|| user.stored_roles(), |sign_on| &sign_on.added_roles);
        let mut roles = if self.keeps_others { current.clone() } else { Roles::default() };
        if self.projects.is_empty() {
            roles.global = self.role;
        }
        for project in &self.projects {
            require_project(tx.state(), project)?;
            roles.projects.remove(project);
            roles.projects.extend(self.role.map(|role| (project.clone(), role)));
        }
        let user = user.with_sign_on(|sign_on| {
            sign_on.added_roles = roles.clone();
            roles.include(&sign_on.account.roles);
        });
        tx.emit_event(EventKind::UserChanged, &format!("user {}: {roles}", user.name));
        store_roles(tx, user, roles)?;
        Ok(Success::done(Reply::Done))
    }
}

/// Returns the user with this name. Fails if there is none, or if the user has been removed.
pub(super) fn require_user<'a>(state: &'a State, name: &UserName) -> Result<&'a UserRecord, Rejected> {
    let unknown = || {
        Rejected::new(
            Code::UserNotFound,
            format!("there is no user {name}"),
            "list them with `stratavore users`",
        )
    };
    state.user(name).filter(|user| !user.removed).ok_or_else(unknown)
}

/// Stores a user's new roles, and refuses to demote the last admin. Every change of roles goes through here.
pub(crate) fn store_roles(tx: &mut Tx<'_>, user: UserRecord, roles: Roles) -> Result<(), Rejected> {
    // `None` asks about the whole cluster instead of one project.
    let is_admin = |roles: &Roles| roles.has(UserRole::Admin, None);
    if is_admin(user.stored_roles()) && !is_admin(&roles) {
        if user.sign_on.is_none() {
            require_another_admin(tx.state(), &user.name)?;
        }
        // The former admin could regain their rights with a token that they created. So revoke their join tokens and their API
        // tokens.
        let actor = Actor::User(user.name.clone());
        revoke_unused_join_tokens(tx, |token| token.created_by == actor);
        super::revoke_bearer::revoke_api_tokens_created_by(tx, &actor)?;
    }
    // Nodes close a user's connections whenever the user's count of demotions rises, so that no connection keeps the old rights.
    let loses_rights = !roles.allow_all_of(user.roles());
    let demotions = user.demotions.saturating_add(loses_rights.into());
    tx.put(Row::User(UserRecord { roles: Some(Arc::new(roles)), demotions, ..user }));
    Ok(())
}

/// One admin must be able to connect without the identity provider.
fn require_another_admin(state: &State, name: &UserName) -> Result<(), Rejected> {
    let others = Vec::from_iter(state.users().filter(|other| {
        other.name != *name && other.roles().has(UserRole::Admin, None) && other.can_connect(state)
    }));
    if others.is_empty() {
        let advice = "make somebody else an admin first: `stratavore users set USER --as admin`";
        return Err(Rejected::new(Code::LastAdmin, format!("{name} is the last admin"), advice));
    }
    if others.iter().all(|other| other.sign_on.is_some()) {
        let message = format!("{name} is the last admin who gets in while the identity provider is down");
        return Err(Rejected::new(
            Code::LastAdmin,
            message,
            "add another first: `stratavore token create --role user --as admin`",
        ));
    }
    Ok(())
}

/// Removes every user's role in `project`, and revokes the unused join tokens that would grant a role in it. Called when the
/// project is removed.
pub(super) fn remove_project_roles(tx: &mut Tx<'_>, project: &ProjectName) -> Result<(), Rejected> {
    let members: Vec<_> = tx
        .state()
        .users()
        .filter(|user| user.stored_roles().projects.contains_key(project))
        .cloned()
        .collect();
    for user in members {
        let mut roles = user.stored_roles().clone();
        roles.projects.remove(project);
        let user =
            user.with_sign_on(|sign_on| sign_on.added_roles.projects.retain(|name, _| name != project));
        store_roles(tx, user, roles)?;
    }
    revoke_unused_join_tokens(tx, |token| {
        token.roles.as_ref().is_some_and(|roles| roles.projects.contains_key(project))
    });
    Ok(())
}

pub(crate) fn revoke_unused_join_tokens(tx: &mut Tx<'_>, is_selected: impl Fn(&TokenRecord) -> bool) {
    let tokens: Vec<_> = tx
        .state()
        .tokens()
        .filter(|token| token.state == TokenState::Unused && is_selected(token))
        .cloned()
        .collect();
    for token in tokens {
        tx.emit_event(EventKind::TokenRevoked, &format!("token {}", token.id));
        tx.put(TokenRecord { state: TokenState::Revoked { at: tx.now() }, ..token }.into());
    }
}
